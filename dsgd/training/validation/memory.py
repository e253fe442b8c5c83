"""Estimate the memory that a run needs, before it allocates any."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.ensemble.modules import tensors
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import ConfigError, InputError
from dsgd.gossip.strategies import Once
from dsgd.gradients import Plain, WeightDiversity
from dsgd.training.recipe.optimizers import Sgd
from dsgd.training.run import FULL
from dsgd.training.settings.twins import OwnSpread, Rotated, gradient_of, is_fair
from dsgd.training.task import module_for
from topologies.arguments import about

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn

    from dsgd.training.run import Run

ENSEMBLES = 5  # at once, beside the memories: replicas, gradients, updates, and temporaries of the evaluation
MODELS = 4  # in place of the fifth ensemble: the module, the mean model, and temporaries of their size
MEMORIES = 3  # of each at once: a step keeps the old one until the new one is complete, and computes in a third
MOST_NUMBERS = 2**56  # the limit up to which torch can count the bytes


def weightless(run: Run) -> nn.Module:
    """Build the run's model without memory for its parameters. Raise ValueError naming the model if that fails."""
    import torch

    data = run.task.data.load()
    with about("model"), torch.device("meta"), filtered_warnings("ignore"):  # weights read from a file are discarded
        try:
            return module_for(run.model, data)
        except RuntimeError as error:
            if "overflow" not in str(error):  # the size exceeds what torch can count in bytes
                raise
            raise InputError(" ".join(str(error).split("\n")[0].split())) from None


def layout_of(run: Run) -> Layout:
    """Return names and shapes of one replica's parameters without allocating them."""
    module = weightless(run)
    start_training(module)  # which may freeze layers
    return tensors.layout_of(tensors.trained(module))


def needed(run: Run, replicas: int = 0, layout: Layout | None = None) -> int:
    """Estimate the bytes that a run needs: parameters and memories of replicas and twins, data, and mini-batches.

    It does not count SAM's second gradient, about one ensemble, nor temporaries of AdamW and LAMB, several ensembles.

    Args:
        run: The run.
        replicas: The number of replicas on the device; 0 means all.
        layout: That of the model's parameters, if it has been built.

    Raises:
        ValueError: A part does not fit the model; the message names it.
    """
    import torch

    dtype, data, layout = getattr(torch, run.dtype), run.task.data.load(), layout or layout_of(run)
    n = replicas or run.n
    if n * layout.d > MOST_NUMBERS:
        return ENSEMBLES * n * layout.d * dtype.itemsize
    p = Params(torch.empty(n, layout.d, dtype=dtype, device="meta"), layout)
    memories: list[Tensor] = []
    for name, part in (("gradient", run.gradient), ("optimizer", run.optimizer), ("algorithm", run.scheme)):
        with about(name):
            memories += part.init(p).values()
    inputs = sum(part.x.size for part in (data.train, data.test) if part.in_memory or run.batch_size == FULL)
    if run.batch_size != FULL:
        inputs += n * int(run.batch_size) * (data.train.x.size // max(1, len(data.train)))
    remembered = MEMORIES * sum(tensor.nbytes for tensor in memories)
    return (_models_held(run, n) * layout.d + inputs) * dtype.itemsize + remembered + _of_twins(run, p)


def _of_twins(run: Run, p: Params) -> int:
    """Return the bytes that twins add to the replicas `p`: their states, and the temporaries of one twin's step."""
    if not run.twins:
        return 0
    kept, models, temporaries = list["Tensor"](), 0, 0
    for twin in run.twins:
        # One that reads the replicas' spread gathers all n, in every worker, and takes their deviations.
        gathered = 2 * run.n if isinstance(twin, Rotated | OwnSpread | WeightDiversity) else 0
        if not is_fair(twin, run.fair_twins):
            kept += run.optimizer.init(p.row(0)).values()
            models, temporaries = models + 2, max(temporaries, 2 * p.rows + gathered)
            continue
        method = gradient_of(twin) or run.gradient
        twice = 2 if isinstance(twin, OwnSpread) else 1  # it has deviations, and a second gradient
        kept += [*method.init(p).values()] * twice + [*run.optimizer.init(p).values(), *run.scheme.init(p).values()]
        models, temporaries = models + 2 * twice * p.rows, max(temporaries, twice * p.rows + gathered)
    # States from before and after the step are held together.
    return (models + temporaries) * p.matrix[0].nbytes + 2 * sum(tensor.nbytes for tensor in kept)


def _models_held(run: Run, n: int) -> int:
    """Return the peak of n replicas without memories, in models.

    Plain SGD saves an ensemble if its algorithm writes the result of a step over the gradients.
    """
    plain = (run.gradient, run.optimizer, run.gossip, run.clip_norm) == (Plain(), Sgd(), Once(), 0)
    if plain and run.local_steps == 1 and run.algorithm_traits.spends_update:
        return min(ENSEMBLES * n, (ENSEMBLES - 1) * n + MODELS)
    return ENSEMBLES * n


def check_room(
    run: Run, there: int | None, device: torch.device, replicas: int = 0, layout: Layout | None = None
) -> None:
    """Raise ConfigError if so many replicas of a run need more than the bytes that are `there` on a device."""
    if there is None or (size := needed(run, replicas, layout)) <= there:
        return
    has = f"{there / 1e9:,.1f} GB{f' on {device}' if device.type == 'cuda' else ''}"
    what = f"{replicas} of {run.n} replicas" if 0 < replicas < run.n else "this run"
    smaller = "n or model" if run.dtype == "float32" else "n or model, or dtype=float32"
    raise ConfigError(f"memory: got {has}; expected about {size / 1e9:,.1f} GB for {what}: take a smaller {smaller}")
