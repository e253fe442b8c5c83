"""Arguments and help of `dsgd landscape`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import completion, output
from dsgd.cli.options import (
    Data,
    Json,
    Loss,
    Model,
    Plugin,
    folder_argument,
    local_path,
)
from dsgd.cli.plugins import load_code


def landscape(
    run_dir: Annotated[Path, folder_argument("RUN_DIR", "Folder of a finished run.")],
    out: Annotated[Path, typer.Option("--out", metavar="FILE.svg", callback=local_path, help="File to draw into.")],
    kind: Annotated[
        str,
        typer.Option(
            metavar="KIND",
            help="Kind of plane, from `dsgd list landscapes`.",
            autocompletion=completion.names_of("landscapes"),
        ),
    ] = "random",
    step: Annotated[int | None, typer.Option(help="Use the snapshot of this step instead of the last.")] = None,
    plugin: Plugin = None,
    reach: Annotated[
        float | None, typer.Option(help="Distance from the averaged model; the default depends on the kind.")
    ] = None,
    points: Annotated[int, typer.Option(help="Number of points along each direction.")] = 31,
    examples: Annotated[int, typer.Option(help="Number of training examples in the loss.")] = 1000,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
) -> None:
    """Draw the loss landscape around the averaged model.

    Use the saved replicas of a finished run, and a plane of two directions.
    """
    from dsgd.cli.results.landscape import draw_landscape, landscape_metric

    load_code(model, data, loss, run_dir)
    found = draw_landscape(run_dir, landscape_metric(kind, points, reach, examples), step, out)
    brief = {name: value for name, value in found.items() if not isinstance(value, list)}
    output.show(found, output.pairs(brief), as_json)
