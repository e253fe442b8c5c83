"""Count the gradients and examples of a node's step, by which a network with `gradient_time` charges it."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, fields, is_dataclass, replace
from functools import cached_property, partial

import numpy as np

from dsgd.declarations import declared
from dsgd.ensemble.ledger import Ledger
from dsgd.gradients import LookSam, Stationary, Tram, WeightDiversity
from dsgd.gradients.gradient import GradientTraits
from dsgd.settings.node_names import node_batches
from dsgd.settings.spec import RunSpec
from topologies import Speeds
from topologies.arguments import about
from topologies.networks import EXAMPLES

FORWARD = 1 / 3  # of the time of a gradient


@dataclass(frozen=True)
class Work:
    """The computing of n nodes with this gradient `method`. `batch_sizes()` returns each node's examples (n,)."""

    method: object
    n: int
    batch_sizes: Callable[[], np.ndarray]

    @cached_property
    def mean_gradients(self) -> float:
        """Return the gradients that the method takes of a mini-batch, on average over the steps."""
        match self.method:  # the `cost` of these has several formulas
            case Tram(target="fisher", single_pass=single_pass):
                return 2.0 if single_pass else 3.0
            case WeightDiversity(source=Stationary(), samples=samples):
                return 3.0 * samples
            case WeightDiversity(samples=0):  # the covariance of n replicas has rank n - 1
                return max(1.0, 2.0 * (self.n - 1))
        return gradients_a_step(self.method)

    def method_gradients(self, step: int) -> float:
        """Return the gradients that the method takes of a mini-batch in this step."""
        if type(self.method) is LookSam:
            return 1.0 if step % self.method.k else 2.0
        return self.mean_gradients

    def gradients(self, ledger: Ledger, step: int) -> float:
        """Return a node's gradients in a step. If the ledger lacks them, the algorithm calls the method once."""
        recorded = ledger.gradients(step)
        return self.method_gradients(step) if recorded is None else recorded

    def by_batch_size(self, speeds: Speeds) -> Speeds:
        """Return the speeds with each node's time for a gradient of its own mini-batch. A time per step stays."""
        if not speeds.per_gradient:
            return speeds
        return replace(speeds, step_time=speeds.step_time * (self.batch_sizes() / EXAMPLES))


def work_of(run: RunSpec) -> Work:
    """Return a run's work. The data are loaded only if a network asks for the batch sizes."""
    return Work(run.gradient, run.n, partial(_batch_sizes, run))


def _batch_sizes(run: RunSpec) -> np.ndarray:
    with about("task"):
        data = run.task.data.load()
    batches = node_batches(run, data, run._sampled_batch_size, run.seed)
    return np.array([batches.size_of(node) for node in range(run.n)])


def gradients_a_step(method: object) -> float:
    """Return the gradients that a method takes of a mini-batch, by the first formula of its `cost`.

    That is a sum of products of numbers and parameters, such as "1 + 1/k", "3 samples" or "2 and 2 forward passes".
    Any other text counts as one gradient.
    """
    known = {knob.name: getattr(method, knob.name) for knob in fields(method)} if is_dataclass(method) else {}
    known |= {"forward": FORWARD, "passes": 1}
    formula = str(declared(GradientTraits, method).cost).replace(";", ",").partition(",")[0]
    total = 0.0
    try:
        for term in formula.replace(" and ", "+").split("+"):
            above, _, below = term.partition("/")
            factors = (math.prod(float(known.get(word, word)) for word in side.split()) for side in (above, below))
            total += next(factors) / next(factors)
    except ValueError, TypeError, ZeroDivisionError:
        return 1.0
    return total if 1 <= total < math.inf else 1.0
