"""The time of `dsgd.equivalence` and of the largest Hessian eigenvalue, for a user's CNN on Fashion-MNIST.

python -m benchmarks.sharpness default       # one seed with all twins, over the training alone
python -m benchmarks.sharpness peers         # needs: pip install pyhessian curvlinops-for-pytorch
python -m benchmarks.sharpness accuracy      # four models against plain PyTorch and ARPACK

Times are CPU seconds on one thread, taken in turns. A second argument sets the number of rounds or seeds.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from importlib import import_module
from statistics import fmean, median
from typing import Any

import numpy as np
import torch
from scipy.sparse.linalg import LinearOperator, eigsh
from torch import Tensor, nn

import dsgd
from dsgd.ensemble.heap import keep_freed_memory
from dsgd.ensemble.threads import torch_threads
from dsgd.gossip import Local
from dsgd.metrics import Snapshot, StabilityEdge
from dsgd.metrics.numerics.probe_loss import probe_losses
from dsgd.sam_equivalence.plan import MOST_LANCZOS_STEPS, TOLERANCE
from dsgd.training.evaluation.measuring import snapshot_here
from dsgd.training.simulation import Simulation

EXAMPLES, BATCH = 256, 32
SHARPNESS = StabilityEdge(EXAMPLES, MOST_LANCZOS_STEPS, replicas=False, tolerance=TOLERANCE)


class Cnn(nn.Module):
    """Two convolutions, each with batch normalisation, ReLU and max-pooling."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential()
        for a, b in (1, 16), (16, 32):
            self.layers.extend([nn.Conv2d(a, b, 3, padding=1), nn.BatchNorm2d(b), nn.ReLU(), nn.MaxPool2d(2)])
        self.head = nn.Linear(32 * 7 * 7, 10)

    def forward(self, x: Tensor) -> Tensor:
        logits: Tensor = self.head(self.layers(x).flatten(1))
        return logits


def run_of(model: Any = Cnn, task: str = "fashion_mnist", seed: int = 0) -> dsgd.Run:
    """Return the run, without an evaluation: its time is that of the training alone."""
    sgd = {"name": "sgd", "momentum": 0.9}
    return dsgd.Run(
        task=task,
        model=model,
        n=8,
        batch_size=BATCH,
        lr=0.02,
        optimizer=sgd,
        steps=100,
        seed=seed,
        metrics=["consensus"],
    )


def timed(work: Callable[[], Any]) -> tuple[float, Any]:
    began = time.process_time()
    found = work()
    return time.process_time() - began, found


def default(run: dsgd.Run) -> None:
    dsgd.equivalence(run, seeds=1, progress=False)


def over_the_run(work: Callable[[dsgd.Run], None], rounds: int = 3) -> None:
    run, ratios = run_of(), []
    dsgd.equivalence(replace(run, steps=1), seeds=1, examples=4, baseline=False, progress=False)  # imports and data
    before, _ = timed(partial(dsgd.train, run))
    for _ in range(rounds):
        (seconds, _), (after, _) = timed(partial(work, run)), timed(partial(dsgd.train, run))
        ratios.append(seconds / fmean((before, after)))
        print(f"{seconds:.1f} s, between runs of {before:.1f} and {after:.1f} s", flush=True)
        before = after
    print(f"{median(ratios):.1f} times the run ({min(ratios):.1f} to {max(ratios):.1f})")


def trained(run: dsgd.Run, *steps: int) -> Iterator[tuple[Snapshot, nn.Module, Tensor, Tensor]]:
    """Yield the snapshot, the averaged model as a plain module, and the examples, after each of these steps."""
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    world = simulation.start()
    for step in steps:
        while world.step < step:
            world = simulation.advance(world)
        snapshot = snapshot_here(simulation, world, range(run.n))
        judged, head = snapshot.judged(), snapshot.train.head(EXAMPLES)
        yield snapshot, judged.network.module_at(judged.mean.matrix[0], head.x), head.x, head.y


def converged(module: nn.Module, x: Tensor, y: Tensor) -> float:
    """Return the largest eigenvalue by plain autograd and ARPACK. Asking for two guards against missing the first."""
    leaves = [*module.parameters()]
    loss = nn.functional.cross_entropy(torch.cat([module(batch) for batch in x.split(BATCH)]), y)
    gradient = torch.cat([one.flatten() for one in torch.autograd.grad(loss, leaves, create_graph=True)])

    def product(v: np.ndarray) -> np.ndarray:
        found = torch.autograd.grad(gradient, leaves, torch.from_numpy(v).to(gradient), retain_graph=True)
        return torch.cat([one.flatten() for one in found]).double().numpy()

    operator = LinearOperator((len(gradient), len(gradient)), matvec=product, dtype=np.float64)
    return float(eigsh(operator, 2, which="LA", ncv=24, tol=1e-4)[0].max())


