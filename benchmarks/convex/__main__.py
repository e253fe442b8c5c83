"""Repeat the reference numbers of the convex example scripts: `OMP_NUM_THREADS=1 python -m benchmarks.convex`."""

from __future__ import annotations

import warnings

import numpy as np

from .references import REFERENCES

HEAD = """# Five convex experiments

Measured by `OMP_NUM_THREADS=1 python -m benchmarks.convex`.
[The gallery](../../docs/start/gallery.md) has the scripts, and
[the benchmark of default settings](defaults.md) their times.

## Reference numbers

The experiments are numbered in the gallery's order. The reference numbers come from the authors' code or from later
public code, partly at learning rates of our choice; `benchmarks/convex/references.py` names the commits. None is a
number printed in a paper. Random problems are dsgd's own draws, which the tolerances allow for.

| experiment | quantity | reference and tolerance | dsgd | agrees |
| --- | --- | --- | --- | --- |"""


def main() -> None:
    warnings.simplefilter("ignore")
    np.seterr(all="ignore")
    print(HEAD)
    for reference in REFERENCES:
        value = reference.measure()
        digits = 12 if "1e-09" in reference.stated else 4
        cells = reference.experiment, reference.quantity, reference.stated, f"{value:.{digits}g}"
        print("|", " | ".join(map(str, cells)), "|", "yes" if reference.allows(value) else "**no**", "|")


if __name__ == "__main__":
    main()
