"""Check that the plug-in files which a configuration needs are loaded. Only the command line loads them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dsgd.training.provenance import plugins
from dsgd.training.settings.problems import ConfigError, refuse, shown
from dsgd.training.settings.registry import KINDS

ADD_OPTIONS = "plugins: the run's code is not loaded; it runs as a program, so read it first, then add "


@dataclass(frozen=True)
class Named:
    """A plug-in in a configuration: its file, and the hashes of the file and its imports, if recorded."""

    file: str
    sha256: str | None = None
    imports: Mapping[str, str] = field(default_factory=dict)
    parts: plugins.Parts = ()
    code_sha256: str | None = None


def load_plugin(file: str | Path, parts: plugins.Parts = ()) -> None:
    """Run a plug-in file that the user names on the command line. Raise ConfigError if that fails."""
    try:
        plugins.load(file, parts)
    except ConfigError:
        raise
    except ValueError as error:
        raise ConfigError(f"{plugins.options_for(str(file), parts)[0]}: {error}") from error


def named_plugins(given: Mapping[str, Any]) -> tuple[Named, ...]:
    """Return the plug-ins that a configuration needs. Raise ConfigError naming the files that are not loaded."""
    found = _listed(given)
    here = {Path(plugin.file).name for plugin in plugins.loaded()}
    parts = ((plugins.SETTINGS[key], plugins.part_name(one.file, name)) for one in found for key, name in one.parts)
    # An override may have replaced a part, whose file is then not needed.
    if any(uses_part(given, name) and name not in KINDS[kind].table for kind, name in parts):
        options = (word for one in found for word in plugins.options_for(one.file, one.parts))
        raise ConfigError(ADD_OPTIONS + shlex.join(options))
    if missing := [one.file for one in found if not one.parts and Path(one.file).name not in here]:
        # The configuration may be a stranger's.
        remedy = "it runs as a program, so read it first, then add --plugin"
        raise ConfigError(*(f"plugins: {file} is not loaded; {remedy} {shlex.quote(file)}" for file in missing))
    return found


def is_unloaded(error: ConfigError) -> bool:
    """Return True for the error of `named_plugins` about files that are not loaded."""
    return any(problem.startswith("plugins: ") and " is not loaded; " in problem for problem in error.problems)


def uses_part(given: Mapping[str, Any], name: str) -> bool:
    """Return True if a configuration has the part of `--model` or `--data` at any depth, as in `task.source`."""
    return repr(name) in repr(given)


def _listed(given: Mapping[str, Any]) -> tuple[Named, ...]:
    listed = given.get("plugins", [])
    if not isinstance(listed, list):
        refuse("plugins", f"got {shown(listed)}; expected a list of files, such as [parts.py]")
    return tuple(_named(item, f"plugins[{i}]") for i, item in enumerate(listed))


def _named(item: Any, path: str) -> Named:
    if isinstance(item, str):
        return Named(item)
    given = dict(item) if isinstance(item, Mapping) else {}
    imports = given.pop("imports", {})
    texts = isinstance(imports, Mapping) and all(isinstance(value, str) for value in given.values())
    parts = tuple((option, given.pop(option)) for option in plugins.SETTINGS if option in given)
    if not texts or not {"file"} <= given.keys() <= {"file", "sha256", "code_sha256"}:
        refuse(path, f"got {shown(item)}; expected a file, or its file and sha256")
    digests = {"sha256": given.get("sha256", "0" * 64), **{f"imports.{name}": value for name, value in imports.items()}}
    for name, value in digests.items():
        if not (isinstance(value, str) and re.fullmatch(r"[0-9a-f]{64}", value)):
            refuse(f"{path}.{name}", f"got {shown(value)}; expected 64 hexadecimal digits")
    return Named(**given, imports=imports, parts=parts)
