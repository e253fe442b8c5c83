"""Adapted from docs/guides/baseline.md and docs/reference/twins.md: spectral_sam as a gradient method and a twin."""

import dsgd

small = {
    "task": {"name": "digits", "train_size": 64},
    "model": {"name": "mlp", "widths": [2]},
    "topology": "ring",
    "n": 5,
    "lr": 0.5,
    "batch_size": 4,
    "steps": 4,
    "dtype": "float64",
}
last = dsgd.train(gradient="spectral_sam", metrics=["accuracy", "gauges"], **small).history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['gauge_trace_xi']:.8f}")

last = dsgd.train(twins=["centralized", "spectral_sam", "antithetic_rotation"], **small).history[-1]
for twin in ("centralized", "spectral_sam", "antithetic_rotation"):
    print(twin, f"{last[twin + '_train_loss']:.8f}")
