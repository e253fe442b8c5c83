"""Download Fashion-MNIST without root rights: `python -m dsgd.data.fetch [FOLDER]` unpacks Debian's package.

The four files go to FOLDER, by default data/fashion-mnist, after a check of their hashes.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from argparse import ArgumentParser
from pathlib import Path

from dsgd.data.builtin.fashion_mnist import FILES, IMAGES, INSTALLED
from dsgd.data.download import SETTING

PACKAGE = "dataset-fashion-mnist"
INSTEAD = f"add {SETTING}=true to your dsgd command"


def fetched(target: Path) -> tuple[Path, ...]:
    """Download the four files of Fashion-MNIST into `target`. Raise RuntimeError or ValueError if that fails."""
    with tempfile.TemporaryDirectory() as scratch:
        unpacked = _unpacked(Path(scratch)) / INSTALLED.lstrip("/")
        sources = [unpacked / f"{name}.gz" for name in FILES]
        for source in sources:
            IMAGES.verified_bytes(source.stem, [source])
        target.mkdir(parents=True, exist_ok=True)
        return tuple(Path(shutil.copyfile(source, target / source.name)) for source in sources)


def _unpacked(scratch: Path) -> Path:
    """Download and unpack the package inside `scratch`; return the folder."""
    _done(["apt-get", "download", PACKAGE], scratch)
    archives = [path.name for path in scratch.glob("*.deb")]
    _done(["dpkg-deb", "-x", *archives, "unpacked"], scratch)
    return scratch / "unpacked"


def _done(command: list[str], folder: Path) -> None:
    """Run `command` in `folder`. Raise RuntimeError if it is missing or fails."""
    try:
        subprocess.run(command, cwd=folder, check=True, capture_output=True, text=True)
    except FileNotFoundError as error:
        raise RuntimeError(f"{command[0]} is not on this machine (it is Debian's and Ubuntu's): {INSTEAD}.") from error
    except subprocess.CalledProcessError as error:
        said = (error.stderr.strip().splitlines() or ["no message"])[-1]
        raise RuntimeError(f"{' '.join(command)} failed ({said}): run `apt-get update` first, or {INSTEAD}.") from error


def main(arguments: list[str]) -> int:
    """Return the exit status: 0 if the files are in the folder, 1 with a message on stderr if not."""
    parser = ArgumentParser(description="Unpack the four IDX files of Fashion-MNIST from Debian's package.")
    parser.add_argument("folder", nargs="?", type=Path, default="data/fashion-mnist", help="default: %(default)s")
    target = parser.parse_args(arguments).folder
    try:
        files = fetched(target)
    except (RuntimeError, ValueError, OSError) as error:
        print(error, file=sys.stderr)
        return 1
    print(f"Fetched Debian's {PACKAGE} and checked its SHA-256; {len(files)} files are in {target.absolute()}.")
    return 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
