"""Check that the plug-in files which a configuration needs are loaded. They are loaded by `--plugin` alone."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dsgd.training.provenance import plugins
from dsgd.training.settings.problems import ConfigError, one_line, refuse, shown


@dataclass(frozen=True)
class Named:
    """A plug-in in a configuration: its file, and the hashes of the file and its imports, if recorded."""

    file: str
    sha256: str | None = None
    imports: Mapping[str, str] = field(default_factory=dict)


def load_plugin(file: str | Path) -> None:
    """Run a plug-in file that the user names on the command line. Raise ConfigError if that fails."""
    try:
        plugins.load(file)
    except ValueError as error:
        raise ConfigError(f"--plugin: {error}") from error


def named_plugins(given: Mapping[str, Any]) -> tuple[Named, ...]:
    """Return the plug-ins that a configuration needs. Raise ConfigError naming the files that are not loaded."""
    listed = given.get("plugins", [])
    if not isinstance(listed, list):
        refuse("plugins", f"got {shown(listed)}; expected a list of files, such as [parts.py]")
    found = tuple(_named(item, f"plugins[{i}]") for i, item in enumerate(listed))
    here = {Path(plugin.file).name for plugin in plugins.loaded()}
    if missing := [one.file for one in found if Path(one.file).name not in here]:
        # The configuration may be a stranger's.
        remedy = "it runs as a program, so read it first, then add --plugin"
        raise ConfigError(*(f"plugins: {file} is not loaded; {remedy} {shlex.quote(file)}" for file in missing))
    return found


def changed_plugins(given: Mapping[str, Any]) -> list[str]:
    """Return a sentence for each plug-in or imported module that has changed since `given` was written."""
    here = {Path(plugin.file).name: plugin for plugin in plugins.loaded()}
    changed = []
    for named in named_plugins(given):
        plugin = here[Path(named.file).name]
        now = {module.name: module.sha256 for module in plugin.imports}
        pairs = {f"plug-in {plugin.file}": (named.sha256 or plugin.sha256, plugin.sha256)}
        pairs |= {
            f"module {name} of {plugin.file}": (was, now.get(name, "none")) for name, was in named.imports.items()
        }
        changed += [
            one_line(f"the {what} has changed: sha256 {is_now[:12]} instead of {was[:12]}")
            for what, (was, is_now) in pairs.items()
            if was != is_now
        ]
    return changed


def _named(item: Any, path: str) -> Named:
    if isinstance(item, str):
        return Named(item)
    given = dict(item) if isinstance(item, Mapping) else {}
    imports = given.pop("imports", {})
    texts = isinstance(imports, Mapping) and all(isinstance(value, str) for value in given.values())
    if not texts or not {"file"} <= given.keys() <= {"file", "sha256"}:
        refuse(path, f"got {shown(item)}; expected a file, or its file and sha256")
    digests = {"sha256": given.get("sha256", "0" * 64), **{f"imports.{name}": value for name, value in imports.items()}}
    for name, value in digests.items():
        if not (isinstance(value, str) and re.fullmatch(r"[0-9a-f]{64}", value)):
            refuse(f"{path}.{name}", f"got {shown(value)}; expected 64 hexadecimal digits")
    return Named(**given, imports=imports)
