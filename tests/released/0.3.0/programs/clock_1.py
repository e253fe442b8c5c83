"""Adapted from docs/clock.md."""

import dsgd

run = dsgd.Run(topology="ring", n=8, steps=10)
result = dsgd.train(run)
print(dsgd.clock(result, "wan").at(10))  # also of a folder
print(dsgd.clock(run, {"name": "mobile", "spread": 0.6}).seconds.tolist())  # before training, for steps 0 to 10
