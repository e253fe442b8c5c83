"""Arguments and help of `dsgd tune`."""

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
    Out,
    Plugin,
    Storage,
    Workers,
    overrides_of,
    read_settings,
)
from dsgd.cli.plugins import known_parts


def tune(
    arguments: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[CONFIG] [key=value]...", help="As for dsgd run.", autocompletion=completion.configurations
        ),
    ] = None,
    search: Annotated[
        list[str] | None,
        typer.Option(metavar="KEY,...", help="Settings to tune together; by default lr, or the only list of numbers."),
    ] = None,
    validation: Annotated[
        float | None,
        typer.Option(
            help="Fraction or number of training examples to hold out; by default 0.1, unless the data "
            "have a validation set. 0 needs a score that does not use the test set."
        ),
    ] = None,
    maximize: Annotated[
        str | None,
        typer.Option(
            metavar="COLUMN",
            help="Metric to compare; by default the averaged model's accuracy, or a language model's loss.",
        ),
    ] = None,
    minimize: Annotated[
        str | None, typer.Option(metavar="COLUMN", help="Metric to compare, or 'steps until COLUMN >= VALUE'.")
    ] = None,
    widen: Annotated[int, typer.Option(min=0, help="Most values to add if the best one is at the grid's edge.")] = 4,
    confirm_on: Annotated[
        str | None, typer.Option(metavar="seed=A,B", help="New seeds for a best learning rate next to a failed one.")
    ] = None,
    out: Out = None,
    device: Device = None,
    insecure_cluster: Insecure = False,
    plugin: Plugin = None,
    workers: Workers = 0,
    skip_unsupported: Annotated[
        bool, typer.Option("--skip-unsupported", help="Leave out the combinations that are not supported.")
    ] = False,
    storage: Storage = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="List the runs and the cost of one. Do not train.")
    ] = False,
) -> None:
    """Tune hyperparameters on a validation set.

    dsgd tune task=digits algorithm=dsgd,gradient_tracking lr=0.1,0.2,0.4 seed=0,1 finds each algorithm's best learning
    rate, by the mean over seeds, and prints the commands that train with it. The test set is not used.
    """
    from dsgd.cli.train.tune import conduct

    settings = read_settings(arguments, model, data, loss, overrides_of(device, insecure_cluster))
    searched = ",".join(search) if search else None
    options: dict[str, Any] = {"skip_unsupported": skip_unsupported, "search": searched, "validation": validation}
    options |= {"maximize": maximize, "minimize": minimize, "widen": widen, "confirm_on": confirm_on}
    with known_parts(settings.file, "dsgd.tune", settings.words):
        conduct(settings, options, out, workers, storage, dry_run, as_json)
