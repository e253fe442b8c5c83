"""The interface of links; those that never fail, those that lose messages, and several together."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cached_property, reduce
from typing import Protocol

import numpy as np

from dsgd.declarations import declared
from dsgd.ensemble.rng import Key, generator
from dsgd.errors import KnobError, bad_value, check_below_one


@dataclass(frozen=True)
class Moment:
    """A step of a run, as links see it.

    Args:
        n: The number of nodes.
        seed: The run's seed.
        step: The step's number, from 0 on.
        gossip_step: The step at which its round of local steps ends with a gossip; without local steps, `step`.
        place: If the setting `links` is a list, the number of earlier entries of the same class. `random` uses it, so
            that such entries draw different numbers.
    """

    n: int
    seed: int
    step: int
    gossip_step: int
    place: int = 0

    def random(self, size: int, *path: Key) -> np.ndarray:
        """Return `size` uniform numbers in [0, 1) that depend on the seed and `path` alone, such as ("mine", step)."""
        return generator(self.seed, "links", self.place, *path).random(size)


class Links(Protocol):
    """Which nodes take part in a step, and which links work: a frozen dataclass whose fields are its parameters.

    `present(at)` returns a truth value for each node (n,). `working(at, edges)` returns one for each of the step's
    edges (m, 2), which are pairs i < j in ascending order; a link fails in both directions. None stands for all. Both
    must be functions of their arguments alone, so that all workers and a resumed run agree.

    `LinksTraits` lists the optional attributes.
    """

    def present(self, at: Moment) -> np.ndarray | None: ...
    def working(self, at: Moment, edges: np.ndarray) -> np.ndarray | None: ...


@dataclass(frozen=True)
class LinksTraits:
    """The optional attributes of links, with their defaults.

    Args:
        check: A method `check(n)` that refuses a number of nodes, by `dsgd.errors.bad_value`.
        gone: A method `gone(at)` that returns which nodes (n,) are absent and never return, or None.
        absences: False if every node is always present.
        losses: False if every link always works.
        arriving: A method `arriving(at, messages)` that returns which of the step's messages (m, 2), each a sender and
            a receiver, arrive; or None. It is asked if `one_way`.
        one_way: True if single messages are lost, and their senders do not learn of it. It needs `losses` too.
    """

    check: Callable[[int], None] | None = None
    gone: Callable[[Moment], np.ndarray | None] | None = None
    absences: bool = True
    losses: bool = True
    arriving: Callable[[Moment, np.ndarray], np.ndarray | None] | None = None
    one_way: bool = False


@dataclass(frozen=True)
class Reliable:
    """Every node participates in every step, and every message arrives."""

    absences = losses = False

    def present(self, at: Moment) -> None:
        return None

    def working(self, at: Moment, edges: np.ndarray) -> None:
        return None


@dataclass(frozen=True)
class Lossy:
    """Link failures (packet loss): each link fails in each step with a probability, in both directions or in one.

    Its two nodes keep the weight that they would have given to each other, so the mean of the replicas stays.

    - `probability`: that a link fails
    - `one_way`: each message is lost by itself, and its sender does not learn of it; for the algorithm push_sum
    """

    probability: float = 0.1
    one_way: bool = False

    absences = False

    def __post_init__(self) -> None:
        check_below_one(probability=self.probability)
        if not isinstance(self.one_way, bool):
            raise bad_value("one_way", self.one_way, "true or false")

    @property
    def losses(self) -> bool:
        return self.probability > 0

    def present(self, at: Moment) -> None:
        return None

    def working(self, at: Moment, edges: np.ndarray) -> np.ndarray | None:
        return None if self.one_way else at.random(len(edges), "lossy", at.step) >= self.probability

    def arriving(self, at: Moment, messages: np.ndarray) -> np.ndarray:
        return at.random(len(messages), "lossy", at.step) >= self.probability


@dataclass(frozen=True)
class Together:
    """Several kinds of failure at once; a list of links stands for it.

    - `parts`: the links. A node is present, and a link works, if it does so in each of them
    """

    parts: tuple[Links, ...]

    def __post_init__(self) -> None:
        for part in self.parts:
            if isinstance(part, type) or not (hasattr(part, "present") and hasattr(part, "working")):
                raise bad_value("parts", part, "links, such as Lossy(0.1)")
        nested = (part.parts if isinstance(part, Together) else (part,) for part in self.parts)
        object.__setattr__(self, "parts", tuple(part for some in nested for part in some))

    @cached_property
    def absences(self) -> bool:
        return any(declared(LinksTraits, part).absences for part in self.parts)

    @cached_property
    def losses(self) -> bool:
        return any(declared(LinksTraits, part).losses for part in self.parts)

    @cached_property
    def one_way(self) -> bool:
        return any(map(loses_one_way, self.parts))

    def check(self, n: int) -> None:
        for part in self.parts:
            if check := declared(LinksTraits, part).check:
                check(n)

    def present(self, at: Moment) -> np.ndarray | None:
        return _joined(np.logical_and, (present_in(part, own) for part, own in self._each(at)))

    def working(self, at: Moment, edges: np.ndarray) -> np.ndarray | None:
        return _joined(np.logical_and, (working_in(part, own, edges) for part, own in self._each(at)))

    def arriving(self, at: Moment, messages: np.ndarray) -> np.ndarray | None:
        return _joined(np.logical_and, (arriving_in(part, own, messages) for part, own in self._each(at)))

    def gone(self, at: Moment) -> np.ndarray | None:
        return _joined(np.logical_or, (gone_in(part, own) for part, own in self._each(at))) if self._leaves else None

    @cached_property
    def _leaves(self) -> bool:
        return any(declared(LinksTraits, part).gone for part in self.parts)

    def _each(self, at: Moment) -> Iterator[tuple[Links, Moment]]:
        """Give two parts of one class different draws. A part of another class changes nobody's."""
        seen = Counter[type]()
        for part in self.parts:
            yield part, replace(at, place=seen[type(part)]) if seen[type(part)] else at
            seen[type(part)] += 1


