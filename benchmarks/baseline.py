"""Measure the time and memory of a step of `spectral_sam`: `python -m benchmarks.baseline`.

The total batch size is the same in every row. The centralized step is that of one model on the whole batch, in one
pass or with gradient accumulation, whichever is faster. Steps are timed in turns on one thread; memory is the median
peak of fresh processes, above data and libraries. The centralized memory is that with accumulation.
"""

from __future__ import annotations

from statistics import median, quantiles

from dsgd.backends.local import keep_freed_memory
from dsgd.ensemble.threads import torch_threads

from .memory import peak
from .speed import advancing, simulation_of, timed
from .workloads import Workload

TOTAL, NODES, SECONDS = 2048, (16, 1024), 20.0


def megabytes(workload: Workload, **changes: object) -> str:
    found = peak(workload, **changes)
    return f"{found['peak_over_ensemble'] * found['ensemble_bytes'] / 1e6:,.0f}"


def main() -> None:
    print("| model | n | ms per step | over centralized (quartiles) | peak MB | centralized, MB |")
    print("| --- " * 6 + "|")
    for model in ("mlp", "cnn"):
        one, rings = Workload(model, 1, TOTAL), [Workload(model, n, TOTAL // n) for n in NODES]
        steps = {f"{size} at once": advancing(simulation_of(one, micro_batch_size=size)) for size in (TOTAL, 256)}
        centralized = [*steps]
        steps |= {str(ring.n): advancing(simulation_of(ring, gradient="spectral_sam")) for ring in rings}
        taken = timed(steps, SECONDS)
        best, of_one = min((taken[name] for name in centralized), key=median), megabytes(one, micro_batch_size=256)
        for ring in rings:
            own = taken[str(ring.n)]
            low, ratio, high = quantiles([a / b for a, b in zip(own, best, strict=True)])
            times = f"{1e3 * median(own):.0f} | {ratio:.2f} ({low:.2f} to {high:.2f})"
            print(f"| {model} | {ring.n:,} | {times} | {megabytes(ring, gradient='spectral_sam')} | {of_one} |")


if __name__ == "__main__":
    keep_freed_memory()
    with torch_threads(1):
        main()
