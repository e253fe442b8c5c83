"""Read edge lists in plain text (.edgelist, .edges): two node names a line, separated by spaces or tabs.

Lines that begin with # or % are comments. Numbers, dates or {...} after the names are ignored. Files with these endings
often contain something else. So a line that is not clearly an edge is refused: no header, arrow or part of a name
becomes a node.
"""

from __future__ import annotations

import re
from array import array
from itertools import islice
from typing import TYPE_CHECKING

import numpy as np

from topologies.arguments import InputError
from topologies.formats.layouts import check_columns, check_layout, check_names
from topologies.formats.named_edges import NamedEdges, shown
from topologies.formats.pandas_headers import is_above_data
from topologies.formats.text_matrices import check_no_matrix

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

TABLE = "rename the file to .csv if commas or semicolons separate its columns"
NEIGHBOURS = "rename the file to .adjlist if each line has a node and all its neighbours"
SPACED = "put tabs between names that hold spaces, in all lines"
MIXED = "separate by tabs alone or by spaces alone"
MULTILINE = "save the graph with networkx.write_adjlist, as .adjlist, if networkx.write_multiline_adjlist wrote it"
ARROWS = "leave arrows out, and other signs between names; a directed graph goes into a .graphml file"
COMMENT = "put a comment on a line of its own"
FEWER = "it has fewer words than all lines below, so put # before it if it is no edge"

MARKS = ",;:'\"#>{"  # two words without any of these characters are an edge
DATA = re.compile(r"[-+]?[0-9.][0-9.,:/eETZ+-]*|nan|inf|None|True|False")  # weights, dates and times
COMMENTS = re.compile(r"\A(?:[ \t]*(?:[#%].*)?\n)+")
COMMENTED = re.compile(r"\s*[0-9]+\s+[0-9]+#")  # a comment right behind two whole numbers
LARGEST = 2**26  # the limit of the numbers that are read fast
HEADERS = {"source target", "source destination", "from to", "src dst", "src dest", "fromnodeid tonodeid", "u v"}


def read_edges(text: str) -> NamedEdges:
    """Read the edges in a text. Raise ValueError naming the first line that is not clearly an edge."""
    if numbers := _whole_numbers(text):
        _check_first(text.splitlines(), numbers)
        return numbers
    lines = [line.partition("#")[0] if COMMENTED.match(line) else line for line in text.splitlines()]
    titles = _titles(lines)
    if columns := _named_columns(titles):
        return gathered(_in_columns(lines, columns))
    named = " ".join(titles[:2]) in HEADERS
    if not named:
        tab = "\t" if any("\t" in line for _, line in islice(content(lines), 1)) else None
        check_no_matrix(line.split(tab) for _, line in content(lines))
    if titles[:3] == ["", "0", "1"]:  # by pandas, with its index
        return gathered(_in_columns(lines, [1, 2, len(titles)]))
    if len(titles) > 2 and is_above_data(line.split() for _, line in content(lines)):
        lines[next(content(lines))[0] - 1] = ""
    if "\t" in text and _only_tabs_separate(lines):
        found = gathered(names for _, names in _tab_separated(lines))
        edges = without_header(found)
        check_names(edges)
        check_columns(edges, _tab_separated(lines), len(found.pairs) - len(edges.pairs))
        return edges
    edges_alone = _without_labels(lines)
    found = gathered(_words(edges_alone, closely=any(mark in text for mark in MARKS)))
    edges = without_header(found)
    if edges is found and len(found.pairs):
        _check_first(edges_alone, found)
    header = len(found.pairs) - len(edges.pairs)
    check_layout(edges, lambda: islice((line.split() for _, line in content(lines)), header, None))
    if not header or not named or len(titles) < 3:
        check_columns(edges, ((number, line.split()) for number, line in content(lines)), header)
    return edges


