"""Read graphs in the format of Pajek (.net): vertices, edges, arcs, lists of them, and matrices.

networkx is not used here: it takes edges after an empty section `*Arcs`, as Pajek writes them, for arcs, and merges
vertices that share a label.
"""

from __future__ import annotations

import re

import numpy as np

from topologies.arguments import InputError
from topologies.formats.edge_lists import DATA
from topologies.formats.named_edges import NamedEdges, WeightedEdge, shown, tell_apart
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
    edges: list[WeightedEdge] = []
    arcs: list[WeightedEdge] = []
    entries: dict[tuple[int, int], str] = {}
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
                for i, entry in enumerate(words, 1):
                    if float(entry):
                        entries[_index(row, labels), _index(i, labels)] = entry
            elif section in EXPECTED:
                tails = words[1:] if section.endswith("list") else [words[1]]
                has_weight = len(words) > len(tails) + 1 and DATA.fullmatch(words[2])
                weight = words[2] if has_weight else "1"  # Pajek's default
                pairs = [(_index(words[0], labels), _index(tail, labels), weight) for tail in tails]
                (arcs if section.startswith("*arcs") else edges).extend(pairs)
        except IndexError, ValueError:
            expected = EXPECTED.get(section, "a section of a Pajek network")
            raise InputError(f"line {number}: got {shown(line.strip())!r}; expected {expected}") from None
    is_symmetric = entries.keys() == {(tail, head) for head, tail in entries}
    (edges if is_symmetric else arcs).extend((*pair, entries[pair]) for pair in sorted(entries))
    both_ways = [(tail, head, weight) for head, tail, weight in edges] if arcs else []
    links = [*edges, *both_ways, *arcs]
    ends = np.array([link[:2] for link in links], dtype=np.int64).reshape(-1, 2)
    weights = [link[2] for link in links]
    return NamedEdges(
        range(1, len(labels) + 1), ends, bool(arcs), labels if tell_apart(labels) else (), weights=weights
    )


def _numbered(n: int) -> list[str]:
    if not 0 < n <= MAX_NODES:
        raise ValueError
    return [str(vertex) for vertex in range(1, n + 1)]


def _index(vertex: str | int, labels: list[str]) -> int:
    if not 1 <= int(vertex) <= len(labels):
        raise ValueError
    return int(vertex) - 1
