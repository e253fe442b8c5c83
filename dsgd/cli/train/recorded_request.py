"""Hold a resumed sweep, tuning, equivalence or study to its recorded request, and name what has changed since."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from dsgd.cli.results.next_commands import BEGUN_BY, CODE_OPTIONS, programs_in, stored_command
from dsgd.config.plugins import ADD_OPTIONS
from dsgd.config.sweeps import key_of
from dsgd.errors import ConfigError
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.opening import OpenRun, keep_rules, with_rules
from dsgd.recording.stored.policy import ONE_OF_MANY, Purpose, require, require_files
from dsgd.storage.files import json_in
from dsgd.storage.launch import Launch
from dsgd.storage.run_index import TUNING, Entry, Request
from dsgd.study.discovery import study_files
from dsgd.study.run_store import EQUIVALENCE, differing_settings, read_requests
from dsgd.study.sweeps.placement import Placed, is_recorded_run
from dsgd.training.provenance.plugins import named
from dsgd.training.run import Run


def require_entry(folder: Path, request: Request, entry: Entry, run: Run, remedy: str) -> None:
    """Raise ConfigError if a run has the settings of an entry, but may not continue it."""
    path = folder / "runs" / entry.name
    variants = (with_rules(run, old) for old in (False, True))  # `place` chooses between them
    has_other_key = bool(entry.digest) and not any(is_recorded_run(entry, variant) for variant in variants)
    opened = OpenRun(
        Evidence(path, request=request), keep_rules(Evidence(path), run, warns=False), has_other_key=has_other_key
    )
    require(opened, Purpose.CONTINUE, ONE_OF_MANY, remedy)


def recorded_command(folder: Path, study: str | None) -> tuple[list[str], Launch] | None:
    """Return the arguments and the recorded state of the command that has filled a folder; None if a program has.

    Raises:
        ConfigError: A file has changed, or the command runs Python files that the user has not named.
    """
    kind = next((kind for kind in BEGUN_BY if (folder / f"{kind}.json").is_file()), "tuning")
    store = folder / TUNING if kind == "tuning" else folder
    requests, _ = read_requests(store)
    if kind == "tuning":
        requests = [request for request in requests if request.command]
        text = requests[-1].command if requests else None
    else:
        text = json_in(folder / f"{kind}.json").get("command")
    command = stored_command(text, kind, folder)
    if not command:
        return None

    words = _with_named_code(shlex.split(command), study)
    if "--out" not in words:
        words.append(f"--out={folder}")
    remedy = f"train with the present files by: {shlex.join(words)}"
    if not requests:
        raise ConfigError(f"{folder}: got no record of its runs; {remedy}")
    require_files(Evidence(store, request=requests[-1]), remedy)
    # A tuning or a study requests its runs in several rounds, but an equivalence all at once.
    if (folder / EQUIVALENCE).is_file():
        requests = requests[-1:]
    configs = {name: content for name, content in requests[-1].configs.items() if isinstance(content, dict)}
    file = next((word for word in words[2:3] if word.endswith((".yaml", ".yml")) and "=" not in word), None)
    if file and not configs and not Path(file).is_file():
        raise ConfigError(f"{file}: no such file; {folder} is of dsgd 0.4 or earlier, and needs that file: put it back")
    # The last `--out` counts, so a stranger's command cannot write elsewhere.
    return [*words[1:], f"--out={folder}"], Launch(configs, _RoundCheck(store, requests, remedy, words))


def _with_named_code(words: Sequence[str], study: str | None) -> list[str]:
    """Replace a command's Python files by those of the same names that the user gives. A folder never runs code."""
    given = {Path(value).name: value for value in named()[1::2]}
    if study:
        given[Path(study).name] = study
    programs = programs_in([shlex.join(words)])
    # A study that is not one of dsgd's own is a Python file, whatever its name.
    if words[1] == "study":
        programs += [word for word in words[2:3] if word not in study_files()]

    replaced: list[str] = []
    options: list[str] = []
    for word in words:
        option, _, value = word.partition("=")
        if option in CODE_OPTIONS and value:
            replaced.append(option)
            word = value
        if word in programs:
            options += [replaced[-1] if replaced[-1] in CODE_OPTIONS else "--study", word]
            word = given.get(Path(word).name, word)
        replaced.append(word)
    if any(Path(program).name not in given for program in programs):
        raise ConfigError(ADD_OPTIONS + shlex.join(options))
    return replaced


@dataclass
class _RoundCheck:
    """Raises ConfigError if a round of a resumed command departs from the recorded requests.

    The first round must be a recorded one. Later rounds follow from results, so they may have new runs.
    """

    folder: Path
    requests: Sequence[Request]
    remedy: str
    words: Sequence[str]
    is_first: bool = True

    def __call__(self, placed: Placed) -> Placed:
        if self.is_first:
            self._drop_earlier_commands(placed)
            for request in self.requests:  # a study's own file is loaded only now
                require_files(Evidence(self.folder, request=request), self.remedy)
        recorded = [entry for request in self.requests for entry in request.entries]
        names = {entry.name for entry in recorded}
        by_label = {entry.label: entry for entry in recorded}
        for entry in placed.request.entries:
            if entry.name not in names:
                self._check_run(placed, entry, by_label.get(entry.label))
        self.is_first = False
        # A repeated round keeps its position, so that the next resume still finds the later rounds behind it.
        for request in self.requests:
            if request.order and _names(request) == _names(placed.request):
                return replace(placed, request=replace(placed.request, order=request.order))
        return placed

    def _drop_earlier_commands(self, placed: Placed) -> None:
        """Keep the requests from the last one on that had the labels of this first round."""
        labels = [entry.label for entry in placed.request.entries]
        orders = [one.order for one in self.requests if [entry.label for entry in one.entries] == labels]
        self.requests = [one for one in self.requests if one.order >= max(orders, default=0)]

    def _check_run(self, placed: Placed, entry: Entry, old: Entry | None) -> None:
        change = ""
        if old is None:
            if self.requests[-1].order:  # dsgd 0.3 has recorded only the runs that had started
                change = f"asks for another run, {entry.label}"
        elif settings := differing_settings(old, entry):
            change = f"gives another {', '.join(settings)}"
        else:
            require_entry(self.folder, self.requests[-1], old, placed.runs[entry.label], self.remedy)
        if change and self.is_first:
            self._refuse_ignored_overrides()
            source = ", ".join(placed.request.configs) or "its command"
            raise ConfigError(f"{self.folder}: {source} now {change}; restore it, or {self.remedy}")

    def _refuse_ignored_overrides(self) -> None:
        """Name the overrides that dsgd 0.4 ignored, since their component came after them."""
        ignored = []
        for index, word in enumerate(self.words):
            components = tuple(f"{key_of(later)}." for later in self.words[index + 1 :] if "=" in later)
            if "=" in word and word.startswith(components):
                ignored.append(word)
        if ignored and not self.requests[-1].directory:
            command = shlex.join(word for word in self.words if word not in ignored)
            raise ConfigError(f"{self.folder}: dsgd 0.4 ignored {shlex.join(ignored)}; continue by: {command}")


def _names(request: Request) -> list[str]:
    return [entry.name for entry in request.entries]
