"""Adapted from docs/guides/runs.md: early stopping by patience, target and callback."""

import dsgd

small = {"model": "linear", "n": 4, "batch_size": 4, "steps": 200, "measure_every": 2, "dtype": "float64"}
result = dsgd.train(
    task={"name": "validated", "source": "digits", "size": 200},
    early_stopping={"monitor": "validation_loss_mean_model", "patience": 2, "min_delta": 0.5},
    keep_best="validation_loss_mean_model",
    **small,
)
print(bool(result.stopped_early), result.history[-1]["step"])
print(f"{sum(p.square().sum() for p in result.best.model().parameters()).item():.8f}")

result = dsgd.train(early_stopping={"monitor": "train_loss_mean_model", "target": 2.2}, **small)
print(bool(result.stopped_early), result.history[-1]["step"])


class ByteBudget:
    def stop_training(self, row):
        return row["bytes_sent"] >= 1e5


result = dsgd.train(observers=[ByteBudget()], **small)
print(bool(result.stopped_early), result.history[-1]["step"], result.history[-1]["bytes_sent"])
