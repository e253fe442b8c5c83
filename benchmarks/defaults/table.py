"""The rows of the table: each job with its goal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory

from dsgd.ensemble.threads import usable_cores

from ..convex import EXAMPLES, SCRIPTS
from ..jobs.releases import checkout
from ..jobs.rows import row
from ..speed import cpu_name
from . import calls, noisy, processes
from .contest import Contest, DifferentNumbers

RELEASE, RELEASE_COMMIT = "0.7.0", "96867e42"
HEAD = """# Benchmark of default settings

Measured by `python -m benchmarks.defaults` on {cpu}, {cores} cores, in {pairs} pairs.
Times are CPU seconds on one thread. A ratio is the median over the pairs, and the goal is its upper limit.
[Performance](../../docs/background/performance.md#whole-jobs) explains the jobs.

| job | over | ratio | range | medians | goal |
| --- | --- | --- | --- | --- | --- |"""


@dataclass(frozen=True)
class Job:
    title: str
    yardstick: str
    goal: str
    contest: Callable[[], Contest]


def groups_of_jobs(cleanup: ExitStack) -> dict[str, dict[str, Job]]:
    """Return the jobs by group and name. Their temporary folders last until `cleanup` closes."""

    def table() -> Contest:
        return processes.table(Path(cleanup.enter_context(TemporaryDirectory())))

    @cache
    def release() -> Path:
        return cleanup.enter_context(checkout(RELEASE_COMMIT))

    def gallery_script(name: str) -> Contest:
        return processes.gallery_script(EXAMPLES / f"{name}.py", release())

    core = {
        "lenet": Job("LeNet-5, n = 16, 469 steps", "PyTorch", "0.5", calls.lenet),
        "words": Job("20,000 embeddings, n = 16, 100 steps", "PyTorch", "0.5", calls.words),
        "mlp": Job("MLP, n = 32, 200 steps", "PyTorch", "0.6", calls.mlp),
        "vit": Job("small ViT, n = 8, 100 steps", "PyTorch", "0.7", calls.vit),
        "lstm": Job("LSTM, n = 16, 100 steps", "PyTorch", "1.2", calls.lstm),
        "equivalence-lenet": Job("equivalence of LeNet-5, 100 steps", "PyTorch", "1.0", calls.equivalence_lenet),
        "curves": Job("30 convex runs, evaluated at each of 700 steps", "NumPy", "4", calls.curves),
        "grid": Job("180 convex runs of 120 steps", "NumPy", "5", calls.grid),
        "noisy": Job("one noisy convex run of D-SGD", "NumPy", "12", noisy.built_in),
        "noisy-custom": Job("one noisy convex run of a custom algorithm", "NumPy", "8", noisy.custom),
        "table": Job("`dsgd table` on ten runs, with start-up", "NumPy and PyYAML", "4", table),
    }
    digits = {
        "graphs": Job("15 runs on the digits", "PyTorch", "0.25", calls.graphs),
        "tune": Job("6 learning rates and 2 seeds on the digits", "PyTorch", "0.25", calls.tune),
        "verdict": Job("`dsgd.benchmark` of three methods on the digits", "PyTorch", "0.5", calls.verdict),
        "equivalence": Job("README's equivalence", "PyTorch", "1.1", calls.equivalence),
    }
    gallery = {}
    for name in SCRIPTS:
        gallery[name] = Job("the whole script", f"dsgd {RELEASE}", "same numbers", partial(gallery_script, name))
    return {"core": core, "digits": digits, "gallery": gallery}


def chosen_jobs(groups: dict[str, dict[str, Job]], names: Sequence[str]) -> dict[str, Job]:
    """Return the jobs with these names, or in these groups. Raise `KeyError` for an unknown name."""
    choices = dict(groups)
    for group in groups.values():
        choices |= {name: {name: job} for name, job in group.items()}
    chosen: dict[str, Job] = {}
    for name in names or groups:
        chosen |= choices[name]
    return chosen


def print_table(jobs: dict[str, Job], pairs: int) -> bool:
    """Print each row once it is measured. Return whether the two sides of all rows have the same numbers."""
    print(HEAD.format(cpu=cpu_name(), cores=usable_cores(), pairs=pairs), flush=True)
    all_agree = True
    for name, job in jobs.items():
        contest = job.contest()
        cells = row(f"`{name}`: {job.title}", job.yardstick, contest.pairs(pairs))
        try:
            contest.check()
        except DifferentNumbers as difference:
            all_agree = False
            print(f"{cells} **the numbers differ** |", flush=True)
            print(f"{name}: {difference}", file=sys.stderr)
        else:
            print(f"{cells} {job.goal} |", flush=True)
    return all_agree
