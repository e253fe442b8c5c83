"""Time a sweep of 200 short runs, and measure its folder, beside another checkout of dsgd.

python benchmarks/sweeps.py OTHER_CHECKOUT
"""

import os
import subprocess
import sys
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

PAIRS = 5
RUN = ["task=digits", "n=8", "batch_size=8", "steps=20"]
RATES, SEEDS = [str(k / 1000) for k in range(1, 201)], f"seed={','.join(map(str, range(10)))}"
SWEEPS = {
    "20 rates and 10 seeds": [f"lr={','.join(RATES[:20])}", SEEDS, "--workers=1"],
    "the same in 2 processes": [f"lr={','.join(RATES[:20])}", SEEDS, "--workers=2"],
    "200 rates with momentum": [f"lr={','.join(RATES)}", "optimizer.momentum=0.9", "--workers=1"],
}


def measure(checkout: Path, words: list[str]) -> tuple[float, float]:
    """Return the seconds of the whole command, and the megabytes of its files."""
    with TemporaryDirectory() as folder:
        command, began = [sys.executable, "-m", "dsgd.cli", "run", *RUN, *words], time.perf_counter()
        subprocess.run(
            command, cwd=folder, env=os.environ | {"PYTHONPATH": str(checkout)}, check=True, capture_output=True
        )
        seconds = time.perf_counter() - began
        return seconds, sum(file.stat().st_size for file in Path(folder).rglob("*") if file.is_file()) / 1e6


def main() -> None:
    checkouts = Path(sys.argv[1]).resolve(), Path(__file__).resolve().parents[1]
    for name, words in SWEEPS.items():
        pairs = [[measure(checkout, words) for checkout in checkouts] for _ in range(PAIRS)]
        ratios, (other, this) = sorted(new[0] / old[0] for old, new in pairs), pairs[-1]
        print(
            f"{name}: {median(new[0] for _, new in pairs):.1f} s, {median(ratios):.2f} times the other's "
            f"({ratios[0]:.2f} to {ratios[-1]:.2f}); {this[1]:.0f} MB, the other {other[1]:.0f} MB",
            flush=True,
        )


if __name__ == "__main__":
    main()
