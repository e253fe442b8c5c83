"""`dsgd bench`: run the speed benchmark and write its results."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from dsgd.backends.local import LocalBackend
from dsgd.backends.preflight import check_backend
from dsgd.cli.output import say
from dsgd.config_parsing import ConfigError
from dsgd.errors import Problem
from dsgd.storage.bundled import shipped_package
from dsgd.storage.host import environment

if TYPE_CHECKING:
    from pathlib import Path


def benchmarked(*, full: bool, compare: bool, device: str, seconds: float, out: Path | None) -> tuple[Any, str]:
    """Run the benchmark; return the results as values and as a table. Raise ConfigError for bad options."""
    try:
        check_backend(LocalBackend(device))
    except ValueError as error:
        raise ConfigError(f"--device: {Problem(error).reason}") from None
    if not seconds > 0:
        raise ConfigError(f"--seconds: got {seconds:g}; expected a number above 0")
    try:
        shipped_package("benchmarks")
    except FileNotFoundError as error:
        raise ConfigError(str(error)) from None
    suite, peers = (import_module(f"dsgd_benchmarks.{name}") for name in ("suite", "peers"))
    device = str(LocalBackend(device).torch_device())
    workloads = suite.ON_GPU if device != "cpu" else suite.FULL if full else suite.BRIEF
    others: Any = peers.contenders if compare else (lambda *_: {})
    found = list(suite.rows(workloads, seconds, device, others, say))
    if out is not None:
        suite.write(out, found, device)
        say(f"written: {out}")
    return {"machine": environment(device), "rows": found}, suite.table(found)
