"""Read graphs in the format of Pajek (.net): vertices, edges, arcs, lists of them, and matrices.

networkx is not used here: it takes edges after an empty section `*Arcs`, as Pajek writes them, for arcs, and merges
vertices that share a label.
"""

from __future__ import annotations

import re

import numpy as np

from topologies.arguments import InputError
from topologies.formats.named_edges import NamedEdges, shown, tell_apart
from topologies.sizes import MAX_NODES

VERTEX = re.compile(r'\s*([0-9]+)\s*(?:"([^"]*)"|(\S*))')
EXPECTED = {
    "*vertices": "the number of a vertex and its label",
    "*edges": "the numbers of two vertices",
    "*arcs": "the numbers of two vertices",
    "*edgeslist": "the number of a vertex and those of its neighbours",
    "*arcslist": "the number of a vertex and those of its neighbours",
    "*matrix": "a row of numbers, one for each vertex",
}


def read_pajek(text: str) -> NamedEdges:
    """Read the graph in a text, with vertices in the order of their numbers; it is directed if it has arcs."""
    labels: list[str] = []
    edges, arcs, entries = list[tuple[int, int]](), list[tuple[int, int]](), set[tuple[int, int]]()
    section, row = "", 0
    for number, line in enumerate(text.splitlines(), start=1):
        words = line.split()
        if not words or words[0][0] == "%":
            continue
        try:
            if words[0][0] == "*":
                section, row = words[0].lower(), 0
                if section == "*vertices":
                    labels = _numbered(int(words[1]))
            elif section == "*vertices":
                found = VERTEX.match(line)
                vertex, quoted, plain = found.groups("") if found else ("", "", "")
                labels[_index(vertex, labels)] = quoted or plain or vertex
            elif section == "*matrix":
                row += 1
                entries |= {
                    (_index(row, labels), _index(i, labels)) for i, entry in enumerate(words, 1) if float(entry)
                }
            elif section in EXPECTED:
                tails = words[1:] if section.endswith("list") else [words[1]]
                pairs = [(_index(words[0], labels), _index(tail, labels)) for tail in tails]
                (arcs if section.startswith("*arcs") else edges).extend(pairs)
        except (IndexError, ValueError):
            expected = EXPECTED.get(section, "a section of a Pajek network")
            raise InputError(f"line {number}: got {shown(line.strip())!r}; expected {expected}") from None
    (edges if entries == {(tail, head) for head, tail in entries} else arcs).extend(sorted(entries))
    both_ways = [(tail, head) for head, tail in edges] if arcs else []
    ends = np.array([*edges, *both_ways, *arcs], dtype=np.int64).reshape(-1, 2)
    return NamedEdges(range(1, len(labels) + 1), ends, bool(arcs), labels if tell_apart(labels) else ())


def _numbered(n: int) -> list[str]:
    if not 0 < n <= MAX_NODES:
        raise ValueError
    return [str(vertex) for vertex in range(1, n + 1)]


def _index(vertex: str | int, labels: list[str]) -> int:
    if not 1 <= int(vertex) <= len(labels):
        raise ValueError
    return int(vertex) - 1
