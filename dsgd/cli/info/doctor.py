"""`dsgd doctor`: check versions, processors, GPUs, data sets and write access on this machine."""

from __future__ import annotations

import re
from dataclasses import MISSING, fields
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from dsgd._version import __version__
from dsgd.backends import BackendTraits
from dsgd.backends.devices import driver, gpus_of, has_nccl, unused_gpu
from dsgd.cli.output import say
from dsgd.declarations import declared
from dsgd.ensemble.kernels.compilers import lacking_to_compile
from dsgd.introspection.versions import installed, newer_than_tested, release_numbers
from dsgd.learning_task.task import TASKS
from dsgd.storage.files import writable
from dsgd.storage.host import machine

PACKAGES = ("torch", "numpy", "scipy", "networkx", "scikit-learn", "matplotlib", "pydantic", "ray", "cvxpy", "numba")


def checkup() -> dict[str, Any]:
    """Return a plain value for each check, None for what is missing, and `warnings` as sentences."""
    devices, warnings = _torch()
    return {
        "dsgd": __version__,
        **machine(),
        "packages": {name: installed(name) for name in PACKAGES},
        "ray_importable": find_spec("ray") is not None,
        **devices,
        "data": {name: _found(kind) for name, kind in TASKS.items() if _is_complete(kind)},
        "compiler": f"lacks {lack}" if (lack := lacking_to_compile(cuda=bool(devices["cuda"]))) else "found",
        "runs_writable": writable(Path("runs")),
        "warnings": [*version_warnings(), *newer_than_tested(), *warnings],
    }


def version_warnings() -> list[str]:
    """Return a warning for each package that is missing or older than dsgd needs."""
    return [warning for package in {"torch": "torch"} | asked() if (warning := version_warning(package))]


def version_warning(package: str) -> str | None:
    version, wanted = installed(package), asked().get(package, package)
    if version is None:
        return f"{package} is not installed: pip install '{wanted}'"
    lowest = re.search(r">=([\d.]+)", wanted)
    if lowest is None or release_numbers(version) >= release_numbers(lowest[1]):
        return None
    return f"{package} {version} is older than dsgd asks for: pip install '{wanted}'"


def warn_of_torch() -> None:
    if warning := version_warning("torch"):
        say(f"warning: {warning}")


def warn_of_gpu(backend: object) -> None:
    """Warn if a backend on this machine falls back to the CPU beside a GPU."""
    traits = declared(BackendTraits, backend)
    if traits.torch_device and traits.device == "auto" and (warning := unused_gpu()):
        say(f"warning: {warning}")


def asked() -> dict[str, str]:
    """Return dsgd's own requirements without extras, by package name, such as `torch>=2.6`."""
    try:
        lines = metadata.requires("dsgd") or []
    except metadata.PackageNotFoundError:
        lines = []
    return {re.split(r"[^\w.-]", line)[0]: line for line in lines if ";" not in line}


def _torch() -> tuple[dict[str, Any], list[str]]:
    """Return the threads and the GPUs that torch sees, and warnings about GPUs that it cannot use."""
    try:
        import torch
    except ImportError:
        return {"threads": None, "cuda": None, "nvidia_driver": driver()}, []
    count = torch.cuda.device_count() if torch.cuda.is_available() else 0
    cards = {f"cuda:{gpu}": torch.cuda.get_device_properties(gpu) for gpu in range(count)}
    refusals = []
    for device in cards:
        try:
            gpus_of(device)
        except ValueError as error:
            refusals.append(str(error))
    usable = count - len(refusals)
    found = {
        "threads": torch.get_num_threads(),
        "cuda": torch.cuda.get_device_name() if cards else None,
        "nvidia_driver": driver(),
        "torch_cuda": torch.version.cuda,
        "nccl": has_nccl(),
        "gpus": {device: f"{card.name}, {card.total_memory / 1e9:.0f} GB" for device, card in cards.items()} or None,
        "a_run_takes": f"{usable} GPUs, a process each" if usable > 1 else "one GPU" if usable else "the CPU",
    }
    return found, [*refusals, *filter(None, [unused_gpu()])]


def _is_complete(kind: type[Any]) -> bool:
    """True unless the data set is made of another one, or of files that the user names."""
    return not any(knob.name == "source" or knob.default is knob.default_factory is MISSING for knob in fields(kind))


def _found(kind: type[Any]) -> str:
    """Return `found`, or a sentence that says what is missing and how to get it."""
    try:
        kind().load()
    except (ValueError, OSError, ImportError) as error:
        return str(error)
    return "found"
