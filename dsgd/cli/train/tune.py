"""`dsgd tune`: tune some swept settings for each combination of the others, and print the commands that use them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from dsgd.analysis.arms import is_seed
from dsgd.analysis.keys import Key
from dsgd.cli import output
from dsgd.cli.plugins import config_file
from dsgd.cli.results.next_commands import argument
from dsgd.cli.train.dry_run import tell_cost, tell_missing_declarations
from dsgd.cli.train.jobs import command_words, job_errors, typed_execution
from dsgd.cli.train.sweep import Point, default_folder, points_of, sweep_command
from dsgd.config_parsing import content_of
from dsgd.config_parsing.sweeps import key_of, label_of
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.errors import ConfigError, KnobError
from dsgd.settings.parameters import without
from dsgd.storage.files import write_atomically
from dsgd.storage.mirror import storage_option
from dsgd.storage.run_index import TUNING
from dsgd.storage.safe_yaml import to_text
from dsgd.sweeps import StudyError
from dsgd.sweeps.convex_runs import names_optimum
from dsgd.sweeps.jobs import execute
from dsgd.sweeps.results.run_store import refuse_foreign
from dsgd.sweeps.search import Search, has_setting
from dsgd.sweeps.tuning import RATES, Choice
from dsgd.sweeps.tuning_job import (
    HELD_OUT,
    Scored,
    TuningJob,
    checked_values,
    format_scores,
    format_values,
    pooled_settings,
    searched_settings,
    trials_note,
)
from dsgd.training.run import Run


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
    points, skipped = points_of(settings, options["skip_unsupported"], _own_choices(settings, options))
    job = job_of(settings, points, skipped, options)
    folder = out or default_folder(settings, f"tuned-{points[0].config.name}")
    if job.validation is None and any(point.config.run.task.data.load().validation is None for point in points):
        job = replace(job, validation=HELD_OUT)
    if dry_run:
        refuse_foreign(folder, job.kind)
        planned = [{"label": point.label, "values": settings.sweep.values(point.choice)} for point in points]
        output.show(planned, "\n".join(point.label for point in points), as_json)
        runs = f"{len(points)} runs tune {' and '.join(job.search.names)}"
        output.say(f"{runs}, before --widen adds any; the first, on all training examples:")
        tell_cost(points[0].config, in_study=True)
        tell_missing_declarations([point.config for point in points])
        return
    options["validation"] = job.validation
    command = command_words("tune", settings, workers=workers or None, out=folder, **options)
    execution = typed_execution(settings, workers, storage=storage, command=command)
    execute(job, folder, execution, partial(show, job, folder, workers, as_json))


def _search_names(options: dict[str, Any]) -> list[str]:
    return [name.strip() for name in options["search"].split(",")] if options["search"] else []


def _own_choices(settings: TypedSettings, options: dict[str, Any]) -> list[dict[str, str]]:
    """Return the sweep's combinations, each without the searched settings that its components lack.

    A setting that all of them lack stays, so that its error names the known ones.
    """
    choices, searched = [*settings.sweep.choices()], _search_names(options)
    for name in [name for name in searched if name in settings.sweep.swept and name not in RATES]:
        own = [choice if _has(settings, choice, name, searched) else without(choice, name) for choice in choices]
        if any(name in choice for choice in own):
            choices = [*{label_of(choice): choice for choice in own}.values()]
    return choices


def _has(settings: TypedSettings, choice: dict[str, str], name: str, searched: Sequence[str]) -> bool:
    unset = dict.fromkeys(other for other in searched if other not in RATES)

    def make(**own: str | None) -> Run:
        return settings.config(choice | unset | own).run

    return has_setting(make, name, settings.sweep.swept[name])


def job_of(
    settings: TypedSettings, points: list[Point], skipped: list[dict[str, Any]], options: dict[str, Any]
) -> TuningJob:
    """Return the job that tunes the searched settings for each combination of the other swept ones."""
    sweep, config, confirm_on = settings.sweep, points[0].config, options["confirm_on"]
    swept = {key: [sweep.values({key: text})[key] for text in texts] for key, texts in sweep.swept.items()}
    search = searched_settings(swept, _search_names(options), "lr=0.1,0.2,0.4")
    seeds = {key: texts for key, texts in sweep.swept.items() if is_seed(key)}
    by = [key for key in sweep.swept if key not in (*search.names, *seeds)]
    seeds.setdefault("seed", (str(config.run.seed),))
    new_seeds = re.findall(r"\d+", confirm_on or "")
    if confirm_on and (not re.fullmatch(r"seed=\d+(,\d+)*", confirm_on) or {*new_seeds} & {*seeds["seed"]}):
        raise ConfigError(f"--confirm-on: got {confirm_on!r}; expected new seeds, such as seed=100,101")

    typed = {name: _typed_values(settings, points, name, swept[name]) for name in search.names}
    arms: dict[Key, dict[Key, list[float]]] = {Key(**{key: one[key] for key in by}): {} for one in sweep.choices()}
    for point in points:
        arm = Key(**{key: point.choice[key] for key in by})
        values = {name: typed[name][value] for name, value in sweep.values(point.choice).items() if name in typed}
        line = search.line(arm, values)
        grid = arms[arm].setdefault(line, [])
        if (setting := search.setting_of(line)) and values[setting] not in grid:
            grid.append(values[setting])
    grids: dict[Key, list[float]] = {}
    for arm, lines in arms.items():
        grids |= lines or {arm: []}  # an unsupported arm has no points

    size = options["validation"]
    if size is not None and size.is_integer():
        size = int(size)
    rule = options["maximize"], options["minimize"], options["widen"]
    unsupported = [{"values": row["values"], "error": row["error"]} for row in skipped]
    confirming = {"seed": new_seeds} if new_seeds else {}
    return TuningJob(settings, grids, seeds, confirming, size, *rule, search.names[0], unsupported, search.names[1:])


def _typed_values(settings: TypedSettings, points: list[Point], name: str, given: list[float]) -> dict[float, float]:
    """Return each value of a searched setting as an integer or a float, whichever the setting takes."""
    values = checked_values(name, given)
    choice = next((point.choice for point in points if name in point.choice), {})
    with suppress(ConfigError):  # clip_norm=1,2 may go on to 0.5, but local_steps=1,2 may not
        settings.config(dict.fromkeys(settings.sweep.swept) | choice | {name: str(values[0] + 0.5)})
        values = [*map(float, values)]
    return {value: value for value in values}


def show(job: TuningJob, folder: Path, workers: int, as_json: bool, outcome: Scored) -> None:
    """Print the best values, and the commands that train with them. Raise StudyError if an arm has none."""
    (choices, criterion, found), search = outcome, job.search
    # A tuning that Python has begun has no command line from which final commands could be made.
    settings = _with_tuned_file(job.make, folder / TUNING) if isinstance(job.make, TypedSettings) else None
    metric = re.sub(r"\btest_", "validation_", criterion.name)
    arms, best_lines = search.by_arm(job.grids), search.best_lines(choices)
    trials = search.trials(job.grids, choices)
    heads = [*next(iter(arms)).keys(), *(f"best {name}" for name in search.names), f"{metric} by {job.setting}"]
    rows, table = list[dict[str, Any]](), [heads]
    for arm, lines in arms.items():
        typed, best_line = dict(arm.settings), best_lines.get(arm)
        if best_line is None and search.setting_of(lines[0]):
            table.append([*typed.values(), *["-"] * len(search.names), "unsupported"])
            continue
        best: dict[str, float | None] = dict.fromkeys(search.names)
        has_choice = best_line is not None and choices[best_line].best is not None
        if best_line and has_choice:
            best |= search.best_values(best_line, choices[best_line])
        own = {line: choices[line] for line in lines if line in choices}
        cells = [*map(str, typed.values()), *map(output.cell, best.values())]
        for text in _scores_in_print(search, own, criterion.sign):
            table.append([*cells, text])
            cells = [""] * len(cells)

        row: dict[str, Any] = {
            "values": typed,
            "best": best[job.setting],
            "scores": _scores(search, own, criterion.sign),
        }
        row |= {"command": None, "best_values": best, "trials": trials[arm]}
        if settings:
            row["values"] = settings.sweep.values(typed)
        if settings and (has_choice or not own):
            final = _with_new_seeds(job, settings, typed | best)
            row["command"] = shlex.join(sweep_command(final, folder, workers=workers)) + storage_option(folder)
        rows.append(row)

    said = [*job.warnings(choices, criterion, found, "--widen", "--confirm-on seed=A,B")]
    pooled = pooled_settings(job.others)
    note = trials_note(trials, pooled, choices.values())
    text = f"{_held_out_note(job.validation)}\n\n{output.columns(table)}\n\n{note}"
    text = output.with_warnings(text, said)
    if commands := [row["command"] for row in rows if row["command"]]:
        purpose = "" if names_optimum(metric) else ", and compare them on the test set"
        text += f"\n\nTo train the best values on all training examples with new seeds{purpose}:\n"
        text += "\n".join([*commands, f"dsgd report {argument(folder)}"])
    summary = {"folder": str(folder), "setting": job.setting, "metric": metric, "validation": job.validation}
    details = {"table": rows, "unsupported": job.unsupported, "warnings": said, "pooled": pooled}
    output.show({**summary, **details}, text, as_json)
    job.check(choices, StudyError)


def _held_out_note(size: float | None) -> str:
    if size == 0:
        return "Tuned on all training examples."
    if size is None:
        return "Tuned on a validation set: that of the data."
    held_out = f"{100 * size:g} %" if size < 1 else size
    return f"Tuned on a validation set: {held_out} of the training examples."


def _scores_in_print(search: Search, choices: Mapping[Key, Choice], sign: int) -> list[str]:
    """Return a text for each line of an arm."""
    texts = []
    for line, choice in choices.items():
        setting = search.setting_of(line)
        along = "" if setting == search.names[0] else f"by {setting}"
        opening = f"{format_values(search.fixed_in(line))} {along}".strip()
        texts.append(f"{opening}  {format_scores(choice, sign)}".strip())
    return texts or ["has none of these settings"]


def _scores(search: Search, choices: Mapping[Key, Choice], sign: int) -> list[dict[str, Any]]:
    """Return an arm's trials for JSON. With several searched settings, each has all its `values`."""
    trials = []
    for line, choice in choices.items():
        for value, mean in choice.means.items():
            trial: dict[str, Any] = {"value": value, "score": sign * mean, "failed": value in choice.failed}
            if len(search.names) > 1:
                trial["values"] = {search.setting_of(line): value, **search.fixed_in(line)}
            trials.append(trial)
    return trials


def _with_new_seeds(job: TuningJob, settings: TypedSettings, choice: dict[str, Any]) -> TypedSettings:
    """Return the settings of an arm's final runs. Its best value is partly the luck of the seeds that chose it."""
    seeds = [int(settings.sweep.values({"seed": text})["seed"]) for text in job.others["seed"]]
    unused = 1 + max([*seeds, *map(int, job.confirm_on.get("seed", ()))])
    words = [word for word in settings.sweep.overrides(choice) if key_of(word) != "seed"]
    return replace(settings, words=[*words, f"seed={','.join(str(unused + k) for k in range(len(seeds)))}"])


def _with_tuned_file(settings: TypedSettings, folder: Path) -> TypedSettings:
    """Return the settings with a file that has what was tuned: the user's, or a new one if that gives other runs."""
    content = settings.content_for_commands()
    with suppress(ConfigError):
        if not settings.file or content_of(config_file(Path(settings.file))) == content:
            return settings
    copy = folder / "tuned.yaml"
    write_atomically(copy, to_text(content))
    reason = "has changed since the tuning began" if content == settings.content else "has values that were replaced"
    output.say(f"{settings.file} {reason}; {copy} has the settings that were tuned")
    return replace(settings, file=str(copy))
