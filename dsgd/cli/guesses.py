"""Correct a command that failed: its name, its options, Hydra's syntax and the settings. Nothing is run."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from inspect import signature
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np

from dsgd.backends import BACKENDS
from dsgd.cli.info.list import TABLES
from dsgd.config import BESIDE_RUN, content_of, read
from dsgd.config.overrides import with_overrides
from dsgd.config.sweeps import MOST_RUNS, read_sweep
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import ConfigError, one_line
from dsgd.glossary import closest, rows_for, same_word
from dsgd.training.run import Run
from dsgd.training.settings.guesses import Translation, flattened

TRAINING = ("run", "tune", "equivalence")  # the commands that take a configuration
KEYS = (*signature(Run).parameters, *BESIDE_RUN)
SETTING = r"[+~]*[A-Za-z][-\w./]*=.*"
OPTION = r"--?[A-Za-z].*"
SELECTS = {"plot": "--hue", "table": "--rows"}  # the options that select runs by a setting
SCALARS = ("lr", "n", "seed", "steps", "epochs", "batch_size", "local_steps", "task.partition.alpha")


def hint_lines(root: Any, typed: Sequence[str]) -> list[str]:
    """Return the corrected command and notes on it; nothing if there is no correction. `root` is click's group."""
    commands = {**root.commands, "topology show": root.commands["topology"].commands["show"]}
    del commands["topology"]
    notes: list[str] = []
    name, words = _command(commands, list(typed), notes)
    if name in commands:
        words = _arguments(name, commands[name], words, notes)
        if name == "run" and "--resume" in words:
            name, words = "resume", _resumed(words)
    corrected = [*name.split(), *words]
    if _pieces(corrected) == _pieces(typed):
        return []
    return [one_line(line) for line in (f"Did you mean: {shlex.join(['dsgd', *corrected])}", *dict.fromkeys(notes))]


def _pieces(words: Sequence[str]) -> list[str]:
    """Return what a command says, regardless of order and of settings that later ones override."""
    last = {word.partition("=")[0] if re.fullmatch(SETTING, word) else index: word for index, word in enumerate(words)}
    return sorted(piece for word in last.values() for piece in word.split("="))


def _command(commands: Mapping[str, Any], typed: list[str], notes: list[str]) -> tuple[str, list[str]]:
    """Return the name of the command, and the words after it."""
    first, *rest = typed
    if first == "help":
        return "", [*(_command(commands, rest, notes)[0].split() if rest else ()), "--help"]
    listed = re.sub(r"^-*list[-_]", "", first)
    if first not in commands and rest in ([], ["list"], ["ls"], ["--list"]) and _table(listed) in TABLES:
        return "list", [listed]
    if first == "ls" and rest and _table(rest[0]) in TABLES:
        return "list", rest
    if first == "compare" and (sam := [word for word in rest if re.search(r"(^|[-=])sam$", word)]):
        return "equivalence", [word for word in rest if word not in sam and re.fullmatch(SETTING, word)]
    if first == "compare" and rest and re.fullmatch(SETTING, rest[0]):
        return "run", rest
    if first in commands:
        return first, rest
    if rows := rows_for("commands", first):
        notes += filter(None, [rows[0].note])
        if rows[0].ours == "topology show":
            return rows[0].ours, [word for word in rest if word not in ("show", "info", "compare", "describe")]
        name, *options = rows[0].ours.split()
        return name, [*rest, *options]
    if any(re.fullmatch(rf"{SETTING}|.*\.ya?ml", word) for word in (typed if first.startswith("-") else [first])):
        return "run", typed
    return same_word(first, commands) or closest(first, commands) or first, rest


def _table(word: str) -> str:
    """Return the table of `dsgd list` that a word such as datasets stands for, or else the word."""
    ours = [row.ours.partition("=")[0].rpartition(".")[2] for row in rows_for("settings", word)]
    names = ["graph" if same_word(one, ["topology"]) else one for one in (word, *ours)]
    return next(filter(None, (same_word(one, TABLES) for one in names)), None) or closest(word, TABLES) or word


