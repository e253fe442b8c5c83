"""Arguments and help of `dsgd list`."""

from dataclasses import asdict
from typing import Annotated

import typer

from dsgd.cli import completion, output
from dsgd.cli.options import (
    Json,
    Plugin,
)


def list_table(
    table: Annotated[
        str | None,
        typer.Argument(
            metavar="[TABLE]",
            help="Such as graphs or models; by default list all names.",
            autocompletion=completion.tables,
        ),
    ] = None,
    plugin: Plugin = None,
    as_json: Json = False,
) -> None:
    """List the parts available in a configuration."""
    from dsgd.cli.info.list import TABLES, entries
    from dsgd.config import ConfigError
    from dsgd.training.settings.problems import choice

    if table is None:
        names = {name: list(rows) for name, rows in TABLES.items()}
        output.show(names, output.pairs(names), as_json)
    else:
        if table in ("runs", "studies"):
            raise ConfigError(
                f"TABLE: got {table!r}; expected a table of parts: the command dsgd {table} lists {table}"
            )
        found = entries(choice(TABLES, table, "TABLE"))
        output.show([asdict(entry) for entry in found], output.of_table(found), as_json)
