"""Decide which folder is the project, and which of its files may be sent."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path

from pathspec import GitIgnoreSpec

from dsgd.backends.supervisor import BackendError
from dsgd.provenance.own_parts import OURS
from dsgd.storage.host import git_ignore_files
from dsgd.storage.inputs import is_run
from dsgd.storage.run_index import INDEX
from topologies.formats.texts import read_text

ROOT_MARKERS = (".git", "pyproject.toml")
ENVIRONMENTS = ("site-packages", "dist-packages", "node_modules", "__pycache__")
ENVIRONMENT_MARKERS = ("pyvenv.cfg", "conda-meta")
RESULTS = ("runs", "wandb", "mlruns", "lightning_logs")
RESULT_MARKERS = (INDEX, "study.json", "sweep.json", "equivalence.json", "storage.json")


def project_root(folder: Path) -> Path | None:
    """Return the nearest folder from `folder` upwards with a repository or a pyproject.toml, or else `folder`.

    A home folder, one above it, and the temporary folder are no projects; for these the result is None.
    """
    if _is_general(folder):
        return None
    for above in (folder, *folder.parents):
        if _is_general(above):
            break
        if any((above / marker).exists() for marker in ROOT_MARKERS):
            return above
    return folder


def _is_general(folder: Path) -> bool:
    import pwd  # which Windows lacks

    if folder == Path(tempfile.gettempdir()).resolve():
        return True
    general = [Path.home(), Path("/tmp")]
    with suppress(KeyError, OSError):
        general.append(Path(pwd.getpwuid(folder.stat().st_uid).pw_dir))
    return any(one.resolve().is_relative_to(folder) for one in general)


class Selection:
    """The files of the project in `root`, by their names relative to it.

    A file that git ignores is sent if a run or the user names it. A file that is excluded for Ray is never sent.

    Args:
        excludes: The patterns under that key of Ray's runtime environment.

    Attributes:
        ignored: The sources that git's patterns have kept back one by one.
    """

    def __init__(self, root: Path, excludes: Sequence[str] = ()) -> None:
        self.root = root
        self.ignored: list[str] = []
        self._ours = {Path(import_module(name).__path__[0]).resolve() for name in OURS}  # the nodes have their own
        self._barred: dict[Path, bool] = {root: False}
        self._patterns: dict[Path, GitIgnoreSpec] = {}
        # Each folder inherits the exclusions of its parent, so the root inherits `excludes`.
        self._exclusions = {root.parent: _anchored(root, [*filter(_is_pattern, excludes)])}
        # The project may be a part of a repository, whose .gitignore counts too.
        self._top = next((folder for folder in (root, *root.parents) if (folder / ".git").exists()), root)

    def sources(self) -> Iterator[str]:
        """Yield the Python files that git does not ignore."""
        for path in self._walk(self.root, skips_ignored=True):
            if path.suffix == ".py":
                yield self._name(path)

    def named(self, given: str) -> Iterator[str]:
        """Yield a file that a run or the user names, or the files in such a folder, unless they must not be sent."""
        path = Path(os.path.abspath(given))
        if self.is_barred(path):
            return
        if path.is_file():
            yield self._name(path)
        elif path.is_dir() and not self.is_result(path):
            yield from map(self._name, self._walk(path, skips_ignored=False))

    def is_result(self, path: Path) -> bool:
        """Return True for a run folder, and for all that lies in one or links there."""
        return any(map(_holds_results, self._lineage(Path(os.path.realpath(path)))))

    def _lineage(self, path: Path) -> list[Path]:
        """List a path and the folders between it and the root."""
        return [one for one in (path, *path.parents) if self.root in one.parents]

    def _name(self, path: Path) -> str:
        return path.relative_to(self.root).as_posix()

    def _walk(self, folder: Path, skips_ignored: bool, above: tuple[Path, ...] = ()) -> Iterator[Path]:
        real = folder.resolve()
        if real in above or (real != self.root and _holds_results(real)) or not os.access(folder, os.R_OK | os.X_OK):
            return
        for path in sorted(folder.iterdir()):
            if self.is_barred(path) or (path.is_symlink() and self.is_result(path)):
                continue
            if skips_ignored and (self._is_ignored(path) or self._links_to_ignored(path)):
                if path.is_file() and path.suffix == ".py":
                    self.ignored.append(self._name(path))
                continue
            if path.is_file() and os.access(path, os.R_OK):
                yield path
            elif path.is_dir():
                yield from self._walk(path, skips_ignored, (*above, real))

    def _links_to_ignored(self, path: Path) -> bool:
        """Return True for a link to something that is ignored, or that lies in a folder that is ignored."""
        if not path.is_symlink():
            return False
        return any(map(self._is_ignored, self._lineage(Path(os.path.realpath(path)))))

    def is_barred(self, path: Path) -> bool:
        """Return True if a path, or what it links to, is outside the project, hidden, excluded, or installed."""
        if path in self._barred:
            return self._barred[path]
        if path == path.parent:
            return True
        barred = self.is_barred(path.parent) or path.name.startswith(".") or self._is_excluded(path)
        if not barred and os.path.islink(path):
            barred = not os.path.exists(path) or self.is_barred(Path(os.path.realpath(path)))
        if not barred and os.path.isdir(path):
            barred = path in self._ours or _is_environment(path)
            self._barred[path] = barred
        return barred

    def _is_excluded(self, path: Path) -> bool:
        """Return True if `excludes`, or any .rayignore of the project, names a path."""
        for folder, patterns in self._exclusions_in(path.parent):
            ending = "/" if path.is_dir() else ""
            if patterns.match_file(path.relative_to(folder).as_posix() + ending):
                return True
        return False

    def _exclusions_in(self, folder: Path) -> list[tuple[Path, GitIgnoreSpec]]:
        if folder not in self._exclusions:
            inherited = self._exclusions_in(folder.parent)
            self._exclusions[folder] = inherited + _anchored(folder, _read_patterns(folder / ".rayignore"))
        return self._exclusions[folder]

    def _is_ignored(self, path: Path) -> bool:
        """Return True if the nearest .gitignore with a pattern for a path names it."""
        ending = "/" if path.is_dir() else ""
        for folder in path.parents:
            if not folder.is_relative_to(self._top):
                break
            verdict = self._patterns_in(folder).check_file(path.relative_to(folder).as_posix() + ending).include
            if verdict is not None:
                return verdict
        return False

    def _patterns_in(self, folder: Path) -> GitIgnoreSpec:
        if folder not in self._patterns:
            # Git's own files count like the first lines of the topmost .gitignore.
            files = git_ignore_files(folder) if folder == self._top else []
            lines = [line for file in (*files, folder / ".gitignore") for line in _read_patterns(file)]
            if folder in self.root.parents:  # a pattern for the whole project would leave nothing to send
                project = f"{self.root.relative_to(folder).as_posix()}/"
                lines = [line for line in lines if not GitIgnoreSpec.from_lines([line]).match_file(project)]
            self._patterns[folder] = GitIgnoreSpec.from_lines(lines)
        return self._patterns[folder]


def _read_patterns(file: Path) -> list[str]:
    if not os.path.isfile(file):
        return []
    try:
        text = read_text(file)
    except ValueError as error:  # a misread pattern would let files go to the cluster
        raise BackendError(f"{file}: {error}") from None
    return [*filter(_is_pattern, text.splitlines())]


def _anchored(folder: Path, lines: Sequence[str]) -> list[tuple[Path, GitIgnoreSpec]]:
    """Pair patterns with the folder to which they are relative. Without patterns, the list is empty."""
    return [(folder, GitIgnoreSpec.from_lines(lines))] if lines else []


def _is_pattern(line: str) -> bool:
    """Return False for a malformed line of a .gitignore, which git skips too."""
    try:
        GitIgnoreSpec.from_lines([line])
    except ValueError:
        return False
    return True


def _is_environment(folder: Path) -> bool:
    return folder.name in ENVIRONMENTS or any(os.path.exists(folder / marker) for marker in ENVIRONMENT_MARKERS)


def _holds_results(folder: Path) -> bool:
    if folder.name in RESULTS and not (folder / "__init__.py").exists():
        return True
    return is_run(folder) or any(os.path.exists(folder / marker) for marker in RESULT_MARKERS)
