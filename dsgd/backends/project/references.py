"""Find the files, folders and modules that runs refer to, by a walk through all that their pickle would hold."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import PurePath
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any

import numpy as np
import torch

from dsgd.data.changes import file_and_member
from dsgd.data.lazy.digest import OUTPUTS, folders_of
from dsgd.data.lazy.reader import Reader
from dsgd.introspection.own_code import file_of, is_installed
from dsgd.learning_task.task import brings_examples
from dsgd.provenance.plugins import carried
from dsgd.training.run import Run

LONGEST_PATH = 1024
CODE = (type, FunctionType, ModuleType)


@dataclass
class References:
    """The existing `files` and `folders` that runs name, as they spell them, and the files of the user's `code`."""

    files: set[str] = field(default_factory=set)
    folders: set[str] = field(default_factory=set)
    code: set[str] = field(default_factory=set)
    has_code: bool = False  # also code without a file, as in a notebook


def references_of(runs: Sequence[Run], root: str, known: set[Reader]) -> References:
    """Return what these runs and the loaded plug-ins refer to, except by absolute paths outside the folder `root`.

    Only settings and attributes name files. Code does not: a function's constants, or a variable that it reads, such as
    a script's parsed arguments, may name files that the run never opens.

    The data sets of the `known` readers are left out, and new readers are added there.
    """
    walk, code_walk = _create_walk(known, enters_code=False), _create_walk(set(), enters_code=True)
    walk.dump((carried(), runs))
    code_walk.dump([*walk.skipped_code.values()])
    found = References(folders=walk.found.folders, code=code_walk.found.code)
    found.has_code = code_walk.found.has_code or bool(carried())
    found.files.update(str(path) for run in runs for path in run.inputs())
    for text in walk.texts:
        if os.path.isabs(text) and not text.startswith(root):
            continue
        file, _ = file_and_member(text)
        if os.path.isfile(file):
            found.files.add(file)
    return found


def _create_walk(known: set[Reader], enters_code: bool) -> Any:
    """Return a walk on top of Ray's cloudpickle, which is imported here so that this module needs no Ray."""
    cloud_pickler = import_module("ray.cloudpickle").CloudPickler
    return type("CloudWalk", (_Walk, cloud_pickler), {})(known, enters_code)


class _Walk:
    """A mixin for a pickler that writes nothing, and notes what it meets."""

    def __init__(self, known: set[Reader], enters_code: bool) -> None:
        super().__init__(SimpleNamespace(write=lambda data: None))  # type: ignore[call-arg]  # the pickler's
        self.known, self.enters_code = known, enters_code
        self.skipped_code: dict[int, object] = {}  # by id
        self.found = References()
        self.texts: set[str] = set()

    def persistent_id(self, value: object) -> int | None:
        if isinstance(value, PurePath):
            self.texts.add(str(value))
        elif isinstance(value, str):
            self._note_text(value)
        elif isinstance(value, CODE) and not self.enters_code:
            self.skipped_code[id(value)] = value
            return id(value)  # pickle does not enter a value that has an id
        return None

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, np.ndarray) and value.dtype.kind == "U":
            return list, (value.ravel().tolist(),)
        if isinstance(value, torch.Tensor) or (isinstance(value, np.ndarray) and value.dtype.kind != "O"):
            return tuple, ()
        if isinstance(value, Reader):
            is_known = value in self.known
            self.known.add(value)
            return Reader, () if is_known else value.arguments_of_copy
        if isinstance(value, type | FunctionType):
            self._note_module(value.__module__)
        elif isinstance(value, ModuleType):
            self._note_module(value.__name__)
        elif brings_examples(value):  # the nodes do not read the files that its settings name
            return type(value), (value.load(),)
        elif hasattr(value, "__dict__"):
            folders = folders_of({str(name): one for name, one in vars(value).items()})
            self.found.folders.update(folder for name, folder in folders.items() if not OUTPUTS.search(name))
        return super().reducer_override(value)  # type: ignore[misc]  # the pickler's

    def _note_text(self, text: str) -> None:
        # A bare word, such as the name of an attribute, may match a file by chance.
        if ("." in text or "/" in text) and len(text) < LONGEST_PATH and text.isprintable():
            self.texts.add(text)

    def _note_module(self, name: str | None) -> None:
        if name and not is_installed(name):
            self.found.has_code = True
            self.found.code.update(filter(None, [file_of(name)]))
