"""Time runs under each setting of glibc's allocator, and see what it keeps: `python -m benchmarks.allocator`."""

from __future__ import annotations

import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path
from resource import getpagesize
from unittest.mock import patch

import numpy as np

import dsgd
from dsgd.ensemble import heap
from dsgd.metrics import Accuracy

from .workloads import Workload


def resident() -> float:
    """Return the resident MB of this process."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * getpagesize() / 1e6


def measure(setting: str) -> None:
    if setting == "command":
        heap.keep_freed_memory()
    elif setting == "untouched":
        patch.object(heap, "_glibc", lambda: None).start()
    cnn, found = Workload("cnn", 2).run(), []
    dsgd.train(replace(cnn, steps=1))
    for name, run in {
        "steps": replace(cnn, steps=60),
        "evaluation": replace(cnn, steps=1, metrics=(Accuracy(),)),
    }.items():
        began = time.process_time()
        dsgd.train(run)
        found.append(f"{name} {time.process_time() - began:.1f}")
    after = resident()
    np.ones(10**9, np.uint8)
    print(f"{setting}: CPU seconds of {', '.join(found)}; then {after:.0f} MB, and {resident():.0f} after freeing 1 GB")


if __name__ == "__main__":
    if sys.argv[1:]:
        measure(sys.argv[1])
    else:
        for one in ("command", "library", "untouched"):  # a setting lasts, so each has a process
            subprocess.run([sys.executable, "-m", "benchmarks.allocator", one], check=True)
