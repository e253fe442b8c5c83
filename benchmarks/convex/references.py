"""Reference numbers of five convex experiments, and the runs that repeat them.

The numbers come from running the public code below, partly at learning rates of our choice. No paper prints them.

1. elfirdoussilab1/DECOR at 68ad6980, a later implementation of the problem. The plateaus and the tuned steps are exact
   expectations.
2. epfml/relaysgd at e1e332bf, means over 10 draws. Its loss lacks our factor 1/2, so its target 1e-6 is 5e-7.
3. epfml/topology-in-decentralized-learning at ecb4deae, which evaluates a formula.
4. liboyue/Network-Distributed-Algorithm at 7f661e90, means over 8 draws. We normalized its inputs once, and gave it
   Metropolis-Hastings weights and a start at 0.
5. yukiTakezawa/BaseGraph at c89b1169, whose mixing matrices we multiplied.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

import dsgd
from dsgd.result_columns import OPTIMUM_COLUMNS

REPLICAS, MEAN, SUBOPTIMALITY = OPTIMUM_COLUMNS

Bounds = tuple[str, tuple[float, float]]  # a number with its tolerance as text, and the limits that this allows


@dataclass(frozen=True)
class Reference:
    """A reference number as `stated`, the `limits` that its tolerance allows, and the function that measures it."""

    experiment: int
    quantity: str
    stated: str
    limits: tuple[float, float]
    measure: Callable[[], float]

    def allows(self, value: float) -> bool:
        return self.limits[0] <= value <= self.limits[1]


def relative(value: float, tolerance: float) -> Bounds:
    text = f"{100 * tolerance:g} %" if tolerance > 1e-3 else f"{tolerance:g} of it"
    return f"{value:.12g} ± {text}", (value * (1 - tolerance), value * (1 + tolerance))


def absolute(value: float, tolerance: float = 0) -> Bounds:
    return f"{value:g} ± {tolerance:g}", (value - tolerance, value + tolerance)


def curves(column: str, runs: Sequence[dsgd.Run]) -> np.ndarray:
    """Return a column of these runs, (runs, evaluations)."""
    with TemporaryDirectory() as folder:
        results = dsgd.sweep(dsgd.grid(lambda number: runs[number], number=range(len(runs))), out=folder)
    return np.array([[row[column] for row in rows] for rows in results.values()])


def steps_until(curve: np.ndarray, target: float) -> float:
    return float(np.argmax(curve <= target)) if curve.min() <= target else math.inf


def noisy_quadratics(graph: str, sigma2: float, z: float, seeds: int, **settings: Any) -> np.ndarray:
    task = {"name": "least_squares", "hessians": "scaled", "smoothness": 25, "distance": 10**0.5}
    run = dsgd.Run(task=task | {"zeta": (0.396 * z) ** 0.5}, gradient_noise=sigma2**0.5, n=25, topology=graph, lr=0.01)
    run = run.with_settings(algorithm="adapt_then_combine", **settings)
    mean: np.ndarray = curves(REPLICAS, [run.with_settings(seed=seed) for seed in range(seeds)]).mean(axis=0)
    return mean


def after_50_steps(graph: str) -> float:
    return float(noisy_quadratics(graph, 0, 0, 1, steps=50)[-1])


def steps_to_target(graph: str, sigma2: float, seeds: int, lr: float, steps: int) -> float:
    return steps_until(noisy_quadratics(graph, sigma2, 0, seeds, lr=lr, steps=steps, measure_every=1), 1e-5)


def plateau(graph: str, sigma2: float, z: float, seeds: int) -> float:
    """Return the mean error over the steps 310 to 600."""
    return float(noisy_quadratics(graph, sigma2, z, seeds, steps=600, measure_every=10)[31:].mean())


def noise_and_heterogeneity() -> Iterator[Reference]:
    graphs = ("ring", "torus", "complete")
    for graph, error in zip(graphs, (0.208269856272, 0.00336234485793, 0.000955942237210), strict=True):
        yield Reference(1, f"{graph}, σ² 0, z 0: step 50", *relative(error, 1e-9), partial(after_50_steps, graph))
    for graph, steps in zip(graphs, (206, 87, 75), strict=True):
        measure = partial(steps_to_target, graph, 0, 1, 0.01, 250)
        yield Reference(1, f"{graph}, σ² 0, z 0: steps to 1e-5", *absolute(steps), measure)
    plateaus = {  # by sigma^2, z, the seeds and the tolerance; 0 stands for rounding errors
        (1, 0, 5, 0.15): (1.52e-4, 5.06e-5, 2.37e-5),
        (0, 1, 20, 0.25): (1.56e-3, 4.88e-5, 0),
        (100, 10, 10, 0.2): (3.08e-2, 5.55e-3, 2.37e-3),
    }
    for (sigma2, z, seeds, tolerance), errors in plateaus.items():
        for graph, error in zip(graphs, errors, strict=True):
            bounds = relative(error, tolerance) if error else ("below 1e-20", (0.0, 1e-20))
            yield Reference(
                1, f"{graph}, σ² {sigma2}, z {z}: plateau", *bounds, partial(plateau, graph, sigma2, z, seeds)
            )
    for graph, steps, j in zip(graphs, (803, 385, 270), (12, 10, 10), strict=True):
        measure = partial(steps_to_target, graph, 1, 10, 0.1 * 2 ** (-j / 2), 1100)
        yield Reference(1, f"{graph}, σ² 1, z 0, j {j}: steps to 1e-5", *relative(steps, 0.25), measure)


def steps_on_random_quadratics(algorithm: str, lr: float, zeta2: float) -> float:
    graph = "path" if algorithm == "relay_sgd" else "ring"
    run = dsgd.Run(task={"name": "least_squares", "zeta": zeta2**0.5}, n=32, topology=graph, algorithm=algorithm, lr=lr)
    run = run.with_settings(steps=800 if algorithm == "gradient_tracking" else 100, measure_every=1)
    errors = curves(SUBOPTIMALITY, [run.with_settings(seed=seed) for seed in range(10)])
    return float(np.mean([steps_until(curve, 5e-7) for curve in errors]))


def random_quadratics() -> Iterator[Reference]:
    cases: dict[tuple[str, float, float], Bounds] = {
        ("d2", 0.390625, 0.1): relative(43.4, 0.1),
        ("d2", 0.390625, 10): relative(77.3, 0.1),
        ("gradient_tracking", 0.04, 0.1): relative(421, 0.2),
        ("relay_sgd", 1.738, 0.1): ("52.6; at most 58", (0, 58)),  # their first steps differ from dsgd's
        ("relay_sgd", 1.738, 10): relative(56.5, 0.1),
    }
    for (algorithm, lr, zeta2), bounds in cases.items():
        measure = partial(steps_on_random_quadratics, algorithm, lr, zeta2)
        yield Reference(2, f"{algorithm}, ζ² {zeta2}: steps to 5e-7", *bounds, measure)


def convergence_rate(graph: str, lr: float) -> float:
    task = {"name": "synthetic", "train_size": 64000, "dimension": 48}
    run = dsgd.Run(task=task, n=32, topology=graph, algorithm="adapt_then_combine", batch_size=1, lr=lr, steps=120)
    errors = curves(REPLICAS, [run.with_settings(seed=seed, measure_every=20) for seed in range(5)]).mean(axis=0)
    return float(1 - (errors[6] / errors[1]) ** (1 / 100))


def beyond_the_spectral_gap() -> Iterator[Reference]:
    rates = {
        0.1: {"ring": 0.1241, "one_peer_exponential": 0.1614, "hypercube": 0.1726, "complete": 0.1747, "star": None},
        0.2: {"ring": None, "one_peer_exponential": None, "hypercube": 0.2396, "complete": 0.2987},
    }
    for lr, by_graph in rates.items():
        for graph, rate in by_graph.items():
            bounds = absolute(rate, 0.012) if rate else ("diverges: below 0", (-math.inf, 0.0))
            yield Reference(3, f"{graph}, lr {lr}: rate", *bounds, partial(convergence_rate, graph, lr))


@cache
def logistic_errors(algorithm: str, lr: float, steps: int) -> np.ndarray:
    """Return the mean of log10(|mean - x*| / |x*|) at every 20th step."""
    task = {"name": "synthetic", "labels": "classes", "scale": 1.92, "noise": 0.05, "partition": "shards"}
    run = dsgd.Run(task=task, algorithm=algorithm, optimizer={"weight_decay": 1 / 99}, batch_size="full", lr=lr)
    runs = []
    for seed in range(8):
        graph = {"graph": {"name": "erdos_renyi", "p": 0.3, "seed": seed}, "weights": "metropolis_hastings"}
        runs.append(run.with_settings(topology=graph, n=20, seed=seed, steps=steps, measure_every=20))
    squares = curves(MEAN, runs)
    errors: np.ndarray = np.log10(squares / squares[:, :1]).mean(axis=0) / 2
    return errors


def logistic_error(algorithm: str, lr: float, steps: int, step: int) -> float:
    return float(logistic_errors(algorithm, lr, steps)[step // 20])


def logistic_regression() -> Iterator[Reference]:
    cases = {
        ("diging", 0.196, 200, 100): absolute(-1.219, 0.05),
        ("diging", 0.196, 200, 200): absolute(-2.082, 0.1),
        ("exact_diffusion", 1.96, 20, 20): absolute(-2.565, 0.2),
    }
    for case, bounds in cases.items():
        quantity = f"{case[0]}: log10 of the relative distance at step {case[-1]}"
        yield Reference(4, quantity, *bounds, partial(logistic_error, *case))


def gossip(graph: str, k: int) -> np.ndarray:
    """Return the squared consensus distance of pure gossip by step, relative to its start."""
    topology: Any = {"schedule": {"name": graph, "k": k}} if k else graph
    run = dsgd.Run(model="linear", starts="own", n=25, topology=topology, lr=0, batch_size=1, dtype="float64")
    (distances,) = curves("trace_xi", [run.with_settings(metrics=["consensus"], steps=10, measure_every=1)])
    relative_distances: np.ndarray = distances / distances[0]
    return relative_distances


def left_after_five_steps(graph: str, k: int) -> float:
    return float(gossip(graph, k)[5])


def steps_to_consensus(k: int) -> float:
    return steps_until(gossip("base_k", k), 1e-20)


def finite_time_consensus() -> Iterator[Reference]:
    left = {("ring", 0): 0.1163, ("exponential", 0): 2.57e-4, ("one_peer_exponential", 0): 5.13e-3}
    left |= {("base_k", 1): 0.0341, ("base_k", 2): 5.07e-3}
    for (graph, k), fraction in left.items():
        name = f"{graph}, k {k}" if k else graph
        measure = partial(left_after_five_steps, graph, k)
        yield Reference(5, f"{name}: left after 5 steps", *relative(fraction, 0.1), measure)
    for k, steps in enumerate((9, 6, 5, 2), start=1):
        yield Reference(5, f"base_k, k {k}: steps to 1e-20", *absolute(steps), partial(steps_to_consensus, k))


REFERENCES = (
    *noise_and_heterogeneity(),
    *random_quadratics(),
    *beyond_the_spectral_gap(),
    *logistic_regression(),
    *finite_time_consensus(),
)
