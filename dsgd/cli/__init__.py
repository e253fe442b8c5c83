"""The `dsgd` command line: `commands/` has a file for each subcommand, which parses arguments and prints results."""

from dsgd.cli.entry import app, main, script

__all__ = ["app", "main", "script"]
