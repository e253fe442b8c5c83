"""Arguments and help of `dsgd doctor`."""

from typing import Annotated

import typer

from dsgd.cli import output
from dsgd.cli.options import (
    Data,
    Json,
    Loss,
    Model,
)


def doctor(
    settings: Annotated[
        list[str] | None,
        typer.Argument(metavar="[key=value]...", help="Settings for the checks of your model, such as batch_size=64."),
    ] = None,
    as_json: Json = False,
    gpu: Annotated[bool, typer.Option("--gpu", help="Test the GPUs with small runs, for some minutes.")] = False,
    ray: Annotated[bool, typer.Option("--ray", help="Test them in Ray's actors too.")] = False,
    address: Annotated[
        str | None, typer.Option(metavar="HOST:PORT", help="A running Ray cluster to test, instead of a new one here.")
    ] = None,
    only: Annotated[
        list[str] | None, typer.Option(metavar="CHECK", help="Run only this check of --gpu; may be repeated.")
    ] = None,
    patience: Annotated[float, typer.Option(help="Multiply the time limits of the checks, on a slow machine.")] = 1.0,
    model: Model = None,
    data: Data = None,
    loss: Loss = None,
) -> int:
    """Check versions, devices and data sets on this machine.

    With --gpu, compare small runs on the GPUs with plain PyTorch on the CPU. The exit status is 1 if a check fails.
    With --model, --data or settings, also test your run and a short equivalence of it.
    """
    own = bool(settings) or (model, data, loss) != (None, None, None)
    if gpu or ray or address or only or own:
        from dsgd.cli.info.gpu_doctor import examined, user_code

        code = user_code(settings or [], model, data, loss) if own else None
        return examined(only or [], address or ("local" if ray else None), patience, as_json, code)

    from dsgd.cli.info.doctor import checkup

    found = checkup()
    output.show(found, output.pairs(found), as_json)
    return 0
