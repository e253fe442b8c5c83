"""Time runs under each setting of glibc's allocator, and see what it keeps: `python -m benchmarks.allocator`."""

from __future__ import annotations

import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path
from resource import RUSAGE_SELF, getpagesize, getrusage
from unittest.mock import patch

import numpy as np

import dsgd
from dsgd.ensemble import heap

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
    for batch_size, steps in ((32, 60), (1024, 4)):  # the larger one's activations exceed glibc's highest threshold
        began, faults = time.process_time(), getrusage(RUSAGE_SELF).ru_minflt
        dsgd.train(replace(cnn, batch_size=batch_size, steps=steps))
        faults = getrusage(RUSAGE_SELF).ru_minflt - faults
        found.append(f"batch size {batch_size}: {time.process_time() - began:.1f} ({faults:,} page faults)")
    after = resident()
    np.ones(10**9, np.uint8)
    print(f"{setting}: CPU seconds of {', '.join(found)}; then {after:.0f} MB, and {resident():.0f} after freeing 1 GB")


if __name__ == "__main__":
    if sys.argv[1:]:
        measure(sys.argv[1])
    else:
        for one in ("command", "library", "untouched"):  # a setting lasts, so each has a process
            subprocess.run([sys.executable, "-m", "benchmarks.allocator", one], check=True)
