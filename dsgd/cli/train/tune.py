"""`dsgd tune`: tune one swept setting for each combination of the others, and print the commands that use it."""

from __future__ import annotations

import re
import shlex
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

from dsgd.cli import output
from dsgd.cli.plugins import config_file
from dsgd.cli.results.next_commands import argument, stored_command
from dsgd.cli.train.dry_run import tell_cost
from dsgd.cli.train.jobs import command_words, job_errors, typed_execution
from dsgd.cli.train.sweep import Point, default_folder, points_of, sweep_command
from dsgd.config import content_of
from dsgd.config.sweeps import key_of
from dsgd.config.typed_settings import TypedSettings
from dsgd.errors import ConfigError, KnobError
from dsgd.storage.files import write_atomically
from dsgd.storage.mirror import storage_option
from dsgd.storage.run_index import TUNING
from dsgd.storage.safe_yaml import to_text
from dsgd.study.analysis.keys import Key
from dsgd.study.run_store import read_requests, refuse_foreign
from dsgd.study.sweeps import StudyError
from dsgd.study.sweeps.jobs import execute
from dsgd.study.sweeps.tuning_job import (
    HELD_OUT,
    Scored,
    TuningJob,
    checked_values,
    format_scores,
    is_seed,
    tuned_setting,
)


