"""docs/algorithms.md: each algorithm takes six steps in float64."""

import dsgd

NAMES = """consensus adapt_then_combine combine_then_adapt centralized extra exact_diffusion d2 diging gradient_tracking
momentum_tracking qg_dsgdm decentlam diloco noloco slowmo relay_sgd dsgd"""
for name in NAMES.split():
    last = dsgd.train(
        algorithm=name, topology="path", n=4, local_steps=2 if name in ("diloco", "noloco", "slowmo") else 1,
        model={"name": "mlp", "widths": [4]}, batch_size=4, steps=6, dtype="float64",
    ).history[-1]
    sent = [last["bytes_sent"]] if name in NAMES.split()[:4] else []
    print(name, f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", *sent)
