"""Tell apart the optimizers of scripts: wrappers such as SAM, those that call a closure, and sharded ones."""

from __future__ import annotations

import inspect
import warnings
from collections.abc import Collection
from typing import Any

import torch
import torch.distributed as dist
from torch.optim import Optimizer

from dsgd.declarations import declared
from dsgd.errors import KnobError
from dsgd.gradients.gradient import GradientTraits
from dsgd.gradients.torch_optimizer import Wrapped

# Classes are known by name, since their packages are slow to import or not installed. OSS is fairscale's.
SHARDED = {"ZeroRedundancyOptimizer", "OSS"}
HALVES = ({"first_step", "second_step"}, {"ascent_step", "descent_step"})  # a loop calls these in place of `step`
GATHERS = {"all_gather", "all_gather_into_tensor", "reduce_scatter", "reduce_scatter_tensor"}


def stepping_optimizer(optimizer: Any) -> Optimizer:
    """Return the optimizer whose `step` gossips: the inner one of a wrapper that takes gradients itself, as SAM.

    Raises:
        KnobError: It is no torch optimizer, is LBFGS, or gossips already.
    """
    if isinstance(optimizer, Wrapped):
        optimizer = optimizer.base
    elif isinstance(optimizer, Optimizer) and len(inner := _inner(optimizer)) == 1:
        # Other wrappers, as Lookahead, change weights after the inner step, so the gossip belongs after their own.
        in_halves = any(halves <= {*dir(type(optimizer))} for halves in HALVES)
        optimizer = inner[0] if in_halves or needs_closure(optimizer) else optimizer
    if not isinstance(optimizer, Optimizer) or isinstance(optimizer, torch.optim.LBFGS):
        wanted = "a torch optimizer other than LBFGS; of a wrapper, pass the inner one"
        raise KnobError("optimizer", f"got {type(optimizer).__name__}; expected {wanted}")
    if any(vars(one).get("_gossips") for one in (optimizer, *_inner(optimizer))):
        raise KnobError("optimizer", "got one that gossips already; expected gossip.close() before")
    return optimizer


def check_many_models(optimizer: Any) -> None:
    """Refuse a wrapped method that trains one model, where the algorithm would let the ranks spread."""
    if isinstance(optimizer, Wrapped) and declared(GradientTraits, optimizer.gradient).centralized:
        method = type(optimizer.gradient).__name__
        raise KnobError("algorithm", f'got one that gossips; expected "centralized", since {method} trains one model')


def needs_closure(optimizer: Optimizer) -> bool:
    """Return True if `step` cannot be called without a closure."""
    closure = inspect.signature(type(optimizer).step).parameters.get("closure")
    return closure is not None and closure.default is closure.empty


def may_repeat_closure(optimizer: Optimizer) -> bool:
    """Return True if `step` takes a closure and is not one of torch's, which call it once, before all else."""
    step = type(optimizer).step
    return "closure" in inspect.signature(step).parameters and not step.__module__.startswith("torch.optim.")


def check_local(optimizer: Optimizer, members: Collection[int]) -> None:
    """Refuse an optimizer that shares its step with other ranks among `members`, and warn of one that seems to."""
    name, kinds = type(optimizer).__name__, {kind.__name__ for kind in type(optimizer).__mro__}
    own = vars(optimizer)
    group = own.get("process_group") or own.get("group")
    sharing = dist.get_process_group_ranks(group) if isinstance(group, dist.ProcessGroup) else members
    if len({*sharing} & {*members}) < 2:
        return
    remedy = 'expected a plain optimizer on each rank, or algorithm="centralized"'
    if kinds & SHARDED:
        raise KnobError("optimizer", f"got {name}, whose shards would each follow one rank's gradient; {remedy}")
    if "PostLocalSGDOptimizer" in kinds:
        raise KnobError("optimizer", f"got {name}, which averages all ranks itself; expected its inner optimizer")
    step = inspect.unwrap(type(optimizer).step)
    if inspect.isfunction(step) and GATHERS & {*step.__code__.co_names}:  # as the distributed forms of Muon
        said = f"optimizer: got {name}, whose step gathers from other ranks, as a sharded one does; {remedy}"
        warnings.warn(said, RuntimeWarning, stacklevel=3)
    for inner in _inner(optimizer):
        check_local(inner, members)


def _inner(optimizer: Optimizer) -> list[Optimizer]:
    held = {id(one): one for one in vars(optimizer).values() if isinstance(one, Optimizer) and one is not optimizer}
    return [*held.values()]
