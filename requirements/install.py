"""Install dsgd for work on it, into the environment of the Python that runs this; nothing but Python is needed.

    .venv/bin/python requirements/install.py

By the lock of this platform, where there is one: exact versions, files by their hashes, nothing built but dsgd. Else by
the versions of constraints.txt.

    build/lowest/bin/python requirements/install.py lowest

installs the lowest versions that pyproject.toml admits, with a runner of tests; only locks have them.
"""

from __future__ import annotations

import platform
import re
import subprocess
import sys
from importlib.metadata import distributions
from pathlib import Path

ROOT = Path(__file__).parents[1]


def lock() -> Path | None:
    """The file that locks this platform and this Python."""
    if platform.python_implementation() != "CPython" or (sys.platform == "linux" and platform.libc_ver()[0] != "glibc"):
        return None
    path = (
        ROOT / "requirements" / f"{sys.platform}-{platform.machine()}-cp{sys.version_info[0]}{sys.version_info[1]}.txt"
    )
    return path if path.is_file() else None


def pip(*words: str) -> None:
    subprocess.run([sys.executable, "-m", "pip", *words], cwd=ROOT, check=True)


def locked(path: Path) -> list[str]:
    return ["install", "--quiet", "--no-deps", "--only-binary", ":all:", "--require-hashes", "--requirement", str(path)]


def install_torch(path: Path) -> None:
    """Install the locked torch with CUDA, unless `make cpu-torch` has installed that version's build for CPUs."""
    path = path.with_stem(f"{path.stem}-torch")
    (version,) = re.findall(r"^torch==(\S+)", path.read_text("utf-8"), re.MULTILINE)
    if f"{version}+cpu" not in [found.version for found in distributions(name="torch")]:
        pip(*locked(path))


def main(*kind: str) -> None:
    path = lock()
    if path is None and kind:
        sys.exit(f"no lock of the {kind[0]} versions fits here: they are for Linux on x86_64 with CPython 3.14")
    if path is None:
        pip("install", "--quiet", "--constraint", "constraints.txt", "--editable", ".[dev,docs]")
        return
    pip(*locked(path.with_stem("-".join((path.stem, *kind)))))
    install_torch(path)
    pip("install", "--quiet", "--no-deps", "--no-build-isolation", "--editable", ".")
    pip("check")


if __name__ == "__main__":
    main(*sys.argv[1:])
