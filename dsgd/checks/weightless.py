"""Build a run's model without memory for its weights, and check that the other parts accept its layout."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dsgd.algorithms.algorithm import initial_memory
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.modules import tensors
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError
from dsgd.learning_task.task import module_for
from dsgd.models.own import sharing
from topologies.arguments import about

if TYPE_CHECKING:
    from torch import nn

    from dsgd.settings.spec import RunSpec

MOST_NUMBERS = 2**56  # the limit up to which torch can count the bytes


def weightless(run: RunSpec) -> nn.Module:
    """Build the run's model, if possible on the meta device. Raise ValueError naming the model if that fails."""
    import torch

    data = run.task.data.load()
    with about("model"), filtered_warnings("ignore"):  # weights read from a file are discarded
        try:
            with torch.device("meta"), _without_draws():
                return module_for(sharing(run.model), data)
        except Exception as error:
            if isinstance(error, RuntimeError) and "overflow" in str(error):  # more bytes than torch can count
                raise InputError(" ".join(str(error).split("\n")[0].split())) from None
            if "meta" not in str(error).lower():
                raise
        # Some functions need real tensors: those that read the weights they have drawn, and `from_pretrained`.
        with drawing(0, torch.device("cpu")):
            return module_for(sharing(run.model), data)


def _without_draws() -> Any:
    """Return a mode that skips the initialisation of meta tensors, for which torch would import sympy."""
    from torch.nn import init
    from torch.overrides import TorchFunctionMode

    class WithoutDraws(TorchFunctionMode):
        def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            kwargs = kwargs or {}
            if func in (init.kaiming_uniform_, init.uniform_, init.normal_) and kwargs["tensor"].is_meta:
                return kwargs["tensor"]
            return func(*args, **kwargs)

    return WithoutDraws()


def layout_of(run: RunSpec) -> Layout:
    """Return names and shapes of one replica's parameters without allocating them."""
    module = weightless(run)
    start_training(module)  # which may freeze layers
    return tensors.layout_of(tensors.trained(module))


def check_layout(run: RunSpec, layout: Layout) -> None:
    """Raise ValueError, naming the part, if one cannot begin its memory for replicas of this layout."""
    import torch

    if run.n * layout.d > MOST_NUMBERS:
        return
    p = Params(torch.empty(run.n, layout.d, dtype=getattr(torch, run.dtype), device="meta"), layout)
    for name, part in (("gradient", run.gradient), ("optimizer", run.optimizer)):
        with about(name):
            part.init(p)
    with about("algorithm"):
        initial_memory(run.scheme, p, run.n)
