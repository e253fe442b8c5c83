"""Arguments and help of `dsgd probe`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.options import (
    Data,
    Device,
    Json,
    Loss,
    Model,
    Plugin,
    folder_argument,
)
from dsgd.cli.plugins import load_code


def probe(
    run_dir: Annotated[Path, folder_argument("RUN_DIR", "Folder of a finished run.")],
    probe_size: Annotated[int, typer.Option(help="Number of training examples in the loss.")] = 512,
    step: Annotated[int | None, typer.Option(help="Use the snapshot of this step instead of the last.")] = None,
    orders: Annotated[
        bool,
        typer.Option(help="Fit the orders in the consensus distance. --no-orders needs about 1 % of the gradients."),
    ] = True,
    pairs: Annotated[
        int | None, typer.Option(help="Pairs of random points for a non-smooth loss; with the orders 256 by default.")
    ] = None,
    own_shards: Annotated[
        bool, typer.Option("--own-shards", help="Compute each replica's gradient on its shard, if it has one.")
    ] = False,
    shrink: Annotated[
        bool,
        typer.Option("--shrink", help="Also divide the deviations by 2, 4 and 16. Implies --no-orders."),
    ] = False,
    device: Device = None,
    plugin: Plugin = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
) -> None:
    """Compare D-SGD with average-direction SAM.

    Measure the gradients at the saved replicas of a finished run. With --shrink, `share` is the fraction explained.
    """
    from dsgd.cli.results.probe import probe_folder

    load_code(model, data, loss, run_dir)
    found = probe_folder(run_dir, probe_size, step, orders, pairs, own_shards, shrink, device)
    brief = {name: value for name, value in found.items() if name not in ("scales", "curves") and value != ""}
    brief = {name: value for name, value in brief.items() if value is not None or not name.endswith(("_lo", "_hi"))}
    output.show(found, output.pairs(brief), as_json)
