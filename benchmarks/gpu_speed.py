"""A step on a GPU beside plain PyTorch steps, and beside what the card can copy and multiply."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from statistics import median
from typing import Any

import torch
from torch.utils.flop_counter import FlopCounterMode

from dsgd.ensemble.kernels.arithmetic import tensor_float

from .loops import centralised
from .speed import advancing, simulation_of, timed
from .workloads import Step, Workload

QUOTED = 2100  # images a second that the authors of Zhu et al. 2023 give for their simulator on an A100
SIDE = 8192  # of the matrices that show the card's limits
IN_A_ROW = 8  # steps between two waits for the GPU, so that the host runs ahead as in training
FUSION = {"always": "vmapped", "never": "in_turn"}  # the settings, and their ways where the model has both


def on_gpu(workload: Workload, seconds: float, device: str) -> dict[str, Any]:
    """Return examples a second, and the shares of the card's measured limits that a step reaches."""
    ours, alone = (simulation_of(replace(workload, n=n), device) for n in (workload.n, 1))
    plain = centralised(alone)
    with FlopCounterMode(display=False) as counted:
        plain()
    matrix, out = torch.randn(2, SIDE, SIDE, device=device)
    convolves = any(isinstance(layer, torch.nn.Conv2d) for layer in ours.network.module.modules())

    def product() -> None:
        torch.mm(matrix, matrix, out=out)

    steps: dict[str, Step] = {"ours": advancing(ours), "plain": plain, "copy": lambda: out.copy_(matrix)}
    steps["product"] = tensor_float()(product) if convolves else product  # as cuDNN computes by default
    for setting, way in FUSION.items():
        simulation = simulation_of(workload, device, fusion=setting)
        if simulation.network.way == way:
            steps[setting] = advancing(simulation)
    found = timed({name: _repeated(step) for name, step in steps.items()}, seconds, device)
    taken = {name: median(values) / IN_A_ROW for name, values in found.items()}
    # A step cannot do with less: it reads parameters for the gradients, writes these, and makes three passes to mix.
    least_bytes = 5 * workload.n * ours.network.layout.d * ours.data.dtype.itemsize
    return {
        "examples_per_second": workload.n * workload.batch_size / taken["ours"],
        "plain_examples_per_second": workload.batch_size / taken["plain"],
        "over_plain": taken["ours"] / (workload.n * taken["plain"]),
        "seconds_by_fusion": {setting: taken[setting] for setting in FUSION if setting in taken},
        "bandwidth_share": least_bytes / taken["ours"] / (2 * matrix.nbytes / taken["copy"]),
        "matrix_share": workload.n * counted.get_total_flops() / taken["ours"] / (2 * SIDE**3 / taken["product"]),
    }


def _repeated(step: Step) -> Step:
    return lambda: [step() for _ in range(IN_A_ROW)]


def table(rows: Sequence[Mapping[str, Any]]) -> str:
    """Return these figures as Markdown."""
    head = ["model", "n", "examples/s", "plain loop", "x n plain steps", f"x {QUOTED:,}", "bandwidth", "matrix peak"]
    head += [f"fusion={setting}, ms" for setting in FUSION]
    lines = [head, ["---"] * len(head)]
    for row in rows:
        ours, plain = row["examples_per_second"], row["plain_examples_per_second"]
        cells = [row["model"], str(row["n"]), f"{ours:,.0f}", f"{plain:,.0f}", f"{row['over_plain']:.2f}"]
        cells += [f"{ours / QUOTED:.1f}" if row["model"] == "resnet18" else "–"]
        cells += [f"{row['bandwidth_share']:.0%}", f"{row['matrix_share']:.0%}"]
        seconds = row["seconds_by_fusion"]
        lines.append(cells + [f"{1e3 * seconds[setting]:.2f}" if setting in seconds else "–" for setting in FUSION])
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines)
