"""`dsgd tune`: tune one swept setting for each combination of the others, and print the commands that use it."""

from __future__ import annotations

import re
import shlex
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from dsgd.backends.session import reusing_workers
from dsgd.cli import output
from dsgd.cli.info.doctor import warn_of_gpu
from dsgd.cli.results.next_commands import argument
from dsgd.cli.train.checks import as_options, check_machine
from dsgd.cli.train.dry_run import tell_cost
from dsgd.cli.train.sweep import MARK, Asked, ending_sweep, points_of, trainer_for
from dsgd.config import content_of, load
from dsgd.config.sweeps import Sweep, key_of, read_sweep
from dsgd.errors import ConfigError, KnobError
from dsgd.storage.files import write_atomically
from dsgd.storage.launch import Launch, launching
from dsgd.storage.mirror import mirrored
from dsgd.storage.run_index import TUNING
from dsgd.storage.safe_yaml import to_text
from dsgd.study.analysis.keys import Key
from dsgd.study.run_store import read_requests, refuse_foreign
from dsgd.study.sweeps.sweep import train_runs
from dsgd.study.sweeps.tune import HELD_OUT, Trials, checked_values, format_scores
from dsgd.study.sweeps.tuning import RATES
from dsgd.training.run import Run


@as_options()
def conduct(
    asked: Asked, search: str | None, confirm_on: str | None, as_json: bool, dry_run: bool, **options: Any
) -> None:
    """Train the missing tuning runs, and print the best values. The `options` are those of `dsgd.tune`."""
    sweep, (points, skipped) = asked.sweep, points_of(asked)
    name, config = _searched(sweep, search), points[0].config
    # Every kind of seed is averaged over, also that of a random graph.
    seeds = {key: texts for key, texts in sweep.swept.items() if key.endswith("seed")}
    by = [key for key in sweep.swept if key not in (name, *seeds)]
    seeds.setdefault("seed", (str(config.run.seed),))
    new_seeds = re.findall(r"\d+", confirm_on or "")
    if confirm_on and (not re.fullmatch(r"seed=\d+(,\d+)*", confirm_on) or {*new_seeds} & {*seeds["seed"]}):
        raise ConfigError(f"--confirm-on: got {confirm_on!r}; expected new seeds, such as seed=100,101")

    def make(**choice: Any) -> Run:
        return load(asked.path, [*sweep.overrides(choice), f"seed={choice['seed']}"]).run

    try:
        values = checked_values(name, [sweep.values({name: text})[name] for text in sweep.swept[name]])
    except KnobError as error:
        raise ConfigError(str(error)) from None
    with suppress(ConfigError):  # clip_norm=1,2 may go on to 0.5, but local_steps=1,2 may not
        load(asked.path, sweep.overrides(points[0].choice | {name: str(values[0] + 0.5)}))
        values = [*map(float, values)]
    grids: dict[Key, list[float]] = {Key(**{key: choice[key] for key in by}): [] for choice in sweep.choices()}
    for point in points:
        grid, value = grids[Key(**{key: point.choice[key] for key in by})], sweep.values(point.choice)[name]
        if value not in grid:
            check_machine(point.config)
            grid.append(values[values.index(value)])

    folder = asked.folder(f"tuned-{config.name}")
    refuse_foreign(folder, MARK, "a sweep")
    warn_of_gpu(config.backend)
    kept = trainer_for(folder / TUNING, config, asked.workers, ())
    kept = replace(kept, keeping=replace(kept.keeping, final_state_mb=0))
    if options["validation"] is None:
        # dsgd 0.4 held out a tenth of any data. The same command must find those runs again.
        begun = any(f"--validation {HELD_OUT} " in one.command for one in read_requests(kept.folder)[0])
        if begun or any(point.config.run.task.data.load().validation is None for point in points):
            options["validation"] = HELD_OUT
    flags = {"search": search, **options, "confirm-on": confirm_on}
    again = replace(asked, out=folder).command().replace("dsgd run", "dsgd tune", 1)
    again += "".join(f" --{flag} {shlex.quote(str(given))}" for flag, given in flags.items() if given is not None)
    train = partial(train_runs, kept=kept, progress=True, command=again)
    storage = f" --storage {shlex.quote(asked.storage)}" if asked.storage else ""
    try:
        trials = Trials(make, seeds, setting=name, **options)
        if dry_run:
            planned = [{"label": point.label, "values": sweep.values(point.choice)} for point in points]
            output.show(planned, "\n".join(point.label for point in points), as_json)
            output.say(f"{len(points)} runs tune {name}, before --widen adds any; the first, on all training examples:")
            tell_cost(config, in_study=True)
            return
        with ending_sweep(kept.folder, again, folder), mirrored(folder, asked.storage, "sweep"), reusing_workers():
            supported = {arm: grid for arm, grid in grids.items() if grid}
            choices, criterion, found = trials.choose(supported, {"seed": new_seeds} if new_seeds else {}, train)
    except KnobError as error:
        raise ConfigError(f"{'--' * (error.knob in options)}{error}".replace("make:", f"{name}:", 1)) from None

    if asked.path:
        asked = replace(asked, path=_tuned_config(asked.path, kept.folder))
    metric = re.sub(r"\btest_", "validation_", criterion.name)
    # The best value is partly the luck of the seeds that chose it, so the final runs get as many new ones.
    unused = 1 + max([*(point.config.run.seed for point in points), *map(int, new_seeds)])
    final_seeds = ",".join(str(unused + k) for k in range(len(seeds["seed"])))
    rows, lines = list[dict[str, Any]](), [[*by, f"best {name}", f"{metric} by {name}"]]
    for arm in grids:
        typed, choice = dict(arm.settings), choices.get(arm)
        if choice is None:
            lines.append([*typed.values(), "-", "unsupported"])
            continue
        lines.append([*typed.values(), output.cell(choice.best), format_scores(choice, criterion.sign)])
        scores = [
            {"value": value, "score": criterion.sign * mean, "failed": value in choice.failed}
            for value, mean in choice.means.items()
        ]
        words = sweep.overrides(typed | {name: str(choice.best)})
        words = [word for word in words if key_of(word) != "seed"]
        words.append(f"seed={final_seeds}")
        final = replace(asked, sweep=read_sweep(words), out=folder, skip_unsupported=False)
        command = None if choice.best is None else final.command() + storage
        rows.append({"values": sweep.values(typed), "best": choice.best, "scores": scores, "command": command})
    said = [*trials.warnings(choices, criterion, found, "--widen", "--confirm-on seed=A,B")]
    size = options["validation"]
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
    unsupported = [{"values": row["values"], "error": row["error"]} for row in skipped]
    output.show(summary | {"unsupported": unsupported, "warnings": said}, text, as_json)
    trials.check(choices)


def _tuned_config(path: Path, folder: Path) -> Path:
    """Return a file with the configuration that was tuned: the user's, or a new one if that has changed since."""
    tuned = content_of(path)
    with suppress(ConfigError), launching(Launch()):  # as the next command will read it
        if content_of(path) == tuned:
            return path
    copy = folder / "tuned.yaml"
    write_atomically(copy, to_text(tuned))
    output.say(f"{path} has changed since the tuning began; {copy} has the settings that were tuned")
    return copy


def _searched(sweep: Sweep, search: str | None) -> str:
    """Return the key to tune. Raise ConfigError if there is none, or if the choice is ambiguous."""
    numeric = [
        key
        for key, texts in sweep.swept.items()
        if not key.endswith("seed") and all(type(sweep.values({key: text})[key]) in (int, float) for text in texts)
    ]
    if not numeric:
        raise ConfigError("got nothing to tune; expected a setting with several numbers, such as lr=0.1,0.2,0.4")
    found = [search] if search else [key for key in numeric if key in RATES] or numeric
    if len(found) > 1 or found[0] not in numeric:
        raise ConfigError(f"--search: got {search or 'none'}; expected the setting to tune: {' or '.join(numeric)}")
    return found[0]
