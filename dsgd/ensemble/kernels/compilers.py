"""Find what a machine lacks to compile torch's kernels, and do without them where dsgd can."""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.errors import KnobError

INSTALL = "on Debian and Ubuntu: apt-get install g++ python3-dev"


def lacking_to_compile(cuda: bool) -> str:
    """Name what is missing for the kernels of a GPU or a CPU, by the rules of Triton and Inductor; empty if nothing."""
    usual = ("gcc", "clang") if cuda else ({"darwin": "clang++", "win32": "cl"}.get(sys.platform, "g++"),)
    chosen = os.environ.get("CC" if cuda else "CXX")
    if not any(map(shutil.which, [chosen] if chosen else usual)):
        return f"a {'C' if cuda else 'C++'} compiler ({chosen or ' or '.join(usual)})"
    scheme = sysconfig.get_default_scheme().replace("posix_local", "posix_prefix")  # Debian's has no headers
    return "" if Path(sysconfig.get_path("include", scheme), "Python.h").exists() else "Python's headers (Python.h)"


def avoid_triton_without_compiler() -> None:
    """Let torch take its own CUDA kernels from now on, if Triton's cannot be built here.

    Torch 2.13 hands some operations to Triton, such as `bmm` of inner size 1, and has no fallback. It reads
    TORCH_DISABLE_NATIVE_JIT only when it is imported, which may be long before dsgd is.
    """
    import torch

    native = vars(torch.backends).get("python_native")
    if native and "triton" in native.all_dsls and native.triton.enabled and lacking_to_compile(cuda=True):
        native.triton.disable()


@contextmanager
def naming_missing_compiler(cuda: bool) -> Iterator[None]:
    """Turn the failure of a compiled pass into a KnobError that says what to install, if anything is missing."""
    try:
        yield
    except Exception as error:
        if is_fatal(error) or not (lacking := lacking_to_compile(cuda)):
            raise
        raise KnobError(
            "compile", f"got true on a machine without {lacking}; expected false, or install that ({INSTALL})"
        ) from error
