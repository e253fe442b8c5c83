"""`dsgd doctor --gpu`: run the self-test, and print a line for each check as it ends."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict

from dsgd._version import __version__
from dsgd.backends.ray_cluster import check_address
from dsgd.cli import output
from dsgd.errors import ConfigError, bad_value
from dsgd.selftest.checks import CHECKS, Line, examine
from dsgd.storage.host import machine

WIDTH = max(map(len, CHECKS))
LONGEST_PATIENCE = 1000


def examined(names: Sequence[str], ray: str | None, patience: float, as_json: bool) -> int:
    """Print the checks, and return the exit status. Raise ConfigError for bad options."""
    try:
        _check(names, ray, patience)
    except ValueError as error:
        raise ConfigError(f"--{error}") from None
    here, lines = {"dsgd": __version__, **machine()}, []
    if not as_json:
        output.show(None, "dsgd {dsgd}, Python {python}, {platform}, {cpus} cores".format(**here), False)
    for line in examine(names, ray, patience):
        lines.append(line)
        if not as_json:
            output.show(None, _text(line), False)
    counts = Counter(line.status for line in lines)
    verdict = ", ".join(
        f"{counts[status]} {status}" for status in ("ok", "note", "failed", "skipped") if counts[status]
    )
    if counts["failed"]:
        verdict += ". If a remedy does not help, paste these lines into an issue; --json adds the tracebacks."
    output.show(here | {"checks": list(map(asdict, lines))}, verdict, as_json)
    return 1 if counts["failed"] else 0


def _check(names: Sequence[str], ray: str | None, patience: float) -> None:
    for name in names:
        if name not in CHECKS:
            raise bad_value("only", name, f"one of {', '.join(CHECKS)}")
        if CHECKS[name].takes == "address" and ray is None:
            raise bad_value("only", name, "--ray or --address beside it")
    if not 0 < patience <= LONGEST_PATIENCE:
        raise bad_value("patience", patience, f"a number above 0, at most {LONGEST_PATIENCE}")
    if ray:
        check_address(ray)


def _text(line: Line) -> str:
    status = "FAILED" if line.status == "failed" else line.status
    return f"{status:7}  {line.name:{WIDTH}}  {line.found}{line.remedy and '. Remedy: '}{line.remedy}"
