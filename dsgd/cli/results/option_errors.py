"""Turn the errors of a command that reads folders into messages that name its option."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from dsgd.settings.problems import REFUSALS, refuse


@contextmanager
def told_as(option: str, path: Path) -> Iterator[None]:
    """Raise ConfigError naming the option if its path cannot be written."""
    try:
        yield
    except OSError as error:
        refuse(f"--{option}", f"{path} cannot be written: {error.strerror}")


@contextmanager
def naming_network() -> Iterator[None]:
    """Raise ConfigError naming --network if the network is wrong, or a run cannot be timed on it."""
    try:
        yield
    except REFUSALS as error:
        refuse("--network", str(error).removeprefix("network: "))
