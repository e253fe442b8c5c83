"""Write figures of commands as SVG files."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.cli import output
from dsgd.settings.problems import refuse

if TYPE_CHECKING:
    from pathlib import Path

    from dsgd.reports.figures import Figure


def check_drawing(path: Path, option: str) -> None:
    """Raise ConfigError, naming the option, if `path` is not an SVG file."""
    if path.suffix != ".svg":
        refuse(option, f"{path} does not end in .svg; give a name that does")


def create_folder(path: Path, option: str) -> None:
    """Create the folder of the file `path`. Raise ConfigError, naming the option, if that fails."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        refuse(option, f"the folder {path.parent} cannot be created: {error.strerror}")


def write_drawing(figure: Figure, path: Path, option: str) -> None:
    """Write an SVG file, whole or not at all, and report it on stderr. Raise ConfigError if that fails."""
    from dsgd.reports.figures import standalone
    from dsgd.storage.files import write_atomically

    create_folder(path, option)
    try:
        write_atomically(path, standalone(figure))
    except OSError as error:
        refuse(option, f"{path} cannot be written: {error.strerror}")
    output.say(f"drawn: {path}")