def _split(words: list[str], options: Mapping[str, Any]) -> Iterator[tuple[str, str | None]]:
    """Yield options and settings with their values, and positional arguments with an empty name."""
    while words:
        word = words.pop(0)
        name, equals, value = word.partition("=")
        if not re.fullmatch(f"{OPTION}|{SETTING}", word) or (Path(name).parent.name and Path(word).exists()):
            yield "", word
        elif equals:
            yield name, value
        elif word in options:
            count = 0 if options[word].is_flag else options[word].nargs
            yield word, " ".join(words[:count]) or None
            del words[:count]
        elif word[:2] in options and word[2:].isdigit():  # -n8
            yield "", word
        else:
            values: list[str] = []  # argparse takes several: --seeds 0 1 2
            takes_file = same_word(word, ["multirun", "m"]) is None
            while words and takes_file and not re.fullmatch(f"{OPTION}|{SETTING}", words[0]):
                if values and re.search(r"/|\.ya?ml$", words[0]):
                    break
                values.append(words.pop(0))
            yield word, ",".join(values) or None


def _arguments(command_name: str, command: Any, typed: list[str], notes: list[str]) -> list[str]:
    """Return the corrected arguments of a command."""
    options = {name: one for one in command.params for name in one.opts if name.startswith("-")}
    trains = command_name in (*TRAINING, "resume")
    positional, flags, guessed = list[str](), list[str](), dict[str, str]()
    for name, value in _split(list(typed), options):
        key, given = name.lstrip("-+"), [] if value is None else [value]
        is_code = name in options and ".py" in (value or "")
        is_setting = trains and not is_code and name != "--workers" and (key in (*KEYS, "data") or "workers" in key)
        if key == "format" and f"--{value}" in options:  # --format pdf
            key, value, given = given[0], f"results.{value}" if value == "pdf" else "results", []
        own = name if name in options else same_word(key, options)
        rows = [row for row in rows_for("options", key) if row.ours.partition(" ")[0] in (*options, "")]
        if not name and trains and given[0].startswith("~"):
            notes.append(f"To remove {given[0][1:]}, delete it from the configuration file or set its default.")
        elif not name and command_name == "tune" and value in KEYS:
            flags += ["--search", *given]
        elif not name:
            positional += given
        elif command_name == "study" and not name.startswith("-"):
            positional.append(f"{name}={value}")
        elif command_name == "list" and not own:
            positional += given or [key]
        elif trains and value and same_word(key, ["config", "c", "cn", "config_name", "config_file"]):
            positional.insert(0, value if Path(value).suffix else f"{value}.yaml")
        elif command_name == "run" and (key == "resume" or "--resume {}" in (r.ours for r in rows_for("options", key))):
            flags += ["--resume", *(one for one in given if one.lower() != "true")]
        elif own and not is_setting and own not in ("--device", "--track"):
            flags += [own] if options[own].is_flag else _with_values(options[own], own, value, name == own)
        elif rows and not is_setting and not (trains and not rows[0].ours):
            notes += filter(None, [rows[0].note])
            option, _, template = rows[0].ours.partition(" ")
            value = template.replace("{}", {"latex": "tex", "markdown": "md"}.get(value or "", value or ""))
            implicit = template.startswith("results.")
            if implicit and given and Path(given[0]).suffix:  # --csv mine.csv
                value = given[0]
            elif "{}" not in template:
                positional += [one for one in given if Path(one).is_dir()]
            has_out = implicit and any(re.match("-o$|-*out", word) for word in typed)
            flags += _with_values(options[option], option, value, False) if option and not has_out else []
        elif trains and name == "--track" and value in ("wandb", "tensorboard", "mlflow"):
            flags += [name, *given]
        elif trains and (
            own or is_setting or rows_for("settings", key) or not (name.startswith("--") and closest(name, options))
        ):
            guessed[own if own and not is_setting else key] = _plain_values(value) if value is not None else "true"
        elif command_name in SELECTS and value and (key.partition(".")[0] in KEYS or rows_for("settings", key)):
            flags += [SELECTS[command_name], f"{key}={value}"]
        else:
            close = own or closest(name, options)
            flags += [close or name, *given] if close or name.startswith("-") else [f"{name}={value}"]
            notes += [] if close else [f"Still wrong: {name}; see dsgd {command_name} --help."]
    for index, (option, column) in enumerate(pairwise(flags), 1):
        for row in rows_for("columns", column) if option in ("--x", "--y", "--maximize", "--minimize") else ():
            flags[index] = row.ours
            notes += filter(None, [row.note])
    if command_name in TRAINING and positional and Path(positional[0], "config.yaml").is_file():
        positional[0] = str(Path(positional[0], "config.yaml"))
    if command_name == "list" and positional and positional[0] != "topologies":
        positional[0] = _table(positional[0])
    if command_name == "topology show" and positional:
        positional[0] = Translation({"topology": positional[0]}).settings.get("topology", positional[0])
    if command_name == "plot" and "--out" not in flags and options["--out"].required:
        flags += ["--out", "figure.pdf"]
    if not trains:
        return [*positional, *flags]
    return _with_settings(command_name, positional, guessed, flags, notes)


