"""Time one more job of an array beside 100 and beside 1,000 finished jobs.

python benchmarks/job_array.py

A job trains two steps, so that its time is all overhead.
"""

import io
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import replace
from itertools import count, product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from dsgd import cli
from dsgd.storage.run_index import INDEX
from dsgd.sweeps.catalog import add_to_catalog
from dsgd.sweeps.results.run_store import read_requests

PAIRS = 5
SIZES = (100, 1000)
RUN = ["run", "task=digits", "model=linear", "n=2", "steps=2", "--workers=1", "--sweep"]
ARRAYS: dict[str, Callable[[int], float]] = {"seed": lambda job: job, "lr": lambda job: (job + 1) / 10_000}


def in_new_process(words: list[str]) -> None:
    subprocess.run([sys.executable, "-m", "dsgd.cli", *words], check=True, capture_output=True)


def in_this_process(words: list[str]) -> None:
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()) as messages:
        if cli.main(words):
            raise RuntimeError(messages.getvalue())


def fill(folder: Path, setting: str, jobs: int) -> None:
    """Train the runs as one sweep, and then give each a request of its own, as its job would have."""
    values = ",".join(str(ARRAYS[setting](job)) for job in range(jobs))
    in_new_process([*RUN, f"{setting}={values}", f"--out={folder}"])
    (request,), _ = read_requests(folder)
    shutil.rmtree(folder / INDEX)
    for order, entry in enumerate(request.entries, start=1):
        seed = entry.config["seed"]
        job = replace(
            request,
            entries=[replace(entry, key={"seed": seed}, label=f"seed={seed}")],
            fixed=request.fixed | entry.key,
            command=" ".join(["dsgd", *RUN, entry.label]),
            order=order,
            trains=[entry.name],
        )
        job.write(folder)
        add_to_catalog(folder, job)


def measure(root: Path, setting: str) -> None:
    folders = [root / f"{setting}-{size}" for size in SIZES]
    for folder, size in zip(folders, SIZES, strict=True):
        fill(folder, setting, size)
    jobs = count(SIZES[-1])

    def seconds(start: Callable[[list[str]], None], folder: Path, flags: list[str]) -> float:
        began = time.perf_counter()
        start([*RUN, *flags, f"{setting}={ARRAYS[setting](next(jobs))}", f"--out={folder}"])
        return time.perf_counter() - began

    starts = {"the whole job": in_new_process, "without start-up": in_this_process}
    for flags, (name, start) in product((["--no-csv"], []), starts.items()):
        pairs = [[seconds(start, folder, flags) for folder in folders] for _ in range(1 + PAIRS)][1:]  # after a warm-up
        few, many = (median(times) for times in zip(*pairs, strict=True))
        ratio = median(large / small for small, large in pairs)
        array = " ".join([setting, *flags])
        print(f"array over {array}, {name}: {few:.2f} s and {many:.2f} s, ratio {ratio:.2f}", flush=True)


def main() -> None:
    with TemporaryDirectory() as temporary:
        for setting in ARRAYS:
            measure(Path(temporary), setting)


if __name__ == "__main__":
    main()
