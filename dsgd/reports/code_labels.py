"""Name the versions of the user's Python files by short labels, such as `model.py (80aebf47)`."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import PureWindowsPath
from typing import Any

from dsgd.storage.run_record import flat

SHORT = 8  # characters of a digest


def code_labels(configs: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return a label for each run, of the plug-ins that not all runs share. Comments and directories do not count."""
    plugins = [_plugins(config) for config in configs]
    # A record may lack the digest without comments. Another run with the same bytes then gives it.
    code_of = {_text_digest(one): str(one["code_sha256"]) for own in plugins for one in own if "code_sha256" in one}

    def label(plugin: Mapping[str, Any]) -> str:
        digest = _text_digest(plugin)
        name = PureWindowsPath(str(plugin.get("file"))).name  # which knows both kinds of slashes
        return f"{name} ({code_of.get(digest, digest)[:SHORT]})"

    labels = [{*map(label, own)} for own in plugins]
    shared = set.intersection(*labels) if labels else set()
    return [", ".join(sorted(own - shared)) for own in labels]


def version_labels(requests: Iterable[Sequence[Mapping[str, Any]]]) -> dict[str, str]:
    """Label the short digests of edited code "current" or "earlier", by each request's configurations, oldest first."""
    history = defaultdict(list)  # of each plug-in and custom object, its digests in each request
    for configs in requests:
        pairs = {pair for config in configs for pair in _digests(config)}
        for name in {name for name, _ in pairs}:
            history[name].append({digest[:SHORT] for other, digest in pairs if other == name})
    labels: dict[str, str] = {}
    for requested in history.values():
        current, known = requested[-1], dict.fromkeys(chain.from_iterable(map(sorted, requested)))
        # Objects that one request has side by side are no versions of each other.
        if earlier := [digest for digest in known if not any(current | {digest} <= own for own in requested)]:
            for word, digests in (("earlier", earlier), ("current", sorted(current))):
                labels |= {digest: f"{word} {k}" if digests[1:] else word for k, digest in enumerate(digests, 1)}
    return labels


def _digests(config: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    yield from config.get("classes", {}).items()
    for plugin in _plugins(config):
        yield PureWindowsPath(str(plugin.get("file"))).name, str(plugin.get("code_sha256", _text_digest(plugin)))
    for path, value in (settings := flat(config)).items():
        if path.endswith(".sha256") and value:
            yield f"{path} {settings.get(path.replace('.sha256', '.name'))}", str(value)


def _plugins(config: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    listed = config.get("plugins")
    if not isinstance(listed, list):
        return []
    return [one if isinstance(one, dict) else {"file": one} for one in listed]


def _text_digest(plugin: Mapping[str, Any]) -> str:
    if not plugin.get("imports"):
        return str(plugin.get("sha256"))
    return hashlib.sha256(ascii([plugin.get("sha256"), plugin["imports"]]).encode()).hexdigest()
