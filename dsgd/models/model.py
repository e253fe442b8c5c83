"""The interface that every model implements: `build` creates a torch module."""

from __future__ import annotations

from dataclasses import dataclass, fields, is_dataclass
from typing import TYPE_CHECKING, Any, Protocol

from dsgd.declarations import declared

if TYPE_CHECKING:
    from torch import nn

    from dsgd.ensemble.modules.state import ModuleState


class Model(Protocol):
    """A model: a frozen dataclass that builds a torch module; its fields are parameters.

    A model of your own may build any module: each run checks it against a plain PyTorch loop. dsgd's built-in models
    are not checked, so their modules must be deterministic, change nothing in place, and treat examples separately. The
    only exceptions are the layers of `dsgd.ensemble.kernels.batch_norm` and
    `dsgd.ensemble.kernels.simplified_batch_norm`.

    `ModelTraits` and `StartTraits` list what a model may declare besides, `ModuleTraits` what its module may.
    """

    @property
    def smooth(self) -> bool:
        """Return True if the loss is C^4 in the parameters."""
        ...

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a float32 module.

        The initial weights come from torch's generator, which the caller seeds.

        Args:
            shape: The shape of one input, without the batch.
            classes: The number of outputs, the `outputs` of a `DataSet`.
        """
        ...


@dataclass(frozen=True)
class ModelTraits:
    """The optional attributes of a model, with their defaults.

    Args:
        criterion: "output" for a model whose output is itself the loss.
        reads_tokens: False for a model that would mistake token ids (`DataSet.tokens`) for numeric features. dsgd does
            not train such a model on tokens.
        least_batch_size: The smallest mini-batch that the model can use; 2 with batch normalisation.

    Internal:
        of_user: True for a model of dsgd that wraps a user's module. All such modules are checked before a run.
        original: The user's module with its state, if `build` returns copies of it.
    """

    criterion: str | None = None
    reads_tokens: bool = True
    least_batch_size: int = 1
    of_user: bool = False
    original: ModuleState | None = None


@dataclass(frozen=True)
class StartTraits:
    """The optional attributes of a model that comes with its weights, so that replicas cannot draw their own.

    Only a run with `starts="own"` reads them, because a property of such a name may load or build a whole model.

    Args:
        weights: The path of the initial weights.
        module: The module, with the weights that it has.
    """

    weights: str | None = None
    module: nn.Module | None = None


def is_users(model: Model) -> bool:
    """True unless dsgd has written all of the model's module."""
    inner: list[Any] = [getattr(model, f.name) for f in fields(model)] if is_dataclass(model) else []
    ours = type(model).__module__.startswith("dsgd.") and not declared(ModelTraits, model).of_user
    return not ours or any(is_users(part) for part in inner if "build" in dir(part))