@job_errors("validation", "maximize", "minimize", "widen", "search", refusals=(KnobError,))
def conduct(
    settings: TypedSettings,
    options: dict[str, Any],
    out: Path | None,
    workers: int,
    storage: str | None,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Train the missing tuning runs, and print the best values."""
    points, skipped = points_of(settings, options["skip_unsupported"])
    job = job_of(settings, points, skipped, options)
    folder = out or default_folder(settings, f"tuned-{points[0].config.name}")
    if job.validation is None:
        # dsgd 0.4 held out a tenth of any data. The same command must find those runs again.
        commands = (stored_command(folder, job.kind, request) for request in read_requests(folder / TUNING)[0])
        begun = any(("--validation", str(HELD_OUT)) in pairwise(words) for words in commands)
        if begun or any(point.config.run.task.data.load().validation is None for point in points):
            job = replace(job, validation=HELD_OUT)
    if dry_run:
        refuse_foreign(folder, job.kind)
        planned = [{"label": point.label, "values": settings.sweep.values(point.choice)} for point in points]
        output.show(planned, "\n".join(point.label for point in points), as_json)
        runs = f"{len(points)} runs tune {job.setting}"
        output.say(f"{runs}, before --widen adds any; the first, on all training examples:")
        tell_cost(points[0].config, in_study=True)
        return
    options["validation"] = job.validation
    command = command_words("tune", settings, workers=workers or None, out=folder, **options)
    execution = typed_execution(settings, workers, storage=storage, command=command)
    execute(job, folder, execution, partial(show, job, folder, workers, as_json))


def job_of(
    settings: TypedSettings, points: list[Point], skipped: list[dict[str, Any]], options: dict[str, Any]
) -> TuningJob:
    """Return the job that tunes one swept setting for each combination of the others."""
    sweep, config, confirm_on = settings.sweep, points[0].config, options["confirm_on"]
    swept = {key: [sweep.values({key: text})[key] for text in texts] for key, texts in sweep.swept.items()}
    name = tuned_setting(swept, options["search"], "lr=0.1,0.2,0.4")
    seeds = {key: texts for key, texts in sweep.swept.items() if is_seed(key)}
    by = [key for key in sweep.swept if key not in (name, *seeds)]
    seeds.setdefault("seed", (str(config.run.seed),))
    new_seeds = re.findall(r"\d+", confirm_on or "")
    if confirm_on and (not re.fullmatch(r"seed=\d+(,\d+)*", confirm_on) or {*new_seeds} & {*seeds["seed"]}):
        raise ConfigError(f"--confirm-on: got {confirm_on!r}; expected new seeds, such as seed=100,101")

    values = checked_values(name, swept[name])
    with suppress(ConfigError):  # clip_norm=1,2 may go on to 0.5, but local_steps=1,2 may not
        settings.config(points[0].choice | {name: str(values[0] + 0.5)})
        values = [*map(float, values)]
    grids: dict[Key, list[float]] = {Key(**{key: choice[key] for key in by}): [] for choice in sweep.choices()}
    for point in points:
        grid, value = grids[Key(**{key: point.choice[key] for key in by})], sweep.values(point.choice)[name]
        if value not in grid:
            grid.append(values[values.index(value)])
    size = options["validation"]
    if size is not None and size.is_integer():
        size = int(size)
    rule = options["maximize"], options["minimize"], options["widen"]
    unsupported = [{"values": row["values"], "error": row["error"]} for row in skipped]
    return TuningJob(settings, grids, seeds, {"seed": new_seeds} if new_seeds else {}, size, *rule, name, unsupported)


def show(job: TuningJob, folder: Path, workers: int, as_json: bool, outcome: Scored) -> None:
    """Print the best values, and the commands that train with them. Raise StudyError if an arm has none."""
    (choices, criterion, found), name, by = outcome, job.setting, next(iter(job.grids)).keys()
    # A tuning that Python has begun has no command line from which final commands could be made.
    settings = _with_tuned_file(job.make, folder / TUNING) if isinstance(job.make, TypedSettings) else None
    metric = re.sub(r"\btest_", "validation_", criterion.name)
    rows, lines = list[dict[str, Any]](), [[*by, f"best {name}", f"{metric} by {name}"]]
    for arm in job.grids:
        typed, choice = dict(arm.settings), choices.get(arm)
        if choice is None:
            lines.append([*typed.values(), "-", "unsupported"])
            continue
        lines.append([*map(str, typed.values()), output.cell(choice.best), format_scores(choice, criterion.sign)])
        scores = [
            {"value": value, "score": criterion.sign * mean, "failed": value in choice.failed}
            for value, mean in choice.means.items()
        ]
        row: dict[str, Any] = {"values": typed, "best": choice.best, "scores": scores, "command": None}
        if settings:
            row["values"] = settings.sweep.values(typed)
        if settings and choice.best is not None:
            final = _with_new_seeds(job, settings, typed | {name: str(choice.best)})
            row["command"] = shlex.join(sweep_command(final, folder, workers=workers)) + storage_option(folder)
        rows.append(row)
    said = [*job.warnings(choices, criterion, found, "--widen", "--confirm-on seed=A,B")]
    size = job.validation
    examples = "that of the data"
    if size is not None:
        held_out = f"{100 * size:g} %" if size < 1 else size
        examples = f"{held_out} of the training examples"
    text = f"Tuned on a validation set: {examples}.\n\n{output.columns(lines)}"
    text = output.with_warnings(text, said)
    if commands := [row["command"] for row in rows if row["command"]]:
        text += (
            "\n\nTo train the best values on all training examples with new seeds, and compare them on the test set:\n"
        )
        text += "\n".join([*commands, f"dsgd report {argument(folder)}"])
    summary = {"folder": str(folder), "setting": name, "metric": metric, "validation": size, "table": rows}
    output.show(summary | {"unsupported": job.unsupported, "warnings": said}, text, as_json)
    job.check(choices, StudyError)


def _with_new_seeds(job: TuningJob, settings: TypedSettings, choice: dict[str, str]) -> TypedSettings:
    """Return the settings of an arm's final runs. Its best value is partly the luck of the seeds that chose it."""
    seeds = [int(settings.sweep.values({"seed": text})["seed"]) for text in job.others["seed"]]
    unused = 1 + max([*seeds, *map(int, job.confirm_on.get("seed", ()))])
    words = [word for word in settings.sweep.overrides(choice) if key_of(word) != "seed"]
    return replace(settings, words=[*words, f"seed={','.join(str(unused + k) for k in range(len(seeds)))}"])


def _with_tuned_file(settings: TypedSettings, folder: Path) -> TypedSettings:
    """Return the settings with a file that has what was tuned: the user's, or a new one if that has changed since."""
    with suppress(ConfigError):
        if not settings.file or content_of(config_file(Path(settings.file))) == settings.content:
            return settings
    copy = folder / "tuned.yaml"
    write_atomically(copy, to_text(settings.content))
    output.say(f"{settings.file} has changed since the tuning began; {copy} has the settings that were tuned")
    return replace(settings, file=str(copy))