def accuracy(seeds: int = 4) -> None:
    models = {
        "CNN": (Cnn, "fashion_mnist"),
        "MLP": ("mlp", "fashion_mnist"),
        "MLP with batch norm": ({"name": "mlp", "activation": "relu", "norm": "batch"}, "fashion_mnist"),
        "ResNet-8": ("resnet8", "digits"),
    }
    for name, (model, task) in models.items():
        errors = []
        for seed in range(seeds):
            for snapshot, module, x, y in trained(run_of(model, task, seed), 0, 50):
                found: Any = SHARPNESS(snapshot)
                errors.append(abs(found["edge_lambda_max"] / converged(module, x, y) - 1))
                if snapshot.statistics is not None:
                    errors.append(abs(found["edge_training_lambda_max"] / converged(module.train(), x, y) - 1))
        print(
            f"{name}: {len(errors)} eigenvalues, median error {median(errors):.1e}, largest {max(errors):.1e}",
            flush=True,
        )


def peers(starts: int = 5) -> None:
    """Time each library from the model and examples to the eigenvalue, in float32 and evaluation mode.

    The other libraries get several tolerances and both memory formats. Their fastest setting counts, of those that
    are within 1 % from every start vector.
    """
    pyhessian, curvlinops, criterion = import_module("pyhessian"), import_module("curvlinops"), nn.CrossEntropyLoss()
    ((snapshot, module, x, y),) = trained(run_of(), 100)
    wanted = converged(module, x, y)

    def ours(seed: int) -> Any:
        return SHARPNESS._largest(probe_losses(snapshot, EXAMPLES, float64=False)[""].hessian, seed, [])["lambda_max"]

    def power_iteration(model: nn.Module, tolerance: float, seed: int) -> Any:
        torch.manual_seed(seed)
        model.zero_grad()
        return pyhessian.hessian(model, criterion, data=(x, y), cuda=False).eigenvalues(tol=tolerance)[0][0]

    def arpack(model: nn.Module, vectors: int, seed: int) -> Any:
        batches = [*zip(x.split(BATCH), y.split(BATCH), strict=True)]
        H = curvlinops.HessianLinearOperator(
            model, criterion, [*model.parameters()], batches, check_deterministic=False
        )
        start = np.random.default_rng(seed).standard_normal(H.shape[0])
        return eigsh(H.to_scipy(), 1, which="LA", v0=start, ncv=vectors, tol=1e-2)[0][0]

    ways: dict[str, Callable[[int], float]] = {"dsgd": ours}
    for order in torch.contiguous_format, torch.channels_last:
        model: Any = Cnn().eval()
        model.load_state_dict(module.state_dict())
        model.to(memory_format=order)
        ways |= {f"PyHessian, tol={tol}, {order}": partial(power_iteration, model, tol) for tol in (1e-2, 1e-3)}
        ways |= {f"curvlinops, ncv={ncv}, {order}": partial(arpack, model, ncv) for ncv in (4, 8)}
    ours(0)
    rounds = [{name: timed(partial(way, seed)) for name, way in ways.items()} for seed in range(starts)]
    seconds = {name: median(one[name][0] for one in rounds) for name in ways}
    errors = {name: max(abs(one[name][1] / wanted - 1) for one in rounds) for name in ways}
    for name in ways:
        print(f"{name}: {seconds[name]:.2f} s, largest error {errors[name]:.2%}")
    fastest = min(seconds[name] for name in ways if name != "dsgd" and errors[name] <= 0.01)
    print(f"dsgd over the fastest within 1 %: {seconds['dsgd'] / fastest:.2f}")


if __name__ == "__main__":
    commands: dict[str, Callable[..., None]] = {"peers": peers, "accuracy": accuracy}
    commands |= {"default": partial(over_the_run, default)}
    if not sys.argv[1:] or sys.argv[1] not in commands:
        sys.exit(__doc__)
    keep_freed_memory()
    with torch_threads(1):
        commands[sys.argv[1]](*map(int, sys.argv[2:]))
