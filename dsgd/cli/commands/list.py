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
            help="Such as topologies or models; by default list all names.",
            autocompletion=completion.tables,
        ),
    ] = None,
    name: Annotated[str | None, typer.Argument(metavar="[NAME]", help="Show the details of this entry.")] = None,
    plugin: Plugin = None,
    as_json: Json = False,
) -> None:
    """List the components available in a configuration."""
    from dsgd.cli.info.list import LISTED, TABLES, description, entries
    from dsgd.config_parsing import ConfigError
    from dsgd.settings.problems import choice

    if table is None:
        names = {name: list(rows) for name, rows in TABLES.items()}
        text = output.wrapped([("table", "names"), *((key, output.cell(some)) for key, some in names.items())])
        output.show(names, f"{text}\n\nDetails: dsgd list TABLE [NAME]", as_json)
        return
    if table in ("runs", "studies"):
        raise ConfigError(
            f"TABLE: got {table!r}; expected a table of components: the command dsgd {table} lists {table}"
        )
    if table not in LISTED and (homes := [f"dsgd list {key} {table}" for key in TABLES if table in TABLES[key]]):
        raise ConfigError(f"TABLE: got {table!r}; expected a table before the name: {' or '.join(homes)}")
    found = [(one, entry) for one in LISTED[choice(LISTED, table, "TABLE")] for entry in entries(one)]
    if name is None:
        text = f"{output.of_table([entry for _, entry in found])}\n\nDetails: dsgd list {table} NAME"
        output.show([asdict(entry) for _, entry in found], text, as_json)
    else:
        choice([entry.name for _, entry in found], name, "NAME")
        home, entry = next(pair for pair in found if pair[1].name == name)
        text = description(home, name)
        notes = ["Notation: docs/reference/algorithms.md"] if home == "algorithms" else []
        details = output.with_notes(output.of_entry(entry, text), notes)
        output.show(asdict(entry) | {"description": text}, details, as_json)
