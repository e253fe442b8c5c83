"""Turn the named nodes and edges of a graph file into a graph with nodes 0..n-1."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from topologies.arguments import InputError, closest
from topologies.sizes import MAX_EDGES, MAX_NODES, wrong_node_count

if TYPE_CHECKING:
    from collections.abc import Collection, Hashable, Mapping, Sequence

    import networkx as nx

WeightedEdge = tuple[int, int, Any]  # sender, receiver, and the weight as it was given; None if it is missing

WEIGHT = "weight"  # the edge attribute, as in networkx
LONGEST_NAME = 40
LETTER_CASES = ("auto", "ignore", "keep")
PADDED = re.compile(r"0*(0|[1-9][0-9]*)(?:\.0+)?")  # 007 and 7.0
NUMBERS = re.compile(r"[0-9]+(?:\.[0-9]+)*")  # 7, 0.25 and 10.0.0.1


@dataclass(frozen=True, eq=False)
class NamedEdges:
    """The nodes of a file in its order, and its edges as pairs of their indices, shape (m, 2).

    `labels` are shown in place of the names if a file has both. `data` has the attributes of each edge, if any.
    `full_names` are those by which other files know the nodes, if they are neither of the two. `weights` has the
    weight of each edge in a format without attributes. With `as_text`, n10 comes before n2. `notes` say what the reader
    has done, and `doubts` why it may not be what the user meant.
    """

    names: Sequence[Hashable]
    pairs: np.ndarray
    directed: bool = False
    labels: Sequence[object] = ()
    data: Sequence[Mapping[str, Any]] = ()
    full_names: Sequence[object] = ()
    weights: Sequence[object] | np.ndarray = ()
    as_text: bool = False
    notes: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()

    @classmethod
    def of(cls, graph: nx.Graph[Any], labeled: bool = False) -> NamedEdges:
        """Return the edges of a networkx graph. A unique `label` names a node if `labeled`, or if ids are numbered."""
        names = list(graph)
        index = {name: i for i, name in enumerate(names)}
        pairs = np.array([(index[head], index[tail]) for head, tail in graph.edges()], dtype=np.int64).reshape(-1, 2)
        has_texts = any(isinstance(node.get("label"), str) for node in graph.nodes.values())
        named = labeled or (are_numbered(names) and has_texts)
        found = [str(label) for _, label in graph.nodes(data="label", default="")] if named else []
        counts = Counter(found)
        labels = [label if label and counts[label] == 1 else name for name, label in zip(names, found, strict=False)]
        data = [attributes for _, _, attributes in graph.edges(data=True)]
        whole = found if labeled and labels == found else ()
        return cls(names, pairs, graph.is_directed(), whole, data, labels if tell_apart(labels) else ())

    def merged(self, letter_case: str, setting: str, known: Collection[str] = ()) -> NamedEdges:
        """Join the nodes whose names differ only in letter case, under their known or most frequent spelling.

        Two `known` names stay apart. So do single letters, which leave a doubt unless `letter_case` decides.
        """
        if letter_case == "keep" or not (groups := case_variants(self.names)):
            return self
        index = {name: node for node, name in enumerate(self.names)}
        uses = np.bincount(self.pairs.ravel(), minlength=len(index))
        target = np.arange(len(index))
        joined, doubts = [], []
        for group in groups:
            spelled = " and ".join(repr(shown(name)) for name in group)
            known_names = [name for name in group if name in known]
            if len(known_names) > 1:
                continue
            if letter_case == "auto" and len(group[0]) == 1:
                wanted = f"{setting}=ignore if they are one node, or {setting}=keep if they are two"
                doubts.append(f"got the names {spelled}; expected {wanted}")
                continue
            usual = max(known_names or group, key=lambda name: uses[index[name]])
            target[[index[name] for name in group]] = index[usual]
            joined.append(spelled)
        notes = []
        if joined:
            more = f", and so are {len(joined) - 1} more such names" if len(joined) > 1 else ""
            notes.append(f"{joined[0]} are one node{more} ({setting}=keep parts them)")

        kept, number = np.unique(target, return_inverse=True)

        def of_kept(values: Sequence[Any]) -> list[Any]:
            return [values[node] for node in kept] if values else []

        return replace(
            self,
            names=of_kept(self.names),
            labels=of_kept(self.labels),
            full_names=of_kept(self.full_names),
            pairs=number[self.pairs],
            notes=(*self.notes, *notes),
            doubts=(*self.doubts, *doubts[:1]),
        )

    def numbered(self, full: bool = False) -> tuple[nx.Graph[int], tuple[str, ...]]:
        """Return the graph with nodes 0..n-1 in the order of their names, and the short or `full` name of each.

        Self-loops and parallel edges are dropped. Raise ValueError for too many nodes or edges.
        """
        import networkx as nx

        n = len(self.names)
        if not 1 <= n <= MAX_NODES:
            raise wrong_node_count(n)
        pairs = self._distinct()
        _check_alike(self.names)
        order = in_order(self.names, self.as_text)
        number = np.empty(n, dtype=np.int64)
        number[order] = np.arange(n)
        graph: nx.Graph[int] = nx.DiGraph() if self.directed else nx.Graph()
        graph.add_nodes_from(range(n))
        graph.add_edges_from(number[pairs].tolist())
        called = self.labels or self.names
        return graph, tuple(str((self.full_names or called)[i]) if full else shown(called[i]) for i in order)

    def weighted(self) -> list[WeightedEdge]:
        """Return the edges between the nodes of `numbered` with their weights; none if no edge has a weight."""
        weights = [*self.weights] or [edge.get(WEIGHT) for edge in self.data]
        if all(weight is None for weight in weights):
            return []
        pairs = np.argsort(in_order(self.names, self.as_text))[self.pairs].tolist()
        return [(i, j, weight) for (i, j), weight in zip(pairs, weights, strict=True)]

    def attributes(self, also: str | None = None) -> list[list[str]]:
        """Return a table with a header and a row per edge: its two nodes, and the attributes that hold numbers.

        The attribute `also` is kept whatever it holds.
        """
        called, data = self.full_names or self.labels or self.names, self.data
        keys = [*dict.fromkeys(key for edge in data for key, value in edge.items() if str(value)[:1].isdigit())]
        if also and also not in keys and any(also in edge for edge in data):
            keys.append(also)
        if not keys:
            return []
        edges = zip(self.pairs, data, strict=True)
        rows = ([called[i], called[j], *(edge.get(key, "") for key in keys)] for (i, j), edge in edges)
        return [[*map(str, row)] for row in (["source", "target", *keys], *rows)]

    def _distinct(self) -> np.ndarray:
        """Return each edge once, in the order of networkx, because random matchings depend on it."""
        pairs = self.pairs[self.pairs[:, 0] != self.pairs[:, 1]]
        ends = pairs if self.directed else np.sort(pairs, axis=1)
        keys = ends[:, 0] * len(self.names) + ends[:, 1]
        if len(keys) > MAX_EDGES and (edges := 1 + np.count_nonzero(np.diff(np.sort(keys)))) > MAX_EDGES:
            raise InputError(f"got a graph of {edges:,} edges; expected at most {MAX_EDGES:,}")
        _, first = np.unique(keys, return_index=True)
        first.sort()
        return pairs[first][np.argsort(ends[first, 0], kind="stable")]


def _check_alike(names: Sequence[Hashable]) -> None:
    """Raise ValueError if two names look the same, such as letters with accents in two encodings."""
    texts = [str(name) for name in names]
    if all(map(str.isascii, texts)):
        return
    seen: dict[str, str] = {}
    for text in texts:
        if seen.setdefault(" ".join(unicodedata.normalize("NFC", text).split()), text) != text:
            called = shown(text)
            raise InputError(f"got the name {called!r} in two ways that look alike (accents or spaces); expected one")


def case_variants(names: Sequence[Hashable]) -> list[list[str]]:
    """Return the groups of names that differ only in letter case, or in the encoding of their accents."""
    groups: dict[str, list[str]] = {}
    for name in names:
        if isinstance(name, str):
            groups.setdefault(unicodedata.normalize("NFC", name).casefold(), []).append(name)
    return [group for group in groups.values() if len(group) > 1]


def spelled_alike(names: Sequence[Hashable]) -> list[tuple[str, str]]:
    """Return the pairs of names that differ in width, spaces, invisible signs, a last full stop, or leading zeros."""
    seen: dict[str, str] = {}
    pairs = []
    for name in names:
        if isinstance(name, str):
            number = PADDED.fullmatch(name)
            folded = " ".join(unicodedata.normalize("NFKC", name).casefold().split()).removesuffix(".")
            if not folded.isprintable():
                folded = "".join(filter(str.isprintable, folded))
            first = seen.setdefault(number[1] if number else folded, name)
            if first.casefold() != name.casefold():
                pairs.append((shown(first), shown(name)))
    return pairs


def indices(n: int) -> tuple[str, ...]:
    """Return the numbers 0 to n - 1 as a file spells them."""
    return tuple(map(str, range(n)))


def has_names(nodes: object) -> bool:
    """Return True for a list of nodes that gives some by name."""
    return isinstance(nodes, list | tuple) and any(isinstance(node, str) for node in nodes)


def positions(wanted: Sequence[str], known: Sequence[str], where: str) -> list[int]:
    """Return the position of each wanted name among the known ones. Raise InputError for one that is missing."""
    index = {normalized(name): place for place, name in enumerate(known)}
    exact = {name: place for place, name in enumerate(known)}
    if missing := [name for name in wanted if normalized(name) not in index]:
        close = closest(missing[0], known)
        hint = f"did you mean {shown(close)!r}?" if close else f"it has {shown(', '.join(known))}"
        remedy = "the same names in graph and file" + ", or the file's in network.names" * (where == "the file")
        raise InputError(f"got no node {shown(missing[0])!r} in {where} ({hint}); expected {remedy}")
    places = [exact.get(name, index[normalized(name)]) for name in wanted]
    if where == "the file" and len({*places}) < len(places):
        raise InputError("got one node for two of the graph that are spelled alike; expected both")
    return places


def normalized(name: str) -> str:
    number = PADDED.fullmatch(name)
    return number[1] if number else " ".join(unicodedata.normalize("NFC", name).casefold().split())


def in_order(names: Sequence[Hashable], as_text: bool = False) -> list[int]:
    """Return the indices of the names in order: as text, but the numbers in them by value.

    With `as_text`, n10 comes before n2. Names that are all whole numbers always go by value.

    >>> in_order(["client_10", "client_2", "Oslo"])
    [2, 1, 0]
    """
    texts = [str(name) for name in names]
    keys: Sequence[Any]
    try:
        keys = [int(text) for text in texts]
    except ValueError:
        keys = texts if as_text else _natural_keys(texts)
    return sorted(range(len(keys)), key=keys.__getitem__)


def _natural_keys(texts: Sequence[str]) -> list[tuple[str, str]]:
    """Return each text with its numbers padded to one width, and the text itself for ties."""
    width = max(map(len, re.findall("[0-9]+", " ".join(texts))), default=0)

    def padded(number: re.Match[str]) -> str:
        parts = number[0].split(".")
        if len(parts) == 2:  # decimals are in order as text
            return f"{parts[0].zfill(width)}.{parts[1]}"
        return ".".join(part.zfill(width) for part in parts)

    return [(NUMBERS.sub(padded, text), text) for text in texts]


def shown(name: object) -> str:
    """Return a node's name on one line, shortened if it is long."""
    text = str(name)
    if not text.isprintable():
        text = "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)
    return text if len(text) <= LONGEST_NAME else f"{text[: LONGEST_NAME - 3]}..."


def label(names: Sequence[str], node: int) -> str:
    """Return a node's index for a message, with its name if it has one, as in "2 (Tokyo)"."""
    return f"{node} ({shown(names[node])})" if node < len(names) else str(node)


def are_numbered(names: Sequence[object]) -> bool:
    """Return True if the names differ only in their numbers, as n1 and n2, or (0, 0) and (0, 1)."""
    return len({re.sub(r"-?\d+", "", str(name)) for name in names}) <= 1


def tell_apart(labels: Sequence[object]) -> bool:
    """Return True if every node has a label of its own."""
    return None not in labels and len({str(label) for label in labels}) == len(labels)
