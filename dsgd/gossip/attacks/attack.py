"""The interface of an attack, what its attackers know, and which replicas they are."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from numbers import Integral
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np

from dsgd.declarations import FIRST_VALUE, declared
from dsgd.ensemble.rng import generator, normal_rows
from dsgd.errors import KnobError, bad_value
from topologies.node_names import node_index

if TYPE_CHECKING:
    from torch import Tensor

Attackers = int | tuple[int | str, ...]  # their number, or the indices or names of their nodes


@dataclass(frozen=True)
class View:
    """All that the attackers know when they write to one honest replica: what it hears from honest ones.

    Args:
        vectors: What the receiver and its honest neighbours send now, each (d,), in the order of their numbers. Do not
            write into them.
        honest: The numbers of these replicas.
        weights: Their entries in the receiver's row of W.
        receiver: The receiver's number.
        attackers: The numbers of its attacking neighbours, at least one.
        attackers_weight: The sum of their entries in its row of W.
        seed: The run's seed.
        step: The step's number, from 0 on.
        turn: The number of rounds of gossip that the step has had before this one.
    """

    vectors: tuple[Tensor, ...]
    honest: tuple[int, ...]
    weights: tuple[float, ...]
    receiver: int
    attackers: tuple[int, ...]
    attackers_weight: float
    seed: int
    step: int
    turn: int = 0

    @property
    def own(self) -> Tensor:
        """Return the receiver's own vector (d,)."""
        return self.vectors[self.honest.index(self.receiver)]

    @cached_property
    def mean(self) -> Tensor:
        """Return the mean of the honest vectors (d,), with equal weights."""
        total = self.vectors[0].clone()
        for vector in self.vectors[1:]:
            total += vector
        return total.div_(len(self.vectors))

    def normal(self) -> Tensor:
        """Return standard normal numbers (attackers, d), keyed by seed, step, turn and attacker."""
        like = self.own.new_empty(len(self.attackers), len(self.own))
        return normal_rows(like, [(self.seed, attacker) for attacker in self.attackers], "attack", self.step, self.turn)


class Attack(Protocol):
    """An attack: a frozen dataclass whose fields are its parameters.

    `attackers` is the number of attackers, which the run's seed then draws, or a tuple of their nodes. The attack has
    at least one of the methods `forge` and `relabel`, which `AttackTraits` describes.
    """

    @property
    def attackers(self) -> Attackers: ...


@dataclass(frozen=True)
class AttackTraits:
    """The optional attributes of an attack, with their defaults.

    With the class attribute `by_neighbourhood = True`, `forge` promises to read neither the receiver nor weights.
    Receivers with the same neighbourhood then share one call. It is not inherited, since a subclass may read them.

    Args:
        forge: A method `forge(view)` that returns what one honest replica receives from its attacking neighbours: one
            vector (d,) from all, or one from each (attackers, d). It must be a function of the `View` alone. Without it
            attackers send their true vectors.
        relabel: A method `relabel(y, classes)` that returns the labels on which the attackers train, in the shape and
            type of the true ones `y` (attackers, B, ...). It needs data with classes.
        own_shards: True if attackers that forge get their own shards of a built-in partition. By default the honest
            nodes divide the data, since nobody learns from a forger's examples.
    """

    forge: Callable[[View], Tensor] | None = None
    relabel: Callable[[Tensor, int], Tensor] | None = None
    own_shards: bool = False


@dataclass(frozen=True)
class NoAttack:
    """All replicas are honest."""

    attackers = 0


@dataclass(frozen=True)
class Attacking:
    """The parameter that all of dsgd's attacks have."""

    attackers: Attackers = 1

    def __post_init__(self) -> None:
        object.__setattr__(self, "attackers", read_attackers(self.attackers))


@dataclass(frozen=True)
class Forging(Attacking):
    """The parameters of dsgd's attacks on messages."""

    own_shards: bool = field(default=False, kw_only=True, metadata={FIRST_VALUE: True})


def read_attackers(given: Any) -> Attackers:
    """Return a number of attackers, or their nodes in ascending order. Raise KnobError for anything else."""
    several = isinstance(given, list | tuple | range | set | frozenset) or np.ndim(given) == 1
    nodes = list(given) if several else [given]
    names = sorted({str(node) for node in nodes if several and isinstance(node, str)})
    numbers = [node for node in nodes if node not in names]
    whole = all(isinstance(one, Integral) and not isinstance(one, bool) and int(one) >= 0 for one in numbers)
    if not whole or len({*numbers, *names}) < len(nodes):
        raise bad_value("attackers", given, "a whole number of at least 0, or a list of different nodes from 0 on")
    return (*sorted(map(int, numbers)), *names) if several else int(given)


def attackers_of(attack: Attack, n: int, seed: int, *names: Sequence[str]) -> tuple[int, ...]:
    """Return the attackers among n nodes, ascending. A larger number keeps those that the seed draws for a smaller one.

    `names` are those of the graph's nodes, and those of their clients.

    Raises:
        KnobError: The attack does nothing, names a node that does not exist, or leaves no honest one.
    """
    given, traits = read_attackers(attack.attackers), declared(AttackTraits, attack)
    if not given:
        return ()
    if not (traits.forge or traits.relabel):
        raise KnobError("", f"got {type(attack).__name__}, which does nothing; expected a method forge or relabel")
    if isinstance(given, int):
        nodes = sorted(generator(seed, "attackers").permutation(n)[:given].tolist())
    else:
        nodes = sorted({node_index("attackers", node, *names) for node in given})
    if nodes[-1] >= n:
        raise bad_value("attackers", nodes, f"nodes from 0 to {n - 1}")
    if len(nodes) >= n:
        raise bad_value("attackers", attack.attackers, f"fewer than all {n} replicas: metrics need an honest one")
    return tuple(nodes)


def check_finite(**numbers: float) -> None:
    """Raise KnobError naming the first parameter that is no finite number."""
    for name, number in numbers.items():
        if not isinstance(number, int | float | np.number) or not np.isfinite(number):
            raise bad_value(name, number, "a finite number")
