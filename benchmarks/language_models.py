"""Time nanoGPT's CPU recipe in dsgd and in its own loop, and the opening of a large token file.

    OMP_NUM_THREADS=1 python -m benchmarks.language_models NANOGPT

NANOGPT is a checkout of github.com/karpathy/nanoGPT in which `python data/shakespeare_char/prepare.py` has run.
Each time is that of a whole process. The token file takes 4 GB in the temporary folder.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import perf_counter

import numpy as np

from dsgd.ensemble.threads import usable_cores

from .jobs.rows import HEAD, row
from .speed import cpu_name

# The command of nanoGPT's README for a CPU.
OWN_LOOP = """train.py config/train_shakespeare_char.py --device=cpu --compile=False --eval_iters=20 --log_interval=1
--block_size=64 --batch_size=12 --n_layer=4 --n_head=4 --n_embd=128 --max_iters=2000 --lr_decay_iters=2000
--dropout=0.0"""
EXAMPLE = Path(__file__).resolve().parents[1] / "docs" / "examples" / "nanogpt_on_shakespeare.py"
RECIPE = f"""
import runpy
import sys
import dsgd

run = runpy.run_path({str(EXAMPLE)!r})["run"]
result = dsgd.train(run, seed=int(sys.argv[1]), out=sys.argv[2], measure_every=int(sys.argv[3]) or None)
print("val loss", round(result.history[-1]["test_loss_mean_model"], 4))
"""
OPENING = """
import sys
import dsgd

dsgd.Run(task={"name": "text", "file": "tokens.bin", "context": int(sys.argv[1])}).task.data.load()
"""
INTERVALS = {"dsgd with `measure_every=2000`": 2000, "dsgd with the default evaluations": 0}
CONTEXTS = (64, 256, 1024)
PIECES, PIECE_TOKENS, VOCABULARY = 200, 10**7, 50_257

TITLE = """# Language models

Measured by `OMP_NUM_THREADS=1 python -m benchmarks.language_models NANOGPT` on {cpu}, {cores} cores,
in {rounds} rounds.

## nanoGPT's CPU recipe

Both jobs train the unchanged `model.py` of [nanoGPT](https://github.com/karpathy/nanoGPT) on Tiny Shakespeare, and
save it. The times are CPU seconds of the whole process. `train.py` evaluates 276,480 tokens. dsgd evaluates 334,464
with `measure_every=2000`, and 1,337,856 by default: the whole validation text 12 times.
"""
LOSSES = """
dsgd's validation loss on the last tenth of the text is {ours}, with one seed per round.
`train.py` prints {theirs}, from a sample of 20 mini-batches.

## Opening 4 GB of tokens

The process imports dsgd, and reads the default number of windows. The file is not in the page cache.

| context | wall-clock time, s | peak memory, GB |
| --- | --- | --- |"""


@dataclass(frozen=True)
class Measured:
    """The costs and the output of one process."""

    cpu_seconds: float
    seconds: float
    gigabytes: float
    output: str

    @property
    def loss(self) -> str:
        return str(re.findall(r"val loss ([\d.]+)", self.output)[-1])


def measure(arguments: list[str], folder: Path) -> Measured:
    """Run Python with these arguments in a folder."""
    began = perf_counter()
    with subprocess.Popen([sys.executable, *arguments], cwd=folder, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"{arguments[0]} has failed:\n{output}")
    return Measured(usage.ru_utime + usage.ru_stime, perf_counter() - began, usage.ru_maxrss * 1024 / 1e9, output)


def compare_recipe(nanogpt: Path, rounds: int, scratch: Path) -> None:
    """Print the times and losses of the recipe."""
    theirs = []
    ours: dict[str, list[Measured]] = {job: [] for job in INTERVALS}
    for seed in range(rounds):
        theirs.append(measure([*OWN_LOOP.split(), f"--out_dir={scratch}"], nanogpt))
        for job, interval in INTERVALS.items():
            out = scratch / f"run-{seed}-{interval}"
            ours[job].append(measure(["-c", RECIPE, str(seed), str(out), str(interval)], nanogpt))
    print(HEAD)
    for job, runs in ours.items():
        pairs = [(one.cpu_seconds, other.cpu_seconds) for one, other in zip(runs, theirs, strict=True)]
        print(row(job, "`train.py`", pairs))
    print(LOSSES.format(ours=", ".join(one.loss for one in runs), theirs=theirs[0].loss))


def open_tokens(rounds: int, scratch: Path) -> None:
    """Print the time and memory of opening the token file at each context."""
    generator = np.random.default_rng(0)
    with (scratch / "tokens.bin").open("wb") as file:
        for _ in range(PIECES):
            generator.integers(0, VOCABULARY, PIECE_TOKENS, np.uint16).tofile(file)
        os.fsync(file.fileno())
        for context in CONTEXTS:
            openings = []
            for _ in range(rounds):
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                openings.append(measure(["-c", OPENING, str(context)], scratch))
            seconds = median(one.seconds for one in openings)
            gigabytes = median(one.gigabytes for one in openings)
            print(f"| {context:,} | {seconds:.1f} | {gigabytes:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nanogpt", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print(TITLE.format(cpu=cpu_name(), cores=usable_cores(), rounds=options.rounds))
    with TemporaryDirectory() as scratch:
        compare_recipe(options.nanogpt, options.rounds, Path(scratch))
        open_tokens(options.rounds, Path(scratch))


if __name__ == "__main__":
    main()
