"""The mini-batches of each step on the device: sampled, gathered and augmented."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import accumulate
from typing import TYPE_CHECKING, Any, cast

import numpy as np

from dsgd.data import Augmentation, DataSet, Draws, Examples, Sampler
from dsgd.data.lazy.rows import LazyRows
from dsgd.data.lazy.steps import Steps
from dsgd.data.sampling import PoissonSampler
from dsgd.data_arrays.examples import InputTraits
from dsgd.declarations import declared
from dsgd.ensemble.kernels.criteria import token_weights
from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.timesheet import Spending
from dsgd.ensemble.transfers import to_device
from dsgd.metrics import Split
from dsgd.metrics.numerics.unshuffled import UnshuffledSplit

if TYPE_CHECKING:
    import torch
    from torch import Tensor

    from dsgd.data_arrays.examples import Inputs

Augment = Callable[["Tensor", "Tensor", Sequence[int], int], tuple["Tensor", "Tensor"]]


def split_on(examples: Examples, device: torch.device, dtype: torch.dtype, shuffled: bool = True) -> Split:
    """Move examples to the device. Inputs and labels in a file stay there, and are read when they are indexed."""
    import torch

    examples = examples.in_float64() if dtype == torch.float64 else examples
    x = _Unread(examples.x, device, dtype)
    y = cast("Tensor", _Unread(examples.y, device, torch.int64))
    if examples.labels_in_memory:
        y = torch.from_numpy(examples.y).to(device)
    kind = Split if shuffled else UnshuffledSplit
    return kind(x[:] if examples.in_memory else cast("Tensor", x), y)


@dataclass(eq=False)
class _Unread:
    """Inputs or labels with `InputTraits`, which become a tensor on the device when indexed along the first axis."""

    inputs: Inputs
    device: torch.device
    dtype: torch.dtype

    @property
    def shape(self) -> tuple[int, ...]:
        return self.inputs.shape

    @property
    def is_cuda(self) -> bool:
        return self.device.type == "cuda"

    @property
    def large(self) -> bool:
        return declared(InputTraits, self.inputs).large

    def __len__(self) -> int:
        return len(self.inputs)

    def subset(self, chosen: Any) -> _Unread:
        unread = declared(InputTraits, self.inputs).subset
        assert unread
        return replace(self, inputs=unread(_on_host(chosen)))

    def __getitem__(self, chosen: Any) -> Tensor:
        import torch

        return torch.from_numpy(self.inputs[_on_host(chosen)]).to(self.device, self.dtype)


def _on_host(chosen: Any) -> Any:
    import torch

    return chosen.cpu().numpy() if isinstance(chosen, torch.Tensor) else chosen


@contextmanager
def reading_ahead(feed: Feed, splits: Iterable[Split | None], steps: int) -> Iterator[None]:
    """Give data that are read when needed their workers during the block, for a run of so many `steps`."""
    with ExitStack() as stack:
        if feed.lazy:
            stack.enter_context(feed.lazy.ahead(feed.rows, steps))
        for x in (cast("object", split.x) for split in splits if split):
            if isinstance(x, _Unread) and (rows := _lazy_rows(x)) is not None:
                stack.callback(setattr, x, "inputs", rows)
                x.inputs = cast("Inputs", stack.enter_context(rows.working()))
        yield


def _lazy_rows(x: object) -> LazyRows | None:
    inputs: object = x.inputs if isinstance(x, _Unread) else None
    return inputs if isinstance(inputs, LazyRows) else None


def augmenting(
    augmentations: Sequence[Augmentation], data: DataSet, seed: int, shuffled: bool = True
) -> Augment | None:
    """Return the function that augments the mini-batches of some replicas in a step; None if nothing is to do."""

    def augment(x: Tensor, y: Tensor, replicas: Sequence[int], step: int) -> tuple[Tensor, Tensor]:
        for place, augmentation in enumerate(augmentations):
            x, y = augmentation.apply(
                x, y, Draws(data, [(seed, replica) for replica in replicas], step, place, shuffled)
            )
        return x, y

    return augment if augmentations else None


class Feed:
    """The mini-batches of the replicas numbered `rows`, taken from training examples on the device.

    Examples that are read when needed come from `lazy` instead, which the feeds of one run share. A feed that `pads`
    fills smaller mini-batches up to the batch size with their own examples, at weight zero.
    """

    def __init__(
        self,
        network: Network,
        x: Tensor,
        y: Tensor,
        sampler: Sampler,
        rows: tuple[int, ...],
        augment: Augment | None = None,
        lazy: Steps | None = None,
        pads: bool = False,
    ) -> None:
        self.network, self.x, self.y = network, x, y
        self.sampler, self.rows, self.augment = sampler, rows, augment
        if lazy is None and (unread := _lazy_rows(x)) is not None:
            lazy = Steps(unread, y.cpu().numpy(), sampler)
        self.lazy = lazy
        self.pads = pads
        self.size = max(map(self.width_of, rows))
        self._latest: tuple[int, Tensor] | None = None
        self._once = False
        self._steps: Sequence[int] = ()  # each row's own
        self._columns: dict[int, tuple[int, np.ndarray]] = {}  # by replica, a chunk and its indices (steps, B)

    def of(self, rows: Iterable[int]) -> Feed:
        """Return the mini-batches of other replicas of the same run."""
        return Feed(self.network, self.x, self.y, self.sampler, tuple(rows), self.augment, self.lazy, self.pads)

    def padded(self) -> Feed:
        """Return the same mini-batches, padded to the batch size."""
        return Feed(self.network, self.x, self.y, self.sampler, self.rows, self.augment, pads=True)

    def width_of(self, replica: int) -> int:
        """Return the size of a replica's mini-batches with their padding."""
        return self.sampler.batch_size if self.pads else self.sampler.size_of(replica)

    @cached_property
    def scale(self) -> Tensor:
        """Return the factors (rows, B) in float64 that turn a mean over B into that over each row's own examples."""
        sizes = np.array([[self.sampler.size_of(replica)] for replica in self.rows])
        return to_device((np.arange(self.size) < sizes) * (self.size / sizes), self.y.device)

    def for_one_step(self, rows: Iterable[int]) -> Feed:
        """Return the mini-batches of some of these replicas, without preparing later steps."""
        some = self.of(rows)
        some._once = True
        if some.takes_all:
            some._all_examples = self._all_examples
        return some

    def at_own_steps(self, rows: Sequence[int], steps: Sequence[int]) -> Feed:
        """Return one mini-batch each of some of these replicas, which are at different steps.

        Augmentations, and data that are read when needed, still take the step that is asked for.
        """
        some = self.for_one_step(rows)
        some._steps, some._columns = steps, self._columns
        return some

    @cached_property
    def by_size(self) -> list[tuple[list[int], Feed]]:
        """Return places and feed of the replicas with each size of mini-batches; nothing if all have the same."""
        places: dict[int, list[int]] = {}
        for place, replica in enumerate(self.rows):
            places.setdefault(self.width_of(replica), []).append(place)
        return [(some, self.of(self.rows[place] for place in some)) for some in places.values() if len(places) > 1]

    @property
    def takes_all(self) -> bool:
        """True if each mini-batch is the whole shared training set, as it is."""
        return self.sampler.shards is None and self.size == self.sampler.examples and not (self.augment or self.lazy)

    def batch(self, step: int) -> Batch:
        """Return each replica's mini-batch of this step; the whole shared training set is not copied."""
        if self.takes_all:
            return Batch(self.network, *self._all_examples, shared=True, counts=self.class_counts)
        batch = Batch(self.network, *self.examples(step), counts=self.class_counts)
        return _weighted(batch, self.scale) if self.pads else batch

    def examples(self, step: int) -> tuple[Tensor, Tensor]:
        """Return each replica's inputs (rows, B, ...) and labels (rows, B) of this step."""
        if self.sampler.in_order:
            return self._whole_shards
        with Spending("data"):
            x, y = self._read(self.lazy, step) if self.lazy else self._gather(step)
            return self.augment(x, y, self.rows, step) if self.augment else (x, y)

    def _gather(self, step: int) -> tuple[Tensor, Tensor]:
        indices = self._indices(step)
        return _rows(self.x, indices), _rows(self.y, indices)

    @cached_property
    def _whole_shards(self) -> tuple[Tensor, Tensor]:
        return self._gather(0)

    def _read(self, lazy: Steps, step: int) -> tuple[Tensor, Tensor]:
        inputs, labels = lazy.of(self.rows, step)
        x, y = to_device(inputs, self.x.device).to(self.x.dtype), to_device(labels, self.x.device)
        if y.is_floating_point() and not self.y.is_floating_point():  # blended classes, as an augmentation gives them
            y = y.to(x.dtype)
        return (x.clone(), y.clone()) if self.augment else (x, y)  # it may write to what twins will ask for again

    @cached_property
    def _all_examples(self) -> tuple[Tensor, Tensor]:
        return (self.x[:], self.y[:]) if isinstance(self.x, _Unread) else (self.x, self.y)

    def class_counts(self, of: str) -> Tensor:
        """Return the training examples of each class: in total (1, classes), or "local" ones of each row's share."""
        return self._own_counts if of == "local" and self.sampler.shards is not None else self._all_counts

    @cached_property
    def _all_counts(self) -> Tensor:
        return self.y.bincount()[None]

    @cached_property
    def _own_counts(self) -> Tensor:
        import torch

        assert self.sampler.shards is not None
        classes = self._all_counts.shape[1]
        shares = [torch.from_numpy(self.sampler.shards[row]).to(self.y.device) for row in self.rows]
        return torch.stack([self.y[share].bincount(minlength=classes) for share in shares])

    def _indices(self, step: int) -> Tensor:
        """Return indices (rows, B) on the device; they are moved there for several steps at a time."""
        if isinstance(self.sampler, PoissonSampler):  # B changes with the step
            return to_device(np.array([self.sampler.indices_of(row, step) for row in self.rows]), self.x.device)
        if self._steps:
            own = [self._own_indices(*one) for one in zip(self.rows, self._steps, strict=True)]
            return to_device(np.array(own)[:, : self.size], self.x.device)
        if self._once:
            return to_device(self.sampler.indices(step)[list(self.rows), : self.size], self.x.device)
        chunk, row = divmod(step, self.sampler.chunk_steps)
        if self._latest is None or self._latest[0] != chunk:
            table = self.sampler.table(chunk)[:, list(self.rows), : self.size]
            self._latest = chunk, to_device(table, self.x.device)
        return self._latest[1][row]

    def _own_indices(self, replica: int, step: int) -> np.ndarray:
        """Return a replica's indices (B,). It keeps its part of a chunk, since the sampler has one for all."""
        chunk, row = divmod(step, self.sampler.chunk_steps)
        if replica not in self._columns or self._columns[replica][0] != chunk:
            self._columns[replica] = chunk, self.sampler.table(chunk)[:, replica].copy()
        indices: np.ndarray = self._columns[replica][1][row]
        return indices


