"""The optional attributes of a torch module."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class ModuleTraits:
    """The optional attributes of a torch module, with their defaults.

    Args:
        embedding_width: The width of the embeddings, in a module that reads tokens as they are stored. It accepts noise
            of this width after each token (`Network.noise_shape`).
        capturable: A CUDA graph can stand for the module, although it repeats none of its Python. By default that holds
            for a module made of the layers of torch and dsgd.
        channels_last: Convolutions have their channels last in memory, unless the check finds other numbers so. By
            default they have, except on a GPU beside group norms or below compute capability 8. In float64 on a CPU
            they never have.
        stays_in_evaluation: The names of layers that are in evaluation mode on purpose while the module trains.
        changes_later: The names of buffers, frozen parameters, attributes or whole layers that training changes, but
            not in its first two steps, so that no trial sees it.
    """

    embedding_width: int | None = None
    capturable: bool | None = None
    channels_last: bool | None = None
    stays_in_evaluation: Sequence[str] = ()
    changes_later: Sequence[str] = ()
