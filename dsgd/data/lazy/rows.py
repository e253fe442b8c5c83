"""The inputs of a data set that is read when needed, as `Examples.x`: indexing reads them as they are measured."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from dsgd.data.lazy.reader import Read, Reader, Request
from dsgd.data.lazy.workers import Workers
from dsgd.data_arrays.conversion.labels import Array
from dsgd.data_arrays.examples import Inputs
from dsgd.ensemble.resources import host_memory
from dsgd.errors import InputError

if TYPE_CHECKING:
    from dsgd.data.partition import Indices
    from dsgd.data.sampling import Weights
    from dsgd.ensemble.kernels.criteria import Targets

KEPT_BYTES = 2**28  # of the measured inputs of a split, which are the same each time
JOB = 32  # measured examples that a worker reads at once
WORTH_WORKERS = 4 * JOB  # examples


class _Kept(dict[int, Inputs]):
    """Measured inputs by row. Another process reads its own."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _Kept, ()


@dataclass(frozen=True, eq=False)
class Source:
    """All examples of a split, in the order of its `reader`.

    Args:
        reader: The data sets.
        one: The shape of an input.
        labels: The labels of the examples as they are measured.
        kind: Their kind.
        classes: The number of classes, or of numbers in a label.
        offered: True if the labels come from an attribute, so that each example that is read has to confirm its own.
        draws_labels: True if random transforms change the labels.
        weights: The examples' weights in mini-batches, if they have any.
        workers: The number of processes that read.
        shifts: True if the labels that are read are the input tokens, and a model learns the next ones.
    """

    reader: Reader
    one: tuple[int, ...]
    labels: Array
    kind: Targets
    classes: int
    offered: bool
    draws_labels: bool
    weights: Weights | None
    workers: int
    kept: _Kept = field(default_factory=_Kept, repr=False)
    shifts: bool = field(default=False, kw_only=True, metadata={"dsgd_digest": False})

    def confirm(self, rows: Indices, read: Array) -> None:
        """Raise InputError if examples were `read` with other labels than their data set offers."""
        if not self.offered:
            return
        if read.shape != rows.shape or (wrong := read != self.labels[rows]).any():
            first = int(wrong.argmax()) if read.shape == rows.shape else 0
            raise InputError(
                f"{self.reader.name_of(rows[first])}: got the label {read[first]}; expected "
                f"{self.labels[rows[first]]}, as the data set's targets, labels or samples say: mend or rename these, "
                "or say lazy=False in from_torch"
            )


@dataclass(frozen=True, eq=False)
class LazyRows:
    """Some `rows` of a source. It declares `InputTraits`. While `working`, its `workers` share the larger reads."""

    drawn: ClassVar[bool] = True  # also where no draw was seen: a transform may act on one example in a thousand

    source: Source = field(repr=False)
    rows: Indices
    workers: Workers | None = None

    @property
    def shape(self) -> tuple[int, ...]:
        return len(self), *self.source.one

    @property
    def size(self) -> int:
        return math.prod(self.shape)

    @property
    def weights(self) -> Weights | None:
        return None if self.source.weights is None else self.source.weights[self.rows]

    @property
    def softens(self) -> bool:
        return bool(self.source.reader.blended)

    @property
    def large(self) -> bool:
        return 4 * self.size > KEPT_BYTES

    @property
    def unrounded(self) -> LazyRows | None:
        if not self.source.reader.has_float64:
            return None
        reader = replace(self.source.reader, dtype="float64")
        return LazyRows(replace(self.source, reader=reader, kept=_Kept()), self.rows)

    def __len__(self) -> int:
        return len(self.rows)

    def subset(self, chosen: slice | Array) -> LazyRows:
        """Return some of the rows without reading them."""
        return replace(self, rows=self.rows[chosen])

    @contextmanager
    def working(self) -> Iterator[LazyRows]:
        """Yield these rows with the source's number of workers, which end with the block."""
        with closing(Workers(self.source.reader, self.source.workers)) as workers:
            yield replace(self, workers=workers)

    def __getitem__(self, chosen: slice | Array) -> Inputs:
        source, shaped = self.source, np.asarray(self.rows[chosen])
        rows, each = shaped.ravel(), np.dtype(source.reader.dtype).itemsize * math.prod(source.one)
        if len(rows) * each > KEPT_BYTES and len(rows) * each > (host_memory() or math.inf) / 2:
            raise InputError(
                f"{source.reader.parts[0].name}: got a metric, model or setting that takes {len(rows)} examples at "
                f"once, {len(rows) * each / 1e9:.3g} GB; expected what fits into half of the free memory: let it take "
                "fewer, or leave it out"
            )
        x: Inputs = np.empty((len(rows), *source.one), source.reader.dtype)
        known = np.array([row in source.kept for row in rows.tolist()], bool)
        for place in np.flatnonzero(known):
            x[place] = source.kept[rows[place]]
        missing, done = np.flatnonzero(~known), 0
        for inputs, labels in measured(source.reader, rows[missing], self.workers):
            places, done = missing[done : done + len(labels)], done + len(labels)
            source.confirm(rows[places], labels)
            x[places] = inputs.numpy()
            for place in places[: max(0, KEPT_BYTES // each - len(source.kept))]:
                source.kept[int(rows[place])] = x[place].copy()
        return x.reshape(*shaped.shape, *source.one)


def measured(reader: Reader, rows: Indices, workers: Workers | None) -> Iterator[Read]:
    """Yield the examples at `rows` as they are measured, a few at a time."""
    jobs = ([Request(rows[start : start + JOB])] for start in range(0, len(rows), JOB))
    shared = workers is not None and workers.count and len(rows) >= WORTH_WORKERS
    return workers.read(jobs) if workers and shared else map(reader.read, jobs)
