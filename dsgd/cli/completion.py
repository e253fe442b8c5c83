"""Shell completion with Tab: names of studies and parts, configuration files, run folders."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path

Complete = Callable[[str], list[str]]


def studies(incomplete: str) -> list[str]:
    """Complete the names of studies and Python files."""
    from dsgd.study.discovery import study_files

    return [*_starting(study_files(), incomplete), *_paths(incomplete, (".py",))]


def tables(incomplete: str) -> list[str]:
    """Complete the tables of `dsgd list`."""
    from dsgd.cli.info.list import LISTED

    return _starting(LISTED, incomplete)


def names_of(*tables: str) -> Complete:
    """Return a function that completes the names in some tables."""

    def names(incomplete: str) -> list[str]:
        from dsgd.cli.info.list import TABLES

        return _starting([name for table in tables for name in TABLES[table]], incomplete)

    return names


def configurations(incomplete: str) -> list[str]:
    """Complete YAML files and configuration keys."""
    from dataclasses import fields

    from dsgd.config_parsing import BESIDE_RUN
    from dsgd.config_parsing.short_forms import SHORT_KEYS
    from dsgd.training.run import Run

    keys = [f"{key}=" for key in (*(f.name for f in fields(Run)), *SHORT_KEYS, *BESIDE_RUN)]
    return [*_paths(incomplete, (".yaml", ".yml")), *_starting(keys, incomplete)]


def folders(incomplete: str) -> list[str]:
    """Complete the folders of runs, sweeps and studies in runs/, and other folders."""
    from dsgd.sweeps.results.run_store import kind_of

    inside = Path("runs").iterdir() if Path("runs").is_dir() else ()
    known = sorted(str(path) for path in inside if path.is_dir() and kind_of(path))
    return list(dict.fromkeys([*_starting(known, incomplete), *_paths(incomplete, ())]))


def _paths(incomplete: str, endings: tuple[str, ...]) -> list[str]:
    """Return matching folders, each with a trailing /, and files with these endings."""
    above, _, start = incomplete.rpartition("/")
    folder = Path(above or ("/" if incomplete.startswith("/") else "."))
    if not folder.is_dir():
        return []
    shown = [path for path in sorted(folder.iterdir()) if path.name.startswith(start) and path.name[:1] != "."]
    before = incomplete[: len(incomplete) - len(start)]
    found = (f"{before}{path.name}{'/' if path.is_dir() else ''}" for path in shown)
    return [name for name in found if name.endswith(("/", *endings))]


def _starting(names: Iterable[str], incomplete: str) -> list[str]:
    return [name for name in names if name.startswith(incomplete)]
