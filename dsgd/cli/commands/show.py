"""Arguments and help of `dsgd show`."""

from pathlib import Path
from typing import Annotated

from dsgd.cli.options import (
    Json,
    folder_argument,
)


def show(
    folder: Annotated[Path, folder_argument("FOLDER", "Folder of a run, a sweep or a study.")],
    as_json: Json = False,
) -> None:
    """Show the results of a run, a sweep or a study."""
    from dsgd.cli.results.runs import show_folder

    show_folder(folder, as_json)
