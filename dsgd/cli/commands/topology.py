"""Arguments and help of `dsgd topology show`."""

import os
import re
from functools import partial
from itertools import product
from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import completion, output
from dsgd.cli.commands.clock import Networks
from dsgd.cli.options import (
    Json,
    Plugin,
)


def topology_show(
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME",
            help="Name from `dsgd list topologies`, or a graph file. Separate several by commas.",
            autocompletion=completion.names_of("graphs", "schedules"),
        ),
    ],
    n: Annotated[str | None, typer.Option("-n", metavar="N", help="Number of nodes, or several: 16,64.")] = None,
    weights: Annotated[
        str, typer.Option(metavar="RULE", help="Weight rule from `dsgd list weights`, or a file.")
    ] = "auto",
    knobs: Annotated[
        list[str] | None, typer.Option("-p", metavar="KEY=VALUE", help="Parameter of the graph or schedule.")
    ] = None,
    seed: Annotated[int, typer.Option(help="Seed of a random graph or schedule.")] = 0,
    allow_disconnected: Annotated[
        bool, typer.Option("--allow-disconnected", help="Accept a disconnected graph.")
    ] = False,
    plot: Annotated[Path | None, typer.Option(metavar="FILE.svg", help="Draw the graph into a file.")] = None,
    networks: Networks = None,
    size: Annotated[
        str | None, typer.Option("--size", metavar="SIZE", help="Size of a message for --network; by default 45MB.")
    ] = None,
    plugin: Plugin = None,
    as_json: Json = False,
    graph: Annotated[
        str | None,
        typer.Option(
            metavar="NAME",
            help="Graph of a schedule that needs one; by default ring. Its parameters are -p graph.KEY=VALUE.",
            autocompletion=completion.names_of("graphs"),
        ),
    ] = None,
) -> None:
    """Show the properties of a graph or schedule, or compare several.

    Print a graph's mixing matrix, spectral gap, smallest eigenvalue, mixing time, effective neighbours and stationary
    consensus distance; or the messages and the consensus rate per step of a schedule (a time-varying topology). With
    --network or --size, also print the simulated wall-clock time per step, beside that of an all-reduce.

    dsgd topology show ring,torus,one_peer_exponential -n 64 --network wan prints one row each, with the time to mix.
    """
    from dsgd.cli.info import schedule, topology, topology_table
    from dsgd.errors import ConfigError

    names = [name] if os.path.isfile(name) else [one.strip() for one in name.split(",")]
    try:
        sizes = [None] if n is None else [*map(int, n.split(","))]
    except ValueError:
        raise typer.BadParameter(
            f"got {n!r}; expected a number of nodes, or several such as 16,64", param_hint="'-n'"
        ) from None
    several, rows = len(names) * len(sizes) > 1, []
    if several and plot is not None:
        raise ConfigError("--plot: got several topologies or sizes; expected one to draw")
    for nodes, one in product(sizes, names):
        takes = partial(topology_table.applies, name=one, names=names)
        own = [knob for knob in knobs or () if takes(re.split("[.=]", knob)[0])]
        rule, disconnected = (weights, allow_disconnected) if takes("weights") else ("auto", False)
        shown, found = schedule.with_facts(one, nodes, graph if takes("graph") else None, rule, own, seed, disconnected)
        if networks or size:
            from dsgd.cli.info.networks import graph_seconds

            found |= graph_seconds(shown, seed, networks or [], size)
        rows += topology_table.rows_of(one, shown, found) if several else []
    if several:
        sent = found.get("message_bytes")
        text = topology_table.described(rows, sent, found.get("seconds_note", ""))
        output.show({"message_bytes": sent, "table": rows}, text, as_json)
        return
    if plot is not None:
        topology.draw(shown, plot)
    output.show(found, (schedule if schedule.names_schedule(name) else topology).described(found), as_json)
