"""Format paired measurements as a row of a Markdown table."""

from collections.abc import Sequence
from statistics import median

HEAD = "| job | over | ratio | range | medians |\n| --- | --- | --- | --- | --- |"

Pair = tuple[float, float]  # the job's measurement, and its yardstick's


def row(job: str, yardstick: str, pairs: Sequence[Pair], unit: str = "s") -> str:
    ratios = [measured / base for measured, base in pairs]
    medians = " and ".join(f"{float(f'{median(side):.3g}'):g}" for side in zip(*pairs, strict=True))
    return f"| {job} | {yardstick} | {median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f} | {medians} {unit} |"
