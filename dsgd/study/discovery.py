"""Find studies by name or path, and load them. Each study is one Python file.

The file has a docstring (question, claim, source, expected result, minutes), `question`, `presets`, `runs` and
`report`. The studies that come with dsgd have names; others are loaded by path.
"""

from __future__ import annotations

import ast
import hashlib
import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, is_dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, cast

from dsgd.errors import InputError, MissingFile
from dsgd.provenance import plugins
from dsgd.reports.figures import Figure
from dsgd.statistics import Claim
from dsgd.storage import run_folder
from dsgd.storage.bundled import shipped_folder
from dsgd.study.report import Table

if TYPE_CHECKING:
    from dsgd.training.run import Run

Histories = dict[str, list[run_folder.Row]]

PARTS = ("question", "presets", "runs", "report")
DEFAULT_PRESET = "standard"
MODULE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,99}")  # a module name without dots, which would separate packages


@dataclass(frozen=True)
class Report:
    """The results that a study computes from its runs.

    Args:
        claims: The claims, with their values, which are tested together.
        tables: Tables for the page.
        figures: Figures for the page, as `curves` and `log_log` of `dsgd.reports` return them. The first one stands
            at the top, and should show the answer.
        notes: Sentences on the method, such as departures from the paper.
        answer: The results with numbers; blank lines separate paragraphs. The first paragraph opens the report, and
            should answer the question in at most two sentences. The others follow the counts of verdicts.
        definitions: The meaning of the symbols in the claims.
    """

    claims: Sequence[Claim]
    tables: Sequence[Table] = ()
    figures: Sequence[Figure] = ()
    notes: Sequence[str] = ()
    answer: str = ""
    definitions: Mapping[str, str] = field(default_factory=dict)


class Study(Protocol):
    """A study: a Python module with these contents.

    Its settings are frozen dataclasses with at least `seeds` and `seed`. `StudyTraits` lists what the module may
    declare besides, `SettingsTraits` what its settings may.
    """

    __name__: str
    question: str
    presets: Mapping[str, Any]

    def runs(self, settings: Any) -> dict[str, Run]:
        """Return the runs of the study by their keys, as `grid` makes them."""

    def report(self, settings: Any, histories: Histories) -> Report:
        """Return the report on the finished runs."""


@dataclass(frozen=True)
class StudyTraits:
    """The optional contents of a study's module, with their defaults.

    Args:
        accepts_divergence: The report can handle diverged runs, so they count as finished.
        more_runs: A function `(settings, results)` that returns runs which the results so far call for, such as a wider
            grid of rates. It is called until it returns none.
        runs_after: A function `(settings, results)` that returns further runs, which depend on the first ones' results.

    Internal:
        __file__: The study's file, which Python sets. dsgd looks beside it for the summary of the pilot, the
            preliminary runs on which the claims' bounds were fixed.
    """

    accepts_divergence: bool = False
    runs_after: Callable[[Any, Histories], dict[str, Run]] | None = None
    __file__: str | None = None
    more_runs: Callable[[Any, Histories], dict[str, Run]] | None = None


@dataclass(frozen=True)
class SettingsTraits:
    """The optional fields of a study's settings, with their defaults.

    Args:
        looks: With 2 the seeds are doubled once if a verdict is inconclusive; with 1 they are not.
    """

    looks: int = 2


def find_study(name_or_path: str) -> Study:
    """Load a study.

    Args:
        name_or_path: The name of a study that comes with dsgd, or the path of a .py file.

    Raises:
        ValueError: It does not exist or is not a study.
    """
    if name_or_path.endswith(".py"):
        path = Path(name_or_path)
        if not path.is_file():
            raise InputError(MissingFile(f"{name_or_path}: no such file; expected a study's"))
        return _load(path, own=True)
    known = study_files()
    if name_or_path not in known:
        raise InputError(f"got the study {name_or_path!r}; expected one of {', '.join(known) or 'none'}, or a .py file")
    return _load(known[name_or_path])


