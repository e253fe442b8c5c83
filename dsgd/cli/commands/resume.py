"""Arguments and help of `dsgd resume`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli.options import (
    Data,
    Json,
    Loss,
    Model,
    Storage,
    Track,
    as_options,
    folder_argument,
)
from dsgd.cli.plugins import load_code, load_plugins


def resume(
    run_dir: Annotated[
        Path, folder_argument("RUN_DIR", "Folder of a run, a sweep, a tuning, an equivalence or a study.")
    ],
    overrides: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[backend.x=y]...",
            help="Another backend or checkpointing; more steps, epochs, rounds, tokens or seconds.",
        ),
    ] = None,
    strict: Annotated[
        bool,
        typer.Option("--strict", help="Refuse a checkpoint that is damaged or from another version of dsgd or torch."),
    ] = False,
    other_version: Annotated[
        bool, typer.Option("--other-version", help="Continue even if a plug-in has changed.")
    ] = False,
    plugin: Annotated[
        list[Path] | None, typer.Option("--plugin", metavar="FILE.py", help="Python file with custom components.")
    ] = None,
    workers: Annotated[int, typer.Option(min=0, help="Processes for many runs; 0: as the folder has recorded.")] = 0,
    track: Track = None,
    storage: Storage = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
    study: Annotated[
        str | None, typer.Option("--study", metavar="FILE.py", help="Python file of a custom study.")
    ] = None,
) -> None:
    """Continue an interrupted run, or many.

    Start from the newest complete checkpoint, with the settings that the folder has recorded. The results are the same
    as without the interruption.
    """
    from dsgd.cli.train.directory import in_original_directory
    from dsgd.cli.train.resume import finished, restore_runs, suggesting_code
    from dsgd.cli.train.resume_all import resume_all
    from dsgd.cli.train.run import go_on
    from dsgd.recording.output_folder import output_folder
    from dsgd.storage.integrity import damage_of
    from dsgd.sweeps.results.run_store import holds_runs, is_only_tuned

    typed = [*(overrides or ()), *["--strict"] * strict, *["--other-version"] * other_version, *["--json"] * as_json]
    typed += [*(f"--track={name}" for name in track or ()), *[f"--storage={storage}"] * bool(storage)]
    if workers:
        typed.append(f"--workers={workers}")
    overrides = overrides or []
    parts = {"model": model, "data": data, "loss": loss, "study": study}
    given = [("plugin", str(file)) for file in plugin or ()]
    given += [(option, value) for option, value in parts.items() if value is not None]
    with (
        suggesting_code(run_dir, typed),
        as_options(),
        output_folder(run_dir, storage),
        in_original_directory(run_dir, given, overrides) as (folder, code),
    ):
        parts.update(code)
        load_plugins([Path(file) for option, file in code if option == "plugin"])
        load_code(parts["model"], parts["data"], parts["loss"], folder)
        damaged = restore_runs(folder)
        if not (holds_runs(folder) or is_only_tuned(folder)):
            if typed or not (damaged and finished(folder)):  # the repair of a finished run needs none of its code
                go_on(folder, overrides, strict, other_version, as_json, track or (), workers)
        elif strict or other_version:
            option = "--strict" if strict else "--other-version"
            raise typer.BadParameter("got a folder of many runs; expected that of a single run", param_hint=option)
        else:
            resume_all(folder, overrides, as_json, track or (), workers, study=parts["study"])
    if any(damage_of(run, file) for run, file in damaged):  # more steps may have replaced a file
        raise typer.Exit(1)