def content(lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Yield the lines that are neither empty nor comments, each with its number in the file."""
    for number, line in enumerate(lines, start=1):
        start = line.lstrip()[:1]
        if start and start not in "#%":
            yield number, line


def gathered(rows: Iterable[Sequence[str]]) -> NamedEdges:
    """Return the edges between the first two names of each row."""
    index: dict[str, int] = {}
    ends = array("q")  # a tenth of the memory of a list
    for row in rows:
        ends.append(index.setdefault(row[0], len(index)))
        ends.append(index.setdefault(row[1], len(index)))
    return NamedEdges(list(index), np.array(ends, dtype=np.int64).reshape(-1, 2))


def without_header(found: NamedEdges) -> NamedEdges:
    """Remove the first edge if its names are column names; return the same object if it is an edge.

    Column names occur nowhere else in the file. They are usual ones, or the only names that are not numbers, or 0 and 1
    above text, as pandas writes them for columns without names.
    """
    names, pairs = found.names, found.pairs
    if len(pairs) < 2 or pairs[0, 0] == pairs[0, 1] or (pairs[1:] <= 1).any():
        return found
    titles = [title(str(name)) for name in names[:2]]
    numbers = [bool(DATA.fullmatch(str(name))) for name in names[2:]]
    if (
        " ".join(titles) in HEADERS
        or (not any(map(DATA.fullmatch, titles)) and all(numbers))
        or (titles == ["0", "1"] and not any(numbers))
    ):
        return NamedEdges(names[2:], pairs[1:] - 2)
    return found


def title(name: str) -> str:
    """Return a column's name in the spelling of HEADERS."""
    return re.sub("[ _-]", "", name).lower()


def is_clear_edge(line: str) -> bool:
    """Return True for a line of two names, which only data may follow."""
    return not _advice(line)


def refusal(number: int, line: str, advice: str) -> ValueError:
    """Return the error about one line."""
    expected = "expected an edge, two node names with a space and no comma between"
    return InputError(f"line {number}: got {shown(line.strip())!r}; {expected}: {advice}")


def _whole_numbers(text: str) -> NamedEdges | None:
    """Read a text of two whole numbers a line, ten times as fast as word by word. Return None for any other text."""
    below = COMMENTS.sub("", text, count=1)
    if not below.strip():
        return None
    try:
        pairs = np.loadtxt(below.splitlines(), dtype=np.int64, comments=None, ndmin=2)
    except ValueError:  # lines of several lengths, or numbers beyond 64 bits
        return None
    if pairs.shape[1] != 2 or not 0 <= pairs.min() <= pairs.max() < LARGEST:
        return None
    digits = pairs.size + sum(int((pairs >= 10**k).sum()) for k in range(1, len(str(LARGEST))))
    if digits != len(below) - sum(map(below.count, " \t\n")):  # signs, or zeros in front: 01 and 1 are two names
        return None
    number = np.full(pairs.max() + 1, -1)
    number[pairs.ravel()[::-1]] = np.arange(pairs.size)[::-1]  # the first position of each
    names = np.flatnonzero(number >= 0)
    names = names[np.argsort(number[names])]
    number[names] = np.arange(len(names))
    return NamedEdges(names.tolist(), number[pairs])


def _check_first(lines: Sequence[str], found: NamedEdges) -> None:
    """Raise ValueError if the first line is not an edge but gives the numbers of nodes and edges."""
    rows = content(lines)
    number, line = next(rows)
    if advice := _advice(line) or _counts(line.split(), found.pairs):
        raise refusal(number, line, advice)
    if len(found.pairs) > 2 and len(line.split()) == 2 and all(_has_data(below) for _, below in rows):
        raise refusal(number, line, FEWER)


def _has_data(line: str) -> bool:
    words = line.split(maxsplit=3)
    return len(words) > 2 and words[2][0] not in "#%"


def _titles(lines: Sequence[str]) -> list[str]:
    """Return the words of the first line in the spelling of HEADERS, if there are more lines.

    The first word is empty if the line begins with a space and the next does not: pandas gives its index no name.
    """
    rows = [line for _, line in islice(content(lines), 2)]
    if len(rows) < 2:
        return []
    unnamed = rows[0][0].isspace() and not rows[1][0].isspace()
    return [""] * unnamed + [title(word) for word in rows[0].split()]


def _named_columns(titles: Sequence[str]) -> list[int]:
    """Find the columns of an edge's two nodes in a header, if they are not the first two.

    Return their positions and the number of columns; an empty list for any other line.
    """
    for head, tail in map(str.split, sorted(HEADERS)):
        if head in titles and tail in titles and (columns := [titles.index(head), titles.index(tail)]) != [0, 1]:
            return [*columns, len(titles)]
    return []


def _in_columns(lines: Sequence[str], columns: Sequence[int]) -> Iterator[Sequence[str]]:
    """Yield the two node names of each line below the header.

    `columns` are their positions and the number of columns.
    """
    head, tail, width = columns
    for number, line in islice(content(lines), 1, None):
        words = line.split()
        if len(words) != width:
            raise refusal(number, line, f"the header has {width} columns")
        yield words[head], words[tail]


def _without_labels(lines: Sequence[str]) -> Sequence[str]:
    """Remove the third word of each line if all lines have three and these words are text that never names a node."""
    rows = [line.split(maxsplit=3) for _, line in islice(content(lines), 1, 2)]
    if not rows or len(rows[0]) != 3 or not rows[0][2][0].isalpha() or DATA.fullmatch(rows[0][2]):
        return lines
    words = [line.split() for _, line in content(lines)]
    if {len(row) for row in words} != {3} or {row[2] for row in words} & {name for row in words for name in row[:2]}:
        return lines
    return [
        line.rstrip().removesuffix(line.split()[2]) if line.strip()[:1] not in ("", "#", "%") else line
        for line in lines
    ]


def _words(lines: Sequence[str], closely: bool) -> Iterator[Sequence[str]]:
    """Yield the words of each line. Raise ValueError for a line that is not clearly an edge.

    The first line may be a header: if it is the only odd one, it needs just two words.
    """
    first: dict[str, tuple[int, str]] = {}
    for number, line in content(lines):
        words = line.split()
        if (closely or len(words) != 2) and (advice := _advice(line)):
            if first or len(words) < 2:
                raise refusal(*first.get(advice, (number, line)), advice)
            first[advice] = number, line
        first = first or {"": (number, line)}
        yield words


def _tab_separated(lines: Sequence[str]) -> Iterator[tuple[int, Sequence[str]]]:
    for number, line in content(lines):
        names = [name.strip() for name in line.split("\t") if name.strip()]
        if len(names) < 2 or " # " in names[1]:
            raise refusal(number, line, SPACED if len(names) < 2 else COMMENT)
        yield number, names


def _only_tabs_separate(lines: Sequence[str]) -> bool:
    """Return True if every line contains a tab and some names contain spaces."""
    return all("\t" in line for _, line in content(lines)) and any(
        " " in line and (_advice(line) not in ("", MIXED) or _has_pairs(line)) for _, line in content(lines)
    )


def _has_pairs(line: str) -> bool:
    """Return True if each name consists of several numbers, such as the positions in a grid."""
    return all(" " in name.strip() and name.replace(" ", "").isdecimal() for name in line.split("\t"))


def _advice(line: str) -> str:
    """Return the remedy for a line that is not clearly two names with data after them; empty if it is."""
    words = line.split()
    if len(words) < 2:
        return TABLE if "," in line or ";" in line else NEIGHBOURS
    head, tail, *rest = words
    if tail[0] == "{":
        return MULTILINE
    if "," in head + tail or ";" in head + tail:
        return TABLE
    if tail[0] in "#%" or ("#" in tail[:-1] and "#" not in head):
        return COMMENT
    if (rest and not all(any(map(str.isalnum, name)) for name in (head, tail))) or (
        "->" in head and DATA.fullmatch(tail)
    ):
        return ARROWS
    if head.endswith(":"):
        return NEIGHBOURS
    if any(name[0] in "'\"" and name[0] != name[-1] for name in (head, tail)):
        return SPACED
    return _advice_on_data(line, rest) if rest and not (head.isdigit() and tail.isdigit()) else ""


def _advice_on_data(line: str, words: Sequence[str]) -> str:
    """Return the remedy if the words after two names that are not both numbers may be the rest of longer names."""
    if words[0][0] in "{#%":
        return ""
    comment = next((i for i, word in enumerate(words) if word[0] in "#%"), len(words))
    if not all(map(DATA.fullmatch, words[:comment])):
        return SPACED
    return MIXED if words[0].isdigit() and "\t" in line and " " in line.split("\t")[0].strip() else ""


def _counts(words: Sequence[str], pairs: np.ndarray) -> str:
    """Return the remedy if the first line gives the numbers of nodes and edges below it; empty if it does not."""
    if not 2 <= len(words) <= 4 or len(pairs) < 2 or not all(map(str.isdecimal, words)):
        return ""
    nodes, *others = map(int, words)
    edges, below = len(pairs) - 1, np.sort(pairs[1:], axis=1)
    if edges not in others or nodes != len(np.unique(below)) or (below == np.sort(pairs[0])).all(axis=1).any():
        return ""
    return f"it counts the {nodes} nodes and {edges} edges below, so put # before it; an edge goes into another line"
