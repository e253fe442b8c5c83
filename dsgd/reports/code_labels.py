"""Name the versions of the user's Python files by short labels, such as `model.py (80aebf47)`."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from pathlib import PureWindowsPath
from typing import Any

SHORT = 8  # characters of a digest


def code_labels(configs: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return a label for each run, of the plug-ins that not all runs share. Comments and directories do not count."""
    plugins = [_plugins(config) for config in configs]
    # dsgd 0.4 has recorded no digest without comments, but a later run with the same bytes has.
    code_of = {_text_digest(one): str(one["code_sha256"]) for own in plugins for one in own if "code_sha256" in one}

    def label(plugin: Mapping[str, Any]) -> str:
        digest = _text_digest(plugin)
        name = PureWindowsPath(str(plugin.get("file"))).name  # which knows both kinds of slashes
        return f"{name} ({code_of.get(digest, digest)[:SHORT]})"

    labels = [{*map(label, own)} for own in plugins]
    shared = set.intersection(*labels) if labels else set()
    return [", ".join(sorted(own - shared)) for own in labels]


def _plugins(config: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    listed = config.get("plugins")
    if not isinstance(listed, list):
        return []
    return [one if isinstance(one, dict) else {"file": one} for one in listed]


def _text_digest(plugin: Mapping[str, Any]) -> str:
    if not plugin.get("imports"):
        return str(plugin.get("sha256"))
    return hashlib.sha256(ascii([plugin.get("sha256"), plugin["imports"]]).encode()).hexdigest()
