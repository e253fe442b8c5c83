"""Display a result as HTML in a notebook and as text in a terminal, with the calls that lead on from it.

The HTML sets no colours, so that it follows the notebook's theme.
"""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from dsgd.reports.formatting import without_controls

MOST_ROWS = 30  # of a table that summarises a result


def element(tag: str, text: str, attributes: str = "") -> str:
    """Return an HTML element with escaped text."""
    opening = f"{tag} {attributes}".strip()
    return f"<{opening}>{escape(without_controls(text))}</{tag}>"


def next_lines(calls: Sequence[str]) -> list[str]:
    """Return a line of text for each call."""
    return [f"next:   {call}" for call in calls]


def next_html(calls: Sequence[str]) -> str:
    """Return the calls as a paragraph; empty without any."""
    if not calls:
        return ""
    return f"<p>Next: {' · '.join(element('code', call) for call in calls)}</p>"