def list_studies() -> dict[str, str]:
    """Return the names of dsgd's studies with the first line of their docstrings, without importing them."""
    return {name: _docstring(path).partition("\n")[0] for name, path in study_files().items()}


def study_costs() -> dict[str, str]:
    """Return the cost of each study's presets, from the `Takes` lines of its docstring, without importing it."""
    found = {
        name: re.search(r"^Takes\s+(.*(?:\n[ \t]+.*)*)", _docstring(path), re.M) for name, path in study_files().items()
    }
    return {name: "" if takes is None else " ".join(takes[1].split()) for name, takes in found.items()}


def settings_of(study: Study, preset: str | None = None, seed: int | None = None) -> tuple[str, Any]:
    """Return the name and the settings of a study's preset.

    Args:
        study: The study.
        preset: The preset's name; by default "standard", or the first.
        seed: The first seed, in place of the preset's.

    Raises:
        ValueError: The study has no such preset, or its settings are invalid.
    """
    if not study.presets:
        raise InputError(f"{study_name(study)}: got no presets; expected at least one")
    name = preset or (DEFAULT_PRESET if DEFAULT_PRESET in study.presets else next(iter(study.presets)))
    if name not in study.presets:
        raise InputError(f"{study_name(study)}: got the preset {name!r}; expected one of {', '.join(study.presets)}")
    settings = study.presets[name]
    if not (is_dataclass(type(settings)) and hasattr(settings, "seeds") and hasattr(settings, "seed")):
        raise InputError(
            f"{study_name(study)}: got a preset {name} of another kind; expected a dataclass with the fields seeds "
            "and seed"
        )
    return name, settings if seed is None else replace(settings, seed=seed)


def study_folder(study: Study, preset: str | None = None, seed: int | None = None, words: Sequence[str] = ()) -> Path:
    """Return the default folder of a study, `runs/study-NAME-PRESET`.

    Another seed than the preset's, or changed settings in `words`, give another folder.
    """
    from dsgd.config_parsing.download import split_study_download

    name, settings = settings_of(study, preset)
    _, words = split_study_download(settings, words)
    other = "" if seed in (None, settings.seed) else f"-seed-{seed}"
    changed = f"-changed-{hashlib.sha256(' '.join(words).encode()).hexdigest()[:8]}" if words else ""
    return Path("runs") / _nameable(f"study-{study_name(study)}-{name}{other}{changed}", run_folder.NAME)


def study_files() -> dict[str, Path]:
    """Return the files of dsgd's studies by name."""
    return {
        path.stem: path for path in sorted(shipped_folder("experiments").glob("*.py")) if not path.stem.startswith("_")
    }


def _load(path: Path, own: bool = False) -> Study:
    """Run a study's file as the module `dsgd_experiments.NAME`. A user's own file may register parts."""
    name = f"dsgd_experiments.{_nameable(path.stem, MODULE)}"
    module = plugins.run(plugins.Plugin.read(name, path), carry=own)
    if lacking := [part for part in PARTS if not hasattr(module, part)]:
        raise InputError(f"{path}: got a file without {', '.join(lacking)}; expected a study, which has them")
    return cast("Study", module)


def study_name(study: Study) -> str:
    """Return the last component of its module's name."""
    return study.__name__.rpartition(".")[2]


def _nameable(name: str, allowed: re.Pattern[str]) -> str:
    """Return the name if it is allowed, else a cleaned one with a digest, which makes it unique."""
    if allowed.fullmatch(name):
        return name
    cleaned = re.sub(r"[^A-Za-z0-9]+", "-", name).strip("-")[:60] or "study"
    return f"{cleaned}-{hashlib.sha256(os.fsencode(name)).hexdigest()[:8]}"


def _docstring(path: Path) -> str:
    return ast.get_docstring(ast.parse(path.read_text(encoding="utf-8"))) or ""
