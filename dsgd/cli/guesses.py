"""Correct a command that failed: its name, its options, Hydra's syntax and the settings. Nothing is run."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from glob import glob
from inspect import signature
from pathlib import Path
from typing import Any

import numpy as np

from dsgd.backends import BACKENDS
from dsgd.cli.info.list import TABLES
from dsgd.config import BESIDE_RUN, content_of, read
from dsgd.config.overrides import with_overrides
from dsgd.config.sweeps import MOST_RUNS, read_sweep
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import LONGEST_SENTENCE, ConfigError, cut, one_line
from dsgd.glossary import Row, closest, rows_for, same_word
from dsgd.training.provenance.plugins import SETTINGS
from dsgd.training.run import Run
from dsgd.training.settings.guesses import Translation, flattened, option_value

TRAINING = ("run", "tune", "equivalence")  # the commands that take a configuration
KEYS = (*signature(Run).parameters, *BESIDE_RUN)
SETTING = r"[+~]*[A-Za-z][-\w./]*=.*"
OPTION = r"--?[A-Za-z].*"
SAM = r"(?<!\S)(dsgd |--[-\w]+ |[-\w.]+=|--)?(\w+,)*sam(,\w+)*(?!\S)"  # an argument with sam among its values
SELECTS = {"plot": "--hue", "table": "--rows"}  # the options that select runs by a setting
SCALARS = (
    "lr",
    "n",
    "seed",
    "steps",
    "epochs",
    "rounds",
    "batch_size",
    "local_steps",
    "local_epochs",
    "task.partition.alpha",
)
COLUMNS = ("--x", "--y", "--maximize", "--minimize")  # the options whose value is a column of the measurements


def hint_lines(root: Any, typed: Sequence[str], error: str = "") -> list[str]:
    """Return the corrected command and notes on it; nothing if there is no correction.

    Args:
        root: Click's group of commands.
        typed: The words after `dsgd`.
        error: The message with which the command failed.
    """
    if "" in typed:  # likely an unset variable of the shell, which no spelling corrects
        return []
    commands = {**root.commands, "topology show": root.commands["topology"].commands["show"]}
    del commands["topology"]
    name, words, note = _command(commands, list(typed))
    notes = [note]
    if {"-h", "--help"} & {*words}:
        words = ["--help"]
    elif name in commands:
        arguments = Arguments(name, commands[name], words, error)
        words, notes = arguments.words(), [note, *arguments.notes]
        if name == "run" and "--resume" in words:
            name, words = "resume", _resumed(words, _options(commands["resume"]))
            notes = ["dsgd resume takes the other settings from the folder."] if arguments.guessed else []
    corrected = [*name.split(), *words]
    if _pieces(corrected) == _pieces(typed) or any(len(word) > LONGEST_SENTENCE for word in corrected):
        return []
    lines = (f"Did you mean: {shlex.join(['dsgd', *corrected])}", *map(cut, dict.fromkeys(notes)))
    return [one_line(line) for line in lines if line]


def _pieces(words: Sequence[str]) -> list[str]:
    """Return what a command says, regardless of order and of settings that later ones override."""
    last = {word.partition("=")[0] if re.fullmatch(SETTING, word) else index: word for index, word in enumerate(words)}
    return sorted(piece for word in last.values() for piece in word.split("="))


def _command(commands: Mapping[str, Any], typed: list[str]) -> tuple[str, list[str], str]:
    """Return the name of the command, the words after it, and a note."""
    first, *rest = typed
    if first == "help":
        return _command(commands, rest)[0] if rest else "", ["--help"], ""
    if first == "compare" and not any("/" in word or os.path.exists(word) for word in rest[:1]):
        others, has_sam = re.subn(SAM, "", shlex.join(rest))
        if has_sam or (rest and re.fullmatch(SETTING, rest[0])):
            return "equivalence" if has_sam else "run", shlex.split(others), ""
    if first in commands:
        return first, rest, ""
    listed = [re.sub(r"^-*list[-_]", "", word) for word in typed if word not in ("list", "ls", "--list")]
    if len(listed) == 1 and _table(listed[0]) in TABLES:
        return "list", listed, ""
    if rows := rows_for("commands", first):
        if rows[0].ours == "topology show":
            return rows[0].ours, [word for word in rest if word not in ("show", "info", "compare", "describe")], ""
        name, *options = rows[0].ours.split()
        return name, [*rest, *options], rows[0].note
    if any(re.fullmatch(rf"{SETTING}|.*\.ya?ml", word) for word in (typed if first.startswith("-") else [first])):
        return "run", typed, ""
    return same_word(first, commands) or closest(first, commands) or first, rest, ""


def _table(word: str) -> str:
    """Return the table of `dsgd list` that a word such as datasets stands for, or else the word."""
    ours = [row.ours.partition("=")[0].rpartition(".")[2] for row in rows_for("settings", word)]
    names = ["graph" if same_word(one, ["topology"]) else one for one in (word, *ours)]
    return next(filter(None, (same_word(one, TABLES) for one in names)), None) or closest(word, TABLES) or word


def _options(command: Any) -> dict[str, Any]:
    return {name: one for one in command.params for name in (*one.opts, *one.secondary_opts) if name.startswith("-")}


def _split(words: list[str], options: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield options and settings with their values, and positional arguments with an empty name."""
    while words:
        word = words.pop(0)
        name, equals, value = word.partition("=")
        is_path = word[:1] != "-" and (os.path.exists(word) or ("/" in name and not name.startswith("hydra/")))
        if is_path or not re.fullmatch(f"{OPTION}|{SETTING}", word) or (word[:2] in options and word[2:].isdigit()):
            yield "", word
        elif equals:
            yield (name, value) if value else ("", word)
        elif word in options:
            yield word, words.pop(0) if words and not options[word].is_flag else ""
        else:
            values: list[str] = []  # argparse takes several: --seeds 0 1 2
            while words and not re.fullmatch(rf"{OPTION}|{SETTING}|.*\.ya?ml", words[0]):
                if values and ("/" in words[0] or os.path.isdir(words[0])):
                    break
                values.append(words.pop(0))
            yield word, ",".join(values)


