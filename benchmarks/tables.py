"""CPU seconds and peak memory of reading large tables, each in a process of its own: `python -m benchmarks.tables`."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

PROGRAM = """
import resource, sys, time
from dsgd.data import Table
def peak():
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
began, before, outcome = time.process_time(), peak(), "read"
try:
    Table(sys.argv[1], owner=sys.argv[2] or None).load()
except ValueError:
    outcome = "refused"
print(f"{outcome} in {time.process_time() - began:.1f} s, with {peak() - before:.0f} MB")
"""


def numbers(rows: int, columns: int) -> Iterable[str]:
    """Yield the lines of a table of random numbers."""
    draw = np.random.default_rng(0)
    yield ",".join([*(f"g{k}" for k in range(columns)), "label"])
    for row in range(rows):
        yield ",".join([*map("{:.4f}".format, draw.normal(size=columns).tolist()), "ab"[row % 2]])


def lines(names: str, rows: int, line: Callable[[int], str]) -> Iterable[str]:
    """Yield the names, and the line of each row."""
    yield names
    yield from map(line, range(rows))


TABLES = {
    "100 rows of 20,000 numbers": numbers(100, 20_000),
    "300,000 rows of 28 numbers": numbers(300_000, 28),
    "100,000 rows, one cell of 2,000 letters": lines(
        "v,note,label", 100_000, lambda k: f"{k % 7},{'x' * 2000 if k == 5 else 'ok'},{k % 2}"
    ),
    "100,000 rows with an id as label": lines("v,label", 100_000, lambda k: f"{k % 97},id{k}"),
    "200,000 rows of 10,000 owners": lines("v,site,label", 200_000, lambda k: f"{k % 7},s{k % 10_000},{k % 3}"),
}

if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        file = Path(folder, "table.csv")
        for name, table in TABLES.items():
            with file.open("w") as opened:
                opened.writelines(f"{line}\n" for line in table)
            print(f"{name}, {file.stat().st_size / 1e6:.1f} MB: ", end="", flush=True)
            owner = "site" if "owners" in name else ""
            subprocess.run([sys.executable, "-W", "ignore", "-c", PROGRAM, file, owner], check=True)
