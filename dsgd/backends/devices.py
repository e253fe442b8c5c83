"""Choose the devices of a backend, the CPU or GPUs, and say why torch cannot use a GPU."""

from __future__ import annotations

import gc
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.resources import lines_of, without_collector
from dsgd.errors import bad_value

if TYPE_CHECKING:
    import torch

DEVICES = ("auto", "cpu", "cuda")
DRIVER = Path("/proc/driver/nvidia/version")
WSL_PROGRAMS = "/usr/lib/wsl/lib"  # not on the PATH of every shell


def load_torch() -> None:
    """Import torch while the garbage collector rests: it would search the new objects again and again."""
    with without_collector():
        import_module("torch")


def check_device(device: str) -> None:
    """Raise ValueError unless `device` is one of `DEVICES`, or a GPU with its number."""
    if str(device).partition(":")[0] == "mps":
        raise bad_value("device", device, "auto or cpu on a Mac: dsgd measures in float64, which Apple's GPU lacks")
    if device not in DEVICES and not re.fullmatch("cuda:(0|[1-9][0-9]{0,3})", str(device)):
        raise bad_value("device", device, f"one of {', '.join(DEVICES)}, or a GPU such as cuda:1")


def torch_device(device: str) -> torch.device:
    """Return the torch device of a run in one process. Raise ValueError for a GPU that torch cannot use."""
    import torch

    if not (gpus := gpus_of(device)):
        return torch.device("cpu")
    # Without a number it is the current GPU, which a program or the worker of a sweep may have set.
    return (
        torch.device("cuda")
        if device in DEVICES and torch.cuda.current_device() in gpus
        else torch.device("cuda", gpus[0])
    )


def gpus_of(device: str) -> list[int]:
    """Return the numbers of the GPUs that `device` means. Raise ValueError if torch can use none of those it names."""
    import torch

    if device == "cpu" or (device == "auto" and not torch.cuda.is_available()):
        return []
    if not torch.cuda.is_available():
        raise bad_value("device", device, f"auto or cpu: torch sees no GPU here ({cuda_versions()})")
    count = torch.cuda.device_count()
    named = range(count) if device in DEVICES else [int(device.removeprefix("cuda:"))]
    if named[-1] >= count:
        raise bad_value("device", device, f"a number below {count}, the GPUs that torch sees")
    if not (usable := [gpu for gpu in named if _has_kernels(gpu)]):
        card = torch.cuda.get_device_name(named[0])
        raise bad_value("device", device, f"cpu, or another torch: this has no code for the {card} ({cuda_versions()})")
    return usable


def _has_kernels(gpu: int) -> bool:
    """True if torch has code for the GPU's generation, or code for an older one that the driver can compile."""
    import torch

    built = re.findall(r"(sm|compute)_(\d+)(\d)", " ".join(torch.cuda.get_arch_list()))
    card = torch.cuda.get_device_capability(gpu)
    older = [(kind, int(major)) for kind, major, minor in built if (int(major), int(minor)) <= card]
    return not built or any(kind == "compute" or major == card[0] for kind, major in older)


def has_nccl() -> bool:
    """True if torch was built with NCCL."""
    import torch.distributed as dist

    return dist.is_available() and dist.is_nccl_available()


def using(device: torch.device) -> AbstractContextManager[Any]:
    """Make a GPU the current one during the block."""
    import torch

    return torch.cuda.device(device) if device.type == "cuda" else nullcontext()


@contextmanager
def hiding_gpus(hides: bool) -> Iterator[None]:
    """Hide the GPUs from a worker that starts in the block. Torch's Adam occupies GPU 0 even for CPU parameters."""
    before = os.environ.get("CUDA_VISIBLE_DEVICES")
    if hides:
        os.environ["CUDA_VISIBLE_DEVICES"] = ""
    try:
        yield
    finally:
        if before is None:
            os.environ.pop("CUDA_VISIBLE_DEVICES", None)
        else:
            os.environ["CUDA_VISIBLE_DEVICES"] = before


def release_gpu_memory() -> None:
    """Return to the GPUs what torch has cached for this process, so that a worker or the next run can take it."""
    torch = sys.modules.get("torch")
    if torch and torch.cuda.is_initialized():
        gc.collect()
        with suppress(RuntimeError):  # after a CUDA error only the end of the process frees the memory
            torch.cuda.empty_cache()


def gpu_problem(device: str) -> str:
    """Compute on a GPU. Return the first line of the error; empty if there is none."""
    import torch

    try:
        torch.ones(8, device=torch_device(device)).sum().item()
    except (RuntimeError, ValueError) as error:
        return str(error).partition("\n")[0]
    return ""


def holds_much_gpu_memory(device: str) -> bool:
    """True if a second process like this one may not fit on the GPU. It also works after a CUDA error."""
    import torch

    if not torch.cuda.is_initialized():
        return False
    gpu = gpus_of(device)[0]
    return bool(torch.cuda.memory_reserved(gpu) > torch.cuda.get_device_properties(gpu).total_memory / 3)


def driver() -> str | None:
    """Return the version of NVIDIA's driver; None if there is none."""
    found = re.search(r"\b\d{3,}\.\d[\d.]*", "".join(lines_of(DRIVER)[:1]) or _ask_nvidia_smi())
    return found[0] if found else None


def _ask_nvidia_smi() -> str:
    """Return the driver's version as nvidia-smi prints it, or nothing. Windows and WSL2 lack the file `DRIVER`."""
    program = shutil.which("nvidia-smi") or shutil.which("nvidia-smi", path=WSL_PROGRAMS)
    # Windows also searches the working folder, which may hold somebody else's files.
    if not program or not os.path.isabs(program):
        return ""
    command = [program, "--query-gpu=driver_version", "--format=csv,noheader"]
    try:
        return subprocess.run(command, capture_output=True, check=True, timeout=5).stdout.decode(errors="replace")
    except OSError, subprocess.SubprocessError:  # a cluster's login node has the program, but no GPU
        return ""


def cuda_versions() -> str:
    """Name what decides whether torch can use a GPU."""
    import torch

    facts = [f"NVIDIA driver {driver() or 'not found'}"]
    facts += [f"torch {torch.__version__} {f'for CUDA {torch.version.cuda}' if torch.version.cuda else 'without CUDA'}"]
    if (visible := os.environ.get("CUDA_VISIBLE_DEVICES")) is not None:
        facts += [f"CUDA_VISIBLE_DEVICES={visible!r}"]
    return ", ".join(facts)


def unused_gpu() -> str | None:
    """Return a warning if the machine has NVIDIA's driver, and torch sees no GPU although none is hidden."""
    import torch

    if os.environ.get("CUDA_VISIBLE_DEVICES") in ("", "-1") or torch.cuda.is_available() or not driver():
        return None
    return f"torch sees no GPU ({cuda_versions()}), so auto means the CPU; install a torch for this driver's CUDA"
