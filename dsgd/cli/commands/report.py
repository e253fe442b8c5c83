"""Arguments and help of `dsgd report`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.options import (
    Against,
    Json,
    Plugin,
    local_path,
)


def report(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="Folder of a run, a sweep or a study.")],
    out: Annotated[
        Path | None,
        typer.Option(metavar="FILE.html", callback=local_path, help="File for the page; by default in the folder."),
    ] = None,
    csv: Annotated[
        Path | None, typer.Option(metavar="DIR", help="Also write each table as CSV into this folder.")
    ] = None,
    svg: Annotated[
        Path | None, typer.Option(metavar="DIR", help="Also write each figure as SVG into this folder.")
    ] = None,
    pdf: Annotated[
        Path | None, typer.Option(metavar="FILE.pdf", help="Also print the page to PDF, with Chromium.")
    ] = None,
    watch: Annotated[bool, typer.Option("--watch", help="Update the page until the run ends.")] = False,
    network: Annotated[
        str | None,
        typer.Option("--network", metavar="NETWORK", help="Simulate wall-clock time on this network, such as wan."),
    ] = None,
    against: Against = None,
    plugin: Plugin = None,
    as_json: Json = False,
) -> None:
    """Write the HTML report of a run or a sweep.

    One self-contained file shows the main numbers, the curves, the network and the configuration. For a study, print
    the path of its report. The page of a sweep has means over seeds as a table and as curves, and then each run.
    """
    from dsgd.cli.results.report import Outputs, reported

    written = reported(folder, Outputs(out, csv, svg, pdf), watch, network, against)
    output.show(written, output.pairs(written), as_json)
