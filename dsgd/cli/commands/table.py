"""Arguments and help of `dsgd table`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.commands.plot import Columns, Runs
from dsgd.cli.options import Json


def table(
    runs: Runs,
    y: Columns = None,
    out: Annotated[
        Path | None, typer.Option("--out", metavar="FILE", help="Write .tex, for booktabs, or .csv.")
    ] = None,
    as_json: Json = False,
) -> None:
    """Print a table for a paper.

    One row a setting: means of the last measurements over seeds with their 95 % intervals.
    """
    from dsgd.cli.results.paper import tabulated

    found, text = tabulated(runs, y or [], out)
    output.show(found, text, as_json)
