"""The Hessian's spectral density and the loss landscape of a user's CNN on Fashion-MNIST: time and accuracy.

python -m benchmarks.geometry spectrum    # needs: pip install pyhessian curvlinops-for-pytorch
python -m benchmarks.geometry dense       # the same libraries and dsgd against all eigenvalues of a small CNN
python -m benchmarks.geometry landscape   # against a loop over one plain model

Times are CPU seconds on one thread, taken in turns. A second argument sets the number of rounds.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from importlib import import_module
from statistics import median
from typing import Any
from unittest.mock import patch

import numpy as np
import torch
from scipy.stats import wasserstein_distance
from torch import Tensor, nn

from dsgd.ensemble.heap import keep_freed_memory
from dsgd.ensemble.threads import torch_threads
from dsgd.metrics import Landscape, Snapshot, SpectralDensity
from dsgd.metrics.landscape import random_directions
from dsgd.metrics.numerics.probe_loss import probe_losses

from .custom_modules import MODULES
from .sharpness import BATCH, EXAMPLES, Cnn, run_of, timed, trained

STEPS = 32  # of Lanczos, for one probe
FORMATS = {"channels first": torch.contiguous_format, "channels last": torch.channels_last}

Rule = tuple[np.ndarray, np.ndarray]  # nodes and weights


def by_dsgd(snapshot: Snapshot, seed: int) -> Rule:
    found: Any = SpectralDensity(EXAMPLES, STEPS, probes=1, seed=seed)(snapshot)
    return np.array(found["spectrum_nodes"]), np.array(found["spectrum_weights"])


def by_pyhessian(module: nn.Module, x: Tensor, y: Tensor, seed: int) -> Rule:
    """PyHessian 0.1 calls `torch.eig`, which torch has removed."""

    def eig(matrix: Tensor, eigenvectors: bool) -> tuple[Tensor, Tensor]:
        values, vectors = torch.linalg.eigh(matrix)
        return values[:, None], vectors

    torch.manual_seed(seed)
    module.zero_grad()
    with patch.object(torch, "eig", eig, create=True):
        hessian = import_module("pyhessian").hessian(module, nn.CrossEntropyLoss(), data=(x, y), cuda=False)
        (nodes,), (weights,) = hessian.density(iter=STEPS, n_v=1)
    return np.array(nodes, dtype=float), np.array(weights, dtype=float)


def by_curvlinops(module: nn.Module, x: Tensor, y: Tensor, batch: int, seed: int) -> Rule:
    """Only the Lanczos steps are taken, without the search for the ends of the spectrum that precedes them."""
    torch.manual_seed(seed)
    batches = [*zip(x.split(batch), y.split(batch), strict=True)]
    operator = import_module("curvlinops").HessianLinearOperator(
        module, nn.CrossEntropyLoss(), [*module.parameters()], batches, check_deterministic=False
    )
    nodes, vectors = import_module("curvlinops.papyan2020traces.spectrum").fast_lanczos(operator, STEPS)
    return nodes.double().numpy(), vectors[0].double().numpy() ** 2


def in_format(module: nn.Module, order: torch.memory_format) -> nn.Module:
    copy: Any = deepcopy(module)
    converted: nn.Module = copy.to(memory_format=order)
    return converted


def pooled(rules: list[Rule]) -> Rule:
    """Return the mean of several probes' rules."""
    return np.concatenate([nodes for nodes, _ in rules]), np.concatenate([w for _, w in rules]) / len(rules)


def compared(found: Rule, wanted: Rule) -> str:
    """Give the largest node, and the Wasserstein distance from another rule as a fraction of the range."""
    distance = wasserstein_distance(found[0], wanted[0], found[1], wanted[1]) / np.ptp(wanted[0])
    return f"largest eigenvalue {found[0].max():.5g}, smallest {found[0].min():.4g}, distance {distance:.1e}"


def spectrum(rounds: int = 5) -> None:
    """Time each library from the model and the examples to the nodes and weights, in float32."""
    for name, build in {"CNN with batch norm": Cnn, "LeNet-5": MODULES["lenet"][0]}.items():
        ((snapshot, module, x, y),) = trained(run_of(build), 100)
        ways: dict[str, Callable[[int], Rule]] = {"dsgd": partial(by_dsgd, snapshot)}
        for order, memory_format in FORMATS.items():
            own = in_format(module, memory_format)
            ways[f"PyHessian, {order}"] = partial(by_pyhessian, own, x, y)
            for batch in (BATCH, EXAMPLES):
                ways[f"curvlinops, {order}, batches of {batch}"] = partial(by_curvlinops, own, x, y, batch)
        ways["dsgd"](0)
        taken = [{way: timed(partial(work, seed)) for way, work in ways.items()} for seed in range(rounds)]
        ours = pooled([one["dsgd"][1] for one in taken])
        for way in ways:
            seconds = median(one[way][0] for one in taken)
            ratio = median(one["dsgd"][0] / one[way][0] for one in taken)
            agreement = compared(pooled([one[way][1] for one in taken]), ours)
            print(f"{name}, {way}: {seconds:.2f} s, dsgd over it {ratio:.2f}; {agreement}", flush=True)
        print(f"{name}, control with all eigenvalues 0: {compared((np.zeros(1), np.ones(1)), ours)}")


