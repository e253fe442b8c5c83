"""The settings of a command line as a value, which later edits of its configuration file do not change."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from dsgd.config import Config, load
from dsgd.config.sweeps import Sweep, read_sweep
from dsgd.storage.run_folder import name_like
from dsgd.training.run import Run


@dataclass(frozen=True)
class TypedSettings:
    """Overrides, which may have several values, and the name and contents of the file that they change, if any."""

    words: list[str]
    file: str
    content: dict[str, Any]

    @cached_property
    def sweep(self) -> Sweep:
        return read_sweep(self.words)

    def config(self, choice: Mapping[str, Any]) -> Config:
        """Return the configuration with these values, as text, for the swept settings."""
        name = {"name": name_like(Path(self.file).stem)} if self.file else {}
        return load(name | self.content, self.sweep.overrides(choice))

    def __call__(self, **choice: Any) -> Run:
        """Return the run for a tuning's values, among which is always a seed."""
        return load(self.content, [*self.sweep.overrides(choice), f"seed={choice['seed']}"]).run
