"""Arguments and help of `dsgd run`."""

from typing import Annotated

import typer

from dsgd.cli import completion
from dsgd.cli.options import (
    Data,
    Device,
    Insecure,
    Json,
    Model,
    Out,
    Plugin,
    Storage,
    Track,
    config_and_overrides,
    overrides_of,
)
from dsgd.cli.plugins import known_parts, warn_of_changes


def run(
    arguments: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[CONFIG] [a.b=c]...",
            help="YAML configuration file, then overrides.",
            autocompletion=completion.configurations,
        ),
    ] = None,
    out: Out = None,
    device: Device = None,
    insecure_cluster: Insecure = False,
    plugin: Plugin = None,
    track: Track = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Print the full configuration and the estimated cost. Do not train.")
    ] = False,
    workers: Annotated[
        int, typer.Option(min=0, help="Number of processes for a sweep; 0: one a core, or one a GPU.")
    ] = 0,
    as_sweep: Annotated[
        bool, typer.Option("--sweep", help="Make a sweep of a single run too, so that other jobs can add theirs.")
    ] = False,
    skip_unsupported: Annotated[
        bool, typer.Option("--skip-unsupported", help="Leave out the combinations of a sweep that are not supported.")
    ] = False,
    storage: Storage = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
) -> None:
    """Train a run, or a sweep of runs.

    Start from a file: dsgd run ring.yaml lr=0.3. Or use overrides alone: dsgd run task=digits steps=100.
    Several values make a sweep: dsgd run ring.yaml n=8,16 seed=0,1,2 trains every combination and prints means
    over seeds.
    """
    from dsgd.cli.train import dry_run as dry_runs
    from dsgd.cli.train import sweep
    from dsgd.cli.train.run import train
    from dsgd.config import load
    from dsgd.study.run_store import is_sweep

    path, overrides = config_and_overrides(arguments, model, data)
    words = [*overrides, *overrides_of(device, insecure_cluster)]
    asked = sweep.Asked(sweep.read_sweep(words), path, out, workers, tuple(track or ()), skip_unsupported, storage)
    if asked.sweep.swept or as_sweep or (out and is_sweep(out)):
        with known_parts(path, "dsgd.sweep(runs, out='runs/sweep')", words):
            (dry_runs.show_sweep if dry_run else sweep.conduct)(asked, as_json)
        return
    with known_parts(path, "dsgd.train(run)", words):
        config = load(path, words)
    if path:
        warn_of_changes(path)
    if dry_run:
        dry_runs.show_run(config, as_json)
    else:
        train(config, out, as_json, track or (), storage)
