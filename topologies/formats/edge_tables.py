"""Read edge lists from tables (.csv, .tsv), one edge a row, as spreadsheets, pandas and Gephi write them."""

from __future__ import annotations

from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING

from topologies.arguments import InputError
from topologies.formats.edge_lists import HEADERS, gathered, read_edges, title, without_header
from topologies.formats.layouts import check_columns, check_layout
from topologies.formats.named_edges import NamedEdges, shown
from topologies.formats.pandas_headers import is_above_data, is_header, is_positions
from topologies.formats.tables import rows_of, separator_of
from topologies.formats.text_matrices import check_no_matrix

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence


def read_table(text: str) -> NamedEdges:
    """Read the edges between the columns that a header calls source and target, or else between the first two.

    The graph is directed if a column `Type` says so in every row, as in Gephi's tables.
    """
    lines = ["" if line.lstrip()[:1] in ("#", "%") else line for line in text.splitlines(keepends=True)]
    separator = separator_of(lines)
    if not separator:
        return read_edges(text)
    header = [title(cell) for cell in next(rows_of(lines, separator))[1]]
    columns = _columns(header)
    if not columns:
        return _without_names(lambda skipped: islice(rows_of(lines, separator), skipped, None))
    found = gathered(_named(cells, number, columns) for number, cells in rows_of(lines, separator))
    if len(found.pairs) == 1:
        raise InputError("got a header without edges; expected some below it")
    edges = without_header(found)
    if edges is found or "type" not in header:
        return edges
    at = header.index("type")
    types = {"".join(cells[at : at + 1]).lower() for _, cells in islice(rows_of(lines, separator), 1, None)}
    if "directed" in types and len(types) > 1:
        raise InputError("got directed and other edges in the column Type; expected one type")
    return replace(edges, directed="directed" in types)


def first_line_in_doubt(text: str) -> bool:
    """Return True if a table begins with 0,1, an edge or a header of pandas, and has this pair nowhere else."""
    lines = text.splitlines(keepends=True)
    rows = (cells for _, cells in rows_of(lines, separator_of(lines) or ","))
    return next(rows, []) == ["0", "1"] and not any(set(cells[:2]) == {"0", "1"} for cells in rows)


def _without_names(rows: Callable[[int], Iterator[tuple[int, list[str]]]]) -> NamedEdges:
    """Return the edges in a table without known column names; `rows(k)` yields its rows after the first k."""
    check_no_matrix(cells for _, cells in rows(0))
    _check_commas(rows(0))
    number, first = next(rows(0))
    if first[:3] == ["", "0", "1"]:  # the header of pandas with its index
        return gathered(_named(cells, number, (1, 2)) for number, cells in rows(1))
    found = gathered(_named(cells, number, (0, 1)) for number, cells in rows(0))
    edges = without_header(found)
    above_data = is_above_data(cells for _, cells in rows(0))
    if edges is found and (above_data or (is_positions(first) and is_header(found, first, number))):
        edges = gathered(_named(cells, number, (0, 1)) for number, cells in rows(1))
    skipped = len(found.pairs) - len(edges.pairs)
    check_layout(edges, lambda: (cells for _, cells in rows(skipped)))
    check_columns(edges, rows(0), skipped)
    return edges


def _check_commas(rows: Iterable[tuple[int, Sequence[str]]]) -> None:
    """Raise ValueError if a name was cut at a comma: networkx puts no quotes around (0, 1) or Smith, J."""
    for number, cells in rows:
        data = next((column for column, cell in enumerate(cells) if cell.startswith("{")), 0)
        if data > 2 or cells[0].count("(") != cells[0].count(")"):
            raise InputError(
                f"line {number}: got {shown(', '.join(cells))!r}; expected two node names and data: put quotes around "
                "names that hold commas, or separate by tabs, as networkx.write_edgelist does with delimiter='\\t'"
            )


def _columns(header: Sequence[str]) -> tuple[int, int] | None:
    """Return the positions of an edge's two nodes in a header; None if it does not name them."""
    for head, tail in map(str.split, sorted(HEADERS)):
        if head in header and tail in header:
            return header.index(head), header.index(tail)
    if "source" in header or "target" in header:
        raise InputError(f"got the columns {shown(', '.join(header))}; expected both a source and a target")
    return None


def _named(cells: Sequence[str], number: int, columns: tuple[int, int]) -> list[str]:
    names = [cell for column in columns for cell in cells[column : column + 1] if cell]
    if len(names) < 2:
        raise InputError(
            f"line {number}: got {shown(', '.join(cells))!r}; expected an edge, two node names in two columns: name "
            "the columns source and target, or save an adjacency matrix with numpy.save"
        )
    return names
