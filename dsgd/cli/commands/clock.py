"""Arguments and help of `dsgd clock`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import completion, output
from dsgd.cli.options import Data, Json, Loss, Model, Plugin, folder_argument
from dsgd.cli.plugins import load_code, with_code

Networks = Annotated[
    list[str] | None,
    typer.Option(
        "--network",
        metavar="NAME",
        help="Name from `dsgd list networks`, {name: wan, latency: 20 ms}, or a YAML file. May be repeated.",
        autocompletion=completion.names_of("networks"),
    ),
]


def clock(
    run: Annotated[Path, folder_argument("RUN", "Folder of a run, finished or not, or a configuration file.")],
    networks: Networks = None,
    knobs: Annotated[
        list[str] | None,
        typer.Option("-p", metavar="KEY=VALUE", help="Parameter of the networks, such as latency=20ms."),
    ] = None,
    plugin: Plugin = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
) -> None:
    """Show how long a run takes on a network.

    Print the simulated wall-clock time, by default on the run's network, or else on each named one. Nothing is trained
    or written, so an asynchronous run takes only its own network. With --json, also print the time of each evaluation.
    """
    from dsgd.cli.results.clock import clocked, described
    from dsgd.config_parsing import content_of

    load_code(model, data, loss, run)
    words = with_code(content_of(run), [], model, data, loss) if run.is_file() else []
    found = clocked(run, networks or [], knobs or [], words)
    output.show(found, described(found), as_json)
