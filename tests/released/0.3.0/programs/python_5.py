"""Adapted from docs/python.md."""

import dsgd

result = dsgd.train(dsgd.Run(topology="ring", n=8, steps=10, model={"name": "mlp", "widths": [4]}, dtype="float64", batch_size=8))
print(result.measure("curvature", examples=64, probes=0)["lambda_max"])
found = result.probe()
print(found["share"], found["kinks"], found["left_out"])
