"""Keep the module names of earlier releases working."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType

_FORMATS = (
    "adjacency_lists edge_lists edge_tables files graph_formats layouts matrix_files named_edges pajek pandas_headers "
    "tables text_matrices texts"
)
MOVED = {f"topologies.{name}": f"topologies.formats.{name}" for name in _FORMATS.split()}


class OldNames(MetaPathFinder, Loader):
    """Import an old module name as the new module, so that both share classes and state.

    Args:
        modules: The new name of each module or package that has moved.
        names: The module that now defines a name, by its old dotted name, where it did not move with its old module.
    """

    def __init__(self, modules: Mapping[str, str], names: Mapping[str, str] | None = None) -> None:
        self.modules, self.names = modules, names or {}

    def new_name(self, name: str) -> str:
        """Return the new name of a moved module, or of a module inside one; empty if it has not moved."""
        old = name
        while old and old not in self.modules:
            old = old.rpartition(".")[0]
        return old and self.modules[old] + name[len(old) :]

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if self.new_name(name) else None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = new = import_module(self.new_name(module.__name__))
        for old, home in self.names.items():
            inside, _, name = old.rpartition(".")
            if inside == module.__name__:
                setattr(new, name, getattr(import_module(home), name))
