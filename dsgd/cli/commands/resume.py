"""Arguments and help of `dsgd resume`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli.options import (
    Data,
    Json,
    Loss,
    Model,
    Plugin,
    Storage,
    Track,
    folder_argument,
)
from dsgd.cli.plugins import load_code


def resume(
    context: typer.Context,
    run_dir: Annotated[
        Path, folder_argument("RUN_DIR", "Folder of a run, a sweep, a tuning, an equivalence or a study.")
    ],
    overrides: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[backend.x=y]...", help="Another backend or checkpointing; more steps, epochs or seconds."
        ),
    ] = None,
    strict: Annotated[
        bool,
        typer.Option("--strict", help="Refuse a checkpoint that is damaged or from another version of dsgd or torch."),
    ] = False,
    other_version: Annotated[
        bool, typer.Option("--other-version", help="Continue even if a plug-in has changed.")
    ] = False,
    plugin: Plugin = None,
    track: Track = None,
    storage: Storage = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
) -> None:
    """Continue an interrupted run, or many.

    Start from the newest complete checkpoint. The results are the same as without the interruption.
    """
    from dsgd.cli.train.checks import as_options
    from dsgd.cli.train.resume import restore_runs, suggesting_code
    from dsgd.cli.train.resume_all import resume_all
    from dsgd.cli.train.run import go_on
    from dsgd.storage.integrity import damage_of
    from dsgd.storage.mirror import mirrored
    from dsgd.study.run_store import holds_runs, is_only_tuned

    typed = [*(overrides or ()), *["--strict"] * strict, *["--other-version"] * other_version, *["--json"] * as_json]
    typed += [*(f"--track={name}" for name in track or ()), *[f"--storage={storage}"] * bool(storage)]
    with suggesting_code(run_dir, typed), as_options(), mirrored(run_dir, storage):
        load_code(model, data, loss, run_dir)
        damaged = restore_runs(run_dir)
        if not (holds_runs(run_dir) or is_only_tuned(run_dir)):
            go_on(run_dir, overrides or [], strict, other_version, as_json, track or ())
        elif strict or other_version:
            option = "--strict" if strict else "--other-version"
            raise typer.BadParameter("got a folder of many runs; expected that of a single run", param_hint=option)
        elif (words := resume_all(run_dir, overrides or [], as_json, track or ())) and (
            status := context.find_root().command.main(words, "dsgd", standalone_mode=False)
        ):
            raise typer.Exit(status)
    if any(damage_of(run, file) for run, file in damaged):  # more steps may have replaced a file
        raise typer.Exit(1)
