"""Lock what CI installs: every package by its version and the hashes of its files, for one platform.

    pip install uv && python requirements/lock.py

Versions are those of constraints.txt, which is given those that it lacks; to move one, change or delete its line there.
Connected: hashes are what the index lists. Torch is apart, with the parts of CUDA that it asks for, so that its build
for CPUs can take their place.

Another file has the lowest versions that pyproject.toml admits of all but torch, for `make lowest`.
"""

from __future__ import annotations

import re
import subprocess
import tomllib
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).parents[1]
EXTRAS = ("dev", "docs")
EXTRAS_AT_THEIR_LOWEST = ("fast", "topology")
AS_TESTED = ("torch", "hatchling", "hypothesis", "pytest", "pytest-xdist")  # beside the lowest versions
PLATFORM, PYTHON = "x86_64-manylinux_2_28", "3.14"
LOCK = ROOT / "requirements" / "linux-x86_64-cp314.txt"
CUDA = re.compile(r"(torch==|nvidia-|cuda-|triton==)")
HEAD = """\
# Written by requirements/lock.py: {what}, Linux on x86_64, CPython {python}.
# pip install --no-deps --only-binary :all: --require-hashes --requirement {path}
"""


def compiled(extras: Iterable[str], *words: str, beside: str = "") -> list[str]:
    """A line a package, its hashes behind it, in the order of the names; `beside` has further requirements."""
    there = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    command = ["uv", "pip", "compile", "--no-config", "pyproject.toml", "-", *words]
    command += [word for extra in extras if extra in there for word in ("--extra", extra)]
    command += ["--python-platform", PLATFORM, "--python-version", PYTHON, "--generate-hashes", "--no-header"]
    command += ["--no-annotate", "--no-strip-markers", "--only-binary", ":all:", "--quiet"]
    done = subprocess.run(command, cwd=ROOT, check=True, input=beside, stdout=subprocess.PIPE, text=True)
    return re.split(r"\n(?=\w)", done.stdout.strip())


def lowest() -> list[str]:
    """The lowest versions that pyproject.toml admits, and the newest of what those need in turn."""
    pins = (ROOT / "constraints.txt").read_text("utf-8").splitlines()
    tested = "\n".join(pin for pin in pins if pin.partition("==")[0] in AS_TESTED)
    return compiled(EXTRAS_AT_THEIR_LOWEST, "--resolution", "lowest-direct", beside=tested)


def write(path: Path, what: str, entries: list[str]) -> None:
    head = HEAD.format(what=what, python=PYTHON, path=path.relative_to(ROOT).as_posix())
    path.write_text(head + "\n".join(entries) + "\n", encoding="utf-8")


def canonical(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def complete_constraints(entries: list[str]) -> None:
    """Give constraints.txt the pins that it lacks."""
    path = ROOT / "constraints.txt"
    head, *pins = path.read_text(encoding="utf-8").splitlines()
    known = {canonical(pin.partition("==")[0]) for pin in pins}
    pins += [pin for pin in (entry.partition(" ")[0] for entry in entries) if pin.partition("==")[0] not in known]
    path.write_text("\n".join([head, *sorted(pins, key=str.casefold)]) + "\n", encoding="utf-8")


def main() -> None:
    entries = compiled(EXTRAS, "--constraint", "constraints.txt")
    cuda, others = ([one for one in entries if bool(CUDA.match(one)) is there] for there in (True, False))
    write(LOCK, "what CI installs, but for torch", others)
    write(LOCK.with_stem(f"{LOCK.stem}-torch"), "torch with CUDA", cuda)
    at_their_lowest = [entry for entry in lowest() if not CUDA.match(entry)]
    write(LOCK.with_stem(f"{LOCK.stem}-lowest"), "the lowest versions of all but torch", at_their_lowest)
    (torch,) = (entry for entry in cuda if entry.startswith("torch=="))
    complete_constraints([*others, torch])


if __name__ == "__main__":
    main()
