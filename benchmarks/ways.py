"""What each fast path is worth beside what it replaces, in turns in one process: `python -m benchmarks.ways [WORD]`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from importlib.util import find_spec
from statistics import median
from typing import NamedTuple
from unittest.mock import patch

import torch
from torch import Tensor, nn

from dsgd.backends.local import keep_freed_memory
from dsgd.data import Xor
from dsgd.ensemble.kernels.double_backward import cheap_double_backward
from dsgd.ensemble.objective import Batch
from dsgd.ensemble.params import Scaled
from dsgd.ensemble.threads import torch_threads
from dsgd.gossip import Local
from dsgd.gossip.mixing import Way, neighbours, operator_by
from dsgd.gradients import Sam
from dsgd.metrics.numerics.probe_loss import probe_losses
from dsgd.models import TwoLayer
from dsgd.training import Run, Task
from dsgd.training.evaluation.measuring import snapshot_here
from dsgd.training.simulation import Simulation
from topologies import Static, Topology

from .speed import advancing, simulation_of, timed
from .workloads import LR, Step, Workload

SECONDS = 3.0  # for each comparison
HESSIAN_EXAMPLES = 128
MIXING: tuple[Way, ...] = ("sparse", "by_rows", "compiled") if find_spec("numba") else ("sparse", "by_rows")


class Comparison(NamedTuple):
    """Ways to do the same thing, by name; the first is what the others replace."""

    title: str
    steps: Mapping[str, Step]
    threads: int = 1


def comparisons() -> Iterator[Comparison]:
    """Every comparison, made ready one after another."""
    for n in (16, 64, 256):
        simulation = simulation_of(Workload(n=n))
        yield Comparison(f"gradients, MLP, n = {n}", _gradients(simulation, "vmapped", "stacked"))
        yield Comparison(f"W p - lr g, ring, n = {n}", _mixing(simulation, *MIXING))
    yield Comparison("rows of the data, n = 64", _rows(simulation_of(Workload(n=64))))
    yield Comparison("SAM of one example, two layers of width 500, n = 10", _sam("vmapped", "stacked", "two_layer"))
    for model in ("cnn", "resnet8"):
        yield Comparison(f"a Hessian product, {model}, {HESSIAN_EXAMPLES} examples", _hessian_products(model))
    for title, module in ("MLP", _dropout_mlp), ("CNN", _dropout_cnn):
        yield Comparison(f"a step with dropout, {title}, n = 16, two threads", _random_steps(module), threads=2)


def _gradients(simulation: Simulation, *ways: str) -> dict[str, Step]:
    batch, params = simulation.feed.batch(0), simulation.start().ensemble.params

    def taken(way: str) -> Step:
        taken = Batch(replace(batch.network, way=way), batch.x, batch.y)
        return lambda: taken.loss_and_grad(params)[1].matrix

    return {way: taken(way) for way in ways}


def _mixing(simulation: Simulation, *ways: Way) -> dict[str, Step]:
    params = simulation.start().ensemble.params
    plus = Scaled(params.like(torch.randn_like(params.matrix)), -LR)
    w = neighbours(simulation.mixing_matrix(0))

    def taken(way: Way) -> Step:
        mix = operator_by(w, params.matrix, way)
        return lambda: mix(params.matrix, plus)

    return {way: taken(way) for way in ways}


def _rows(simulation: Simulation) -> dict[str, Step]:
    x, indices = simulation.data.train.x, torch.from_numpy(simulation.feed.sampler.indices(0))

    def selected() -> Tensor:
        return x.index_select(0, indices.flatten()).view(*indices.shape, *x.shape[1:])

    return {"indexing": lambda: x[indices], "index_select": selected}


def _sam(*ways: str) -> dict[str, Step]:
    """SAM's gradients at one example a replica: of the two-layer network under the squared error."""
    model, topology = TwoLayer(500, head_bias=False), Static(Topology("ring", 10))
    run = Run(Task(Xor()), model, topology, batch_size=1, gradient=Sam(), metrics=())
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    batch, params = simulation.feed.batch(0), simulation.start().ensemble.params
    noise = simulation.replicas.noise(0, params)

    def taken(way: str) -> Step:
        taken = Batch(replace(batch.network, way=way), batch.x, batch.y)
        return lambda: run.gradient.estimate(taken, params, noise, {}, run.when(0))

    return {way: taken(way) for way in ways}


def _hessian_products(model: str) -> dict[str, Step]:
    simulation = simulation_of(Workload(model, n=2))
    snapshot = snapshot_here(simulation, simulation.start(), range(2))

    def taken(second_derivatives: Callable[[bool], AbstractContextManager[object]]) -> Step:
        with patch("dsgd.metrics.numerics.probe_loss.cheap_double_backward", second_derivatives):
            hessian = probe_losses(snapshot, HESSIAN_EXAMPLES, float64=False)[""].hessian
        direction = torch.randn_like(snapshot.params.matrix[:1])
        return lambda: hessian.products(direction)

    return {"torch's": taken(nullcontext), "rewritten": taken(cheap_double_backward)}


def _dropout_mlp() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(784, 200), nn.ReLU(), nn.Dropout(0.5), nn.Linear(200, 10))


def _dropout_cnn() -> nn.Module:
    first = nn.Conv2d(1, 16, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2)
    second = nn.Conv2d(16, 32, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2)
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Dropout(0.5), nn.Linear(32 * 7 * 7, 10))


def _random_steps(module: Callable[[], nn.Module]) -> dict[str, Step]:
    def taken(setting: str) -> Step:
        step = advancing(simulation_of(Workload("cnn"), model=module, fusion="never"))
        return patch.dict(os.environ, DSGD_THREAD_GENERATORS=setting)(step)

    return {"one generator": taken("0"), "a generator per thread": taken("1")}


def main() -> None:
    """Print the median milliseconds of each way, for the comparisons whose titles contain all arguments."""
    keep_freed_memory()
    for title, steps, threads in comparisons():
        if not all(word in title for word in sys.argv[1:]):
            continue
        with torch_threads(threads):
            medians = {name: 1e3 * median(taken) for name, taken in timed(steps, SECONDS).items()}
        print(f"{title}: {', '.join(f'{name} {value:.2f} ms' for name, value in medians.items())}", flush=True)


if __name__ == "__main__":
    main()
