"""Adapted from docs/guides/sweeps.md and results.md: a dict of lists, and selections by any spelling of a setting."""

import dsgd

settings = {
    "task.partition": "dirichlet",
    "task.partition.alpha": [0.5, 2],
    "model.widths": [[2]],
    "seed": range(2),
    "topology": "ring",
    "n": 4,
    "batch_size": 4,
    "steps": 3,
    "dtype": "float64",
}
found = dsgd.sweep(settings, "runs/alphas")
skewed = found.final("consensus_distance", alpha=0.5)
even = found.final("consensus_distance", **{"task.partition.alpha": 2})
print(len(found), f"{skewed.mean:.8f} {even.mean:.8f} {skewed.minus(even).mean:.8f} {skewed.over(even).mean:.8f}")

loaded = dsgd.load_runs("runs/alphas")
print(len(loaded), f"{loaded.final('consensus_distance', alpha=0.5, seed=1).mean:.8f}")
model = loaded.result(alpha=2, seed=0).model()
print(f"{sum(p.square().sum() for p in model.parameters()).item():.8f}")
