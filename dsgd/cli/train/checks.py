"""The checks that all training commands share, and the wording of their errors."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from dsgd.cli.info.doctor import warn_of_torch
from dsgd.config import Config, ConfigError
from dsgd.config.checks import check_backend, check_memory, check_model


@contextmanager
def as_options() -> Iterator[None]:
    """Name the command's options in errors that name the arguments `out`, `track` and `storage` of `dsgd.train`."""
    try:
        yield
    except ConfigError as error:
        raise ConfigError(
            *(re.sub("^(out|track|storage): ", r"--\1: ", problem) for problem in error.problems)
        ) from error


def check_machine(config: Config) -> None:
    """Raise ConfigError for what this machine cannot do."""
    check_backend(config.backend, config.run)
    check_memory(config.run, config.backend)
    check_model(config.run)
    warn_of_torch()
