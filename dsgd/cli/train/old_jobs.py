"""Build the job of a folder without job.json from the command that dsgd 0.5 or earlier has stored."""

from argparse import ArgumentError, ArgumentParser
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from dsgd.cli.options import read_settings
from dsgd.cli.train import study, sweep, tune
from dsgd.config_parsing.overrides import with_overrides
from dsgd.errors import ConfigError
from dsgd.recording.stored.kept_defaults import with_defaults
from dsgd.storage.run_index import Request
from dsgd.study.runner import StudyJob
from dsgd.sweeps.jobs import Job

# The options of those commands, and the defaults that they had
NUMBERS = {"workers": 0, "checkpoint-every": 0, "seed": None, "widen": 4}
TEXTS = ("out", "plugin", "model", "data", "loss", "preset", "search", "maximize", "minimize", "confirm-on")
FLAGS = ("sweep", "no-csv", "skip-unsupported")
FORMER_DEFAULTS = {"cifar10_ring": ["equal_sizes=false"]}  # of studies that have been corrected since


def old_job(words: Sequence[str], folder: Path, request: Request) -> tuple[Job[Any] | None, dict[str, Any]]:
    """Return the job of a stored command, and the options of its execution. The user has named its Python files."""
    options = _parse(words, folder)
    arguments = options["arguments"]
    execution = {name: options[name] for name in ("workers", "track", "checkpoint_every")}
    if words[1] == "study":
        where, changes = study.split_backend(arguments[1:])
        name = "".join(arguments[:1])
        job = StudyJob.restore(options | {"study": name, "words": [*FORMER_DEFAULTS.get(name, ()), *changes]})
        return job, with_overrides(execution, where)[0]

    file = next((word for word in arguments[:1] if word.endswith((".yaml", ".yml")) and "=" not in word), None)
    if file and not request.configs and not Path(file).is_file():
        raise FileNotFoundError(
            f"{file}: no such file; {folder} is of dsgd 0.4 or earlier, and needs that file: put it back"
        )
    settings = read_settings(arguments, options["model"], options["data"], options["loss"], recorded=request.configs)
    execution, _ = with_overrides(execution | settings.content, settings.sweep.fixed())
    points, skipped = sweep.points_of(settings, options["skip_unsupported"], is_stored=True)
    for index, point in enumerate(points):
        run = with_defaults(point.config.run, {}, [entry.config for entry in request.entries])
        points[index] = replace(point, config=replace(point.config, run=run))
    if words[1] == "tune":
        return tune.job_of(settings, points, skipped, options), execution
    return sweep.job_of(settings, points, skipped), execution


def _parse(words: Sequence[str], folder: Path) -> dict[str, Any]:
    parser = ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
    for name, default in NUMBERS.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    for name in TEXTS:
        parser.add_argument(f"--{name}")
    for name in FLAGS:
        parser.add_argument(f"--{name}", action="store_true")
    parser.add_argument("--validation", type=float)
    parser.add_argument("--track", action="append", default=[])
    try:
        options, arguments = parser.parse_known_args(words[2:])
    except ArgumentError as error:
        raise ConfigError(f"{folder}: got a damaged command; {error}") from None
    return vars(options) | {"arguments": arguments}
