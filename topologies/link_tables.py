"""Read a network's value per link from a matrix, a table with a row per link, or the edge attributes of a graph."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from topologies.arguments import KnobError, about
from topologies.clock import MISSING
from topologies.formats.files import named
from topologies.formats.header_units import unit_in
from topologies.formats.named_edges import case_variants, indices, shown
from topologies.formats.speed_tables import (
    SELECT,
    LinkCells,
    edge_rows,
    link_ends,
    matrix_cells,
    read_rows,
    table_cells,
)
from topologies.formats.tables import check_thousands
from topologies.link_values import link_values, unmeasured_links, warn_of_zeros
from topologies.node_names import BY_NAME, Matcher, names_of
from topologies.schedules import Schedule
from topologies.units import TIME, Quantity

Match = tuple[Sequence[int], str]  # each node's place in the table, and the rule that has found it

EDGES = "edges"  # in place of a file: the edge attributes of the graph
ROUND_TRIP = re.compile("rtt|ping|round.?trip", re.I)


def location_of(source: object) -> str:
    """Return the words that place a value in a message, such as " in pings.csv"; empty for rows in the settings."""
    if not isinstance(source, str):
        return ""
    return " in the graph" if source == EDGES else f" in {source}"


@dataclass(frozen=True)
class LinkTable:
    """The values of one parameter of a network by link, with the network's settings that say how to read them.

    Args:
        knob: The parameter, `latency` or `link_bandwidth`.
        source: The name of a file, `EDGES`, or the rows of a matrix.
        quantity: The kind of the values, a time or a rate.
        read_cell: Converts a cell, given the `unit` in the header.
        scale: 0.5 for round-trip times, else 1.
        graph: The run's graph, if it is known.
        column: The column with the values, if the user names it.
        gaps: The network's parameter of that name, like `letter_case` and `time_unit`.
    """

    knob: str
    source: Any
    quantity: Quantity
    read_cell: Callable[..., float]
    scale: float
    graph: Schedule | None
    column: str | None
    gaps: str
    letter_case: str
    time_unit: str | None

    @property
    def in_file(self) -> bool:
        """Return True for a file and for the graph's edges, and False for rows in the settings."""
        return isinstance(self.source, str)

    @property
    def location(self) -> str:
        return location_of(self.source)

    def read(self, nodes: Matcher, notes: list[str]) -> np.ndarray:
        """Return the values [from, to] (n, n). Add what was read to `notes`, and the doubts to those of `nodes`."""
        with about(self.knob):
            cells, (places, rule) = self._matched_cells(nodes, notes)
            header = cells.column or cells.corner
            unit = cells.unit or unit_in(header, self.quantity)
            names = nodes.names or nodes.aliases or indices(nodes.n)
            values, repeated = link_values(cells, places, partial(self.read_cell, unit=unit), names, self.location)

        if not unit:
            self._doubt_unit(header, nodes)
        if self.quantity is TIME:
            if self.in_file:
                self._check_zeros(values, names, nodes)
            self._doubt_round_trip(header, nodes)

        known = values != MISSING
        values[known] *= self.scale
        if known.any():
            self._fill_gaps(values, known)
            if self.in_file:
                notes.append(self._note(values[known], cells, nodes.n, rule, repeated))
        np.fill_diagonal(values, np.inf if self.quantity.divides else 0.0)
        return values

    def _matched_cells(self, nodes: Matcher, notes: list[str]) -> tuple[LinkCells, Match]:
        """Return the table's cells, and the nodes' places in it. Raise KnobError if it does not fit the nodes."""
        rows, decimal_comma = self._rows()
        with named(Path(self.source)) if self.in_file else nullcontext():
            has_row_per_link = bool(link_ends(rows))
            cells = table_cells(rows, self.knob, self.column) if has_row_per_link else matrix_cells(rows, nodes)
            if cells is not None:
                if decimal_comma:
                    check_thousands(cells.cells)
                cells = self._without_case(cells, nodes, notes)
                match = self._match(cells, nodes)
        if cells is None:
            raise self._wrong_shape(None, nodes.n)

        self._check_pairs(cells, match, nodes)
        is_too_small = not has_row_per_link and cells.size < nodes.n
        if match is None or is_too_small:
            raise self._wrong_shape(cells.size, nodes.n)
        return cells, match

    def _rows(self) -> tuple[Any, bool]:
        """Return the rows, and True if the comma may be their decimal sign."""
        if self.source == EDGES:
            return edge_rows(self.graph)
        if self.in_file:
            return read_rows(self.source)
        return self.source, False

    def _without_case(self, cells: LinkCells, nodes: Matcher, notes: list[str]) -> LinkCells:
        """Join the nodes of a file of links whose names differ only in letter case. For `edges` the graph decides."""
        if self.source == EDGES:
            return cells.merged("ignore", names_of(self.graph))[0]
        nodes.has_case_variants |= bool(case_variants(cells.labels))
        merged, edges = cells.merged(self.letter_case, [*nodes.names, *nodes.clients, *nodes.aliases])
        if merged.size < nodes.n <= cells.size:
            got = f"{merged.size} nodes, since {edges.notes[0]}"
            nodes.doubts.append(f"{self.source}: got {got}; expected {nodes.n}")
            return cells
        notes += [f"in {Path(self.source).name}, {note}" for note in edges.notes]
        nodes.doubts += [f"{self.source}: {doubt}" for doubt in edges.doubts]
        return merged

    def _match(self, cells: LinkCells, nodes: Matcher) -> Match | None:
        """Find the nodes in the table; return None if they are not there."""
        if self.source == EDGES:  # the graph's own names, even if they are numbers
            index = {label: place for place, label in enumerate(cells.labels)}
            names = names_of(self.graph) or indices(nodes.n)
            return [index.get(name, -1) for name in names], BY_NAME
        matcher = nodes if self.in_file else Matcher(nodes.n, ())
        return matcher.match(self.source, cells.labels, cells.size)

    def _check_pairs(self, cells: LinkCells, match: Match | None, nodes: Matcher) -> None:
        """Refuse or doubt a matrix in which some nodes have only a row, and others only a column."""
        unpaired = cells.unpaired()
        if not unpaired:
            return
        if match is None:
            raise KnobError("", f"got {unpaired}{self.location}; expected the same names for both{SELECT}")
        used = {cells.labels[place] for place in match[0]}
        if used & {*cells.only_before, *cells.only_above}:
            wanted = "one spelling for a node, and a row and a column for each, which may be empty"
            self._doubt(nodes, unpaired, wanted)

    def _wrong_shape(self, size: int | None, n: int) -> KnobError:
        """Return the error for a table of `size` nodes that does not fit; `size` is None if it is no square matrix."""
        if size is None:
            got = "no matrix with rows of equal length"
            hint = "; or a row per link, with the columns source and target"
        else:
            got = f"{size} x {size} values"
            hint = SELECT if size > n else ""
        wanted = f"{n} x {n}, a row and a column for each of the {n} nodes"
        if self.in_file:
            wanted += hint
        return KnobError("", f"got {got}{self.location}; expected {wanted}")

    def _doubt_unit(self, header: str, nodes: Matcher) -> None:
        """Doubt a header that is nothing but a unit, and was not read as one."""
        word = header.strip("()[]")
        if word in self.quantity.units and word != self.time_unit:
            self._doubt(nodes, repr(header), f"latency ({word}) if it is the unit, or else another word")

    def _check_zeros(self, latency: np.ndarray, names: Sequence[str], nodes: Matcher) -> None:
        """Turn the links of a node that has only zeros into gaps, or note a doubt if `gaps` does not fill them."""
        unmeasured = unmeasured_links(latency)
        if self.gaps != "refuse":
            latency[unmeasured] = MISSING
        elif unmeasured.any():
            node = shown(names[int((unmeasured.sum(axis=0) + unmeasured.sum(axis=1)).argmax())])
            wanted = "network.gaps=median if they were not measured, or a time above 0, such as 1 ns"
            self._doubt(nodes, f"only zeros for the node {node}", wanted)
            return
        warn_of_zeros(latency, names, self.location)

    def _doubt_round_trip(self, header: str, nodes: Matcher) -> None:
        """Doubt times that are not halved, although their header speaks of round trips."""
        if self.scale == 1 and ROUND_TRIP.search(header):
            wanted = "network.round_trip=true for round trips, or a header such as latency for the time of one way"
            self._doubt(nodes, repr(header), wanted)

    def _doubt(self, nodes: Matcher, got: str, wanted: str) -> None:
        nodes.doubts.append(f"network.{self.knob}: got {got}{self.location}; expected {wanted}")

    def _fill_gaps(self, values: np.ndarray, known: np.ndarray) -> None:
        """Give the links without a value the one that `gaps` names."""
        if self.gaps == "refuse":
            return
        if self.gaps == "slowest":
            values[~known] = values[known].min() if self.quantity.divides else values[known].max()
        else:
            values[~known] = np.median(values[known])

    def _note(self, known_values: np.ndarray, cells: LinkCells, n: int, rule: str, repeated: int) -> str:
        """Say in one line what the file has given. `repeated` is the number of links with several rows."""
        facts = [f"{n} of {max(n, cells.size)} nodes {rule}", f"{len(known_values)} of {n * (n - 1)} links"]
        if self.gaps != "refuse":
            facts.append(f"the {self.gaps} for any others")
        if cells.column:
            facts.append(f"column {cells.column!r}")
        if self.scale < 1:
            facts.append("round trips halved")
        if repeated:
            facts.append(f"median of several rows for {repeated} links")

        unit = "ms" if self.quantity is TIME else "Mbit/s"
        in_unit = known_values / self.quantity.units[unit]
        span = f"{in_unit.min():g} to {in_unit.max():g} {unit}"
        return f"{self.knob} {span} from {Path(self.source).name} ({', '.join(facts)})"
