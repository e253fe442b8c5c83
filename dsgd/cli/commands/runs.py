"""Arguments and help of `dsgd runs`."""

from pathlib import Path
from typing import Annotated

from dsgd.cli.options import (
    Json,
    folder_argument,
)


def runs(
    folder: Annotated[Path, folder_argument("[DIR]", "Folder to search, or that of a sweep or a study.")] = Path(
        "runs"
    ),
    as_json: Json = False,
) -> None:
    """List runs, sweeps and studies with their status.

    The latest comes last. For the folder of a sweep or a study, list the runs inside it.
    """
    from dsgd.cli.results.runs import list_runs

    list_runs(folder, as_json)