def can_fail(links: Links) -> bool:
    """True if a node may be absent or a message lost."""
    traits = declared(LinksTraits, links)
    return traits.absences or traits.losses


def loses_one_way(links: Links) -> bool:
    """True if a message may be lost unknown to its sender."""
    traits = declared(LinksTraits, links)
    return traits.losses and traits.one_way


def present_in(links: Links, at: Moment) -> np.ndarray | None:
    """Return which nodes are present (n,); None if all are."""
    flags = _flags(links, "present", links.present(at), at.n, "node")
    return None if flags is None or flags.all() else flags


def working_in(links: Links, at: Moment, edges: np.ndarray) -> np.ndarray | None:
    """Return which of the edges work (m,); None if all do."""
    flags = _flags(links, "working", links.working(at, edges), len(edges), "edge")
    return None if flags is None or flags.all() else flags


def arriving_in(links: Links, at: Moment, messages: np.ndarray) -> np.ndarray | None:
    """Return which of the messages are not lost one way (m,); None stands for all."""
    arriving = declared(LinksTraits, links).arriving if loses_one_way(links) else None
    return _flags(links, "arriving", arriving(at, messages), len(messages), "message") if arriving else None


def gone_in(links: Links, at: Moment) -> np.ndarray | None:
    """Return which nodes have left for good (n,); None if none has."""
    gone = declared(LinksTraits, links).gone
    flags = _flags(links, "gone", gone(at), at.n, "node") if gone else None
    return flags if flags is not None and flags.any() else None


def _flags(links: Links, method: str, given: object, size: int, each: str) -> np.ndarray | None:
    """Return what a method returned as an array. Raise KnobError unless it has `size` truth values."""
    if given is None:
        return None
    flags = np.asarray(given)
    if flags.shape != (size,) or (size and flags.dtype != bool):
        found = f"{flags.dtype} of shape {flags.shape} from {type(links).__name__}.{method}"
        raise KnobError("links", f"got {found}; expected None, or {size} truth values, one for each {each}")
    return flags


def _joined(join: np.ufunc, each: Iterable[np.ndarray | None]) -> np.ndarray | None:
    given = [flags for flags in each if flags is not None]
    return reduce(join, given) if given else None
