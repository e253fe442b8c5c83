"""Simulated attackers: the runs that they suit, their wrong labels, and the honest replicas that count."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.ensemble.transfers import to_device
from dsgd.errors import KnobError
from dsgd.gossip.attacks import AttackTraits, Mimic
from dsgd.learning_task.feed import Augment
from dsgd.settings.optimizer_state import MIXINGS
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from dsgd.settings.twins import twin_name
from dsgd.stepping.modifiers.aggregation import screened
from dsgd.stepping.modifiers.modifier import STALE, Keeps, Modifier, needs_synchrony

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.data import DataSet


def check_attack(run: RunSpec, data: DataSet) -> None:
    """Raise KnobError if the attack does not fit the data or the optimizer's state."""
    name = name_of(run.attack)
    traits = declared(AttackTraits, run.attack)
    if traits.forge and run.optimizer_state in MIXINGS:
        got = f"got {run.optimizer_state} with the attack {name}, which would forge the optimizer's moments too"
        raise KnobError("optimizer_state", f"{got}; expected local")
    has_classes = data.criterion != "output" and data.targets != "numbers" and data.classes > 1
    if traits.relabel and not has_classes:
        wanted = "data with at least two classes, or an attack on messages, such as sign_flip"
        raise KnobError("attack", f"got {name}, which changes classes, on data without any; expected {wanted}")
    if isinstance(run.attack, Mimic) and run.attack.target >= run.n:
        raise KnobError("attack.target", f"got {run.attack.target}; expected a node from 0 to {run.n - 1}")


def relabelling(run: RunSpec, classes: int, augment: Augment | None) -> Augment | None:
    """Return the function that gives the attackers their labels and then augments; `augment` if none changes."""
    relabel, attackers = declared(AttackTraits, run.attack).relabel, {*run.attackers}
    if relabel is None or not attackers:
        return augment

    def changed(x: Tensor, y: Tensor, replicas: Sequence[int], step: int) -> tuple[Tensor, Tensor]:
        import torch

        if places := [place for place, replica in enumerate(replicas) if replica in attackers]:
            rows = to_device(places, y.device)
            true = y[rows]
            wrong = relabel(true, classes)
            if not isinstance(wrong, torch.Tensor) or (wrong.shape, wrong.dtype) != (true.shape, true.dtype):
                got = f"other labels than {true.dtype} of shape {tuple(true.shape)}"
                raise KnobError("attack", f"got {got} from {type(run.attack).__name__}.relabel; expected those of y")
            y = y.index_copy(0, rows, wrong)
        return augment(x, y, replicas, step) if augment else (x, y)

    return changed


def _refusal_of_twins(run: RunSpec) -> str:
    twin = f"the twin {twin_name(run.twins[0])}, which learns from the Byzantine nodes' mini-batches too"
    return f"got {name_of(run.attack)} with {twin}; expected no twins: compare with a second run without the attack"


ATTACK = Modifier(
    "attack",
    "the attackers",
    lambda run: run.attackers,
    keeps=(Keeps.UPDATE | Keeps.IN_PLACE | Keeps.STACKING | Keeps.ABSENCE | Keeps.STALENESS | Keeps.PLANNING),
    refusals={
        Keeps.TWINS: _refusal_of_twins,
        Keeps.ASYNCHRONY: needs_synchrony("attackers", "whose pairs trust each other", f"none, {STALE}"),
    },
    check_data=check_attack,
    batches=relabelling,
    mixer=screened,
    excluded=lambda run: run.attackers,
)
