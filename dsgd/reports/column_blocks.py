"""Split a wide table into blocks of columns, which a page shows below each other.

Widths are in em, estimated for DejaVu Sans, the widest usual font. A page gives each column its estimate as the least
width and lets all text wrap, so a block fits in any font.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Sequence

PADDING, ARROW = 1.0, 1.2  # beside a cell's text, and after the head of the sorted column
UNBROKEN, WIDEST = 12.0, 20.0  # a cell stays on one line up to the first; no column needs more than the second
LINES = 3  # a longer cell gets the width for about this number of lines
BOLD = 1.1
NARROW_SIGNS, WIDE_SIGNS = frozenset(" .,:;()[]/-'fijlrtI"), frozenset("mwMW%@")
BEFORE_BRACKET, WORD = re.compile(r"\s(?=[\[(])"), re.compile(r"[^\W\d]{2}")
BREAK = re.compile(r"\s+|(?<=[^\W\d_][._/=])(?=[^\W\d_])")  # where `pages.typeset` lets a line end


@dataclass(frozen=True)
class Block:
    """Some columns of a table: `widths` by their indices. The first `repeated` ones are in an earlier block too."""

    widths: dict[int, float]
    repeated: int

    @property
    def width(self) -> float:
        return sum(self.widths.values())


def blocks(heads: Sequence[str], rows: Sequence[Sequence[str]], room: float, bold: Container[int] = ()) -> list[Block]:
    """Return blocks that are no wider than `room`. Each begins with the columns that tell the rows apart.

    `bold` has the indices of the columns with bold cells.
    """
    cells = [{row[place] for row in rows} for place in range(len(heads))]

    def split(cell_width: Callable[[str], float]) -> list[Block]:
        bodies = [max(map(cell_width, texts), default=0.0) for texts in cells]
        widths = [_column_width(head, bodies[place], place in bold) for place, head in enumerate(heads)]
        keys = _key_columns(rows, widths, room / 2)
        return [
            Block({place: widths[place] for place in columns}, keys if number else 0)
            for number, columns in enumerate(split_columns(widths, keys, room))
        ]

    # Short cells wrap only where that saves a block.
    return min(split(_unbroken_width), split(_wrapped_width), key=len)


def split_columns(widths: Sequence[float], keys: int, room: float) -> list[list[int]]:
    """Return the indices of each block's columns, the first `keys` in all; as few blocks as fit, of similar width."""

    def packed(limit: float) -> list[list[int]]:
        found: list[list[int]] = [[]]
        for place in range(keys, len(widths)):
            if found[-1] and sum(widths[other] for other in (*found[-1], place)) > limit:
                found.append([])
            found[-1].append(place)
        return found

    free = room - sum(widths[:keys])
    fewest = packed(free)
    even = math.ceil(sum(widths[keys:]) / len(fewest))
    tighter = (packed(limit) for limit in range(even, math.floor(free)))
    chosen = next((found for found in tighter if len(found) == len(fewest)), fewest)
    return [[*range(keys), *columns] for columns in chosen]


def _key_columns(rows: Sequence[Sequence[str]], widths: Sequence[float], room: float) -> int:
    """Return how many leading columns tell the rows apart, as far as they fit into `room`."""
    count = min(1, len(widths))
    while count < len(widths) and sum(widths[: count + 1]) <= room:
        if len({tuple(row[:count]) for row in rows}) == len(rows):
            break
        count += 1
    return count


def _column_width(head: str, body: float, bold: bool) -> float:
    if bold:
        body *= BOLD
    needed = max(body, _longest_word(head) + ARROW)
    return math.ceil(10 * (min(needed, WIDEST) + PADDING)) / 10


def _unbroken_width(text: str) -> float:
    whole = _text_width(text)
    if whole <= UNBROKEN:
        return whole
    return max(UNBROKEN, whole / LINES, _longest_word(text))


def _wrapped_width(text: str) -> float:
    """Return the width of a cell whose interval or remark stands below its number, and whose words wrap."""
    widths = []
    for part in BEFORE_BRACKET.split(text):
        whole = _text_width(part)
        is_number = whole <= UNBROKEN and not WORD.search(part)
        widths.append(whole if is_number else max(_longest_word(part), whole / LINES))
    return max(widths)


def _longest_word(text: str) -> float:
    return max(map(_text_width, BREAK.split(text)))


def _text_width(text: str) -> float:
    return sum(map(_sign_width, text))


def _sign_width(sign: str) -> float:
    if sign in NARROW_SIGNS:
        return 0.4
    if sign in WIDE_SIGNS or not sign.isascii():
        return 1.0
    return 0.65 if sign.islower() or sign.isdigit() or sign == "_" else 0.85
