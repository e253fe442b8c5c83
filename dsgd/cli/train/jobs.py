"""Turn the options that all commands of many runs share into an `Execution`, and their errors into exit statuses."""

import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import typer

from dsgd.cli.info.doctor import warn_of_gpu, warn_of_torch
from dsgd.cli.options import as_options
from dsgd.cli.output import say
from dsgd.cli.plugins import typed_overrides
from dsgd.config_parsing import ConfigError, backend_and_keeping
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.errors import problems_of
from dsgd.provenance.plugins import named
from dsgd.recording.signals import status_of
from dsgd.sweeps import RUNS_A_WORKER
from dsgd.sweeps.trainer import Execution, default_workers


def execution_of(content: Mapping[str, Any], overrides: Sequence[str], workers: int, **fields: Any) -> Execution:
    """Return the execution that a configuration asks for. With 0 `workers`, the trainer chooses their number."""
    backend, keeping = backend_and_keeping({"checkpoint_every": 0, **content}, overrides)
    warn_of_torch()
    warn_of_gpu(backend)
    fields |= {"workers": workers or default_workers(backend), "runs_a_worker": 1 if workers else RUNS_A_WORKER}
    fields["adapts_workers"] = not workers and _is_main_program()
    return Execution(backend=backend, keeping=keeping, shows_progress=True, is_command=True, **fields)


def _is_main_program() -> bool:
    """Return False if a user's script calls the command. A worker imports that script, which may lack a guard."""
    program = Path(vars(sys.modules["__main__"]).get("__file__") or "")
    is_installed = program.name == "dsgd" or program.parent.name == "dsgd.exe"
    return is_installed or program.is_relative_to(Path(__file__).parents[2])


def typed_execution(settings: TypedSettings, workers: int, **fields: Any) -> Execution:
    """Return the execution of a command with these settings."""
    configs = {settings.file: settings.content} if settings.file else {}
    return execution_of(settings.content, settings.sweep.fixed(), workers, configs=configs, **fields)


def command_words(subcommand: str, settings: TypedSettings, **options: Any) -> list[str]:
    """Return a command for the user to repeat. Options that are None or False are left out."""
    words = ["dsgd", subcommand, *filter(None, [settings.file]), *typed_overrides(settings.words)]
    for name, values in options.items():
        option = f"--{name.replace('_', '-')}"
        for value in values if isinstance(values, list) else [values]:
            if value is True:
                words.append(option)
            elif value is not None and value is not False:
                words += [option, str(value)]
    return [*words, *named()]


@contextmanager
def job_errors(
    *options: str, refusals: tuple[type[Exception], ...] = (ValueError, FileNotFoundError)
) -> Iterator[None]:
    """Exit with a signal's status, or as bad usage after one of the `refusals`. `options` are errors' keys."""
    refusals = (FileExistsError, *refusals)
    with as_options(*options):
        try:
            yield
        except KeyboardInterrupt as error:
            say(*getattr(error, "__notes__", ["interrupted before a run was trained"]))
            raise typer.Exit(status_of(error)) from None
        except refusals as error:
            raise ConfigError(*problems_of(error)) from error
