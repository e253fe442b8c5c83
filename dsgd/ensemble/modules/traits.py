"""The optional attributes of a torch module."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class ModuleTraits:
    """The optional attributes of a torch module, with their defaults.

    Args:
        embedding_width: The width of the embeddings, in a module that takes token ids as the dataset stores them,
            without conversion to integers. The module must also accept inputs with a further last axis, which holds
            each token's id and then `embedding_width` numbers of noise for its embedding (`Network.noise_shape`).
        capturable: True if dsgd may replay a CUDA graph instead of calling the module. A replay skips the module's
            Python code. By default that holds for a module made of the layers of torch and dsgd.
        channels_last: Use the channels-last memory format for convolutions, unless dsgd's check of the module finds
            that it changes the results. It is on by default, except on a GPU if the module has group normalization or
            the compute capability is below 8. It is always off in float64 on a CPU.
        stays_in_evaluation: The names of layers that are in evaluation mode on purpose while the module trains.
        changes_later: The names of buffers, frozen parameters, attributes or whole layers that training changes, but
            not in its first two steps, so that dsgd's check of the module before the run cannot detect the change.
    """

    embedding_width: int | None = None
    capturable: bool | None = None
    channels_last: bool | None = None
    stays_in_evaluation: Sequence[str] = ()
    changes_later: Sequence[str] = ()
