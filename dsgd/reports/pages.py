"""Build self-contained HTML pages: templates, tables, numbers and formulas.

A page loads nothing and runs only its own script, which its content security policy names by hash. The script sorts and
saves tables, saves figures, and steps through figures that change over time. All text is escaped, because names come
from untrusted configurations. SVGs are checked to contain drawings only.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
from dataclasses import asdict, dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.reports.column_blocks import Block, blocks
from dsgd.reports.figures import check_inert
from dsgd.reports.formatting import Cell as Cell
from dsgd.reports.formatting import number as number
from dsgd.reports.formatting import plain, symbols, written

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from jinja2 import Template
    from markupsafe import Markup

    from dsgd.reports.figures import Figure, Frames
    from dsgd.reports.paper_table import PaperTable


TEMPLATES = Path(__file__).parent / "templates"
NUMERAL = re.compile(r"-?\d+(\.\d+)?(e-?\d+)?")
NUMBER = re.compile(r"−?\d+(\.\d+)?")  # as printed
SUBSCRIPT = re.compile(r"(?<!\w)(?:([^\W\d_])_(\w+)|(mean|sum|min|max)_(\w)(?!\w))")
JOINT = re.compile(r"(?<=[^\W\d_])([._/=])(?=[^\W\d_])")  # where a long name may continue on the next line
MOST_ROWS = 24  # longer tables are folded
# The width of a table in its own em, within the two widths of the style sheet's body and beside a vertical scroll bar.
NARROW_PAGE, WIDE_PAGE = 60.0, 66.5


@dataclass(frozen=True)
class Table:
    """A titled table; each row has one cell a column.

    With `names`, texts are names from configurations and measurements, which a page does not typeset as formulas.
    """

    title: str
    columns: Sequence[str]
    rows: Sequence[Sequence[Cell]]
    caption: str = ""
    names: bool = False

    @cached_property
    def numeric(self) -> set[int]:
        """Return the columns that contain only numbers and gaps; numbers may also be text."""
        columns = enumerate(zip(*self.rows, strict=True))
        return {
            i for i, cells in columns if all(not isinstance(cell, str) or NUMERAL.fullmatch(cell) for cell in cells)
        }

    def _displayed(self) -> PaperTable:
        from dsgd.reports.paper_table import plain_table

        return plain_table(self.columns, self.rows, [self.caption])

    def _repr_html_(self) -> str:
        return self._displayed()._html(self.title)

    def __repr__(self) -> str:
        return self._displayed()._text(self.title)


@cache
def template(name: str, **filters: Callable[..., Any]) -> Template:
    """Return a page's template with the common filters and its own; `refresh` 0 is a page that does not reload."""
    from jinja2 import Environment, FileSystemLoader, StrictUndefined
    from markupsafe import Markup

    folder, script = FileSystemLoader(TEMPLATES), (TEMPLATES / "page.js").read_text(encoding="utf-8")
    pages = Environment(loader=folder, autoescape=True, undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True)
    pages.filters |= {
        f.__name__: f for f in (column_blocks, exact, frames, number, symbols, typeset, written)
    } | filters
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    pages.globals |= {"script": Markup(script), "script_hash": f"sha256-{digest}"}
    pages.globals |= {"most_rows": MOST_ROWS, "refresh": 0}
    return pages.get_template(name)


def inline(figures: Sequence[Figure]) -> list[tuple[Figure, Markup]]:
    """Return each figure with its drawing as HTML. Raise ValueError for one with active content."""
    from markupsafe import Markup

    # check_inert has read every figure, so its text may pass unescaped
    return [(figure, Markup(check_inert(figure.svg))) for figure in figures]


def column_blocks(table: Table, wide: bool = False, bold: Collection[tuple[int, int]] = ()) -> list[Block]:
    """Return the blocks of columns in which a page shows a table; `bold` has each bold cell's row and column."""
    texts = [[number(cell) for cell in row] for row in table.rows]
    return blocks(table.columns, texts, WIDE_PAGE if wide else NARROW_PAGE, {place for _, place in bold})


def frames(found: Frames) -> str:
    """Return the data with which a page's script steps through a figure."""
    return json.dumps(asdict(found))


def exact(value: Cell) -> str | None:
    """Return a cell's exact value if its text is rounded: all digits of a number, an empty text for a gap."""
    if value is None or value != value:
        return ""
    text = str(value)
    return text if text != number(value) or symbols(text) != text else None


def typeset(text: str, names: bool = False) -> Markup:
    """Convert `text` to escaped HTML with symbols and subscripts: G_A is a G with a small A below.

    With `names` there are none: m_sam and eta are names. Long names can break after a dot or an underscore.
    """
    from markupsafe import Markup, escape

    if NUMBER.fullmatch(text):  # most cells of long tables
        return Markup(text)  # it has digits alone
    shown = str(escape(text)) if names else SUBSCRIPT.sub(r"\1\3<sub>\2\4</sub>", str(escape(symbols(text))))
    return Markup(JOINT.sub(r"\1<wbr>", shown))


def paragraphs(text: str) -> list[str]:
    """Split a text at blank lines."""
    return [part for part in re.split(r"\s*\n\s*\n\s*", text.strip()) if part]


def prose(text: str) -> str:
    """Format `text` for Markdown, with typographic symbols."""
    return plain(symbols(text))
