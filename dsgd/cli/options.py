"""Options and arguments that several commands share."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dsgd.cli import completion
from dsgd.cli.plugins import config_file, load_plugins, with_code
from dsgd.errors import ConfigError, InputError, UnknownKey, problems_of

if TYPE_CHECKING:
    from dsgd.config_parsing.typed_settings import TypedSettings


def local_path(out: Path | None) -> Path | None:
    """Return the value of `--out`. Raise ConfigError if it is an address such as s3://bucket."""
    from dsgd.storage.mirror import refuse_address

    refuse_address(out or "", "--out")
    return out


Json = Annotated[bool, typer.Option("--json", help="Print one JSON object on stdout and nothing else.")]
Against = Annotated[
    str | None,
    typer.Option("--against", metavar="ROW", help="Add paired differences from this row, such as ring or n=8."),
]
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
Workers = Annotated[
    int,
    typer.Option(min=0, help="Processes for many runs; 0: up to one per core or GPU, but one with your Python files."),
]


def folder_argument(metavar: str, says: str) -> Any:
    """Return an argument for a folder that dsgd wrote."""
    return typer.Argument(metavar=metavar, help=says, autocompletion=completion.folders)


def overrides_of(device: str | None, insecure_cluster: bool) -> list[str]:
    """Return the options for the backend as overrides."""
    chosen = {f"backend.device={device}": device, "backend.insecure_cluster=true": insecure_cluster}
    return [override for override, given in chosen.items() if given]


def read_settings(
    arguments: Sequence[str] | None,
    model: str | None,
    data: str | None,
    loss: str | None,
    more: Sequence[str] = (),
    recorded: Mapping[str, Any] | None = None,
) -> TypedSettings:
    """Read the configuration file, if it comes first and its contents are not `recorded`, and keep the overrides.

    Load the files of `--model`, `--data` and `--loss`. Add the overrides that choose their parts, and `more`.
    """
    words, has_code = [*(arguments or ())], (model, data, loss) != (None, None, None)
    if not words and not has_code:
        raise ConfigError("dsgd: Missing argument '[CONFIG] [key=value]...'. (see dsgd run --help)")
    from dsgd.config_parsing import content_of
    from dsgd.config_parsing.typed_settings import TypedSettings

    file, content = "", dict[str, Any]()
    if words and not re.match(r"[\w.]+=", words[0]):
        file = str(Path(words.pop(0)))
        content = dict(*recorded.values()) if recorded else content_of(config_file(Path(file)))
    if has_code:
        words = with_code(content, words, model, data, loss)
    return TypedSettings([*words, *more], file, content, keeps_unnamed=recorded is None)


@contextmanager
def as_options(*further_keys: str) -> Iterator[None]:
    """Name the command's options in errors about the arguments `out`, `track`, `storage` and `further_keys`.

    An InputError about one of `further_keys` becomes a ConfigError.
    """
    try:
        yield
    except (ConfigError, InputError) as error:
        if isinstance(error, InputError) and error.key not in further_keys:
            raise
        problems = []
        for problem in problems_of(error):
            if problem.key in ("out", "track", "storage", *further_keys):
                option = f"--{problem.key.replace('_', '-')}"
                if isinstance(problem, UnknownKey):
                    problem = problem.reworded(f"{problem.key}: unknown key (did you mean {option} VALUE?)")
                else:
                    problem = problem.reworded(f"{option}: {problem.reason}")
            problems.append(problem)
        raise ConfigError(*problems) from error