def _with_values(option: Any, name: str, value: str | None, as_typed: bool) -> list[str]:
    """Return an option with its value. One that may be repeated is repeated for values between commas."""
    if value is None or option.nargs > 1:
        return [name, *(value or "").replace(",", " ").split()]
    several = option.multiple and re.fullmatch(r"[\w.,]+", value) and not (as_typed and name != "--y")
    return [word for one in (value.split(",") if several else [value]) for word in (name, one)]


def _plain_values(value: str) -> str:
    """Write Hydra's `range(3)`, `choice(a,b)` and `interval(a,b)`, and `0..2`, as values between commas."""
    numbers = range(0)
    if found := re.fullmatch(r"(?:log_?uniform|uniform|interval)\((.*),(.*)\)", value):
        with suppress(ValueError):
            low, high = map(float, found.groups())
            return ",".join(f"{one:.2g}" for one in (np.geomspace if low > 0 else np.linspace)(low, high, 4))
    if found := re.fullmatch(r"range\((\d{1,9}(?:, ?\d{1,9})?(?:, ?[1-9]\d{0,8})?)\)", value):
        numbers = range(*map(int, found[1].split(",")))
    elif found := re.fullmatch(r"(\d{1,9})\.\.(\d{1,9})", value):
        numbers = range(int(found[1]), int(found[2]) + 1)
    return ",".join(map(str, numbers)) if 0 < len(numbers) <= MOST_RUNS else re.sub(r"^choice\((.*)\)$", r"\1", value)


def _with_settings(
    command: str, files: list[str], guessed: dict[str, str], flags: list[str], notes: list[str]
) -> list[str]:
    """Return the arguments of a command that trains, and note the problems that remain."""
    content: dict[str, Any] = {}
    if command in TRAINING and files and files[0] in TABLES["tasks"] and not Path(files[0]).exists():
        guessed = {"task": files.pop(0), **guessed}
    with suppress(ConfigError):  # the command's own error says why
        content = content_of(Path(files[0], "config.yaml" if command == "resume" else "")) if files else {}
    base = {key: str(value) for key, value in flattened(content).items()}
    base |= {key: "own.py:" for key, option in (("model", "--model"), ("task", "--data")) if option in flags}
    found = Translation(guessed, KEYS, {"backend": BACKENDS}, base, "--plugin" in flags)
    if not (files or "task" in base or {"task", "task.name", "--data"} & {*found.settings}) and command in TRAINING:
        found.settings = {"task": "digits", **found.settings}
    for key in {*SCALARS, "topology", "algorithm"} & {*found.settings}:
        if re.fullmatch(r"\[[-\w., ]+\]", found.settings[key]):  # a list for a sweep
            found.settings[key] = found.settings[key][1:-1].replace(" ", "")
    if command == "tune" and not any(re.search(r"\d,", one) for key, one in found.settings.items() if key != "seed"):
        found.settings |= {"lr": "0.03,0.1,0.3"} if "--search" not in flags or "lr" in flags else {}
    notes += found.notes
    words = [*files, *found.words(), *flags]
    # Checking a command with the user's own code would run that code.
    if command in TRAINING and (content or not files) and not {"--plugin", "--model", "--data"} & {*words}:
        try:
            sweep = read_sweep([f"{key}={value}" for key, value in found.settings.items() if key[0] != "-"])
            choices = list(sweep.choices())
            for choice in (choices[0], choices[-1]):
                with filtered_warnings("ignore"):
                    read(with_overrides(content, sweep.overrides(choice))[0])
        except ConfigError as error:
            notes += [f"Still wrong: {problem}" for problem in error.problems]
    return words


def _resumed(words: list[str]) -> list[str]:
    """Return the arguments of `dsgd resume` for those of `dsgd run --resume`."""
    values = {word: value for word, value in pairwise(words) if not value.startswith("-")}
    lengths = [word for word in words if re.match("(steps|epochs|seconds)=", word)]
    code = [
        word for option in ("--plugin", "--model", "--data") if option in values for word in (option, values[option])
    ]
    return [values.get("--resume") or values.get("--out") or "RUN_DIR", *lengths, *code]
