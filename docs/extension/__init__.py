"""Tools for the documents: `python -m docs.extension` writes the reference, and Sphinx loads `setup` for the site."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sphinx.application import Sphinx

BELOW = {  # the pages that the site lists below a page; a forge would show a toctree as code
    "experiments/results/README": "**/report",
    "docs/reference/api/index": "training\ndata\nsweeps\nequivalence\ntopologies\nloops\ninterfaces",
}


def setup(app: Sphinx) -> dict[str, Any]:
    from docs.extension import mathml  # it needs the extra `docs`, which writing the reference does not

    app.add_html_math_renderer("mathml", (mathml.inline, None), (mathml.block, None))
    app.connect("source-read", list_pages)
    return {"parallel_read_safe": True, "parallel_write_safe": True}


def list_pages(app: Sphinx, document: str, source: list[str]) -> None:
    """Add the hidden table of contents of a page that has others below it."""
    if document in BELOW:
        source[0] += f"\n```{{toctree}}\n:hidden:\n:glob:\n\n{BELOW[document]}\n```\n"
