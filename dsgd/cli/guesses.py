"""Correct the spelling of a command that failed: its name, its options, Hydra's syntax and the settings.

Nothing is run. No argument is added or dropped, and one that has no correction stays as it was typed.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from inspect import signature
from pathlib import Path
from typing import Any

from dsgd.backends import BACKENDS
from dsgd.cli.info.list import TABLES
from dsgd.config import BESIDE_RUN, content_of, read
from dsgd.config.overrides import with_overrides
from dsgd.config.sweeps import read_sweep
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import LONGEST_SENTENCE, ConfigError, cut, one_line
from dsgd.glossary import Row, closest, rows_for, same_word
from dsgd.training.provenance.plugins import SETTINGS
from dsgd.training.run import Run
from dsgd.training.settings.guesses import Translation, flattened, option_value

LONGEST_RANGE = 1000  # that a suggested command spells out
TRAINING = ("run", "tune", "equivalence")  # the commands that take a configuration
KEYS = (*signature(Run).parameters, *BESIDE_RUN)
SETTING = r"[+~]*[A-Za-z][-\w./]*=.*"
OPTION = r"--?[A-Za-z].*"
SCALARS = (
    "lr",
    "n",
    "seed",
    "steps",
    "epochs",
    "rounds",
    "tokens",
    "batch_size",
    "local_steps",
    "local_epochs",
    "task.partition.alpha",
)
COLUMNS = ("--x", "--y", "--maximize", "--minimize")  # the options whose value is a column of the measurements


def hint_lines(root: Any, typed: Sequence[str], error: str = "") -> list[str]:
    """Return the corrected command, if there is one, and the notes on it that the error lacks.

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
    notes, problems = [note], list[str]()
    if {"-h", "--help"} & {*words}:
        words = ["--help"]
    elif name in commands:
        arguments = Arguments(name, commands[name], words, error)
        words = arguments.words()
        notes, problems = [note, *arguments.notes], [f"Still wrong: {problem}" for problem in arguments.problems]
    corrected = [*name.split(), *words]
    if any(len(word) > LONGEST_SENTENCE for word in corrected):
        return []
    notes = [cut(note) for note in dict.fromkeys(notes) if note.removesuffix(".") not in error]
    if _pieces(corrected) == _pieces(typed):
        return [one_line(note) for note in notes]
    notes = [note for note in notes if note.removesuffix(".") not in " ".join(problems)]
    lines = (f"Did you mean: {shlex.join(['dsgd', *corrected])}", *notes, *map(cut, problems))
    return [one_line(line) for line in lines]


def _pieces(words: Sequence[str]) -> list[str]:
    """Return what a command says, regardless of order and of settings that later ones override."""
    last = {word.partition("=")[0] if re.fullmatch(SETTING, word) else index: word for index, word in enumerate(words)}
    return sorted(piece for word in last.values() for piece in re.split("[=,]", word))


