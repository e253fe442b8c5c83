"""Write figures of commands as SVG files."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.cli import output
from dsgd.training.settings.problems import refuse

if TYPE_CHECKING:
    from pathlib import Path

    from dsgd.reports.figures import Figure


def check_drawing(path: Path, option: str) -> None:
    """Raise ConfigError, naming the option, if `path` is not an SVG file or its folder does not exist."""
    if path.suffix != ".svg":
        refuse(option, f"{path} does not end in .svg; give a name that does")
    check_folder(path, option)


def check_folder(path: Path, option: str) -> None:
    """Raise ConfigError, naming the option, if the folder of `path` does not exist."""
    if not path.parent.is_dir():
        refuse(option, f"{path.parent} is not a folder; make it first")


def write_drawing(figure: Figure, path: Path, option: str) -> None:
    """Write an SVG file, whole or not at all, and report it on stderr. Raise ConfigError if that fails."""
    from dsgd.reports.figures import standalone
    from dsgd.storage.files import write_atomically

    try:
        write_atomically(path, standalone(figure))
    except OSError as error:
        refuse(option, f"{path} cannot be written: {error.strerror}")
    output.say(f"drawn: {path}")
