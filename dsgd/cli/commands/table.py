"""Arguments and help of `dsgd table`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.commands.plot import Columns, Labels, Math, Networks, Over, Percent, Replaced, Runs
from dsgd.cli.options import Against, Json, local_path


def table(
    runs: Runs,
    y: Columns = None,
    out: Annotated[
        Path | None,
        typer.Option("--out", metavar="FILE", callback=local_path, help="Write .tex, for booktabs, .md or .csv."),
    ] = None,
    rows: Annotated[
        list[str] | None,
        typer.Option("--rows", metavar="SETTING", help="Rows by this setting; graph=ring,star selects and orders."),
    ] = None,
    columns: Annotated[
        list[str] | None, typer.Option("--columns", metavar="SETTING", help="Columns, likewise.")
    ] = None,
    percent: Percent = False,
    spread: Annotated[
        str | None,
        typer.Option("--spread", metavar="KIND", help="After ±: ci (95 % confidence interval; default), std or none."),
    ] = None,
    bold: Annotated[
        str | None,
        typer.Option("--bold", metavar="AMONG", help="Mark the best of each column or row, of a setting, or none."),
    ] = None,
    maximize: Annotated[
        list[str] | None, typer.Option("--maximize", metavar="COLUMN", help="Higher is better in this column.")
    ] = None,
    minimize: Annotated[
        list[str] | None, typer.Option("--minimize", metavar="COLUMN", help="Lower is better in this column.")
    ] = None,
    show: Annotated[
        list[str] | None,
        typer.Option("--show", metavar="SETTING", help="Print this setting, such as lr, beside the numbers; or none."),
    ] = None,
    over: Over = None,
    against: Against = None,
    label: Labels = None,
    math: Math = False,
    target: Annotated[
        list[str] | None,
        typer.Option("--target", metavar="VALUE", help="Steps, bytes and time to 80%, or to 'COLUMN <= 0.5'."),
    ] = None,
    network: Networks = None,
    replaced: Replaced = False,
    as_json: Json = False,
) -> None:
    """Print a table for a paper.

    Means of the last evaluations over seeds, with 95 % confidence intervals. With --target, the medians of the steps,
    bytes and simulated wall-clock time until the target is reached, over all runs.

    If all runs have keep_best, the default is the kept models, except in CSV and JSON. --y best.COLUMN always means the
    best step, and --y COLUMN the last evaluation.
    """
    from dsgd.cli.results.paper import tabulated

    layout = {"rows": rows, "columns": columns, "percent": percent, "spread": spread, "bold": bold}
    layout |= {"maximize": maximize, "minimize": minimize, "show": show, "over": over, "target": target}
    layout["against"] = against
    found, text = tabulated(runs, y or [], out, label or [], layout, network or [], replaced, as_json, math)
    output.show(found, text, as_json)
