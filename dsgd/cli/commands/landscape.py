"""Arguments and help of `dsgd landscape` and `dsgd spectrum`."""

from pathlib import Path
from typing import Annotated

import typer

from dsgd.cli import completion, output
from dsgd.cli.commands.plot import Labels
from dsgd.cli.options import Data, Device, Json, Loss, Model, Plugin, folder_argument, local_path

Folders = Annotated[
    list[str],
    folder_argument(
        "RUN_DIR ... [key=value]...",
        "Folders of runs, sweeps or equivalences, which give the first seed of each setting. Settings select runs.",
    ),
]
Out = Annotated[
    Path, typer.Option("--out", metavar="FILE", callback=local_path, help="The figure: .pdf, .svg or .png.")
]
Step = Annotated[int | None, typer.Option(help="Use the snapshot of this step instead of the last.")]
Examples = Annotated[int, typer.Option(help="Number of training examples in the loss.")]
Twins = Annotated[
    str | None,
    typer.Option(metavar="A,B|none", help="Twins to draw. By default all; of an equivalence, fair and SAM twin."),
]
Width = Annotated[float | None, typer.Option("--width", metavar="INCHES", help="At most 6.75 by default.")]


def landscape(
    run_dir: Folders,
    out: Out,
    kind: Annotated[
        str,
        typer.Option(
            metavar="KIND",
            help="Kind of plane, from `dsgd list landscapes`.",
            autocompletion=completion.names_of("landscapes"),
        ),
    ] = "random",
    surface: Annotated[bool, typer.Option("--surface", help="Draw surfaces in place of contours.")] = False,
    step: Step = None,
    plugin: Plugin = None,
    reach: Annotated[
        float | None, typer.Option(help="Distance from each model; the default depends on the kind.")
    ] = None,
    points: Annotated[int, typer.Option(help="Number of points along each direction.")] = 31,
    examples: Examples = 1000,
    twins: Twins = None,
    width: Width = None,
    label: Labels = None,
    device: Device = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
) -> None:
    """Draw loss landscapes on shared levels and axes.

    Each finished run gives the training loss on a plane around its averaged model, and around its twins.
    """
    from dsgd.cli.results.landscape import Asked, draw_landscape

    asked = Asked(run_dir, out, step, twins, width, label or [], device, (model, data, loss))
    found, text = draw_landscape(asked, surface, kind=kind, points=points, reach=reach, examples=examples)
    output.show(found, text, as_json)


def spectrum(
    run_dir: Folders,
    out: Out,
    products: Annotated[int, typer.Option(help="Lanczos steps per probe; more resolve finer detail.")] = 64,
    probes: Annotated[int, typer.Option(help="Number of random vectors; more reduce the noise.")] = 2,
    examples: Examples = 1000,
    step: Step = None,
    twins: Twins = None,
    width: Width = None,
    label: Labels = None,
    device: Device = None,
    plugin: Plugin = None,
    as_json: Json = False,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
) -> None:
    """Draw the spectral density of the Hessian.

    Each finished run gives the distribution of the eigenvalues at its averaged model and at its twins, by stochastic
    Lanczos quadrature. For the spectrum of a graph, see dsgd topology show.
    """
    from dsgd.cli.results.landscape import Asked, draw_spectrum

    asked = Asked(run_dir, out, step, twins, width, label or [], device, (model, data, loss))
    found, text = draw_spectrum(asked, products=products, probes=probes, examples=examples)
    output.show(found, text, as_json)
