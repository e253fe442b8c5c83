"""Dropout and other noise for k replicas: drawn replica by replica as in a plain loop, and applied at once.

Torch fills a tensor in the order of its memory, and fused activations have another order than plain ones. So each draw
takes the `form` that it had in the survey of a plain pass. Other tensors have a first axis of length k or 1.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from dsgd.ensemble.kernels.draws import own_draws
from dsgd.ensemble.kernels.fusion.layers import Rule

SELU_ALPHA = 1.7580993408473766  # minus the value that alpha dropout gives to dropped units


class Streams:
    """The random numbers of the replicas of one pass.

    Args:
        seeds: The seed of each replica.
        device: The device of the replicas.
    """

    def __init__(self, seeds: Sequence[int], device: torch.device) -> None:
        self.seeds = seeds[:1] if len(set(seeds)) == 1 else seeds  # points around one replica share its masks
        self.device = device
        self._generators: dict[torch.device, list[torch.Generator]] = {}

    def draw(self, form: Tensor, fill: Rule, *ordered: Any, device: torch.device | None = None, **named: Any) -> Tensor:
        """Return for each replica a tensor like `form`, after `fill(tensor, ..., generator=...)`."""
        if not self.seeds:
            raise NotImplementedError("random numbers that the check did not see")
        if named.pop("generator", None) is not None:
            raise NotImplementedError("random numbers from a generator of the module")
        shape = len(self.seeds), *form.shape
        strides = form.numel(), *form.stride()
        noise = torch.empty_strided(shape, strides, dtype=form.dtype, device=device or self.device)
        if noise.device not in self._generators:
            self._generators[noise.device] = [torch.Generator(noise.device).manual_seed(seed) for seed in self.seeds]
        for own, generator in zip(noise.unbind(), self._generators[noise.device], strict=True):
            fill(own, *ordered, **named, generator=generator)
        return noise

    def mask(self, form: Tensor, p: float, inplace: bool = False) -> Tensor:
        """Return the factors of dropout: 0, or 1 / (1 - p)."""
        if p == 1:
            return torch.zeros(1, *form.shape, dtype=form.dtype, device=self.device)
        if self.device.type == "cpu" or inplace:
            return self.draw(form, Tensor.bernoulli_, 1 - p).div_(1 - p)
        with own_draws(self.device):
            return self.draw(form, _fill_gpu_mask, p)


def _fill_gpu_mask(mask: Tensor, p: float, generator: torch.Generator) -> None:
    """Draw by a GPU's own kernel for dropout, which has other numbers than `bernoulli_`, and takes no generator."""
    torch.cuda.set_rng_state(generator.get_state(), mask.device)
    mask.copy_(functional.dropout(torch.ones_like(mask), p))
    generator.set_state(torch.cuda.get_rng_state(mask.device))


def dense_form(shape: Sequence[int], dtype: torch.dtype | None) -> Tensor:
    """Return a contiguous tensor without memory."""
    return torch.empty(shape, dtype=dtype, device="meta")


def dropout(
    streams: Streams, form: Tensor, input: Tensor, p: float = 0.5, training: bool = True, inplace: bool = False
) -> Tensor:
    """Drop single numbers."""
    mask = streams.mask(form, p, inplace)
    return input.mul_(mask) if inplace else input * mask


def channel_dropout(
    axes: int, streams: Streams, form: Tensor, input: Tensor, p: float, training: bool, inplace: bool
) -> Tensor:
    """Drop whole channels. `dropout1d` and `dropout3d` take inputs of another rank for a single example."""
    kept = 2 if axes == 2 or form.dim() == axes + 2 else 1
    mask = streams.mask(_per_channel(form, kept), p, inplace=True)
    return input.mul_(mask) if inplace else input * mask


def alpha_dropout(
    channels: bool, streams: Streams, form: Tensor, input: Tensor, p: float, training: bool, inplace: bool
) -> Tensor:
    """Drop numbers or channels, and keep mean and variance (Klambauer et al. 2017, arXiv 1706.02515)."""
    kept = streams.draw(_per_channel(form, 2) if channels else form, Tensor.bernoulli_, 1 - p)
    scale = ((SELU_ALPHA**2 * p + 1) * (1 - p)) ** -0.5
    outputs = (input * kept + SELU_ALPHA * (kept - 1 + p)) * scale
    return input.copy_(outputs) if inplace else outputs


def _per_channel(form: Tensor, kept: int) -> Tensor:
    return dense_form((*form.shape[:kept], *[1] * (form.dim() - kept)), form.dtype)


def fill_in_place(fill: Rule, streams: Streams, form: Tensor, input: Tensor, *ordered: Any, **named: Any) -> Tensor:
    """Overwrite a tensor with noise, as stochastic depth does."""
    if any(isinstance(one, Tensor) for one in (*ordered, *named.values())):
        raise NotImplementedError("random numbers whose distribution is a tensor")
    return input.copy_(streams.draw(form, fill, *ordered, device=input.device, **named))


def noise_like(fill: Rule, streams: Streams, form: Tensor, input: Tensor) -> Tensor:
    """Return `rand_like` or `randn_like`."""
    return streams.draw(form, fill, device=input.device)


def new_noise(fill: Rule, streams: Streams, *size: Any, **options: Any) -> Tensor:
    """Return `rand` or `randn`."""
    form = torch.empty(*size, **options)
    return streams.draw(form, fill, device=form.device)


def draws(function: Callable[..., Any], options: dict[str, Any]) -> bool:
    """True if this call of a function is one for `NOISES`. Dropout passes its options by name."""
    if function in DROPOUTS:
        return bool(options["training"] and options["p"])
    return function in NOISES


DROPOUTS: dict[Rule, Rule] = {
    functional.dropout: dropout,
    functional.dropout1d: partial(channel_dropout, 1),
    functional.dropout2d: partial(channel_dropout, 2),
    functional.dropout3d: partial(channel_dropout, 3),
    functional.alpha_dropout: partial(alpha_dropout, False),
    functional.feature_alpha_dropout: partial(alpha_dropout, True),
}
NOISES: dict[Rule, Rule] = {
    **DROPOUTS,
    **{fill: partial(fill_in_place, fill) for fill in (Tensor.bernoulli_, Tensor.normal_, Tensor.uniform_)},
    torch.rand_like: partial(noise_like, Tensor.uniform_),
    torch.randn_like: partial(noise_like, Tensor.normal_),
}
FACTORIES: dict[Rule, Rule] = {
    torch.rand: partial(new_noise, Tensor.uniform_),
    torch.randn: partial(new_noise, Tensor.normal_),
}
