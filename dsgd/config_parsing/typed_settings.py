"""The settings of a command line as a value, which later edits of its configuration file do not change."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, reduce
from pathlib import Path
from typing import Any

from dsgd.config_parsing import CHANGED_IN_PARTS, Config, ConfigError, load
from dsgd.config_parsing.overrides import with_overrides
from dsgd.config_parsing.sweeps import Sweep, key_of, read_sweep
from dsgd.errors import UnknownKey
from dsgd.settings.changed_topology import overridden_topology
from dsgd.settings.parameters import without
from dsgd.storage.run_folder import name_like
from dsgd.training.run import Run


@dataclass(frozen=True)
class TypedSettings:
    """Overrides, which may have several values, and the name and contents of the file that they change, if any.

    A stored job without `keeps_unnamed` had overrides that replaced whole components, and it goes on like that.
    """

    words: list[str]
    file: str
    content: dict[str, Any]
    keeps_unnamed: bool = False

    @cached_property
    def sweep(self) -> Sweep:
        return read_sweep(self.words)

    def config(self, choice: Mapping[str, Any]) -> Config:
        """Return the configuration with these values, as text, for the swept settings."""
        name = {"name": name_like(Path(self.file).stem)} if self.file else {}
        return self._load(name | self.content, self.sweep.overrides(choice))

    def __call__(self, **choice: Any) -> Run:
        """Return the run for a tuning's values, among which is always a seed."""
        return self._load(self.content, [*self.sweep.overrides(choice), f"seed={choice['seed']}"]).run

    def content_for_commands(self) -> dict[str, Any]:
        """Return the content of a file with which a new command, that has these words, gives the job's runs."""
        if self.keeps_unnamed:
            return self.content
        keys = [key for key in map(key_of, self.words) if key.partition(".")[0] in CHANGED_IN_PARTS]
        return reduce(_without_key, keys, self.content)

    def _load(self, content: Mapping[str, Any], overrides: Sequence[str]) -> Config:
        return load(content, overrides) if self.keeps_unnamed else _load_replacing(content, overrides)


def _load_replacing(content: Mapping[str, Any], overrides: Sequence[str]) -> Config:
    """Read a stored job's configuration, in which overrides replace values, and unknown parameters are left out."""
    keys = [*map(key_of, overrides)]
    given, _ = with_overrides(reduce(_without_key, keys, content), overrides)
    if "topology" in given and "topology" not in keys:
        given["topology"] = overridden_topology(content.get("topology"), given["topology"])
    try:
        return load(given)
    except ConfigError as error:
        unknown = tuple(f"{problem.key}." for problem in error.problems if isinstance(problem, UnknownKey))
        known = [override for override in overrides if not f"{key_of(override)}.".startswith(unknown)]
        if len(known) == len(overrides):
            raise
        return _load_replacing(content, known)


def _without_key(node: Mapping[str, Any], path: str) -> dict[str, Any]:
    key, _, rest = path.partition(".")
    if not rest:
        return without(node, key)
    return {**node, key: _without_key(node[key], rest)} if isinstance(node.get(key), Mapping) else dict(node)
