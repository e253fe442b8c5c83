"""Augment the mini-batches of all replicas at once, on their device: crop, flip, cutout, mixup, or a function.

Draws are keyed by seed, step, replica and the augmentation's place in the list. So every backend and a resumed run see
the same images, and so do both passes of a SAM step.
"""

from __future__ import annotations

import warnings
from bdb import BdbQuit
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, Protocol

import numpy as np

from dsgd.data_arrays.examples import DataSet
from dsgd.ensemble.kernels.criteria import BINARY, REGRESSIONS
from dsgd.ensemble.kernels.draws import own_draws
from dsgd.ensemble.rng import Row, generator, stream_key
from dsgd.ensemble.transfers import to_device
from dsgd.errors import InputError, KnobError, bad_value, check_least
from dsgd.introspection.user_frames import mark_node

if TYPE_CHECKING:
    import numpy.typing as npt
    from torch import Tensor

MOVE_BOTH = "transform input and label together in your Dataset"


@dataclass(frozen=True)
class Draws:
    """The random numbers of one augmentation in one step, and the data set that it augments."""

    data: DataSet
    rows: Sequence[Row]
    step: int
    place: int
    shuffled: bool = True  # False if the first training images may not stand for all

    @property
    def black(self) -> list[float]:
        """Return the lowest value of each channel in a sample of the training images."""
        return self.data.black if self.shuffled else self.data._sampled_black

    def each(self, draw: Callable[[np.random.Generator], npt.ArrayLike], like: Tensor) -> Tensor:
        """Call `draw` with each replica's generator, and return the results (rows, ...) on the device of `like`."""

        drawn = [draw(generator(seed, "augment", self.place, self.step, replica)) for seed, replica in self.rows]
        return to_device(np.stack(drawn), like.device)


class Augmentation(Protocol):
    """A random change of training examples: a frozen dataclass whose fields are its parameters.

    `AugmentationTraits` lists what an augmentation may declare besides.
    """

    def apply(self, x: Tensor, y: Tensor, draws: Draws) -> tuple[Tensor, Tensor]:
        """Return new inputs (rows, B, ...) and labels (rows, B, ...)."""


@dataclass(frozen=True)
class AugmentationTraits:
    """The optional attributes of an augmentation, with their defaults.

    Args:
        check: A method `(data)` that raises ValueError for a data set that it cannot augment, before the run starts.
        softens: Classes become probabilities (rows, B, classes).
    """

    check: Callable[[DataSet], None] | None = None
    softens: bool = False


@dataclass(frozen=True)
class Crop:
    """Pad each image on all sides, and cut out one of the old size at a random place.

    - `padding`: the pixels added on each side
    - `fill`: black, each channel's lowest value, as where images are cropped before they are standardised; or zero
    """

    padding: int = 4
    fill: Literal["black", "zero"] = "black"

    def __post_init__(self) -> None:
        check_least(self, padding=0)
        if self.fill not in ("black", "zero"):
            raise bad_value("fill", self.fill, "one of black, zero")

    def check(self, data: DataSet) -> None:
        """Refuse other data than images, and a padding that could leave nothing of one."""
        _refuse_dense_labels(data)
        if self.padding >= (side := _shorter_side(data)):
            raise bad_value("padding", self.padding, f"less than the images' {side} pixels")

    def apply(self, x: Tensor, y: Tensor, draws: Draws) -> tuple[Tensor, Tensor]:
        import torch

        (rows, B, channels, height, width), pad = x.shape, self.padding
        top, left = draws.each(lambda stream: stream.integers(2 * pad + 1, size=(B, 2)), x).flatten(0, 1).T
        padded = x.new_empty(rows * B, channels, height + 2 * pad, width + 2 * pad)
        for channel in range(channels):
            padded[:, channel] = draws.black[channel] if self.fill == "black" else 0.0
        padded[..., pad : pad + height, pad : pad + width] = x.flatten(0, 1)
        windows = padded.unfold(2, height, 1).unfold(3, width, 1)
        return windows[torch.arange(rows * B, device=x.device), :, top, left].reshape(x.shape), y


@dataclass(frozen=True)
class Flip:
    """Mirror images from left to right at random.

    - `probability`: of mirroring an image
    """

    probability: float = 0.5

    def __post_init__(self) -> None:
        if not 0 <= self.probability <= 1:
            raise bad_value("probability", self.probability, "a number in [0, 1]")

    def check(self, data: DataSet) -> None:
        """Refuse other data than images."""
        _shorter_side(data)
        _refuse_dense_labels(data)

    def apply(self, x: Tensor, y: Tensor, draws: Draws) -> tuple[Tensor, Tensor]:
        mirrored = draws.each(lambda stream: stream.random((x.shape[1], 1, 1, 1)) < self.probability, x)
        return x.flip(-1).where(mirrored, x), y


