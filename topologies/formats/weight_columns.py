"""Find the edge weights in an edge list or a table."""

from __future__ import annotations

import re

from topologies.formats.edge_lists import DATA, content, title
from topologies.formats.named_edges import WEIGHT, NamedEdges
from topologies.formats.tables import rows_of, separator_of

ATTRIBUTES = re.compile(r"""[\s,;]"?\{['"}]""")  # as networkx.write_edgelist appends them
IN_ATTRIBUTES = re.compile(r"""['"]weight['"]+:\s*(?:np\.\w+\()?([^,})]+)""")


def weight_column(text: str, edges: NamedEdges) -> list[str | None]:
    """Return the weight of each edge that was read from the text; empty if the text has no weights.

    A weight is in `{'weight': 2}`, or in the column `weight`, or without a header in a third column of numbers.
    """
    lines = [line for _, line in content(text.splitlines()) if not line.startswith("sep=")]
    if len(lines) > len(edges.pairs) and lines[0].strip().isdecimal():  # the number of nodes
        del lines[0]
    if "{" in text and any(map(ATTRIBUTES.search, lines)) and IN_ATTRIBUTES.search(text):
        matches = map(IN_ATTRIBUTES.search, lines[-len(edges.pairs) :])
        return [match[1] if match else None for match in matches]

    has_header = len(lines) > len(edges.pairs)
    separator = separator_of([line.partition(" #")[0] for line in lines])
    has_spaces = any(" " in str(name) for name in edges.names)
    if separator == "\t" and not (has_header or has_spaces):  # tabs and spaces may be mixed
        separator = ""
    if separator:
        rows = [cells for _, cells in rows_of(lines, separator, checked=False)]
    else:
        rows = [line.partition(" #")[0].split() for line in lines]

    column = 2
    if len(rows) > len(edges.pairs):
        header = [*map(title, rows[0])]
        rows = rows[-len(edges.pairs) :]
        if WEIGHT not in header:
            return []
        has_index = not separator and len(rows[0]) == len(header) + 1  # pandas gives its index no title
        column = header.index(WEIGHT) + has_index
    elif len(rows) < len(edges.pairs) or not any(DATA.fullmatch(row[2]) for row in rows if len(row) > 2):
        return []
    cells = ["".join(row[column : column + 1]) for row in rows]
    if separator == ";" and not any("." in cell for cell in cells):  # as spreadsheets write decimal commas
        cells = [cell.replace(",", ".") for cell in cells]
    return [cell or None for cell in cells]
