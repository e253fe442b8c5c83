"""Time a tuned figure of small runs beside a NumPy script: `OMP_NUM_THREADS=1 python -m benchmarks.small_runs`.

The figure is noisy least squares on 25 nodes, for 12 learning rates, 3 graphs and 5 seeds. The highest rates diverge.
Contenders take turns in one process, so the times exclude imports, except for those of the workers.
"""

from __future__ import annotations

import argparse
import itertools
import time
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import torch
from torch.utils.data import TensorDataset

import dsgd
from dsgd.ensemble.threads import usable_cores
from dsgd.gradients import Estimate

from .jobs.rows import HEAD, Pair, row
from .speed import cpu_name

NODES, EXAMPLES, PARAMETERS = 25, 16, 20
NOISE = 1.0  # the root mean square length of a gradient's noise
GRID: dict[str, Any] = {
    "topology": ["ring", "torus", "complete"],
    "lr": [0.0005 * 2**doubling for doubling in range(12)],
    "seed": range(5),
}
TITLE = """# Benchmark of small runs

Measured by `python -m benchmarks.small_runs` on {cpu}, {cores} cores, in {rounds} rounds.
[Performance](../../docs/background/performance.md#grids-of-small-runs) explains the jobs.
"""

Errors = dict[tuple[str, float, int], float]  # the last error of each run that has not diverged


def least_squares() -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return each node's features, with a last one of 1 for the bias, its targets, and the common solution."""
    rng = np.random.default_rng(0)
    features = np.ones((NODES, EXAMPLES, PARAMETERS))
    features[..., :-1] = rng.normal(size=(NODES, EXAMPLES, PARAMETERS - 1))
    own_solutions = rng.normal(size=PARAMETERS) + 0.3 * rng.normal(size=(NODES, PARAMETERS))
    targets = np.einsum("nmd,nd->nm", features, own_solutions)
    return features, targets, np.linalg.lstsq(features.reshape(-1, PARAMETERS), targets.ravel())[0]


FEATURES, TARGETS, SOLUTION = least_squares()


def error_of(replicas: np.ndarray) -> float:
    return float(np.square(replicas - SOLUTION).sum() / NODES)


@dataclass(frozen=True)
class Error:
    every: int | None = None

    def __call__(self, snapshot: Any) -> dict[str, float]:
        return {"error": error_of(snapshot.params.matrix.numpy())}


class Affine(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weights = torch.nn.Parameter(torch.zeros(PARAMETERS))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return (x @ self.weights[:-1] + self.weights[-1]).unsqueeze(1)


def squared_error(outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    return (outputs - targets).square().sum(dim=-1)


@dataclass(frozen=True)
class NoisyGradient:
    row_wise = lr_by_row = True

    def init(self, p: Any) -> dict[str, Any]:
        return {}

    def estimate(self, objective: Any, p: Any, noise: Any, memory: Any, at: Any) -> Estimate:
        loss, gradient = objective.loss_and_grad(p)
        return Estimate(loss, gradient + NOISE / PARAMETERS**0.5 * noise.normal(p.matrix, "noise"), memory)


BUILT_IN = {"model": "linear", "gradient_noise": NOISE}
CUSTOM = {"model": Affine, "loss": squared_error, "gradient": NoisyGradient()}


def with_dsgd(steps: int, every: int, components: dict[str, Any], workers: int = 1) -> Errors:
    x, y = torch.tensor(FEATURES[..., :-1]), torch.tensor(TARGETS[..., None])
    test = TensorDataset(x.flatten(0, 1), y.flatten(0, 1))
    task = dsgd.data.per_replica([*map(TensorDataset, x, y)], test, labels="numbers")
    length = {"steps": steps, "measure_every": every}
    settings: dict[str, Any] = {"n": NODES, "batch_size": "full", "dtype": "float64", **length, **components}
    run = dsgd.Run(task=task, metrics=[Error()], **settings)
    with TemporaryDirectory() as out:
        results = dsgd.sweep(run, out=out, accepts_divergence=True, workers=workers, **GRID)
        last_rows = {(key["topology"], key["lr"], key["seed"]): results[key][-1] for key in results}
    return {key: last["error"] for key, last in last_rows.items() if last["step"] == steps and last.get("error")}


def with_numpy(steps: int, every: int) -> Errors:
    """Train one run after another, as a paper's script does. It keeps the curves in memory, and writes nothing."""
    matrices = {graph: dsgd.Run(topology=graph, n=NODES).schedule(0).sparse().toarray() for graph in GRID["topology"]}
    errors = {}
    for graph, lr, seed in itertools.product(*GRID.values()):
        rng = np.random.default_rng(seed)
        x = np.zeros((NODES, PARAMETERS))
        curve = [error_of(x)]
        for step in range(1, steps + 1):
            residuals = np.einsum("nmd,nd->nm", FEATURES, x) - TARGETS
            gradients = 2 / EXAMPLES * np.einsum("nmd,nm->nd", FEATURES, residuals)
            gradients += NOISE / PARAMETERS**0.5 * rng.normal(size=x.shape)
            x = matrices[graph] @ x - lr * gradients
            if step % every == 0:
                curve.append(error_of(x))
                if not np.isfinite(curve[-1]):
                    break
        if np.isfinite(curve[-1]):
            errors[graph, lr, seed] = curve[-1]
    return errors


@dataclass(frozen=True)
class Timed:
    cpu: float
    wall: float
    errors: Errors


def timed(job: Callable[[], Errors]) -> Timed:
    cpu, wall = time.process_time(), time.perf_counter()
    errors = job()
    return Timed(time.process_time() - cpu, time.perf_counter() - wall, errors)


def check_same_figure(ours: Errors, theirs: Errors) -> None:
    """Raise an error unless both reach about the same best error on each graph. Their random numbers differ."""
    for graph in GRID["topology"]:
        best = [min(error for key, error in errors.items() if key[0] == graph) for errors in (ours, theirs)]
        if not 0.5 < best[0] / best[1] < 2:
            raise RuntimeError(f"the best errors on the {graph} differ: {best}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    rounds = parser.parse_args().rounds
    # By the steps and the steps between evaluations: the name, the components and the workers
    jobs = {
        (2000, 40): [("built-in model", BUILT_IN, 1), ("custom module and gradient", CUSTOM, 1)],
        (10_000, 200): [("built-in model", BUILT_IN, 1), ("built-in model, `workers=2`", BUILT_IN, 2)],
        (500, 1): [("built-in model, evaluated at every step", BUILT_IN, 1)],
    }
    warnings.simplefilter("ignore")
    np.seterr(all="ignore")
    torch.set_num_threads(1)
    with_dsgd(2, 1, CUSTOM)  # loads what dsgd and torch import late

    pairs: dict[str, list[Pair]] = {}
    for _, (length, contenders) in itertools.product(range(rounds), jobs.items()):
        script = timed(partial(with_numpy, *length))
        for name, components, workers in contenders:
            sweep = timed(partial(with_dsgd, *length, components, workers))
            check_same_figure(sweep.errors, script.errors)
            clock, pair = ("CPU", (sweep.cpu, script.cpu)) if workers == 1 else ("wall", (sweep.wall, script.wall))
            pairs.setdefault(f"{name}, {length[0]:,} steps, {clock} time", []).append(pair)
    print(TITLE.format(cpu=cpu_name(), cores=usable_cores(), rounds=rounds), HEAD, sep="\n")
    for name, measured in pairs.items():
        print(row(name, "NumPy on one core", measured))


if __name__ == "__main__":
    main()