@dataclass(frozen=True)
class Cutout:
    """Set a square around a random pixel of each image to 0: DeVries & Taylor 2017, arXiv 1708.04552.

    - `size`: the square's side in pixels; it may reach over the border
    """

    size: int = 8

    def __post_init__(self) -> None:
        check_least(self, size=1)

    def check(self, data: DataSet) -> None:
        """Refuse other data than images, and a square that is larger than they are."""
        if self.size > (side := _shorter_side(data)):
            raise bad_value("size", self.size, f"at most the images' {side} pixels")

    def apply(self, x: Tensor, y: Tensor, draws: Draws) -> tuple[Tensor, Tensor]:
        import torch

        _, B, _, height, width = x.shape
        corner = draws.each(lambda stream: stream.integers((height, width), size=(B, 1, 1, 1, 2)), x) - self.size // 2
        down = torch.arange(height, device=x.device)[:, None] - corner[..., 0]
        right = torch.arange(width, device=x.device) - corner[..., 1]
        return x.masked_fill((down >= 0) & (down < self.size) & (right >= 0) & (right < self.size), 0), y


@dataclass(frozen=True)
class Mixup:
    """Blend each example and its label with another of the mini-batch: Zhang et al. 2018, arXiv 1710.09412.

    - `alpha`: each replica draws one share a step from Beta(alpha, alpha)
    """

    alpha: float = 0.2

    softens = True

    def __post_init__(self) -> None:
        if not 0 < self.alpha < float("inf"):
            raise bad_value("alpha", self.alpha, "a number greater than 0 and finite")

    def check(self, data: DataSet) -> None:
        """Refuse inputs and labels that have no blend."""
        if data.tokens or any(argument.kind != "float" for argument in data.arguments):
            raise InputError("got mixup for tokens; expected inputs that are numbers")
        if data.targets == "positions" or data.criterion not in ("cross_entropy", BINARY, *REGRESSIONS):
            raise InputError("got mixup for labels that cannot be blended; expected classes, soft labels or numbers")

    def apply(self, x: Tensor, y: Tensor, draws: Draws) -> tuple[Tensor, Tensor]:
        from torch.nn.functional import one_hot

        rows, B = y.shape[:2]
        drawn = draws.each(lambda stream: [stream.beta(self.alpha, self.alpha), *stream.permutation(B)], x)
        share, partner = drawn[:, :1, None].to(x.dtype), drawn[:, 1:, None].long()

        def blended(own: Tensor) -> Tensor:
            flat = own.reshape(rows, B, -1).to(x.dtype)
            return flat.take_along_dim(partner, dim=1).lerp(flat, share).view(own.shape)

        return blended(x), blended(y if y.is_floating_point() else one_hot(y, draws.data.classes))


@dataclass(frozen=True)
class Transform:
    """A function of one input, such as a transform of torchvision. `dsgd.Run` makes it of the function.

    It may draw from the generators of torch, NumPy and Python, which are seeded for each replica and step.
    """

    of: str
    sha256: str
    function: Callable[[Any], Any] = field(repr=False, compare=False)

    def check(self, data: DataSet) -> None:
        """Warn if labels are images, which a function of the input cannot move along."""
        if data.label_shape:
            warnings.warn(f"augment: {self.of} changes inputs only; if it moves pixels, {MOVE_BOTH}", stacklevel=2)

    def apply(self, x: Tensor, y: Tensor, draws: Draws) -> tuple[Tensor, Tensor]:
        import torch

        found = []
        with own_draws(x.device) as seeded:
            for (seed, replica), inputs in zip(draws.rows, x, strict=True):
                seeded(stream_key(seed, "augment", draws.place, draws.step, replica))
                try:
                    found += [self._of_one(one) for one in inputs]
                except KnobError as error:
                    mark_node(error, seed, replica)
                    raise
        return torch.stack(found).to(x).view(x.shape), y

    def _of_one(self, x: Tensor) -> Tensor:
        import torch

        wanted = f"a function from one input, a tensor of shape {tuple(x.shape)}, to another of that shape"
        try:
            found = torch.as_tensor(self.function(x))
        except BdbQuit:
            raise
        except Exception as error:
            raise KnobError("augment", f"got {self.of}, which fails ({error}); expected {wanted}") from error
        if found.shape != x.shape:
            raise KnobError("augment", f"got {self.of} with results of shape {tuple(found.shape)}; expected {wanted}")
        return found


def _refuse_dense_labels(data: DataSet) -> None:
    if data.label_shape:
        got = f"labels of shape {data.label_shape}, which would not move with the pixels"
        raise InputError(f"got {got}; expected one label per image, or {MOVE_BOTH}")


def _shorter_side(data: DataSet) -> int:
    """Return the images' height or width, whichever is less. Raise InputError for other data."""
    if len(data.train.shape) != 3:
        raise InputError(f"got inputs of shape {data.train.shape}; expected images, (channels, height, width)")
    return min(data.train.shape[1:])


AUGMENTATIONS: dict[str, type[Augmentation]] = {"crop": Crop, "flip": Flip, "cutout": Cutout, "mixup": Mixup}
