"""Pad two data sets of tokenised texts to one length. Each was padded to its own longest text when it was read."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.conversion.padding import NO_ID
from dsgd.data_arrays.conversion.token_labels import DECODER_IDS
from dsgd.data_arrays.examples import DataSet, Examples
from dsgd.ensemble.kernels.arguments import IDS, MASK
from dsgd.ensemble.kernels.criteria import IGNORED


def widened(data: DataSet, other: DataSet) -> DataSet:
    """Return `data` with texts as long as those of `other` at least; as it is if nothing would mark the padding."""
    names = [argument.name for argument in data.arguments]
    alike = names == [argument.name for argument in other.arguments] and data.targets == other.targets
    alike &= all(one.train.in_memory and one.test.in_memory for one in (data, other))
    if not alike or (data.arguments, data.test.shape) == (other.arguments, other.test.shape):
        return data
    if IDS in names and MASK in names:
        pad_id = next((found for one in (data, other) if (found := _pad_id(one)) is not None), None)
        data = replace(data, open_padding=data.open_padding or other.open_padding or pad_id is None)
        # What has a number for each token grows; an image beside the text does not.
        tokens, decoders = data.arguments[names.index(IDS)].shape, ("labels", DECODER_IDS, "decoder_attention_mask")
        arguments = tuple(
            replace(own, shape=_larger(own.shape, its.shape))
            if own.shape[: len(tokens)] == tokens or own.name in decoders
            else own
            for own, its in zip(data.arguments, other.arguments, strict=True)
        )
        fills = {IDS: pad_id or 0, DECODER_IDS: pad_id or 0, "labels": IGNORED}

        def inputs(x: Array) -> Array:
            each = zip(_inputs(data, x), arguments, strict=True)
            blocks = [_filled(cells, one.shape, fills.get(one.name, 0)).reshape(len(x), -1) for cells, one in each]
            return np.concatenate(blocks, axis=1)

    # No token of a causal model sees the padding behind it.
    elif data.tokens and other.tokens and data.pad_id != NO_ID and (data.shifted or data.pad_id is not None):
        arguments = ()

        def inputs(x: Array) -> Array:
            return _filled(x, _larger(data.test.shape, other.test.shape), data.pad_id or 0)

    else:
        return data

    def padded(part: Examples) -> Examples:
        labels = _larger(part.y.shape[1:], other.test.y.shape[1:]) if data.targets == "positions" else part.y.shape[1:]
        return replace(part, x=inputs(part.x), y=_filled(part.y, labels, IGNORED))

    return replace(data, train=padded(data.train), test=padded(data.test), arguments=arguments)


def _inputs(data: DataSet, x: Array) -> list[Array]:
    """Return the inputs that stand side by side in the rows of x, each in its shape."""
    blocks = np.split(x, np.cumsum([np.prod(one.shape, dtype=int) for one in data.arguments])[:-1], axis=1)
    return [block.reshape(len(x), *one.shape) for block, one in zip(blocks, data.arguments, strict=True)]


def _pad_id(data: DataSet) -> int | None:
    """Return the id that the mask hides; None if it hides nothing."""
    for part in (data.train, data.test):
        named = {one.name: cells for one, cells in zip(data.arguments, _inputs(data, part.x), strict=True)}
        if len(hidden := named[IDS][named[MASK] == 0]):
            return int(hidden[-1])
    return None


def _larger(shape: tuple[int, ...], other: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(map(max, shape, other)) if len(shape) == len(other) else shape


def _filled(cells: Array, shape: tuple[int, ...], fill: int) -> Array:
    """Return cells (N, ...) that are filled up to (N, *shape) at the end of every axis."""
    missing = [(0, wanted - size) for wanted, size in zip(shape, cells.shape[1:], strict=True)]
    return np.pad(cells, [(0, 0), *missing], constant_values=fill)
