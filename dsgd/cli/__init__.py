"""The `dsgd` command line: `commands/` has a file for each subcommand, which parses arguments and prints results."""

from dsgd._imports import lazy as _lazy
from dsgd.cli.entry import app, main, script

__all__ = ["app", "main", "script"]

__getattr__ = _lazy(__name__)  # finds the modules that have moved