class Arguments:
    """The arguments of a command, sorted into positional ones, corrected options (`flags`) and guessed settings."""

    def __init__(self, name: str, command: Any, typed: list[str], error: str) -> None:
        self.command, self.options, self.error = name, _options(command), error
        self.trains = name in (*TRAINING, "resume")
        self.positional, self.flags, self.notes = list[str](), list[str](), list[str]()
        self.guessed: dict[str, str] = {}
        self.default_out = "figure.pdf" if name == "plot" and self.options["--out"].required else ""
        for word, value in _split(list(typed), self.options):
            key = word.lstrip("-+").replace("-", "_") if word.startswith("-") else word.lstrip("+")
            if not word:
                self.positional.append(value)
            elif self.trains and same_word(key, ["config", "c", "cn", "config_name", "config_file"]):
                self.positional[:0] = [value if Path(value).suffix else f"{value}.yaml"] if value else []
            elif self.trains and self._is_setting(word, key, value):
                self.guessed[key] = _plain_values(value) or "true"
            elif word in self.options:
                self._add_option(word, value, guessed=False)
            elif name == "study" and not word.startswith("-"):  # each study has settings of its own
                self.positional.append(f"{word}={value}")
            else:
                self._guess_option(word, key, value)

    def _row(self, key: str) -> Row | None:
        """Return the option of this command that a word stands for."""
        if own := same_word(key, self.options):
            return Row(key, own if self.options[own].is_flag else f"{own} {{}}")
        # "" is a row with only a note. Those, and the file formats, concern the commands that read results.
        known = (*self.options, "--resume" if self.trains else "")
        rows = [row for row in rows_for("options", key) if not (self.trains and "results." in row.ours)]
        return next((row for row in rows if row.ours.partition(" ")[0] in known), None)

    def _is_setting(self, word: str, key: str, value: str) -> bool:
        if word in self.options:
            return word in ("--model", "--data", "--loss") and bool(value) and not re.search(r":|\.py", value)
        if key in KEYS or same_word(key, ["data", "device", "model", "workers"]):  # options have these names too
            return True
        is_misspelled = word.startswith("--") and closest(word, self.options) and not rows_for("settings", key)
        return not (self._row(key) or is_misspelled)

    def _guess_option(self, word: str, key: str, value: str) -> None:
        if key == "format" and f"--{value}" in self.options:  # --format pdf
            key, value = value, {"pdf": "results.pdf", "json": ""}.get(value, "results")
        if row := self._row(key):
            self._apply(row, value)
        elif self.command == "list":
            self.positional.append(value or key)
        elif self.command in SELECTS and value and (key.partition(".")[0] in KEYS or rows_for("settings", key)):
            self.flags += [SELECTS[self.command], f"{key}={value}"]
        elif close := closest(word, self.options):
            self._add_option(close, value)
        else:
            self.flags.append(f"{word}={value}" if value else word)
            self.notes.append(f"Still wrong: {word}; see dsgd {self.command} --help.")

    def _apply(self, row: Row, value: str) -> None:
        """Add the option of a row of the glossary."""
        self.notes.append(row.note)
        option, _, template = row.ours.partition(" ")
        if "{}" not in template and os.path.isdir(value):  # a switch before the folder: --latex runs/a
            self.positional.append(value)
            value = ""
        if template.startswith("results."):  # a format: --format latex, --csv, or --csv mine.csv
            ending = {"latex": "tex", "markdown": "md"}.get(value, value)
            self.default_out = value if Path(value).suffix else template.replace("{}", ending)
        elif option:
            is_loss = option == "--maximize" and "loss" in value
            self._add_option("--minimize" if is_loss else option, template.replace("{}", value))

    def _add_option(self, option: str, value: str, guessed: bool = True) -> None:
        """Add an option and correct its value."""
        values = [value]
        # `--y accuracy` may name a custom metric, so a valid option keeps its value unless the error quotes it.
        if guessed or repr(value) in self.error:
            if option in self.options and self.options[option].multiple and re.fullmatch(r"[\w.,]+", value):
                values = value.split(",")
            for index, one in enumerate(values):
                for row in rows_for("columns", one) if option in COLUMNS else ():
                    values[index] = row.ours
                    self.notes.append(row.note)
        self.flags += [word for one in values for word in (option, option_value(option, one)) if word]

    def words(self) -> list[str]:
        """Return the corrected arguments."""
        if self.default_out and "--out" not in self.flags:
            self.flags += ["--out", self.default_out]
        if self.trains:
            files = [file for word in self.positional if (file := self._file(word))]
            return _with_settings(self.command, files, self.guessed, self.flags, self.notes)
        first = self.positional[0] if self.positional else ""
        if first and self.command == "list" and first != "topologies":
            self.positional[0] = _table(first)
        if first and self.command == "topology show" and "--plugin" not in self.flags:
            found = Translation({"topology": first})
            self.positional[0] = first if found.notes else found.settings.get("topology", first)
        return [*self.positional, *self.flags]

    def _file(self, word: str) -> str | None:
        """Return the path that a positional argument of a training command stands for, or else add it as a setting."""
        if self.command == "equivalence" and (runs := sorted(glob("runs/*/config.yaml", root_dir=word))):
            self.notes.append(f"dsgd equivalence takes one run of a sweep; dsgd runs {shlex.quote(word)} lists them.")
            return str(Path(word, runs[-1]).parent)
        if self.command in ("run", "tune") and os.path.isfile(config := os.path.join(word, "config.yaml")):
            return config
        if self.command == "resume" or os.path.exists(word):
            return word
        if re.fullmatch(r"~[\w.]+", word):
            self.notes.append(f"To remove {word[1:]}, delete it from the configuration file or set its default.")
        elif self.command == "tune" and word in KEYS:
            self.flags += ["--search", word]
        elif any(word in TABLES[table] for table in ("tasks", "graphs", "models", "algorithms")):
            self.guessed = {word: "true", **self.guessed}  # the same as a switch such as --ring
        else:
            return word
        return None


