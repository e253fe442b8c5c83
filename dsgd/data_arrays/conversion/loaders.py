"""Take the examples out of a DataLoader. Its order, batch size and `drop_last` do not matter: dsgd draws batches."""

from __future__ import annotations

from bdb import BdbQuit
from collections.abc import Iterable, Iterator, Mapping, MutableSequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from itertools import islice
from typing import Any

from dsgd.ensemble.kernels.draws import drawing
from dsgd.errors import InputError


def is_loader(source: Any) -> bool:
    """True for a DataLoader, or what stands for one."""
    return hasattr(source, "collate_fn") and hasattr(source, "dataset")


def is_stream(source: Any) -> bool:
    """True for an IterableDataset, of torch or of Hugging Face."""
    return any(kind.__name__ == "IterableDataset" for kind in type(source).__mro__)


def is_indexed(source: Any) -> bool:
    """True for anything with a length and items that is no stream."""
    return hasattr(source, "__len__") and hasattr(source, "__getitem__") and not is_stream(source)


def is_dataset(value: Any) -> bool:
    """True for a Dataset of torch, and for any other indexed object but Python's containers, arrays and frames."""
    from torch.utils.data import Dataset

    if isinstance(value, Dataset):
        return True
    is_container = isinstance(value, str | bytes | tuple | range | MutableSequence | Mapping | type)
    is_array = any(hasattr(type(value), method) for method in ("__array__", "toarray"))  # the latter is SciPy's
    return is_indexed(value) and not is_container and not is_array


def without_idle_loader(source: Any) -> Any:
    """Return the data set of a loader that `adds_nothing`; any other source as it is."""
    return source.dataset if is_loader(source) and adds_nothing(source) else source


def adds_nothing(loader: Any) -> bool:
    """True if the loader only stacks the examples of its data set, and takes each equally often over the epochs."""
    from torch.utils import data

    whole = is_stream(loader.dataset) or _takes_all(loader.sampler, loader.dataset)
    return whole and loader.batch_size is not None and loader.collate_fn is data.default_collate


def keeps_order(source: Any) -> bool:
    """Return False for a loader whose examples are read in the order of a sampler."""
    if not is_loader(source) or is_stream(source.dataset) or adds_nothing(source):
        return True
    return type(getattr(source.batch_sampler, "sampler", source.sampler)).__name__ == "SequentialSampler"


def _takes_all(order: Any, dataset: Any) -> bool:
    from torch.utils import data

    return type(order) in (data.SequentialSampler, data.RandomSampler) and len(order.data_source) == len(dataset)


def one_pass(
    loader: Any, name: str, seed: int = 0, sampled: list[int] | None = None, draws: list[str] | None = None
) -> Iterator[Any]:
    """Yield the examples of one epoch, the same for the same `seed`. Errors name the split, `name`.

    The indices that the loader's sampler draws are appended to `sampled`, and the cause of lost examples to `draws`.
    """
    import torch

    with drawing(seed, torch.device("cpu")):
        for batch in _batches(loader, sampled, draws):
            try:
                yield from [batch] if loader.batch_sampler is None else unbatched(batch)
            except TypeError, ValueError:
                wanted = "one that stacks examples into tensors, or the loader's dataset"
                raise InputError(f"{name}: got a collator whose batches cannot be split; expected {wanted}") from None


def _batches(loader: Any, sampled: list[int] | None, draws: list[str] | None) -> Iterator[Any]:
    """Yield the batches of one epoch, with the last one that `drop_last` would leave out."""
    complete, count = _completed(loader), 0
    try:
        for batch in _recording(complete, sampled):
            count += 1
            yield batch
    except BdbQuit:
        raise
    except Exception as error:
        # If the loader itself has this batch too, the error is not about a short one.
        if complete is loader or next(islice(loader, count, None), None) is not None:
            raise
        # In a fixed order, PyTorch never uses these examples either.
        if draws is not None and type(loader.batch_sampler.sampler).__name__ != "SequentialSampler":
            draws.append(f"a collator that fails on the short batch that drop_last leaves out ({error})")


def _completed(loader: Any) -> Any:
    """Return the loader, or a copy of it that leaves out no examples by `drop_last` or a short epoch."""
    from torch.utils import data

    batches = loader.batch_sampler
    if type(batches) is not data.BatchSampler or not isinstance(loader, data.DataLoader):
        return loader
    order: Any = batches.sampler
    draws_some = type(order) is data.RandomSampler and (order.replacement or len(order) < len(order.data_source))
    if draws_some and _takes_all(order, loader.dataset):
        order = data.SequentialSampler(order.data_source)
    if order is batches.sampler and not batches.drop_last:
        return loader
    return changed_loader(loader, batch_sampler=data.BatchSampler(order, batches.batch_size, False), drop_last=False)


def _recording(loader: Any, sampled: list[int] | None) -> Any:
    """Return a copy of a plain DataLoader that appends the indices of its batches to `sampled`; any other as it is."""
    from torch.utils import data

    has_indices = type(loader) is data.DataLoader and loader.batch_sampler is not None and not is_stream(loader.dataset)
    if sampled is None or not has_indices:
        return loader
    return changed_loader(loader, batch_sampler=_RecordingSampler(loader.batch_sampler, sampled))


@dataclass(frozen=True)
class _RecordingSampler:
    batches: Iterable[Any]
    sampled: list[int]

    def __iter__(self) -> Iterator[Any]:
        return map(self._record, self.batches)  # a generator would start the sampler later, and change its draws

    def _record(self, batch: Any) -> Any:
        if isinstance(batch, Iterator):
            batch = [*batch]
        with suppress(TypeError, ValueError):  # a data set may have other keys than numbers
            self.sampled.extend(map(int, batch))
        return batch


def changed_loader(loader: Any, **attributes: Any) -> Any:
    """Return a copy of the loader with other attributes."""
    # A DataLoader refuses to have these set. Persistent workers belong to the user's loader.
    changed = object.__new__(type(loader))
    vars(changed).update(vars(loader), **attributes, persistent_workers=False, _iterator=None)
    return changed


def unbatched(batch: Any) -> Iterable[Any]:
    """Return the examples of a batch, each in the batch's form."""
    if isinstance(batch, Mapping):
        return (dict(zip(batch, one, strict=True)) for one in zip(*map(unbatched, batch.values()), strict=True))
    nested = isinstance(batch, tuple | list) and not any(isinstance(one, str | int | float) for one in batch)
    return zip(*map(unbatched, batch), strict=True) if nested else batch


def index_batches(loader: Any, later: bool = False) -> Iterator[Any]:
    """Yield what the loader asks its data set for in an epoch, batch by batch; with `later`, in another epoch."""
    from torch.utils import data

    batches = _completed(loader).batch_sampler
    if not later:
        return iter(loader.sampler if batches is None else batches)
    if type(batches) is data.BatchSampler:
        return iter(data.BatchSampler(_next_epoch(batches.sampler), batches.batch_size, batches.drop_last))
    return iter(_next_epoch(loader.sampler if batches is None else batches))


def _next_epoch(sampler: Any) -> Any:
    """Return the sampler as a training loop has it in the next epoch: a DistributedSampler must be told."""
    if not hasattr(sampler, "set_epoch"):
        return sampler
    later = copy(sampler)
    later.set_epoch(vars(sampler).get("epoch", 0) + 1)
    return later


def collated(loader: Any, indices: Any) -> Any:
    """Return the batch that the loader makes of one item of `index_batches`."""
    dataset = loader.dataset
    return loader.collate_fn(dataset[indices] if loader.batch_sampler is None else [dataset[i] for i in indices])
