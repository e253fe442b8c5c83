"""The learning rate of a run that gives none: the one in its optimizer's `functools.partial`, or its default."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from inspect import signature
from typing import Any

from dsgd.declarations import declared
from dsgd.optim.learning_rates import LEARNING_RATES, Warmup, without_warmup
from dsgd.optim.optimizers import Grouped, OptimizerTraits
from dsgd.optim.torch_optim import UNSET_LR, OwnOptimizer, TorchOptimizer, subclass
from dsgd.settings.length import COPIED
from topologies.arguments import about


def default_rate(optimizer: object) -> float:
    """Return the learning rate that an optimizer declares, or that the signature of a PyTorch optimizer has."""
    if isinstance(optimizer, Grouped):
        return default_rate(optimizer.rest)
    if isinstance(optimizer, OwnOptimizer):
        return _rate_in_signature(optimizer.create)
    if isinstance(optimizer, TorchOptimizer):
        from torch import optim

        with about("optimizer"):
            return _rate_in_signature(subclass(optim, optim.Optimizer, optimizer.kind))
    return float(declared(OptimizerTraits, optimizer).default_lr)


def _rate_in_signature(create: Callable[..., Any]) -> float:
    """Return the default of the argument `lr`. A subclass without one has that of its base."""
    function = create.func if isinstance(create, partial) else create
    for candidate in function.__mro__ if isinstance(function, type) else [function]:
        with suppress(KeyError, TypeError, ValueError):  # no signature, no `lr`, or no number as its default
            return float(signature(candidate).parameters["lr"].default)
    return OptimizerTraits.default_lr


def lacks_rate(schedule: object) -> bool:
    """Return True for a schedule that was created without `lr`."""
    return getattr(without_warmup(schedule), "lr", None) is UNSET_LR


def with_rate(schedule: Any, lr: float) -> Any:
    """Return the schedule with another `lr`."""
    if isinstance(schedule, Warmup):
        return replace(schedule, schedule=with_rate(schedule.schedule, lr))
    return replace(schedule, lr=lr)


def follows_optimizer(run: object) -> bool:
    """Return True if a run was given no learning rate, and so has that of its optimizer."""
    return "lr" in vars(run).get(COPIED, ())


def chosen_schedule(run: Any) -> Any:
    """Return the run's learning rate schedule, without a rate that the optimizer has supplied."""
    return with_rate(run.learning_rate, UNSET_LR) if follows_optimizer(run) else run.learning_rate


def with_optimizers_rate(given: Mapping[str, Any]) -> Mapping[str, Any]:
    """Move the rate of `partial(AdamW, lr=...)` to the run. Beside another rate it stays, and is refused."""
    create = given.get("optimizer")
    if not isinstance(create, partial) or "lr" not in create.keywords:
        return given
    options = dict(create.keywords)
    rate = options.pop("lr")
    if _names_rate(given) and given.get("lr") != rate:
        return given
    bare = partial(create.func, *create.args, **options) if options or create.args else create.func
    if lacks_rate(given.get("learning_rate")):
        return {**given, "optimizer": bare, "learning_rate": with_rate(given["learning_rate"], rate)}
    return {**given, "optimizer": bare, "lr": rate}


def _names_rate(given: Mapping[str, Any]) -> bool:
    """True if the settings have a rate. A custom schedule may have one of its own."""
    if given.get("lr") is not None:
        return True
    schedule = without_warmup(given.get("learning_rate", {}))
    schedule = {"name": schedule} if isinstance(schedule, str) else schedule
    if isinstance(schedule, Mapping):
        kind = LEARNING_RATES.get(str(schedule.get("name", "constant")))
        return "lr" in schedule or kind is None or not kind.__module__.startswith("dsgd.")
    if hasattr(schedule, "at"):
        return not lacks_rate(schedule)
    return not callable(schedule)