def dense(probes: int = 8) -> None:
    """Compare the three libraries with the eigenvalues of the whole matrix, by plain autograd in float64."""
    ((snapshot, module, x, y),) = trained(run_of(MODULES["digits"][0], "digits"), 100)
    exact = deepcopy(module).double()
    leaves = [*exact.parameters()]
    gradient = torch.autograd.grad(nn.functional.cross_entropy(exact(x.double()), y), leaves, create_graph=True)
    entries = torch.cat([one.flatten() for one in gradient])
    rows = (torch.autograd.grad(entry, leaves, retain_graph=True) for entry in entries)
    eigenvalues = np.linalg.eigvalsh(torch.stack([torch.cat([one.flatten() for one in row]) for row in rows]).numpy())
    wanted = eigenvalues, np.full(len(eigenvalues), 1 / len(eigenvalues))
    print(f"dense, {len(eigenvalues)} parameters: {compared(wanted, wanted)}")
    print(f"control, all eigenvalues 0: {compared((np.zeros(1), np.ones(1)), wanted)}")
    ways = {
        "dsgd": partial(by_dsgd, snapshot),
        "PyHessian": partial(by_pyhessian, module, x, y),
        "curvlinops": partial(by_curvlinops, module, x, y, EXAMPLES),
    }
    for way, work in ways.items():
        print(f"{way}: {compared(pooled([work(seed) for seed in range(probes)]), wanted)}", flush=True)


def landscape(rounds: int = 3) -> None:
    """Time a plane of 8 x 8 points. The loop gets ready directions, and the better memory format."""
    metric = Landscape(points=8, examples=EXAMPLES)
    models = {"CNN with batch norm": Cnn, "LeNet-5": MODULES["lenet"][0], "tiny CNN": MODULES["tiny"][0]}
    for name, build in models.items():
        ((snapshot, module, x, y),) = trained(run_of(build), 100)
        around = probe_losses(snapshot, EXAMPLES)[""]
        directions = random_directions(around, snapshot.params.matrix, 2, metric.seed).rows
        at = torch.linspace(-1, 1, metric.points, dtype=torch.float64)
        points = around.point + torch.cartesian_prod(at, at).flip(1) @ directions

        ways: dict[str, Callable[[], Any]] = {"dsgd": partial(metric, snapshot)}
        for order, memory_format in FORMATS.items():
            inputs = x.to(memory_format=memory_format)
            ways[order] = partial(plain_losses, in_format(module, memory_format), points, inputs, y)
        found = np.array(ways["dsgd"]()["landscape_random_loss"])
        error = np.abs(found / plain_losses(deepcopy(module).double(), points, x.double(), y) - 1).max()
        taken = [{way: timed(work)[0] for way, work in ways.items()} for _ in range(rounds)]
        ratios = ", ".join(f"{order} {median(one['dsgd'] / one[order] for one in taken):.2f}" for order in FORMATS)
        print(f"{name}: dsgd over the loop with {ratios}; largest relative error {error:.1e}", flush=True)


def plain_losses(module: nn.Module, points: Tensor, x: Tensor, y: Tensor) -> list[float]:
    """Return the loss at each row of parameters, by writing it into the module."""
    leaves = [*module.parameters()]
    losses = []
    with torch.no_grad():
        for point in points:
            for leaf, values in zip(leaves, point.split([leaf.numel() for leaf in leaves]), strict=True):
                leaf.copy_(values.view(leaf.shape))
            losses.append(float(nn.functional.cross_entropy(module(x), y)))
    return losses


if __name__ == "__main__":
    commands: dict[str, Callable[..., None]] = {work.__name__: work for work in (spectrum, dense, landscape)}
    if not sys.argv[1:] or sys.argv[1] not in commands:
        sys.exit(__doc__)
    keep_freed_memory()
    with torch_threads(1):
        commands[sys.argv[1]](*map(int, sys.argv[2:]))
