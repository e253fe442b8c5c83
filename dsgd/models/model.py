"""The interface that every model implements: `build` creates a torch module."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from torch import nn


class Model(Protocol):
    """A model: a frozen dataclass that builds a torch module; its fields are parameters.

    The module must be deterministic, change nothing in place, and treat examples separately. There are two exceptions.
    `dsgd.ensemble.kernels.batch_norm` stores its running statistics beside the parameters, and
    `dsgd.ensemble.kernels.simplified_batch_norm` normalises by all training inputs. A torch module of your own needs
    none of this: pass it to `dsgd.Run`.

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
        reads_tokens: False for a model that would take tokens (`DataSet.tokens`) for numbers.
        least_batch_size: The smallest mini-batch that the model can use; 2 with batch normalisation.
    """

    criterion: str | None = None
    reads_tokens: bool = True
    least_batch_size: int = 1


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
