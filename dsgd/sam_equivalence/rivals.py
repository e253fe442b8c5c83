"""Derive from a run its rival: data-parallel training of one model with one optimizer, on the same mini-batches."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dsgd.algorithms import (
    AdaptThenCombine,
    Centralized,
    CombineThenAdapt,
    Consensus,
    DecentLam,
    MomentumTracking,
    QgDsgdm,
)
from dsgd.checks.fit import sampler_of
from dsgd.gossip.aggregation import WeightedMean
from dsgd.gossip.links import Reliable
from dsgd.gossip.strategies import Once
from dsgd.gradients import Plain, WeightDiversity
from dsgd.gradients.covariance import Isotropic, Replicas
from dsgd.optim.optimizers import AdamW, Optimizer, Sgd
from dsgd.settings.registry import name_of
from dsgd.stepping import modifiers
from dsgd.training.run import Run
from topologies import Static, Topology

ORDERS = (Consensus, AdaptThenCombine, CombineThenAdapt)
WITHOUT_GOSSIP: dict[str, Any] = {
    "local_steps": 1,
    "gossip": Once(),
    "links": Reliable(),
    "network": None,
    "all_reduce": False,
    "optimizer_state": "local",
    "local_parameters": (),
    "not_finite": "stop",
    "twins": (),
    "fair_twins": False,
    "borrow_preconditioner": False,
}


def centralized_run(run: Run) -> Run:
    """Return the run as DistributedDataParallel would train it."""
    changes: dict[str, Any] = {**WITHOUT_GOSSIP, "algorithm": Centralized(clip_mean=run.clip_norm), "clip_norm": 0.0}
    changes["optimizer"] = _with_algorithms_momentum(run)
    if run.starts == "own":
        changes["starts"] = "mean"
    if type(run.gradient) is WeightDiversity and isinstance(run.gradient.source, Replicas | Isotropic):
        changes["gradient"] = Plain()  # one model has no replica covariance to draw from
    if run.screened:
        changes["aggregation"] = WeightedMean()
    # With one graph for all, a sweep over topologies trains its rivals once. Other gradient methods may read the graph.
    if type(run.gradient) is Plain:
        changes["topology"] = Static(Topology("complete", run.n))
    return replace(run, **changes)


def _with_algorithms_momentum(run: Run) -> Optimizer:
    """Return the optimizer with the momentum of an algorithm that replaces SGD's. The rival must not lack it."""
    if not isinstance(run.scheme, QgDsgdm | DecentLam | MomentumTracking) or not isinstance(run.optimizer, Sgd):
        return run.optimizer
    return replace(run.optimizer, momentum=run.scheme.momentum)


def twin_is_centralized(run: Run) -> bool:
    """True if the step is known to be linear in the gradients, so that the fair twin equals `centralized_run`."""
    if type(run.scheme) not in ORDERS or not run.optimizer_traits.linear or modifiers.active(run):
        return False
    # Centralized training weighs all tokens of the total batch alike, and the twin all nodes.
    return run.task.data.load().targets != "positions"


def steps_by_plain_sgd(run: Run) -> bool:
    """True for D-SGD without momentum, whose only gradient noise is that of its mini-batches."""
    is_sgd = run.optimizer_traits.linear and not run.optimizer_traits.momentum
    has_plain_gradients = type(run.gradient) is Plain and not run.gradient_noise
    return type(run.scheme) in ORDERS and is_sgd and has_plain_gradients and not modifiers.active(run)


def draws_from_one_pool(run: Run) -> bool:
    """True if a step's total batch is drawn from all training examples without replacement."""
    sampler = sampler_of(run, run.task.data.load())
    return sampler.shards is None and sampler.weights is None


def own_name(run: Run) -> str:
    """Return the name of the run's algorithm in a sentence."""
    return "D-SGD" if type(run.scheme) in ORDERS else name_of(run.scheme)


def rival_name(run: Run) -> str:
    """Return the name of the run's rival in a sentence."""
    optimizers: dict[type, str] = {Sgd: "SGD", AdamW: "AdamW"}
    if type(run.gradient) is Plain and type(run.optimizer) in optimizers:
        return f"centralized {optimizers[type(run.optimizer)]}"
    return "centralized training"
