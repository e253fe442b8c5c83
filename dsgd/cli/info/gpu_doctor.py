"""`dsgd doctor --gpu`: run the self-test, and print a line for each check as it ends."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from textwrap import fill

from dsgd._version import __version__
from dsgd.backends.ray_cluster import check_address
from dsgd.checks.fit import rehearse
from dsgd.cli import output
from dsgd.cli.plugins import with_code
from dsgd.errors import ConfigError, bad_value, problems_of
from dsgd.introspection.versions import installed, newer_than_tested
from dsgd.provenance.plugins import carried
from dsgd.selftest.checks import CHECKS, Line, examine
from dsgd.selftest.user_models import UserCode
from dsgd.storage.host import machine

WIDTH = max(map(len, CHECKS))
LONGEST_PATIENCE = 1000


def user_code(settings: Sequence[str], model: str | None, data: str | None, loss: str | None = None) -> UserCode:
    """Load the user's files. Raise ConfigError if they or the settings are wrong, which is no fault of a GPU."""
    for word in settings:
        if re.match(r"\s*(steps|epochs|rounds|seconds|backend|device)\b", word):
            raise ConfigError(f"{word}: the checks choose length and backend, and CUDA_VISIBLE_DEVICES the GPUs")
    overrides = with_code({}, settings, model, data, loss)
    code = UserCode(carried(), overrides)
    try:
        rehearse(code.run())
    except ValueError as error:
        has_data = any(word.startswith("task=") for word in overrides)
        hint = [] if has_data else ["without --data or task=, the checks use the 8 x 8 digits"]
        raise ConfigError(*problems_of(error), *hint) from None
    return code


def examined(names: Sequence[str], ray: str | None, patience: float, as_json: bool, code: UserCode | None) -> int:
    """Print the checks, and return the exit status. Raise ConfigError for bad options."""
    try:
        _check(names, ray, patience, code)
    except ValueError as error:
        raise ConfigError(f"--{error}") from None
    here, lines = {"dsgd": __version__, **machine()}, []
    heading = "dsgd {dsgd}, Python {python}, {platform}, {cpus} cores".format(**here)
    if not as_json:
        output.show(None, heading, False)
    for line in examine(names, ray, patience, code):
        lines.append(line)
        if not as_json:
            output.show(None, _text(line), False)
    counts = Counter(line.status for line in lines)
    verdict = ", ".join(
        f"{counts[status]} {status}" for status in ("ok", "note", "failed", "skipped") if counts[status]
    )
    verdict += f". For a bug report, paste this block; --json adds the tracebacks.\n\n{_block(heading, lines, code)}"
    output.show(here | {"checks": list(map(asdict, lines))}, verdict, as_json)
    return 1 if counts["failed"] else 0


def _block(heading: str, lines: Sequence[Line], code: UserCode | None) -> str:
    """Return versions, verdicts and times as a code block of Markdown."""
    rows = [heading, lines[0].found]  # the first check names the GPUs, the driver and torch
    rows.append(", ".join(f"{name} {installed(name) or 'missing'}" for name in ("torch", "triton", "numpy", "ray")))
    rows += newer_than_tested()
    if code:
        rows.append(f"settings: {' '.join(code.overrides)}")
    verdicts = [line for line in lines if line.ratio is None]
    for status in ("ok", "skipped"):
        if names := [line.name for line in verdicts if line.status == status]:
            rows.append(fill(f"{status}: {', '.join(names)}", 100, subsequent_indent="  ", break_on_hyphens=False))
    rows += [f"{line.status}: {line.name}: {line.found}" for line in verdicts if line.status in ("note", "failed")]
    rows += [f"{line.name}: {line.found}" for line in lines if line.ratio is not None]
    return "\n".join(["```text", *rows, "```"])


def _check(names: Sequence[str], ray: str | None, patience: float, code: UserCode | None) -> None:
    for name in names:
        if name not in CHECKS:
            raise bad_value("only", name, f"one of {', '.join(CHECKS)}")
        if CHECKS[name].takes == "address" and ray is None:
            raise bad_value("only", name, "--ray or --address beside it")
        if CHECKS[name].takes == "code" and code is None:
            raise bad_value("only", name, "--model or --data beside it")
    if not 0 < patience <= LONGEST_PATIENCE:
        raise bad_value("patience", patience, f"a number above 0, at most {LONGEST_PATIENCE}")
    if ray:
        check_address(ray)


def _text(line: Line) -> str:
    status = "FAILED" if line.status == "failed" else line.status
    return f"{status:7}  {line.name:{WIDTH}}  {line.found}{line.remedy and '. Remedy: '}{line.remedy}"
