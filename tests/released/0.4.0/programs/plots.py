"""Adapted from docs/guides/results.md and python.md: the figure of a run, and a sweep's table and figure."""

from pathlib import Path

import dsgd

settings = {"topology": ["ring", "complete"], "seed": [0, 1], "model": "linear", "n": 4, "steps": 2, "dtype": "float64"}
found = dsgd.sweep(settings, "runs/paired")
found.tabulate(rows="topology", percent=True).save("accuracy.tex")
figure = found.plot(x="epoch", hue="topology", band="std")
single = found.result(topology="ring", seed=0).plot()
print(Path("accuracy.tex").is_file(), bool(figure.axes), bool(single.axes))
