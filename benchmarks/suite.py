"""Which workloads are run, and how their figures are laid out: a JSON object, a table, a figure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any

from dsgd.reports import Series, log_log
from dsgd.storage.files import write_atomically
from dsgd.storage.host import environment
from dsgd.storage.run_folder import to_json

from . import gpu_speed
from .memory import peak
from .speed import Contenders, cpu_name, measured
from .workloads import Workload

Row = dict[str, Any]

LABELS = {"ours": "dsgd", "centralised": "centralized"}  # in the figure, for keys of speed.json

CUSTOM = (  # users' modules at the small batch size of decentralized learning
    Workload("digits", 16, 8),
    Workload("tiny", 64, 8),
    Workload("lenet", 16, 8),
    Workload("lenet", 64, 8),
    Workload("bn16", 16, 8),
    Workload("gn_lenet", 16, 8),
    Workload("bn_resnet8", 16, 8),
    *(Workload(name, 32, 8) for name in ("encoder", "lstm", "mlp64", "mlp64_dropout", "mlp64_batch_norm")),
)
BRIEF = (
    *(Workload(n=n) for n in (16, 64, 256)),
    Workload(batch_size=128),
    Workload("cnn"),
    Workload("resnet8"),
    *(workload for workload in CUSTOM if workload.model in ("lenet", "bn16", "encoder")),
    *(Workload(n=n, threads=2) for n in (16, 64)),
    Workload(batch_size=128, threads=2),
    Workload("cnn", threads=2),
)
FULL = (
    *(Workload(n=n) for n in (16, 64, 256, 1024)),
    *(Workload(batch_size=size) for size in (8, 128)),
    *(Workload(n=64, graph=graph) for graph in ("exponential", "complete")),
    *(Workload(n=n, threads=2) for n in (16, 64)),
    Workload(batch_size=128, threads=2),
    *(Workload(model, threads=threads) for model, threads in product(("cnn", "resnet8"), (1, 2))),
    *(workload for workload in CUSTOM if workload.model in ("lenet", "bn16", "gn_lenet", "bn_resnet8", "encoder")),
)
ON_GPU = (
    *(Workload(n=n) for n in (16, 256, 1024)),
    *(Workload("resnet18", n=n) for n in (1, 16)),
    Workload("transformer"),
    *(workload for workload in CUSTOM if workload.model in ("lenet", "gn_lenet", "bn_resnet8")),
)


def rows(
    workloads: Sequence[Workload], seconds: float, device: str, others: Contenders, tell: Callable[[str], None]
) -> Iterator[Row]:
    """One row a workload, told of in a line when it is measured; memory is measured on the CPU only."""
    for workload in workloads:
        row = measured(workload, seconds, device, others)
        row |= peak(workload) if device == "cpu" else gpu_speed.on_gpu(workload, seconds, device)
        tell(line(row))
        yield row


def line(row: Mapping[str, Any]) -> str:
    """The row in a few words."""
    return (
        f"{row['model']} n={row['n']} B={row['batch_size']} {row['graph']} threads={row['threads']}: "
        f"{1e3 * row['seconds']['ours']:.2f} ms per step, {row['over_floor']:.2f} x floor, "
        f"{row['over_centralised']:.2f} x centralized, gossip {row['gossip_share']:.0%}"
    )


def table(found: Sequence[Mapping[str, Any]]) -> str:
    """The rows as Markdown."""
    names = [name for row in found for name in row["times_faster_than"]]
    others = list(dict.fromkeys(names))
    head = ["model", "n", "B", "graph", "threads", "ms per step", "quartiles", "x floor", "x centralized", "gossip"]
    head += ["peak memory / all parameters", "replica-steps/s", *(f"{name}, x dsgd" for name in others)]
    lines = [head, ["---"] * len(head), *([*_cells(row), *_faster(row, others)] for row in found)]
    of_gpu = "\n" + gpu_speed.table(found) if found and "over_plain" in found[0] else ""
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines) + of_gpu


def _cells(row: Mapping[str, Any]) -> list[str]:
    low, high = row["quartiles"]["ours"]
    memory = [row[name] for name in ("peak_over_ensemble", "worst_peak_over_ensemble") if name in row]
    return [
        *(str(row[name]) for name in ("model", "n", "batch_size", "graph", "threads")),
        f"{1e3 * row['seconds']['ours']:.2f}",
        f"{1e3 * low:.2f} to {1e3 * high:.2f}",
        f"{row['over_floor']:.2f}",
        f"{row['over_centralised']:.2f}",
        f"{row['gossip_share']:.0%}",
        " to ".join(f"{peak:.1f}" for peak in memory) or "–",
        f"{row['replica_steps_per_second']:.0f}",
    ]


def _faster(row: Mapping[str, Any], others: Sequence[str]) -> list[str]:
    return [f"{row['times_faster_than'][name]:.1f}" if name in row["times_faster_than"] else "–" for name in others]


def write(folder: Path, found: Sequence[Row], device: str) -> None:
    """`speed.json`, `speed.md` and `speed.svg` with the facts of the machine."""
    facts: dict[str, Any] = environment(device) | {"processor": cpu_name()}
    folder.mkdir(parents=True, exist_ok=True)
    write_atomically(folder / "speed.json", to_json({"machine": facts, "rows": found}, indent=1) + "\n")
    hardware = f"{facts['processor']}, {facts['cpus']} cores, device {facts['device']}"
    versions = ", ".join(f"{name} {version}" for name, version in facts["versions"].items() if version)
    text = f"# Speed and memory\n\nMeasured by `dsgd bench` on {hardware}; {versions}.\n\n{table(found)}"
    write_atomically(folder / "speed.md", text)
    if len(_growing(found)) > 1:
        write_atomically(folder / "speed.svg", _figure(_growing(found)))


def _growing(found: Sequence[Row]) -> list[Row]:
    """The rows in which only n differs: the MLP on the ring at the default batch, one thread."""
    alike = [
        row for row in found if Workload(n=row["n"]) == Workload(*(row[name] for name in Workload.__annotations__))
    ]
    return sorted(alike, key=lambda row: int(row["n"]))


def _figure(grown: Sequence[Row]) -> str:
    names = list(dict.fromkeys(name for row in grown for name in row["seconds"]))
    shown = [name for name in names if name not in ("without gossip", "kernels", "copy")]
    series = []
    for name in ["floor", *shown]:
        points = [(row["n"], row["floor"] if name == "floor" else row["seconds"].get(name)) for row in grown]
        kept = [(n, value) for n, value in points if value is not None]
        label = LABELS.get(name, name)
        series.append(Series(label, [n for n, _ in kept], [value for _, value in kept]))
    return log_log("Seconds per step", series, "replicas n", "seconds per step", "MLP 784-200-10, ring, B = 32").svg
