"""The assumptions of theorem 1 of Zhu et al. 2023 (arXiv 2306.02913) that a run breaks, each by name.

The theorem is about plain SGD steps on a smooth loss that all replicas share. A new assumption is a row of `CHECKS`.
"""

from __future__ import annotations

from bdb import BdbQuit
from collections.abc import Callable

from dsgd.algorithms import OverlappedGossip
from dsgd.algorithms.algorithm import initial_memory
from dsgd.checks.constraints.method import is_mean
from dsgd.checks.constraints.twins import has_unequal_masses
from dsgd.checks.fit import sampler_of
from dsgd.ensemble.params import as_rows
from dsgd.gradients import Plain
from dsgd.optim.optimizers import AdamW, Grouped, Lamb
from dsgd.optim.torch_optim import OwnOptimizer, TorchOptimizer
from dsgd.settings.optimizer_state import MIXINGS
from dsgd.settings.registry import name_of
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers import Keeps
from dsgd.training.run import Run
from topologies import sums_of
from topologies.sums import has_row_weights

TORCH_ADAPTIVE = ("Adadelta", "Adafactor", "Adagrad", "Adam", "AdamW", "Adamax", "Muon", "NAdam", "RAdam", "RMSprop")
TITLES = {  # as they are printed; programs read the names
    "own data": "sharded data",
    "kinks": "non-smooth loss",
    "an algorithm with memory": "a stateful algorithm",
    "own starts": "independent initialization",
    "a mean that moves": "a row-stochastic W",
    "a robust rule": "robust aggregation",
}
WEIGHTED_LOSS = "a weighted loss"  # it concerns every comparison, so a caveat repeats it
ADAPTIVE = "an adaptive optimizer"  # a caveat repeats it where the SAM twin does not match


def broken(run: Run, kinks: str) -> dict[str, str]:
    """Return the broken assumptions by name, each with what it means for the answer.

    Args:
        run: The run.
        kinks: The operations with kinks that its loss was seen to run, such as "relu"; empty for a smooth one.
    """
    found = modifiers.caveats(run) | {name: why for name, check in CHECKS.items() if (why := check(run))}
    if kinks:
        found["kinks"] = f"Some operations ({kinks}) are not smooth, so the theorem's error bound does not apply."
    return found


def _name(part: object) -> str:
    if isinstance(part, TorchOptimizer):
        return part.kind
    return _created(part) if isinstance(part, OwnOptimizer) else name_of(part)


def _created(optimizer: OwnOptimizer) -> str:
    """Return the name of the class that a user's function creates; its own name if it needs the real parameters."""
    import torch

    try:
        return type(optimizer.create([torch.zeros(2, 2, requires_grad=True)], lr=0.1)).__name__
    except BdbQuit:
        raise
    except Exception:  # the user's code may raise anything for these
        return optimizer.of


def _optimizers(optimizer: object) -> list[object]:
    if isinstance(optimizer, Grouped):
        return [*_optimizers(optimizer.optimizer), *_optimizers(optimizer.rest)]
    return [optimizer]


def _own_data(run: Run) -> str:
    if sampler_of(run, run.task.data.load()).shards is None:
        return ""
    return "Each replica has its own loss, which adds a first-order heterogeneity term that SAM does not have."


def _is_adaptive(optimizer: object) -> bool:
    return isinstance(optimizer, AdamW | Lamb) or _name(optimizer) in TORCH_ADAPTIVE


def _adaptive(run: Run) -> str:
    if not (names := [_name(one) for one in _optimizers(run.optimizer) if _is_adaptive(one)]):
        return ""
    if not (lacking := _lacks_for_one_preconditioner(run)):
        return (
            f"With {names[0]} the step is not linear in the gradient, but all replicas and twins divide by the same "
            "second moments. Under that condition SAM can explain AdamW's training."
        )
    return (
        f"With {names[0]} the step is not linear in the gradient. For SAM to explain AdamW's training as it does "
        "SGD's, all replicas must share one preconditioner in every step, and the twins must borrow it: "
        f"set {' and '.join(lacking)}."
    )


def _lacks_for_one_preconditioner(run: Run) -> list[str]:
    """Return the settings that the run lacks for the condition of the study adam_preconditioner."""
    mixing = MIXINGS.get(run.optimizer_state)
    whole = not modifiers.breaking(run, Keeps.GOSSIP)
    exact = is_mean(run.schedule) and whole and run.gossip.plan(run.when(run.steps - 1)).share == 1
    averages = mixing is not None and (not mixing.by_graph or exact)
    met = {
        "optimizer_state=average_second_moments": averages,
        "local_steps=1": run.gossip_every(run.steps - 1) == 1,
        "--borrow-preconditioner (in Python, borrow_preconditioner=True)": run.borrow_preconditioner,
    }
    return [setting for setting, holds in met.items() if not holds]


def _other_optimizer(run: Run) -> str:
    others = [one for one in _optimizers(run.optimizer) if not _is_adaptive(one) and _name(one).lower() != "sgd"]
    if not others or run.optimizer_traits.linear:
        return ""
    return f"dsgd cannot tell if the steps of {_name(others[0])} are linear in the gradient, as those of SGD are."


def _momentum(run: Run) -> str:
    if not run.optimizer_traits.momentum or not run.optimizer_traits.linear:
        return ""
    return "The theorem describes a step without momentum. The twins have the same momentum, so the comparison is fair."


def _memory(run: Run) -> str:
    import torch

    if type(run.scheme) is OverlappedGossip:  # its state moves the replicas, but not their mean
        return ""
    facts = run.algorithm_traits.facts
    if not (facts and facts.memory) and not initial_memory(run.scheme, as_rows(torch.zeros(run.n, 1)), run.n):
        return ""
    return f"The steps of {_name(run.scheme)} depend on its state, and not on the mean gradient alone."


def _other_gradient(run: Run) -> str:
    if isinstance(run.gradient, Plain):
        return ""
    return f"Replicas and twins use {_name(run.gradient)}; the fraction explained is that of plain gradients."


def _own_starts(run: Run) -> str:
    return "The replicas start far apart, and the theorem assumes small deviations." if run.starts == "own" else ""


def _moving_mean(run: Run) -> str:
    if sums_of(run.topology) != "rows":
        return ""
    return (
        "The columns of W do not sum to 1, so gossip moves the averaged model, to first order in the deviations. "
        "Neither the fraction explained nor the twins include this."
    )


def _weighted_loss(run: Run) -> str:
    if not (has_row_weights(run.topology) and _own_data(run)):
        return ""
    return "D-SGD weighs the nodes' losses unequally and centralized training equally, which may explain a difference."


def _unequal_masses(run: Run) -> str:
    if not has_unequal_masses(run):
        return ""
    return (
        "The updates move the mean weighted by push-sum's masses. The averaged model is unweighted, and differs from "
        "that mean to first order in the deviations."
    )


CHECKS: dict[str, Callable[[Run], str]] = {  # each returns why it matters; nothing if the run keeps the assumption
    "own data": _own_data,
    ADAPTIVE: _adaptive,
    "another optimizer": _other_optimizer,
    "momentum": _momentum,
    "an algorithm with memory": _memory,
    "another gradient method": _other_gradient,
    "own starts": _own_starts,
    "a mean that moves": _moving_mean,
    WEIGHTED_LOSS: _weighted_loss,
    "unequal masses": _unequal_masses,
}
