"""Arguments and help of `dsgd compare`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.commands.plot import Replaced
from dsgd.cli.options import (
    Json,
    local_path,
)


def compare(
    runs: Annotated[list[Path], typer.Argument(metavar="RUN_DIR RUN_DIR ...", help="Folders of runs, or of a sweep.")],
    out: Annotated[
        Path | None,
        typer.Option(metavar="FILE.html", callback=local_path, help="Write an HTML page with the curves overlaid."),
    ] = None,
    csv: Annotated[Path | None, typer.Option(metavar="DIR", help="Write each table as CSV into this folder.")] = None,
    svg: Annotated[Path | None, typer.Option(metavar="DIR", help="Write each figure as SVG into this folder.")] = None,
    network: Annotated[
        str | None,
        typer.Option("--network", metavar="NETWORK", help="Simulate wall-clock time on this network, such as wan."),
    ] = None,
    replaced: Replaced = False,
    as_json: Json = False,
) -> None:
    """Compare runs.

    Print the differences in their configurations and in their last evaluations. With --out, also write a page with
    their curves overlaid. Three or more seeds are drawn as their mean and its 95 % confidence interval. If all
    runs have keep_best, the printed metrics are those of the kept models.
    """
    from dsgd.cli.results.compare import compared

    found, table = compared(runs, out, csv, svg, network, replaced)
    output.show(found, table, as_json)
