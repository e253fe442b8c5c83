"""Options and arguments that several commands share."""

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer

from dsgd.cli import completion
from dsgd.cli.plugins import config_file, load_plugins, with_code
from dsgd.errors import ConfigError
from dsgd.storage.launch import current_launch


def local_path(out: Path | None) -> Path | None:
    """Return the value of `--out`. Raise ConfigError if it is an address such as s3://bucket."""
    from dsgd.storage.mirror import refuse_address

    refuse_address(out or "", "--out")
    return out


Json = Annotated[bool, typer.Option("--json", help="Print one JSON object on stdout and nothing else.")]
Out = Annotated[
    Path | None,
    typer.Option(
        "--out", metavar="DIR", callback=local_path, help="Folder for the results: new, empty, or a sweep to continue."
    ),
]
Storage = Annotated[
    str | None,
    typer.Option(
        "--storage", metavar="ADDRESS", help="Keep the folder on a shared path or at s3://..., and continue from there."
    ),
]
Insecure = Annotated[bool, typer.Option("--insecure-cluster", help="Accept a remote Ray cluster without a token.")]
Device = Annotated[str | None, typer.Option("--device", metavar="auto|cpu|cuda[:K]", help="Device to compute on.")]

Plugin = Annotated[
    list[Path] | None,
    typer.Option(
        "--plugin",
        metavar="FILE.py",
        callback=load_plugins,
        help="Load a Python file with custom components; see dsgd.register.",
    ),
]
Model = Annotated[
    str | None,
    typer.Option("--model", metavar="FILE.py:NAME", help="Your torch module's class, or a function that builds it."),
]
Data = Annotated[
    str | None, typer.Option("--data", metavar="FILE.py:NAME", help="Your function that returns (train, test) data.")
]
Loss = Annotated[
    str | None,
    typer.Option("--loss", metavar="FILE.py:NAME", help="Your loss: a class, or a function (outputs, labels)."),
]

Track = Annotated[
    list[str] | None, typer.Option("--track", metavar="NAME", help="Experiment logger: tensorboard, wandb or mlflow.")
]


def folder_argument(metavar: str, says: str) -> Any:
    """Return an argument for a folder that dsgd wrote."""
    return typer.Argument(metavar=metavar, help=says, autocompletion=completion.folders)


def overrides_of(device: str | None, insecure_cluster: bool) -> list[str]:
    """Return the options for the backend as overrides."""
    chosen = {f"backend.device={device}": device, "backend.insecure_cluster=true": insecure_cluster}
    return [override for override, given in chosen.items() if given]


def config_and_overrides(
    arguments: Sequence[str] | None, model: str | None = None, data: str | None = None, loss: str | None = None
) -> tuple[Path | None, Sequence[str]]:
    """Split the arguments into the configuration file, if it comes first, and the overrides.

    Load the files of `--model`, `--data` and `--loss`, and add the overrides that choose their parts.
    """
    words, has_code = [*(arguments or ())], (model, data, loss) != (None, None, None)
    if not words and not has_code:
        raise ConfigError("dsgd: Missing argument '[CONFIG] [key=value]...'. (see dsgd run --help)")
    path = Path(words.pop(0)) if words and not re.match(r"[\w.]+=", words[0]) else None
    if path:
        _read_once(path)
    return path, with_code(path, words, model, data, loss) if has_code else words


def _read_once(path: Path) -> None:
    """Keep the contents of the command's configuration file, which the user may edit while the command runs."""
    from dsgd.config import content_of

    file = config_file(path)
    with suppress(ConfigError):  # each command has its own advice for a wrong file
        current_launch().configs[str(file)] = content_of(file)
