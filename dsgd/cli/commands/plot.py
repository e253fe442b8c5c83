"""Arguments and help of `dsgd plot`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.options import Json

Runs = Annotated[
    list[Path], typer.Argument(metavar="RUN_DIR ...", help="Folders of runs, or of sweeps, which stand for their runs.")
]
Columns = Annotated[
    list[str] | None,
    typer.Option("--y", metavar="COLUMN", help="What to show, such as consensus_distance; give it several times."),
]


def plot(
    runs: Runs,
    out: Annotated[Path, typer.Option("--out", metavar="FILE", help="The figure: .pdf, .svg or .png.")],
    y: Columns = None,
    x: Annotated[
        str, typer.Option("--x", metavar="NAME", help="step, another column, or a setting such as n or graph.")
    ] = "step",
    width: Annotated[
        float, typer.Option("--width", metavar="INCHES", help="3.25 for one column, 6.75 for two.")
    ] = 3.25,
    height: Annotated[
        float | None, typer.Option("--height", metavar="INCHES", help="By default from the width.")
    ] = None,
    label: Annotated[
        list[str] | None, typer.Option("--label", metavar="TEXT=NEW", help="Replace a text of the figure.")
    ] = None,
    as_json: Json = False,
) -> None:
    """Draw a figure for a paper.

    One panel a column. Runs that differ in the seed alone become one curve, their mean with its 95 % interval.
    """
    from dsgd.cli.results.paper import plotted

    written = plotted(runs, y or [], x, out, (width, height), label or [])
    output.show(written, output.pairs(written), as_json)
