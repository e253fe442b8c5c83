"""Arguments and help of `dsgd run`."""

from typing import Annotated

import typer

from dsgd.cli import completion
from dsgd.cli.options import (
    Data,
    Device,
    Insecure,
    Json,
    Loss,
    Model,
    Out,
    Plugin,
    Storage,
    Track,
    Workers,
    overrides_of,
    read_settings,
)
from dsgd.cli.output import say
from dsgd.cli.plugins import known_parts, warn_of_changes


def run(
    arguments: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[CONFIG] [key=value]...",
            help="YAML configuration file, then settings that override it.",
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
    workers: Workers = 0,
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
    loss: Loss = None,
    no_csv: Annotated[
        bool, typer.Option("--no-csv", help="Remove the sweep's CSV files instead of updating them; for job arrays.")
    ] = False,
) -> None:
    """Train a run, or a sweep of runs.

    Settings are key=value pairs, alone or after a YAML file: dsgd run task=digits lr=0.3. Several values make a sweep:
    n=8,16 seed=0,1,2 trains every combination and prints means over seeds. The ten main settings, with their defaults:

    \b
      task=digits          data set; required unless --data gives one
      task.partition=iid   dirichlet is non-IID, with task.partition.alpha=0.1
      model=mlp            or --model FILE.py:NAME
      topology=ring        graph or time-varying topology
      n=16                 number of nodes
      algorithm=consensus  D-SGD; or gradient_tracking, choco, diloco, ...
      lr=0.1               learning rate
      batch_size=32        examples per node and step
      steps=1000           or epochs=5, or rounds=100 local_epochs=5
      seed=0               random seed

    dsgd list names the possible values, and --dry-run prints all settings.
    """
    from dsgd.cli.train import dry_run as dry_runs
    from dsgd.cli.train import sweep
    from dsgd.cli.train.run import on_all_gpus, train
    from dsgd.sweeps.results.run_store import is_sweep

    settings = read_settings(arguments, model, data, loss, overrides_of(device, insecure_cluster))
    if settings.sweep.swept or as_sweep or (out and is_sweep(out)):
        flags = {"skip_unsupported": skip_unsupported, "no_csv": no_csv, "workers": workers, "track": track or []}
        with known_parts(settings.file, "dsgd.sweep(runs, out='runs/sweep')", settings.words):
            sweep.conduct(settings, flags, out, storage, dry_run, as_json)
        return
    with known_parts(settings.file, "dsgd.train(run)", settings.words):
        config = settings.config({})
    warn_of_changes(settings.content)
    if dry_run:
        dry_runs.show_run(config, as_json)
        if on_all_gpus(config, workers) is not config:
            say("configuration and estimate are those of backend=local")
    else:
        train(config, out, as_json, track or (), storage, workers)
