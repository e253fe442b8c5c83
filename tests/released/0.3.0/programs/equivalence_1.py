"""Adapted from docs/equivalence.md."""

import dsgd

run = dsgd.Run(topology="ring", n=4, lr=0.5, batch_size=8, steps=10, model={"name": "mlp", "widths": [4]}, dtype="float64")
found = dsgd.equivalence(run, seeds=2, batches=[16, 64], points=2, examples=32, out="runs/mine")
print(found.arms[64].values["share"].estimate, found.power.estimate)
