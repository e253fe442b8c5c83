"""Arguments and help of `dsgd plot`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.options import Json, local_path

Runs = Annotated[
    list[Path], typer.Argument(metavar="RUN_DIR ...", help="Folders of runs, or of sweeps, which stand for their runs.")
]
Columns = Annotated[
    list[str] | None,
    typer.Option("--y", metavar="COLUMN", help="What to show, such as consensus_distance; give it several times."),
]
Percent = Annotated[bool, typer.Option("--percent", help="Show accuracies and other fractions in per cent.")]
Over = Annotated[
    list[str] | None, typer.Option("--over", metavar="SETTING", help="Average over this setting within each seed.")
]
Networks = Annotated[
    list[str] | None,
    typer.Option("--network", metavar="NETWORK", help="Simulate wall-clock time on this network; may be repeated."),
]
Replaced = Annotated[bool, typer.Option("--replaced", help="Include the runs that later runs have replaced.")]
Labels = Annotated[list[str] | None, typer.Option("--label", metavar="TEXT=NEW", help="Replace a text.")]
Math = Annotated[bool, typer.Option("--math", help="Read formulas between dollar signs, and citations, in --label.")]


def plot(
    runs: Runs,
    out: Annotated[
        Path, typer.Option("--out", metavar="FILE", callback=local_path, help="The figure: .pdf, .svg or .png.")
    ],
    y: Columns = None,
    x: Annotated[
        str | None,
        typer.Option(
            "--x",
            metavar="NAME",
            help="step (default), epoch, round, tokens, bytes, seconds, another column, a setting such as n, or "
            "spectral_gap.",
        ),
    ] = None,
    width: Annotated[
        float | None, typer.Option("--width", metavar="INCHES", help="3.25 for one column (default), 6.75 for two.")
    ] = None,
    height: Annotated[
        float | None, typer.Option("--height", metavar="INCHES", help="By default from the width.")
    ] = None,
    label: Labels = None,
    math: Math = False,
    hue: Annotated[
        list[str] | None,
        typer.Option("--hue", metavar="SETTING", help="Colours by this setting; graph=ring,star selects and orders."),
    ] = None,
    style: Annotated[list[str] | None, typer.Option("--style", metavar="SETTING", help="Dashes, likewise.")] = None,
    col: Annotated[
        list[str] | None, typer.Option("--col", metavar="SETTING", help="A column of panels for each value, likewise.")
    ] = None,
    row: Annotated[list[str] | None, typer.Option("--row", metavar="SETTING", help="A row of panels for each.")] = None,
    xlim: Annotated[str | None, typer.Option("--xlim", metavar="LOW,HIGH", help="Limits of the x-axis.")] = None,
    ylim: Annotated[
        str | None, typer.Option("--ylim", metavar="LOW,HIGH", help="Limits of the y-axis; one end may be empty.")
    ] = None,
    band: Annotated[
        str, typer.Option("--band", metavar="KIND", help="auto, ci (95 % confidence interval), std, range or none.")
    ] = "auto",
    percent: Percent = False,
    log: Annotated[
        str | None, typer.Option("--log", metavar="AXES", help="x, y, xy or none; by default where the range is wide.")
    ] = None,
    over: Over = None,
    network: Networks = None,
    replaced: Replaced = False,
    as_json: Json = False,
) -> None:
    """Draw a figure for a paper.

    Each --y has a panel. Runs that differ in the seed alone become one curve, their mean with its 95 % confidence
    interval. Below five seeds the single runs replace the interval, unless you give --band. With --network the x-axis
    is simulated wall-clock time, and each network has a panel.
    """
    from dsgd.cli.results.paper import plotted

    look = {"hue": hue, "style": style, "band": band, "percent": percent, "log": log, "over": over}
    look |= {"col": col, "row": row, "xlim": xlim, "ylim": ylim}
    along = x or ("seconds" if network else "step")
    written = plotted(runs, y or [], along, out, (width, height), label or [], look, network or [], replaced, math)
    output.show(written, output.pairs(written), as_json)
