"""Arguments and help of `dsgd study`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import completion
from dsgd.cli.options import (
    Device,
    Insecure,
    Json,
    Plugin,
    Storage,
    Track,
    Workers,
    local_path,
    overrides_of,
)


def study(
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME", help="Study name from `dsgd studies`, or a .py file.", autocompletion=completion.studies
        ),
    ],
    words: Annotated[
        list[str] | None, typer.Argument(metavar="[setting=value]...", help="Changes to the preset's settings.")
    ] = None,
    preset: Annotated[str | None, typer.Option(help="Size of the study, such as smoke or standard.")] = None,
    seed: Annotated[int | None, typer.Option(help="First seed.")] = None,
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR", callback=local_path, help="Folder for the results. Finished runs in it are reused."
        ),
    ] = None,
    device: Device = None,
    insecure_cluster: Insecure = False,
    workers: Workers = 0,
    plugin: Plugin = None,
    track: Track = None,
    checkpoint_every: Annotated[int, typer.Option(min=0, help="Steps between two checkpoints; 0: by time.")] = 0,
    storage: Storage = None,
    as_json: Json = False,
) -> None:
    """Run a study and test its claims.

    Train the missing runs, test each claim over the seeds, and write a report.
    """
    from dsgd.cli.train.study import conduct

    words = [*(words or ()), *overrides_of(device, insecure_cluster)]
    conduct(name, words, preset, seed, out, workers, checkpoint_every, track or (), storage, as_json)