def _plain_values(value: str) -> str:
    """Write Hydra's `range(3)`, `choice(a,b)` and `interval(a,b)` as values between commas."""
    name, _, inside = value.removesuffix(")").partition("(")
    with suppress(ValueError, TypeError, OverflowError):
        if name in ("interval", "uniform", "loguniform", "log_uniform"):
            low, high = sorted(map(float, inside.split(",")))
            return ",".join(f"{one:.2g}" for one in (np.geomspace if low > 0 else np.linspace)(low, high, 4))
        if name == "range" and 0 < len(numbers := range(*map(int, inside.split(",")))) <= MOST_RUNS:
            return ",".join(map(str, numbers))
    return inside if name == "choice" and inside else value


def _with_settings(
    command: str, files: list[str], guessed: dict[str, str], flags: list[str], notes: list[str]
) -> list[str]:
    """Return the arguments of a command that trains, and note the problems that remain."""
    content: dict[str, Any] = {}
    with suppress(ConfigError, OSError):  # the command's own error says why
        content = content_of(Path(files[0], "config.yaml" if os.path.isdir(files[0]) else "")) if files else {}
    base = {key: str(value) for key, value in flattened(content).items()}
    base |= {key: "own.py:" for option, key in SETTINGS.items() if f"--{option}" in flags}
    found = Translation(guessed, KEYS, {"backend": BACKENDS}, base, "--plugin" in flags or "plugins" in base)
    if files and not content and guessed.items() <= found.settings.items():
        found.settings = dict(guessed)  # the file that cannot be read may choose the components
    if not (files or "task" in base or {"task", "task.name", "--data"} & {*found.settings}) and command in TRAINING:
        found.settings = {"task": "digits", **found.settings}
    if found.settings != guessed and "task" in found.settings and found.settings.get("gradient") in ("dp_sgd", "decor"):
        found.settings |= {} if "partition" in str(found.settings) else {"task.partition": "shards"}  # iid is refused
    for key in {*SCALARS, "topology", "algorithm"} & {*found.settings}:
        if re.fullmatch(r"\[[-\w., ]+\]", found.settings[key]):  # a list for a sweep
            found.settings[key] = found.settings[key][1:-1].replace(" ", "")
    if command == "tune" and not any(re.search(r"\d,", one) for key, one in found.settings.items() if key != "seed"):
        found.settings |= {"lr": "0.03,0.1,0.3"} if "--search" not in flags or "lr" in flags else {}
    notes += found.notes
    words = [*files, *found.words(), *flags]
    # Checking a command with the user's own code would run that code.
    if command in TRAINING and (content or not files) and not {"--plugin", "--model", "--data", "--loss"} & {*words}:
        try:
            sweep = read_sweep([f"{key}={value}" for key, value in found.settings.items() if key[0] != "-"])
            choices = list(sweep.choices())
            for choice in (choices[0], choices[-1]):
                with filtered_warnings("ignore"):
                    read(with_overrides(content, sweep.overrides(choice))[0])
        except ValueError as error:
            notes += [f"Still wrong: {problem}" for problem in str(error).splitlines()]
    return words


def _resumed(words: list[str], options: Mapping[str, Any]) -> list[str]:
    """Return the arguments of `dsgd resume`, which has these options, for those of `dsgd run --resume`."""
    pairs = list(_split(list(words), options))
    folders = [value for option in ("--resume", "--out") for name, value in pairs if name == option]
    settings = [word for word in words if re.match(r"(steps|epochs|rounds|seconds|backend[\w.]*)=", word)]
    flags = [word for pair in pairs if pair[0] in options for word in pair if word]
    return [next((one for one in folders if one.lower() not in ("", "true")), "RUN_DIR"), *settings, *flags]
