"""Time nanoGPT's CPU recipe in dsgd and in its own loop, and the first step on a large token file.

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
from time import perf_counter, sleep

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
FIRST_STEP = """
import os
import sys
import dsgd

class Leave:
    def stepped(self, step):
        os._exit(0)

task = {"name": "text", "file": "tokens.bin", "context": int(sys.argv[1])}
model = {"name": "gpt", "width": 16, "depth": 1, "heads": 1}
dsgd.train(task=task, model=model, n=2, tokens=1e9, observers=[Leave()])
"""
INTERVALS = {"dsgd with `measure_every=2000`": 2000, "dsgd with the default evaluations": 0}
CONTEXTS = (64, 256, 1024)
PIECES, PIECE_TOKENS, VOCABULARY = 200, 10**7, 256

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

## The first step on 4 GB of tokens

The process imports dsgd, reads the whole file for its hash and vocabulary, evaluates, and takes the first step of a
budget of 10⁹ tokens. The vocabulary is 256, `gpt` has one layer of width 16, and n = 2. The process uses all cores,
and the file is not in the page cache. The memory leaves out the file's mapped pages, which the system frees when it
needs them.

| context | median wall-clock time, s | range, s | peak memory, GB |
| --- | --- | --- | --- |"""


@dataclass(frozen=True)
class Measured:
    """The CPU time and the output of one process."""

    cpu_seconds: float
    output: str

    @property
    def loss(self) -> str:
        return str(re.findall(r"val loss ([\d.]+)", self.output)[-1])


def measure(arguments: list[str], folder: Path) -> Measured:
    """Run Python with these arguments in a folder."""
    with subprocess.Popen([sys.executable, *arguments], cwd=folder, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"{arguments[0]} has failed:\n{output}")
    return Measured(usage.ru_utime + usage.ru_stime, output)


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


def first_step(context: int, folder: Path) -> tuple[float, float]:
    """Return the seconds until the first step, and the most gigabytes that were no mapped pages of a file."""
    all_cores = {name: value for name, value in os.environ.items() if name != "OMP_NUM_THREADS"}
    began, peak = perf_counter(), 0
    with subprocess.Popen([sys.executable, "-c", FIRST_STEP, str(context)], cwd=folder, env=all_cores) as process:
        while process.poll() is None:
            status = Path(f"/proc/{process.pid}/status").read_text("utf-8")
            peak = max(peak, sum(map(int, re.findall(r"Rss(?:Anon|Shmem):\s*(\d+) kB", status))))
            sleep(0.01)
    if process.returncode:
        raise SystemExit("the run on the token file has failed")
    return perf_counter() - began, peak * 1024 / 1e9


def start_on_tokens(rounds: int, scratch: Path) -> None:
    """Print the time and memory until the first step at each context."""
    generator = np.random.default_rng(0)
    with (scratch / "tokens.bin").open("wb") as file:
        for _ in range(PIECES):
            generator.integers(0, VOCABULARY, PIECE_TOKENS, np.uint16).tofile(file)
        os.fsync(file.fileno())
        for context in CONTEXTS:
            costs = []
            for _ in range(rounds):
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                costs.append(first_step(context, scratch))
            seconds, gigabytes = zip(*costs, strict=True)
            spread = f"{min(seconds):.1f} to {max(seconds):.1f}"
            print(f"| {context:,} | {median(seconds):.1f} | {spread} | {max(gigabytes):.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nanogpt", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print(TITLE.format(cpu=cpu_name(), cores=usable_cores(), rounds=options.rounds))
    with TemporaryDirectory() as scratch:
        compare_recipe(options.nanogpt, options.rounds, Path(scratch))
        start_on_tokens(options.rounds, Path(scratch))


if __name__ == "__main__":
    main()
