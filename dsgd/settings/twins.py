"""The kinds of twins, the reference models that train beside the replicas, and their names."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from dsgd.ensemble.state import numbered
from dsgd.errors import KnobError
from dsgd.gradients import GRADIENTS, Gradient, SpectralSam
from dsgd.gradients.plain import Plain
from dsgd.gradients.weight_diversity import WeightDiversity


@dataclass(frozen=True)
class Rotated:
    """Average-direction SAM at n points around the twin, which have the replicas' covariance Xi exactly.

    Replica j's mini-batch is evaluated at w + (Q delta)_j. delta are the replicas' deviations from their mean, and Q
    is a random rotation that keeps their mean 0.
    """


@dataclass(frozen=True)
class Antithetic(Rotated):
    """The rotated twin with each mini-batch evaluated at both w + (Q delta)_j and w - (Q delta)_j.

    The terms of first order cancel, so the twin adds no noise of its own. On a quadratic loss it is centralized SGD.
    """


@dataclass(frozen=True)
class OwnSpread:
    """The rotated twin with deviations that evolve around the twin itself, by the run's gossip.

    It is D-SGD whose mean gradient is replaced by that of average-direction SAM.
    """


@dataclass(frozen=True)
class PlainTwin(Plain):
    """Centralized training with plain gradients, whatever the run's gradient method is."""


Twin = Gradient | Rotated | OwnSpread

TWINS: dict[str, type[Any]] = {
    "average_direction_sam": WeightDiversity,
    "centralized": Plain,
    "rotated": Rotated,
    "antithetic_rotation": Antithetic,
    "own_spread": OwnSpread,
    "plain": PlainTwin,
}
MAY_HAVE_ONE_OPTIMIZER = (Plain, WeightDiversity)
ALL_TWINS = ChainMap(TWINS, GRADIENTS)  # a view, since plug-ins add gradient methods


def twin_name(twin: Twin) -> str:
    """Return the name of a twin's kind, as a configuration has it; of a class without one, the name of the class."""
    kind = type(twin)
    name = next((name for table in (TWINS, GRADIENTS) for name in table if table[name] is kind), kind.__name__)
    if ALL_TWINS.get(name, kind) is not kind:
        wanted = f"another method, or the twin {name} by its name: a stored run would be read back as that"
        raise KnobError("twins", f"got the gradient method {name}, whose name another twin has; expected {wanted}")
    return name


def twin_names(twins: Sequence[Twin]) -> tuple[str, ...]:
    """Return the names of the twins in columns and snapshots, in order. The second of one kind is NAME_2."""
    return numbered(map(twin_name, twins))


def is_fair(twin: Twin, fair_twins: bool) -> bool:
    """True if the twin takes the run's own step, with an optimizer for each replica. Two kinds must be asked to."""
    return not isinstance(twin, SpectralSam) and (fair_twins or type(twin) not in MAY_HAVE_ONE_OPTIMIZER)


def gradient_of(twin: Twin) -> Gradient | None:
    """Return the twin if it is a gradient method of its own; None if, as a fair twin, it applies that of the run."""
    return None if isinstance(twin, Rotated | OwnSpread) or type(twin) in (Plain, WeightDiversity) else twin
