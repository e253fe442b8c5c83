"""Networks: how long the nodes compute, and how fast their messages travel.

A network changes no number that a synchronous run trains in a given number of steps.

Sources of the named networks:

- 0.25 ms is half the round trip within a data centre, in Jeff Dean's "Numbers everyone should know".
- 100 Mbit/s is the link in the CIFAR-100 experiments of github.com/sacs-epfl/decentralized-learning-simulator, whose
  steps take 6 to 20 ms. Its slow devices take 36 and 90 ms.
- 35 ms is about half the median of the pings between 227 cities in github.com/sacs-epfl/plexus.
- 9 Mbit/s down, 1.5 Mbit/s up and 30 ms more each way are "Fast 4G" in Chrome's developer tools.
- 1 and 100 Gbit/s are nominal rates of Ethernet. The spread and the share of stragglers are our choice.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from functools import cached_property, partial
from os import PathLike, fspath
from pathlib import Path
from typing import Any, Protocol

import numpy as np

from topologies.arguments import InputError, KnobError, about, bad_value, check_name, finite_number, whole_number
from topologies.clock import COLLECTIVES, Speeds
from topologies.formats.speed_tables import MATRICES, TEXTS, read_links, read_nodes
from topologies.randomness import generator
from topologies.units import RATE, TIME, UNLIMITED, Quantity

Value = str | float
ByNode = Value | tuple[Value, ...]
ByLink = Value | tuple[tuple[Value, ...], ...]

BY_NODE = {"step_time": TIME, "bandwidth": RATE, "upload": RATE, "download": RATE}
BY_LINK = {"latency": TIME, "link_bandwidth": RATE}
MOST_SPREAD, MOST_SLOWER = 3.0, 1e6


class NetworkProfile(Protocol):
    """The speeds of n nodes and their links. `speeds` raises ValueError if it has none for so many."""

    def speeds(self, n: int, seed: int) -> Speeds: ...


@dataclass(frozen=True)
class Custom:
    """A network of your own numbers. What you leave out takes no time.

    - `step_time`: all that a node computes in a step, both gradients of SAM included; one time, or a list by node
    - `latency`: the time for one way; one, or a matrix (rows or a file) whose row i and column j is from i to j
    - `bandwidth`: each node's rate in each direction, which its messages share; one, or a list by node
    - `upload`, `download`: the same for one direction, in place of `bandwidth`
    - `link_bandwidth`: the most that one link carries; one rate, or a matrix like `latency`
    - `spread`: the sigma of a lognormal factor with mean 1 on each node's time in each step
    - `stragglers`: the share of nodes, drawn by the seed, whose steps are `slower` times as long; or their numbers
    - `nodes`: a .csv file with a row for each node; its columns step_time, bandwidth, upload and download replace
      these parameters
    - `time_unit`, `rate_unit`: the units of numbers that have none, such as ms and Mbit/s
    - `collective`: the all-reduce algorithm; `multi_hop` is the faster of ring and halving-doubling, and in `direct`
      each node averages one slice for all, which takes two latencies
    """

    rates = (np.inf, np.inf)  # of upload and download in bytes a second, where no parameter gives them

    step_time: ByNode | None = None
    latency: ByLink = "0 s"
    bandwidth: ByNode | None = None
    upload: ByNode | None = None
    download: ByNode | None = None
    link_bandwidth: ByLink = UNLIMITED
    spread: float = 0.0
    stragglers: float | tuple[int, ...] = 0.0
    slower: float = 2.5
    nodes: str | None = None
    time_unit: str | None = None
    rate_unit: str | None = None
    collective: str = "multi_hop"

    def __post_init__(self) -> None:
        for f in fields(self):
            object.__setattr__(self, f.name, _hashable(getattr(self, f.name)))
        for knob, quantity, unit in (("time_unit", TIME, self.time_unit), ("rate_unit", RATE, self.rate_unit)):
            if unit is not None:
                quantity.factor(knob, unit)
        if self.nodes is not None and not _is_file(self.nodes, TEXTS):
            raise bad_value("nodes", self.nodes, f"a file that ends in one of {', '.join(TEXTS)}")
        if self.step_time is None and self.nodes is None:
            raise KnobError("step_time", f"got none; expected {TIME.expected}, or the name of a network that has one")
        for knob in BY_NODE:
            if (given := getattr(self, knob)) is not None:
                self._by_node(knob, len(given) if isinstance(given, tuple) else 1)
        for knob in BY_LINK:
            if not _is_file(given := getattr(self, knob), MATRICES):
                self._by_link(knob, len(given) if isinstance(given, tuple) else 1)
        self._check_slowness()
        check_name("collective", self.collective, COLLECTIVES)

    def _check_slowness(self) -> None:
        if not 0 <= finite_number("spread", self.spread) <= MOST_SPREAD:
            raise bad_value("spread", self.spread, f"a number in [0, {MOST_SPREAD:g}], such as 0.3")
        if not 1 <= finite_number("slower", self.slower) <= MOST_SLOWER:
            raise bad_value("slower", self.slower, f"a factor from 1 to {MOST_SLOWER:,.0f}")
        if isinstance(self.stragglers, tuple):
            for node in self.stragglers:
                whole_number("stragglers", node, least=0)
        elif not 0 <= finite_number("stragglers", self.stragglers) < 1:
            raise bad_value("stragglers", self.stragglers, "a share in [0, 1), or a list of nodes such as [0]")

    def files(self) -> tuple[Path, ...]:
        """Return the tables that the network reads."""
        named = self.nodes, self.latency, self.link_bandwidth
        return tuple(Path(str(one)) for one in named if _is_file(one, MATRICES))

    def speeds(self, n: int, seed: int = 0) -> Speeds:
        """Return the numbers for n nodes. Raise KnobError for a list or a table of another size, or a wrong file."""
        if n not in self._read_for:
            self._read_for[n] = self._equal_speeds(n)
        step_time = self._read_for[n].step_time.copy()
        step_time[self._stragglers(n, seed)] *= self.slower
        return replace(self._read_for[n], step_time=step_time, seed=seed, collective=self.collective)

    @cached_property
    def _read_for(self) -> dict[int, Speeds]:
        """Return the numbers by n. They go with the network to other machines, which need not have its files."""
        return {}

    def _equal_speeds(self, n: int) -> Speeds:
        """Return the numbers without stragglers."""
        table = self._table(n)

        def first_of(*knobs: str, otherwise: float | None = None) -> np.ndarray:
            for knob in knobs:
                if knob in table:
                    return table[knob]
            for knob in knobs:
                if getattr(self, knob) is not None:
                    return self._by_node(knob, n)
            if otherwise is not None:
                return np.full(n, otherwise)
            raise KnobError("step_time", f"got none; expected {TIME.expected}, or such a column in {self.nodes}")

        upload, download = (
            first_of(way, "bandwidth", otherwise=rate)
            for way, rate in zip(("upload", "download"), self.rates, strict=True)
        )
        latency, link_bandwidth = (self._by_link(knob, n) for knob in BY_LINK)
        return Speeds(first_of("step_time"), upload, download, latency, link_bandwidth, float(self.spread))

    def _stragglers(self, n: int, seed: int) -> list[int]:
        if not isinstance(self.stragglers, tuple):
            count = self.stragglers and max(1, round(self.stragglers * n))
            return list(generator(seed, "stragglers").permutation(n)[: int(count)])
        if max(self.stragglers, default=0) >= n:
            raise bad_value("stragglers", list(self.stragglers), f"nodes from 0 to {n - 1}")
        return list(set(self.stragglers))

    def _read(self, quantity: Quantity, place: str, given: object, unit: str | None = None) -> float:
        knob, usual = ("time_unit", self.time_unit) if quantity is TIME else ("rate_unit", self.rate_unit)
        return quantity.read(place, given, unit or usual, f"; or give {knob} for all numbers without a unit")

    def _by_node(self, knob: str, n: int) -> np.ndarray:
        given, read = getattr(self, knob), partial(self._read, BY_NODE[knob])
        if _is_file(given, MATRICES):
            raise bad_value(knob, given, f"one value or a list; a table goes into nodes, with a column {knob}")
        if not isinstance(given, tuple):
            return np.full(n, read(knob, given))
        if len(given) != n:
            raise KnobError(knob, f"got a list of {len(given)}; expected one value, or one for each of the {n} nodes")
        return np.array([read(f"{knob}[{node}]", one) for node, one in enumerate(given)])

    def _table(self, n: int) -> dict[str, np.ndarray]:
        if self.nodes is None:
            return {}
        with about("nodes"):
            table = read_nodes(self.nodes, {knob: partial(self._read, kind) for knob, kind in BY_NODE.items()})
        if (rows := len(next(iter(table.values())))) != n:
            raise KnobError("nodes", f"got {rows} rows in {self.nodes}; expected one for each of the {n} nodes")
        return table

    def _by_link(self, knob: str, n: int) -> float | np.ndarray:
        given, quantity = getattr(self, knob), BY_LINK[knob]
        if not (in_file := _is_file(given, MATRICES)) and not isinstance(given, tuple):
            return self._read(quantity, knob, given)
        with about(knob):
            rows, where = (read_links(given, n), f" in {given}") if in_file else (given, "")
        cells = np.array(_square(knob, rows, n, where), dtype=object)
        off = ~np.eye(n, dtype=bool)  # no message goes from a node to itself, so the diagonal may hold anything
        found = np.full((n, n), np.inf if quantity.divides else 0.0)
        if (plain := self._plain_numbers(quantity, cells[off])) is not None:
            found[off] = plain
            return found
        for i, j in zip(*off.nonzero(), strict=True):
            try:
                found[i, j] = self._read(quantity, knob, cells[i, j])
            except InputError as error:
                got, _, expected = error.sentence.partition("; expected")
                raise KnobError(knob, f"{got} from node {i} to node {j}{where}; expected{expected}") from None
        return found

    def _plain_numbers(self, quantity: Quantity, cells: np.ndarray) -> np.ndarray | None:
        """Convert many cells at once if all are correct numbers without a unit; else return None."""
        if bool in map(type, cells):
            return None
        with suppress(ValueError, TypeError, OverflowError):
            numbers = cells.astype(np.float64)
            for extreme in (numbers.min(), numbers.max()):
                self._read(quantity, "", float(extreme))
            return numbers * self._read(quantity, "", 1)
        return None


@dataclass(frozen=True)
class Datacenter(Custom):
    """Servers in one hall, with fast Ethernet. It has the parameters of `custom`."""

    step_time: ByNode | None = "10 ms"
    latency: ByLink = "0.25 ms"
    bandwidth: ByNode | None = "100 Gbit/s"


@dataclass(frozen=True)
class Lan(Custom):
    """Workstations in one building, with gigabit Ethernet. It has the parameters of `custom`."""

    step_time: ByNode | None = "10 ms"
    latency: ByLink = "0.25 ms"
    bandwidth: ByNode | None = "1 Gbit/s"


@dataclass(frozen=True)
class Wan(Custom):
    """Equal machines in different cities, over the internet. It has the parameters of `custom`."""

    step_time: ByNode | None = "10 ms"
    latency: ByLink = "35 ms"
    bandwidth: ByNode | None = "100 Mbit/s"


@dataclass(frozen=True)
class Mobile(Custom):
    """Unequal phones on 4G, with 9 Mbit/s down and 1.5 Mbit/s up. It has the parameters of `custom`."""

    # No defaults of the parameters: those of upload and download would win over a `bandwidth` that the user gives.
    rates = (1.5e6 / 8, 9e6 / 8)

    step_time: ByNode | None = "36 ms"
    latency: ByLink = "65 ms"
    spread: float = 0.3
    stragglers: float | tuple[int, ...] = 0.25


NETWORKS: dict[str, type[NetworkProfile]] = {
    "datacenter": Datacenter,
    "lan": Lan,
    "wan": Wan,
    "mobile": Mobile,
    "custom": Custom,
}


def _is_file(given: object, endings: Sequence[str]) -> bool:
    return isinstance(given, str) and given.lower().endswith(tuple(endings))


def _hashable(given: Any) -> Any:
    """Return lists and arrays as tuples of plain numbers, and a path as its text."""
    plain = given.tolist() if hasattr(given, "tolist") else fspath(given) if isinstance(given, PathLike) else given
    if isinstance(plain, list | tuple):
        return tuple(map(_hashable, plain))
    return UNLIMITED if plain == np.inf else plain  # JSON has no infinity


def _square(knob: str, rows: Any, n: int, where: str) -> Any:
    """Return the rows. Raise KnobError unless they are n rows of n cells."""
    try:
        shape = np.array(rows, dtype=object).shape
    except ValueError:
        shape = ()
    if shape != (n, n):
        given = " x ".join(map(str, shape)) + " values" if len(shape) > 1 else "no matrix with rows of equal length"
        raise KnobError(knob, f"got {given}{where}; expected {n} x {n}, a row and a column for each of the {n} nodes")
    return rows
