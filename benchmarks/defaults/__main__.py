"""Time jobs at their defaults. It needs Linux, a git clone, Fashion-MNIST (`make data`), and a quiet machine.

python -m benchmarks.defaults > benchmarks/results/defaults.md   # all jobs
python -m benchmarks.defaults lenet table --pairs 1              # some jobs or groups

core:     lenet, words, mlp, vit, lstm, equivalence-lenet, curves, grid, noisy, noisy-custom, table
digits:   graphs, tune, verdict, equivalence
gallery:  the scripts in docs/examples/convex, by their names without .py

The exit status is 1 if `table` or a script of the gallery prints other numbers than its yardstick.
"""

from __future__ import annotations

import argparse
import os
import sys
import warnings
from contextlib import ExitStack


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("jobs", nargs="*", metavar="JOB")
    parser.add_argument("--pairs", type=int, default=5, help="the turns of each side; 5 by default")
    arguments = parser.parse_args()
    if arguments.pairs < 1:
        parser.error(f"--pairs: got {arguments.pairs}; expected at least 1")

    # NumPy and torch read these when they are imported.
    for library in ("OMP", "OPENBLAS", "MKL", "NUMBA"):
        os.environ[f"{library}_NUM_THREADS"] = "1"
    os.environ["CUDA_VISIBLE_DEVICES"] = ""
    from .table import chosen_jobs, groups_of_jobs, print_table

    warnings.simplefilter("ignore")
    with ExitStack() as cleanup:
        try:
            jobs = chosen_jobs(groups_of_jobs(cleanup), arguments.jobs)
        except KeyError as unknown:
            parser.error(f"JOB: got {unknown}; expected a job or group that --help lists")
        return 0 if print_table(jobs, arguments.pairs) else 1


if __name__ == "__main__":
    sys.exit(main())