def _command(commands: Mapping[str, Any], typed: list[str]) -> tuple[str, list[str], str]:
    """Return the name of the command, the words after it, and a note."""
    first, *rest = typed
    if first == "help":
        return _command(commands, rest)[0] if rest else "", ["--help"], ""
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
        self.as_typed: dict[str, list[str]] = {}  # the words of each guessed setting
        self.problems: list[str] = []  # of the corrected command
        for word, value in _split(list(typed), self.options):
            key = word.lstrip("-+").replace("-", "_") if word.startswith("-") else word.lstrip("+")
            if not word:
                self.positional.append(value)
            elif self.trains and same_word(key, ["config", "c", "cn", "config_name", "config_file"]):
                self.positional[:0] = [value if Path(value).suffix else f"{value}.yaml"] if value else []
            elif self.trains and self._is_setting(word, key, value):
                self.guessed[key] = _plain_values(value) or "true"
                self.as_typed[key] = _as_typed(word, value)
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
        known = (*self.options, "")  # "" is a row with only a note
        return next((row for row in rows_for("options", key) if row.ours.partition(" ")[0] in known), None)

    def _is_setting(self, word: str, key: str, value: str) -> bool:
        if word in self.options:
            return word in ("--model", "--data", "--loss") and bool(value) and not re.search(r":|\.py", value)
        if key in KEYS or same_word(key, ["data", "device", "model", "workers"]):  # options have these names too
            return True
        is_misspelled = word.startswith("--") and closest(word, self.options) and not rows_for("settings", key)
        row = self._row(key)
        is_option = row is not None and (row.ours or not rows_for("settings", key))
        return not (is_option or is_misspelled)

    def _guess_option(self, word: str, key: str, value: str) -> None:
        row = self._row(key)
        option, _, template = row.ours.partition(" ") if row else ("", "", "")
        if row:
            self.notes.append(row.note)
        if option and template != "{}" and os.path.isdir(value):  # a switch before the folder: --log-y runs/a
            self.positional.append(value)
            value = ""
        if option and (template == "{}" or not value):
            self._add_option(option, template.replace("{}", value))
        elif self.command == "list":
            self.positional.append(value or key)
        elif not row and (close := closest(word, self.options)):
            self._add_option(close, value)
        else:
            self.flags += _as_typed(word, value)
            self.problems.append(f"{word}; see dsgd {self.command} --help.")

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
        if self.trains:
            return self._with_settings([word for word in self.positional if not self._takes_word(word)])
        first = self.positional[0] if self.positional else ""
        if first and self.command == "list" and first != "topologies":
            self.positional[0] = _table(first)
        if first and self.command == "topology show" and "--plugin" not in self.flags:
            self.positional[0] = Translation({"topology": first}).settings["topology"]
        return [*self.positional, *self.flags]

    def _takes_word(self, word: str) -> bool:
        """Add a positional argument of a training command as the option or setting that it names, if there is one."""
        if self.command == "resume" or os.path.exists(word):
            return False
        if re.fullmatch(r"~[\w.]+", word):
            self.notes.append(f"To remove {word[1:]}, delete it from the configuration file or set its default.")
        elif self.command == "tune" and word in KEYS:
            self.flags += ["--search", word]
            return True
        elif any(word in TABLES[table] for table in ("tasks", "graphs", "models", "algorithms")):
            self.guessed = {word: "true", **self.guessed}  # the same as a switch such as --ring
            self.as_typed[word] = [word]
            return True
        return False

    def _with_settings(self, files: list[str]) -> list[str]:
        """Return the arguments of a command that trains, and note the problems that remain."""
        content: dict[str, Any] = {}
        with suppress(ConfigError, OSError):  # the command's own error says why
            content = content_of(Path(files[0], "config.yaml" if os.path.isdir(files[0]) else "")) if files else {}
        base = {key: str(value) for key, value in flattened(content).items()}
        base |= {key: "own.py:" for option, key in SETTINGS.items() if f"--{option}" in self.flags}
        has_plugins = "--plugin" in self.flags or "plugins" in base
        translation = Translation(self.guessed, KEYS, {"backend": BACKENDS}, base, has_plugins)
        self.notes += translation.notes
        words, overrides = [*files], []
        for key, value in translation.settings.items():
            if key in (*SCALARS, "topology", "algorithm") and re.fullmatch(r"\[[-\w., ]+\]", value):  # for a sweep
                value = value[1:-1].replace(" ", "")
            if key.startswith("-"):
                words += [key, value]
                continue
            words += self.as_typed[key] if key in translation.unknown else [f"{key}={value}"]
            overrides.append(f"{key}={value}")
        words += self.flags
        # Checking a command with the user's own code would run that code.
        has_code = bool({"--plugin", "--model", "--data", "--loss"} & {*words})
        if self.command in TRAINING and (content or not files) and not has_code:
            self.problems += _problems(content, overrides)
        return words


def _as_typed(word: str, value: str) -> list[str]:
    """Return the words of an option or a setting."""
    if not value:
        return [word]
    return [word, value] if word.startswith("-") else [f"{word}={value}"]


def _plain_values(value: str) -> str:
    """Write Hydra's `range(3)` and `choice(a,b)` as values between commas."""
    name, _, inside = value.removesuffix(")").partition("(")
    with suppress(ValueError, TypeError, OverflowError):
        if name == "range" and 0 < len(numbers := range(*map(int, inside.split(",")))) <= LONGEST_RANGE:
            return ",".join(map(str, numbers))
    return inside if name == "choice" and inside else value


def _problems(content: Mapping[str, Any], overrides: Sequence[str]) -> list[str]:
    """Return the problems of the first and the last run of a command."""
    try:
        sweep = read_sweep(overrides)
        choices = list(sweep.choices())
        for choice in (choices[0], choices[-1]):
            with filtered_warnings("ignore"):
                read(with_overrides(content, sweep.overrides(choice))[0])
    except ValueError as error:
        return str(error).splitlines()
    return []
