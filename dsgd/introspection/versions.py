"""Read the versions of installed packages, and tell if torch or Ray is newer than tested.

dsgd uses private names of both, which any release may remove. It sets no upper bounds, since most releases work.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

TESTED = {"torch": "2.16.0", "ray": "2.61.0"}  # as in constraints.txt, which the wheel does not include


def installed(package: str) -> str | None:
    """Return the version of an installed package without importing it."""
    from importlib import metadata

    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return None


def release_numbers(version: str) -> tuple[int, ...]:
    """Return the numbers of a release: (2, 13, 0) for 2.13.0+cpu."""
    return tuple(map(int, re.findall(r"\d+", re.split(r"[^\d.]", version)[0])))


def newer_than_tested(packages: Iterable[str] = TESTED) -> list[str]:
    """Return a sentence with the pip command for each package that is newer than tested by more than a patch."""
    sentences = []
    for package in packages:
        version, tested = installed(package), TESTED[package]
        if version and release_numbers(version)[:2] > release_numbers(tested)[:2]:
            remedy = f"if dsgd fails unexpectedly, try pip install {package}=={tested}"
            sentences.append(f"{package} {version} is newer than tested; {remedy}")
    return sentences
