"""Recognise a title above an edge list, and a first line that counts the nodes or names the columns as `node1`."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from itertools import islice

from topologies.arguments import InputError
from topologies.formats.edge_lists import HEADERS, NEIGHBOURS, content, gathered, is_clear_edge, title
from topologies.formats.named_edges import NamedEdges
from topologies.formats.tables import QUOTED, SAMPLE, rows_of, separator_of
from topologies.formats.text_matrices import check_no_matrix

USUAL_NOUNS = ("node", "name", "id", "region", "city", "host", "site")
MACHINES = ("peer", "server", "client", "worker", "rank", "dc")  # worker1 is a node, and no column
NOUNS = (*USUAL_NOUNS, "nodeid", "vertex", "zone", "location", "ip", *MACHINES)
ROLES = [pair.split() for pair in (*sorted(HEADERS), "source dest", "origin destination", "sender receiver")]
# The titles of the two columns, in order of precedence. The other ones may also be the names of two nodes.
ENDS = [(head + noun, tail + noun) for noun in ("", *USUAL_NOUNS) for head, tail in ROLES[: len(HEADERS)]]
OTHER_ENDS = [(head + noun, tail + noun) for noun in ("", *NOUNS) for head, tail in ROLES]
OTHER_ENDS += [(noun + head, noun + tail) for noun in NOUNS for head, tail in (*ROLES, ["a", "b"])]
OTHER_ENDS += [(f"{noun}1", f"{noun}2") for noun in NOUNS if noun not in MACHINES]
NUMBERED = re.compile(rf"({'|'.join(NOUNS)})(?:\d+|[a-z])")
WORD = re.compile(r'[^\s,;"]+')
MOST_TITLES = 5  # lines


def end_columns(header: Sequence[str], ends: Sequence[tuple[str, str]]) -> list[int]:
    """Return the columns of sender and receiver; empty if the header has none of these pairs of titles."""
    titles = [title(cell) for cell in header]
    for head, tail in ends:
        if head in titles and tail in titles:
            return [titles.index(head), titles.index(tail)]
    return []


def without_title(text: str) -> tuple[str, str]:
    """Return the text with empty lines in place of a title, and the title's first line; empty if there is none."""
    lines = text.splitlines(keepends=True)
    start = [(number, line) for number, line in islice(content(lines), SAMPLE) if not line.startswith("sep=")]
    start = [(number, line.strip("\r\n")) for number, line in start if WORD.search(line)]
    for count in range(min(MOST_TITLES, len(start) - 2), 0, -1):
        titles, below = [line for _, line in start[:count]], [line for _, line in start[count:]]
        if _are_titles(titles, below, lines[start[count - 1][0] :]):
            skipped = start[count][0] - 1
            return "\n" * skipped + "".join(lines[skipped:]), titles[0].strip(" \t,;")
    return text, ""


def _are_titles(titles: Sequence[str], below: Sequence[str], rest: Sequence[str]) -> bool:
    """Return True if lines can be neither edges nor the header of the lines `below`, which begin the file's `rest`."""
    if titles[-1].strip().isdecimal():  # the number of nodes
        return False
    separator = separator_of(below)
    for line in titles:
        if separator and sum(bool(cell.strip()) for cell in QUOTED.sub("_", line).split(separator)) > 1:
            return False
        if separator in ("", "\t") and is_clear_edge(line):
            return False
    if end_columns(below[0].replace('"', "").split(separator or None), ENDS):
        return not any(end_columns(WORD.findall(line), ENDS) for line in titles)
    # Without a header, a line that names a node is a damaged edge.
    is_table = bool(separator) or all(map(is_clear_edge, below))
    return is_table and {*WORD.findall(" ".join(titles))}.isdisjoint(WORD.findall("".join(rest)))


def read_below_first_line(read: Callable[[str], NamedEdges], text: str) -> NamedEdges:
    """Return the edges below a count of nodes or such a header. Leave any other text to `read`."""
    lines = text.splitlines()
    if text.startswith("sep="):  # a hint for Excel
        lines[0] = ""
    start = list(islice(content(lines), 2))
    if len(start) < 2:
        return read(text)
    number, first = start[0]
    if not re.fullmatch("[0-9]{1,9}", first.strip()):
        return _below_header(lines, first) or read(text)
    lines[number - 1] = ""
    remedy = f"the number of nodes, and then an edge a line; or {NEIGHBOURS}"
    if any(len(re.split(r"[\s,;]+", line.strip())) < 2 for _, line in content(lines)):
        return read(text)  # which names the line
    edges = read("\n".join(lines))
    if int(first) != len(edges.names):
        raise InputError(f"line {number}: got {first.strip()!r} above {len(edges.names)} nodes; expected {remedy}")
    return edges


def _below_header(lines: Sequence[str], first: str) -> NamedEdges | None:
    separator = separator_of([first])
    header = next(rows_of([first], separator, checked=False))[1] if separator else first.split()
    columns = sorted(end_columns(header, OTHER_ENDS))
    if not columns or end_columns(header, ENDS[: len(HEADERS)]):
        return None

    numbered = dict(islice(content(lines), 1, None))
    if separator:
        below = [numbered.get(number, "") for number in range(1, len(lines) + 1)]
        rows = [cells for _, cells in rows_of(below, separator)]
    else:
        rows = [line.split() for line in numbered.values()]
    widths = {len(row) for row in rows}
    if not columns[1] < min(widths, default=0) <= len(header) or (len(widths) > 1 and not separator):
        return None
    edges = gathered([row[column] for column in columns] for row in rows)

    # node1,node2 is an edge if these nodes occur again, or if there is a node3.
    titles = {title(header[column]) for column in columns}
    others = {title(str(name)) for name in edges.names}
    others |= {title(cell) for column, cell in enumerate(header) if column not in columns}
    if "" in edges.names or titles & others or _nouns(titles) & _nouns(others):
        return None
    check_no_matrix([header, *rows])
    return edges


def _nouns(titles: set[str]) -> set[str]:
    return {found[1] for name in titles if (found := NUMBERED.fullmatch(name))}
