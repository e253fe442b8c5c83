"""Adapted from docs/guides/sweeps.md: a sweep gets more steps and seeds, has callbacks, and accepts divergence."""

import dsgd

LOSS = "train_loss_mean_model"
small = {"model": "linear", "n": 2, "batch_size": 4}


class Steps:
    def __init__(self):
        self.steps = []

    def stepped(self, step):
        self.steps.append(step)


dsgd.sweep({"seed": [0], "steps": 2, "dtype": "float64", **small}, "runs/grown")
callbacks = {0: Steps(), 1: Steps()}
dsgd.sweep(
    {"seed": [0, 1], "steps": 4, "dtype": "float64", **small},
    "runs/grown",
    observers=lambda key: [callbacks[key["seed"]]],
)
for seed, callback in callbacks.items():
    print(seed, *callback.steps)
current, every = dsgd.load_runs("runs/grown"), dsgd.load_runs("runs/grown", replaced=True)
print(len(current), len(every), f"{current.final(LOSS).mean:.8f} {every.final(LOSS, steps=2).mean:.8f}")

found = dsgd.sweep({"lr": [0.1, 1e38], "steps": 4, **small, "model": "mlp"}, "runs/rates", accepts_divergence=True)
print(len(found), f"{found.final(LOSS, lr=0.1).mean:.6f}")
