"""Check that the plug-in files which a configuration needs are loaded. Only the command line loads them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from dsgd.errors import Problem
from dsgd.provenance import plugins
from dsgd.settings.problems import ConfigError, refuse, shown
from dsgd.settings.registry import KINDS

Named = tuple[str, plugins.Parts]  # a plug-in in a configuration: its file, and the parts that it supplies


class Unloaded(Problem):
    """A run's code is not loaded. If that has its model, data or loss, `meant` has the options that load all of it."""


def unloaded_code(options: Iterable[str]) -> ConfigError:
    """Return the error that asks for the options which load a run's code."""
    words = shlex.join(options)
    reason = f"the run's code is not loaded; it runs as a program, so read it first, then add {words}"
    return ConfigError(Unloaded(f"plugins: {reason}").suggesting(words))


def load_plugin(file: str | Path, parts: plugins.Parts = ()) -> None:
    """Run a plug-in file that the user names on the command line. Raise ConfigError if that fails."""
    try:
        plugins.load(file, parts)
    except ConfigError:
        raise
    except ValueError as error:
        raise ConfigError(f"{plugins.options_for(str(file), parts)[0]}: {error}") from error


def check_plugins(given: Mapping[str, Any]) -> None:
    """Raise ConfigError naming the plug-ins that a configuration needs, and that are not loaded."""
    listed = given.get("plugins", [])
    if not isinstance(listed, list):
        refuse("plugins", f"got {shown(listed)}; expected a list of files, such as [parts.py]")
    files = [_named(item, f"plugins[{i}]") for i, item in enumerate(listed)]
    here = {Path(plugin.file).name for plugin in plugins.loaded()}
    names = ((plugins.SETTINGS[key], plugins.part_name(file, name)) for file, parts in files for key, name in parts)
    # An override may have replaced a part, whose file is then not needed.
    if any(uses_part(given, name) and name not in KINDS[kind].table for kind, name in names):
        raise unloaded_code(word for file, parts in files for word in plugins.options_for(file, parts))
    if missing := [file for file, parts in files if not parts and Path(file).name not in here]:
        # The configuration may be a stranger's.
        reason = "is not loaded; it runs as a program, so read it first, then add --plugin"
        raise ConfigError(*(Unloaded(f"plugins: {file} {reason} {shlex.quote(file)}") for file in missing))


def uses_part(given: Mapping[str, Any], name: str) -> bool:
    """Return True if a configuration has the part of `--model` or `--data` at any depth, as in `task.source`."""
    return repr(name) in repr(given)


def _named(item: Any, path: str) -> Named:
    if isinstance(item, str):
        return item, ()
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
    return given["file"], parts
