"""Time the convex example scripts, and repeat their reference numbers: `OMP_NUM_THREADS=1 python -m benchmarks.convex`.

A script's time is that of its whole process, with imports, run folders and the figure. The NumPy loop takes the same
steps and evaluations, one run after another, and does nothing else.
"""

from __future__ import annotations

import argparse
import resource
import subprocess
import sys
import time
import warnings
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

import dsgd
from dsgd.ensemble.threads import usable_cores

from ..jobs.rows import HEAD, Pair, row
from ..speed import cpu_name
from . import loops
from .references import REFERENCES

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples" / "convex"
SCRIPTS = (
    "noise_and_heterogeneity",
    "random_quadratics",
    "beyond_the_spectral_gap",
    "logistic_regression",
    "finite_time_consensus",
)
TITLE = """# Five convex experiments

Measured by `OMP_NUM_THREADS=1 python -m benchmarks.convex` on {cpu}, {cores} cores, in {rounds} rounds.
[The gallery](../../docs/start/gallery.md) has the scripts.

## CPU time

A script's time includes its imports, its run folders and its figure. The NumPy loop takes the same steps and
evaluations, one run after another, and neither writes nor draws.
"""
NUMBERS = """
## Reference numbers

The experiments are numbered as the scripts above. The reference numbers come from the authors' code or from later
public code, partly at learning rates of our choice; `benchmarks/convex/references.py` names the commits. None is a
number printed in a paper. Random problems are dsgd's own draws, which the tolerances allow for.

| experiment | quantity | reference and tolerance | dsgd | agrees |
| --- | --- | --- | --- | --- |"""


def script_seconds(script: str, folder: str, *options: str) -> float:
    """Run a script in a folder, and return its CPU seconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, EXAMPLES / f"{script}.py", *options], cwd=folder, check=True, capture_output=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def timed(script: str) -> Pair:
    """Return the CPU seconds of a script in an empty folder, and those of NumPy for all runs that it has trained."""
    with TemporaryDirectory() as folder:
        seconds = script_seconds(script, folder)
        runs = [dsgd.load_config(config) for config in Path(folder).rglob("config.yaml")]
    loops.solved_least_squares.cache_clear()
    loops.solved_logistic.cache_clear()
    began = time.process_time()
    for run in runs:
        loops.train(run)
    return seconds, time.process_time() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    rounds = parser.parse_args().rounds
    warnings.simplefilter("ignore")
    np.seterr(all="ignore")

    pairs: dict[str, list[Pair]] = {script: [] for script in SCRIPTS}
    for script in SCRIPTS * rounds:
        pairs[script].append(timed(script))
    print(TITLE.format(cpu=cpu_name(), cores=usable_cores(), rounds=rounds), HEAD, sep="\n")
    for number, script in enumerate(SCRIPTS, start=1):
        print(row(f"{number}: `{script}.py`", "NumPy", pairs[script]), flush=True)
    with TemporaryDirectory() as folder:
        seconds = script_seconds(SCRIPTS[0], folder, "--tune")
    print(f"\nWith `--tune`, script 1 also tries 26 rates on 3 seeds for each curve: {seconds:.0f} s, timed once.")

    print(NUMBERS)
    for reference in REFERENCES:
        value = reference.measure()
        digits = 12 if "1e-09" in reference.stated else 4
        cells = reference.experiment, reference.quantity, reference.stated, f"{value:.{digits}g}"
        print("|", " | ".join(map(str, cells)), "|", "yes" if reference.allows(value) else "**no**", "|")


if __name__ == "__main__":
    main()
