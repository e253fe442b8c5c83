"""Change the device that a tensor reports, by the compiled `device.cpp`."""

from __future__ import annotations

import ctypes
import hashlib
import os
import subprocess
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

SOURCE = Path(__file__).with_name("device.cpp")
HOST = -1
CONTAINERS = (list, tuple, dict)


@cache
def library() -> ctypes.PyDLL:
    """Load the library; compile it into `build/` first if that has none for this torch."""
    home = Path(torch.__file__).parent
    digest = hashlib.sha256(SOURCE.read_bytes() + torch.__version__.encode()).hexdigest()[:12]
    built = Path("build", f"simulated-gpu-{digest}.so").absolute()
    if not built.exists():
        built.parent.mkdir(exist_ok=True)
        own = built.with_suffix(f".{os.getpid()}")
        options = "-shared", "-fPIC", "-std=c++20", f"-I{home}/include", f"-L{home}/lib", "-lc10", "-ltorch_cpu"
        subprocess.run(["g++", SOURCE, *options, "-o", own], check=True)
        own.replace(built)
    return ctypes.PyDLL(str(built))


def label(tensor: Tensor, index: int) -> None:
    """Let a tensor be on the GPU of this number, or on the `HOST`."""
    library().label(ctypes.c_void_p(tensor._cdata), index)


def current_device() -> int:
    return library().exchange_device(HOST)


def tensors_in(values: Any) -> list[Tensor]:
    """Return the tensors among an operation's arguments or results."""
    if not isinstance(values, CONTAINERS):
        return [values] if isinstance(values, Tensor) else []
    found = []
    for value in values.values() if isinstance(values, dict) else values:
        if isinstance(value, Tensor):
            found.append(value)
        elif isinstance(value, CONTAINERS):
            found += tensors_in(value)
    return found


def replaced(values: Any, kind: type, by: Callable[[Any], Any]) -> Any:
    """Return an operation's arguments or results with others in place of those of a kind."""
    if isinstance(values, kind):
        return by(values)
    if isinstance(values, dict):
        return {name: replaced(value, kind, by) for name, value in values.items()}
    return type(values)(replaced(value, kind, by) for value in values) if isinstance(values, list | tuple) else values
