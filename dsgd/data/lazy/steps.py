"""The mini-batches of a data set that is read when needed, each drawn under the key of its seed, replica and step."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING

import numpy as np

from dsgd.data.lazy.reader import Read, Request
from dsgd.data.lazy.rows import LazyRows
from dsgd.data.lazy.workers import Workers
from dsgd.data.sampling import PoissonSampler, Sampler
from dsgd.data_arrays.conversion.labels import Array, converted
from dsgd.data_arrays.conversion.token_labels import shifted_left
from dsgd.ensemble.rng import stream_key
from dsgd.errors import InputError, KnobError

if TYPE_CHECKING:
    from torch import Tensor


@dataclass
class _Stream:
    """The mini-batches that workers read for some replicas; the next ones are those of `step`."""

    replicas: tuple[int, ...]
    step: int
    reads: Iterator[Read]


class Steps:
    """The mini-batches of one run. A step is read once, however many twins and passes ask for it.

    Args:
        inputs: The run's training inputs.
        y: Its training labels, which a data set around the user's may have changed.
        sampler: Its sampler.
    """

    def __init__(self, inputs: LazyRows, y: Array, sampler: Sampler) -> None:
        self.source, self.rows, self.y, self.sampler = inputs.source, inputs.rows, y, sampler
        self._relabelled = not np.array_equal(y.astype(self.source.labels.dtype), self.source.labels[self.rows])
        if self._relabelled and self.source.draws_labels:
            got = "other labels for a data set whose transform or collator draws them"
            raise KnobError("task", f"got {got}; expected one of the two: blend labels by the run's augment")
        self._workers: Workers | None = None
        self._stream: _Stream | None = None
        self._wanted, self._stop, self._step = dict[int, None](), 0, -1
        self._together: dict[tuple[int, ...], tuple[Tensor, Array]] = {}
        self._each: dict[int, tuple[Tensor, Array]] = {}

    @contextmanager
    def ahead(self, replicas: Sequence[int], stop: int) -> Iterator[None]:
        """Let workers read ahead for these replicas, from the first step that is asked for up to `stop`."""
        with closing(Workers(self.source.reader, self.source.workers)) as workers:
            self._workers, self._wanted, self._stop = workers if workers.count else None, dict.fromkeys(replicas), stop
            try:
                yield
            finally:
                self._workers, self._stream, self._together, self._each = None, None, {}, {}

    def of(self, replicas: tuple[int, ...], step: int) -> tuple[Tensor, Array]:
        """Return inputs (replicas, B, ...) and labels (replicas, B, ...) on the host; do not write into them.

        A smaller mini-batch is repeated up to the size of the largest, as the sampler's indices are.
        """
        import torch

        if step != self._step:
            self._step, self._together, self._each = step, {}, {}
            self._take_from_workers(step)
        if missing := tuple(replica for replica in replicas if replica not in self._each):
            self._wanted |= dict.fromkeys(missing)  # twins take the examples of other workers' replicas in every step
            self._keep(missing, self.source.reader.read(self._requests(self.sampler, missing, step)))
        if replicas in self._together:
            return self._together[replicas]
        size = max(len(self._each[replica][1]) for replica in replicas)
        each = [(x, y, np.arange(size) % len(y)) for x, y in map(self._each.__getitem__, replicas)]
        return torch.stack([x[places] for x, _, places in each]), np.stack([y[places] for _, y, places in each])

    def _take_from_workers(self, step: int) -> None:
        stream, replicas = self._stream, tuple(self._wanted)
        if not self._workers or step >= self._stop or (stream and step < stream.step):
            return
        if not stream or (stream.replicas, stream.step) != (replicas, step):
            sampler = replace(self.sampler)  # with a table of its own, as it is some steps ahead
            jobs = (self._requests(sampler, replicas, later) for later in range(step, self._stop))
            stream = self._stream = _Stream(replicas, step, self._workers.read(jobs))
        stream.step += 1
        self._keep(replicas, next(stream.reads))

    def _requests(self, sampler: Sampler, replicas: Sequence[int], step: int) -> list[Request]:
        seed = sampler.seed
        if isinstance(sampler, PoissonSampler):  # one by one, so that no collator or batched transform mixes examples
            each = ((j, k, i) for j in replicas for k, i in enumerate(sampler.indices_of(j, step)))
            return [Request(self.rows[[i]], stream_key(seed, "transforms", j, step, k), (seed, j)) for j, k, i in each]
        return [
            Request(self.rows[sampler.indices_of(j, step)], stream_key(seed, "transforms", j, step), (seed, j))
            for j in replicas
        ]

    def _keep(self, replicas: tuple[int, ...], read: Read) -> None:
        """Divide what was read for the current step among the replicas."""
        indices = [self.sampler.indices_of(j, self._step) for j in replicas]
        places, sizes = np.concatenate(indices), [*map(len, indices)]
        x, y = read[0], self._labels(places, read[1])
        for j, (start, stop) in zip(replicas, pairwise(accumulate(sizes, initial=0)), strict=True):
            self._each[j] = x[start:stop], y[start:stop]
        if len({*sizes}) == 1:
            shape = len(replicas), sizes[0]
            self._together[replicas] = x.view(*shape, *x.shape[1:]), y.reshape(*shape, *y.shape[1:])

    def _labels(self, places: Array, read: Array) -> Array:
        """Return the labels of the examples at these places: those that were `read`, since transforms may draw them."""
        source, at = self.source, f"{self.source.reader.parts[0].name}, step {self._step}, place"
        if source.reader.blended:
            return converted(read, "soft", at, np.empty((0, source.classes)))
        source.confirm(self.rows[places], read)
        if source.offered or self._relabelled:
            return self.y[places]
        y = converted(read, source.kind, at, read, by_token=read.ndim > 2 or source.shifts)
        if source.shifts:
            y = shifted_left(y)
        if y.shape[1:] != self.y.shape[1:] or (y.dtype.kind == "i" and y.max() >= source.classes):
            first = int(y.reshape(len(y), -1).max(axis=1).argmax())
            wanted = f"one like those of the first pass, of {source.classes} classes: say classes="
            raise InputError(
                f"{source.reader.name_of(self.rows[places[first]])}: got the label {y[first]}; expected {wanted}"
            )
        wide = source.reader.dtype == "float64" and y.dtype.kind == "f"
        return read.reshape(y.shape).astype(np.float64) if wide else y
