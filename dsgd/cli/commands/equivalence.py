"""Arguments and help of `dsgd equivalence`."""

from pathlib import Path
from typing import Annotated, Any

import typer

from dsgd.cli import completion
from dsgd.cli.options import (
    Data,
    Device,
    Insecure,
    Json,
    Loss,
    Model,
    Plugin,
    Storage,
    Track,
    Workers,
    local_path,
    overrides_of,
    read_settings,
)


def equivalence(
    arguments: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[CONFIG] [key=value]...",
            help="YAML configuration file, then overrides, as for dsgd run. Several values make a sweep.",
            autocompletion=completion.configurations,
        ),
    ] = None,
    seeds: Annotated[int, typer.Option(help="Number of seeds, from the run's seed on.")] = 5,
    batches: Annotated[
        str | None, typer.Option(metavar="B1,B2,...", help="Total batch sizes over all replicas, to compare.")
    ] = None,
    rate: Annotated[
        str,
        typer.Option(
            metavar="fixed|scaled|sqrt", help="Keep the learning rate, or scale it with the batch size or its root."
        ),
    ] = "fixed",
    points: Annotated[
        int | None,
        typer.Option(help="Gradient comparisons per run: 2, or 4 with --batches. 0 compares only the final models."),
    ] = None,
    examples: Annotated[int, typer.Option(help="Training examples for gradients and sharpness.")] = 256,
    orders: Annotated[
        bool, typer.Option("--orders", help="Also test the theorem's limit and orders, with far more gradients.")
    ] = False,
    borrow_preconditioner: Annotated[
        bool, typer.Option("--borrow-preconditioner", help="Let the twins divide by the replicas' second moments.")
    ] = False,
    baseline: Annotated[
        bool | None,
        typer.Option("--baseline/--no-baseline", help="Train the SAM baseline spectral_sam; by default on IID data."),
    ] = None,
    lr_factors: Annotated[
        str,
        typer.Option(
            metavar="F1,F2,...|none", help="Train centralized models at these multiples of the learning rate, and at 1."
        ),
    ] = "0.5,1,2",
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR", callback=local_path, help="Folder for the results. Finished runs in it are reused."
        ),
    ] = None,
    device: Device = None,
    insecure_cluster: Insecure = False,
    plugin: Plugin = None,
    track: Track = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Print the estimated cost. Do not train.")] = False,
    workers: Workers = 0,
    storage: Storage = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
) -> None:
    """Compare D-SGD with centralized training and SAM.

    Tell over several seeds whether D-SGD is more accurate, whether it ends flatter, and how much average-direction
    SAM explains: dsgd equivalence my.yaml --batches 512,2048,8192. Sweep any setting: dsgd equivalence my.yaml
    topology=ring,exponential n=8,16. The folder gets a report, the figures as PDF and the table as LaTeX. The same
    command continues after an interruption.
    """
    from dsgd.cli.train.equivalence import answer, refuse_program

    refuse_program(arguments or ())
    settings = read_settings(arguments, model, data, loss, overrides_of(device, insecure_cluster))
    options: dict[str, Any] = {"seeds": seeds, "points": points, "examples": examples, "out": out, "batches": batches}
    options |= {"rate": rate, "lr_factors": lr_factors, "orders": orders, "baseline": baseline is True}
    options |= {"no_baseline": baseline is False}
    options |= {"borrow_preconditioner": borrow_preconditioner, "track": track or []}
    answer(settings, options, workers, storage, dry_run, as_json)