class Feeds:
    """The mini-batches of several runs, concatenated in one call."""

    def __init__(self, feeds: Sequence[Feed]) -> None:
        import torch

        sources = {id(feed.x): feed for feed in feeds}  # many may use the same training set
        self.x, self.y = feeds[0].x, feeds[0].y
        if len(sources) > 1:
            self.x, self.y = (torch.cat([getattr(feed, part) for feed in sources.values()]) for part in ("x", "y"))
        starts = dict(zip(sources, accumulate((len(feed.y) for feed in sources.values()), initial=0), strict=False))
        self.feeds = [(feed, starts[id(feed.x)]) for feed in feeds]
        self._latest: tuple[int, Tensor] | None = None
        self._scale = torch.cat([feed.scale for feed in feeds]) if feeds[0].pads else None

    def batch(self, network: Network, step: int) -> Batch:
        """Return each row's mini-batch of this step."""
        examples = self._gather(step) if self._whole_shards is None else self._whole_shards
        batch = Batch(network, *examples)
        return batch if self._scale is None else _weighted(batch, self._scale)

    def _gather(self, step: int) -> tuple[Tensor, Tensor]:
        chunk, row = divmod(step, self.feeds[0][0].sampler.chunk_steps)
        with Spending("data"):
            if self._latest is None or self._latest[0] != chunk:
                self._latest = chunk, self._table(chunk)
            indices = self._latest[1][row]
            return _rows(self.x, indices), _rows(self.y, indices)

    @cached_property
    def _whole_shards(self) -> tuple[Tensor, Tensor] | None:
        return self._gather(0) if all(feed.sampler.in_order for feed, _ in self.feeds) else None

    def _table(self, chunk: int) -> Tensor:
        tables = [feed.sampler.table(chunk)[:, list(feed.rows)] + start for feed, start in self.feeds]
        return to_device(np.concatenate(tables, axis=1), self.x.device)


def _weighted(batch: Batch, scale: Tensor) -> Batch:
    """Return a padded batch with its feed's `scale`. Where tokens weigh equally, those of the padding do not count."""
    if batch.network.by_token:
        scale = token_weights(batch.network.tokens_in(batch.y) * (scale > 0))
    return replace(batch, scale=scale)


def _rows(table: Tensor, indices: Tensor) -> Tensor:
    """Return table[indices] by the call that copies whole rows, which is four times as fast as indexing."""
    if isinstance(table, _Unread):
        return table[indices]
    return table.index_select(0, indices.flatten()).view(*indices.shape, *table.shape[1:])
