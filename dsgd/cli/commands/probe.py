"""Arguments and help of `dsgd probe`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.options import (
    Json,
    Plugin,
    folder_argument,
)


def probe(
    run_dir: Annotated[Path, folder_argument("RUN_DIR", "Folder of a finished run.")],
    probe_size: Annotated[int, typer.Option(help="Number of training examples in the loss.")] = 512,
    step: Annotated[int | None, typer.Option(help="Use the snapshot of this step instead of the last.")] = None,
    plugin: Plugin = None,
    as_json: Json = False,
) -> None:
    """Compare D-SGD with average-direction SAM.

    Measure in float64 on the saved replicas of a finished run.
    """
    from dsgd.cli.results.probe import probe_folder

    found = probe_folder(run_dir, probe_size, step)
    brief = {name: value for name, value in found.items() if name not in ("scales", "curves")}
    output.show(found, output.pairs(brief), as_json)
