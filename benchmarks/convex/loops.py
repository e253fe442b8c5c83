"""Plain NumPy loops that train a convex run of the example scripts, with its steps and evaluations.

They take the run's examples and mixing matrices from dsgd, draw their own noise and mini-batches, and write no file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from itertools import count
from typing import cast

import numpy as np
from scipy.special import expit

import dsgd
from dsgd.data.builtin.generated import Generated
from dsgd.training.validation.fit import sampler_of
from topologies.matrices import as_csr

Function = Callable[[np.ndarray], np.ndarray]  # of the replicas (n, d)


@cache
def solved_least_squares(source: Generated) -> tuple[np.ndarray, ...]:
    """Return the inputs, labels, Hessian and optimum. A script computes them once for all runs on a problem."""
    train = source.load().train.in_float64()
    x, y = train.x, train.y[:, 0]
    hessian = x.T @ x / len(x)
    return x, y, hessian, np.linalg.solve(hessian, x.T @ y / len(x))


@cache
def solved_logistic(source: Generated, decay: float) -> tuple[np.ndarray, ...]:
    """Return the inputs, the labels, and the optimum by Newton's method."""
    train = source.load().train.in_float64()
    x, y = train.x, train.y
    optimum = np.zeros(x.shape[1])
    for _ in range(10):
        p = expit(x @ optimum)
        hessian = (x.T * p * (1 - p)) @ x / len(x) + decay * np.eye(len(optimum))
        optimum -= np.linalg.solve(hessian, x.T @ (p - y) / len(x) + decay * optimum)
    return x, y, optimum


def least_squares(run: dsgd.Run, rng: np.random.Generator) -> tuple[Function, Function]:
    """Return the functions that give the replicas' gradients, and their three errors."""
    x, y, hessian, optimum = solved_least_squares(cast("Generated", run.task.data))
    n, d = run.n, x.shape[1]

    def gradients(w: np.ndarray) -> np.ndarray:
        if run.batch_size == 1:
            rows = rng.integers(len(x), size=n)
            return np.asarray(x[rows] * (np.einsum("nd,nd->n", x[rows], w) - y[rows])[:, None])
        a = x.reshape(n, d, d)
        exact = np.einsum("nmd,nm->nd", a, np.einsum("nmd,nd->nm", a, w) - y.reshape(n, d)) / d
        return np.asarray(
            exact + run.gradient_noise / d**0.5 * rng.normal(size=(n, d)) if run.gradient_noise else exact
        )

    def errors(w: np.ndarray) -> np.ndarray:
        error = w.mean(axis=0) - optimum
        return np.array([((w - optimum) ** 2).sum() / n, error @ error, error @ hessian @ error / 2])

    return gradients, errors


def logistic(run: dsgd.Run, decay: float) -> tuple[Function, Function]:
    """Return those functions for logistic regression on equal shards."""
    x, y, optimum = solved_logistic(cast("Generated", run.task.data), decay)
    shards = np.array(sampler_of(run, run.task.data.load()).shards)
    inputs, labels = x[shards], y[shards]

    def loss(w: np.ndarray) -> float:
        z = x @ w
        return float((np.logaddexp(0, z) - y * z).mean() + decay * w @ w / 2)

    def gradients(w: np.ndarray) -> np.ndarray:
        slopes = expit(inputs @ w[..., None])[..., 0] - labels
        return np.asarray((slopes[:, None] @ inputs)[:, 0] / labels.shape[1] + decay * w)

    def errors(w: np.ndarray) -> np.ndarray:
        mean = w.mean(axis=0)
        return np.array([((w - optimum) ** 2).sum() / len(w), ((mean - optimum) ** 2).sum(), loss(mean) - least])

    least = loss(optimum)
    return gradients, errors


def iterates(run: dsgd.Run, w: np.ndarray, gradients: Function) -> Iterator[np.ndarray]:
    """Yield the replicas after each step of the run's algorithm, by the equations of docs/reference/algorithms.md."""
    matrices = [as_csr(run.topology(step)).toarray() for step in range(run.topology.period or 1)]
    lr, algorithm, c = run.lr, run.algorithm, np.zeros_like(w)
    # On a path, the sums that each node has from its left and its right. Their last column counts the models.
    left, right = np.zeros((2, len(w), w.shape[1] + 1))
    for step in count():
        W, g = matrices[step % len(matrices)], gradients(w)
        if algorithm in ("gradient_tracking", "diging"):
            y = g + c
            w, c = W @ w - lr * y if algorithm == "diging" else W @ (w - lr * y), W @ y - g
        elif algorithm in ("d2", "exact_diffusion"):
            v = w - lr * g + c
            w = W @ v if algorithm == "d2" else (v + W @ v) / 2
            c = c + w - v
        elif algorithm == "extra":
            mixed = W @ w
            w, c = mixed - lr * g - c, c + (w - mixed) / 2
        elif algorithm == "relay_sgd":
            own = np.column_stack([w - lr * g, np.ones(len(w))])
            left[1:], right[:-1] = (own + left)[:-1], (own + right)[1:]
            total = own + left + right
            w = total[:, :-1] / total[:, -1:]
        else:
            w = W @ (w - lr * g)
        yield w


def train(run: dsgd.Run) -> list[np.ndarray]:
    """Return the errors of each evaluation; for pure gossip the squared consensus distance."""
    rng = np.random.default_rng(run.seed)
    w = np.zeros((run.n, run.task.data.load().train.shape[0]))
    gradients: Function
    errors: Function
    if not run.lr:
        w = rng.normal(size=(run.n, 650))
        gradients, errors = np.zeros_like, lambda w: w.var(axis=0).sum(keepdims=True)
    elif decay := vars(run.optimizer)["weight_decay"]:
        gradients, errors = logistic(run, decay)
    else:
        gradients, errors = least_squares(run, rng)
    curve = [errors(w)]
    for step, replicas in zip(range(1, run.steps + 1), iterates(run, w, gradients), strict=False):
        if step % run.measure_every == 0:
            curve.append(errors(replicas))
    return curve
