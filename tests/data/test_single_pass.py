"""What one pass over loaders and streams would lose is kept, drawn anew, or refused. Large ids do not fall together."""

import pickle
import random
import threading
import warnings

import numpy as np
import pytest
import torch
from torch.utils import data
from torch.utils.data import DataLoader, IterableDataset, TensorDataset, default_collate

import dsgd
from dsgd.data import Arrays, from_hugging_face, from_torch, per_replica
from dsgd.data.lazy.choice import DRAWN_ANEW
from dsgd.errors import InputError

X, Y = torch.arange(46.0).view(23, 2) / 8, torch.arange(23) % 3
PLAIN = TensorDataset(X, Y)


class Made(data.Dataset):
    def __init__(self, make):
        self.make = make

    def __len__(self):
        return len(Y)

    def __getitem__(self, i):
        return self.make(i)


class Stream(IterableDataset):
    def __init__(self, noise=0.0):
        self.noise = noise

    def __iter__(self):
        return ((X[i] + self.noise * torch.rand(2), Y[i]) for i in random.sample(range(23), 23))


def stack(items):
    return default_collate(items)


def masking(items):
    x, y = default_collate(items)
    return x * (torch.rand_like(x) < 0.8), y


def generated():
    yield from Stream(0.5)


JITTERED = Made(lambda i: (X[i] + torch.rand(2), Y[i]))
WHOLE = {
    "drop_last with a collator": DataLoader(PLAIN, 5, shuffle=True, drop_last=True, collate_fn=stack),
    "drop_last with a sampler": DataLoader(PLAIN, 5, sampler=data.SubsetRandomSampler(range(23)), drop_last=True),
    "drop_last in a batch sampler": DataLoader(PLAIN, batch_sampler=data.BatchSampler(range(23), 5, True)),
    "drop_last of a stream": DataLoader(Stream(), 5, drop_last=True, collate_fn=stack),
    "a short epoch": DataLoader(PLAIN, 5, sampler=data.RandomSampler(PLAIN, num_samples=7)),
    "with replacement": DataLoader(PLAIN, 5, sampler=data.RandomSampler(PLAIN, True), collate_fn=stack),
    "a shuffled stream": Stream(),
    "an iterator": iter(Stream()),
    "no batches": DataLoader(PLAIN, None, shuffle=True),
}


@pytest.mark.parametrize("name", WHOLE)
def test_every_example_is_kept_without_a_warning(name):
    with warnings.catch_warnings(action="error"):
        found = from_torch(WHOLE[name], PLAIN).load()
    assert sorted(found.train.x.tolist()) == X.tolist()
    assert not found.description.doubts


def test_the_loader_and_the_random_numbers_stay_as_they_were():
    loader, before = DataLoader(PLAIN, 5, shuffle=True, drop_last=True, collate_fn=stack), torch.get_rng_state()
    from_torch(loader, PLAIN)
    assert torch.get_rng_state().equal(before)
    assert [len(y) for _, y in loader] == [5] * 4


def seen_in_training(task, steps=12):
    """Return the different inputs of the mini-batches."""
    seen = set()

    def record(x):
        seen.add(tuple(x.tolist()))
        return x

    result = dsgd.train(task=task, model="linear", n=2, batch_size=8, steps=steps, augment=[record], metrics=[])
    assert DRAWN_ANEW in result.data
    return seen


FEW = data.Subset(PLAIN, range(6))
DRAWN = {
    "from_torch with a limit": lambda: from_torch(JITTERED, PLAIN, limit=16),
    "per_replica": lambda: per_replica([PLAIN, JITTERED], PLAIN),
    "beside arrays": lambda: (JITTERED, (X, Y)),
    "alone": lambda: JITTERED,
    "a loader alone": lambda: DataLoader(JITTERED, 5, sampler=range(20)),
    "a collator": lambda: DataLoader(
        PLAIN, 5, collate_fn=lambda items: stack([(x + random.random(), y) for x, y in items])
    ),
    "three splits": lambda: (JITTERED, FEW, FEW),
    "splits by name": lambda: {"train": JITTERED, "val": FEW, "test": FEW},
    "groups": lambda: (JITTERED, PLAIN, {0: range(10), 1: range(10, 23)}),
    "a function": lambda: from_torch(lambda: JITTERED, PLAIN),
    "mappings with a text": lambda: Made(lambda i: {"x": X[i] + torch.rand(2), "file": f"{i}.png", "label": Y[i]}),
}


@pytest.mark.parametrize("form", DRAWN)
def test_random_transforms_are_drawn_anew(form):
    assert len(seen_in_training(DRAWN[form](), steps=6)) > 2 * len(X)


@pytest.mark.parametrize(
    "sampler", [data.WeightedRandomSampler([1.0] * 23, 9), data.DistributedSampler(PLAIN, 2, 0)], ids=type
)
def test_a_sampler_loses_no_row(sampler):
    loader = DataLoader(PLAIN, 5, sampler=sampler)
    assert len(seen_in_training((loader, PLAIN))) == 23
    assert len(seen_in_training(loader)) == 19
    with warnings.catch_warnings(action="ignore"):
        assert len(from_torch(PLAIN, loader).load().test) == 23


def test_a_loader_that_dsgd_splits_keeps_its_weights():
    loader = DataLoader(PLAIN, 5, sampler=data.WeightedRandomSampler((Y > 0).tolist(), 9))
    rows = [round(4 * x[0]) for x in seen_in_training(loader)]
    assert {*Y[rows].tolist()} == {1, 2}


def test_draws_in_a_later_part_are_found():
    class Jittered(torch.utils.data.TensorDataset):
        def __getitem__(self, index):
            x, y = super().__getitem__(index)
            return x + torch.randn(3), y

    arrays = torch.rand(100, 3), torch.arange(100) % 2
    plain = torch.utils.data.TensorDataset(*arrays)
    assert not from_torch(plain + Jittered(*arrays), plain).load().train.in_memory


def test_a_few_reads_find_the_draws():
    reads = []
    large = type("Large", (Made,), {"__len__": lambda self: 5000})(lambda i: reads.append(i) or (torch.rand(2), i % 3))
    large.targets = [i % 3 for i in range(5000)]
    assert not from_torch(large, PLAIN).load().train.in_memory
    assert len(reads) < 100


def test_the_search_for_draws_changes_no_deterministic_data():
    def loader():
        return DataLoader(PLAIN, 5, shuffle=True, collate_fn=stack, generator=torch.Generator().manual_seed(1))

    assert from_torch(loader(), PLAIN).sha256 == from_torch(loader(), PLAIN, lazy=False).sha256


def test_a_random_test_set_has_one_draw():
    found = from_torch(PLAIN, JITTERED).load()
    assert found.train.in_memory
    assert not found.description.doubts


def test_lazy_false_keeps_the_first_draw_in_silence():
    torch.manual_seed(0)
    first = [JITTERED[i] for i in range(23)]
    torch.manual_seed(0)
    with warnings.catch_warnings(action="error"):
        assert from_torch(JITTERED, PLAIN, lazy=False).sha256 == from_torch(first, PLAIN).sha256


@pytest.mark.thorough
def test_a_transform_of_hugging_face_is_drawn_anew():
    def jitter(rows):
        return {**rows, "x": [torch.tensor(x) + torch.rand(2) for x in rows["x"]]} if "x" in rows else rows

    table = pytest.importorskip("datasets").Dataset.from_dict({"x": X.tolist(), "kind": ["abc"[y] for y in Y]})
    splits = {"train": table.with_transform(jitter), "validation": table.select(range(5)), "test": table}
    anew, once = (from_hugging_face(splits, "x", "kind", lazy=lazy) for lazy in (None, False))
    assert len(seen_in_training(anew)) > 2 * len(X)
    for found in (anew.load(), once.load()):
        assert (found.description.classes, found.description.doubts) == (tuple("abc"), ())
        assert (found.train.y.tolist(), found.validation.y.tolist()) == (Y.tolist(), Y[:5].tolist())


class Halves(data.Sampler):
    def __iter__(self):
        return iter(random.sample(range(23), 12))


def masked(rows):
    ids = torch.stack(rows)
    hidden = (torch.rand(ids.shape) < 0.5) | (torch.arange(4) == 0)
    return {"input_ids": ids.where(~hidden, 0), "labels": ids.where(hidden, -100)}


def of_five(items):
    return stack([items[i] for i in range(5)])


FROZEN = {
    "a stream": (Stream(0.5), "random transforms"),
    "a generator function": (generated, "random transforms"),
    "a collator of a stream": (DataLoader(Stream(), 5, collate_fn=masking), "random transforms"),
    "a custom sampler": (DataLoader(PLAIN, 5, sampler=Halves()), "sampler"),
    "a collator for full batches": (DataLoader(PLAIN, 5, True, drop_last=True, collate_fn=of_five), "drop_last"),
    "masked texts": (DataLoader([torch.arange(1, 5)] * 9, 3, collate_fn=masked), "collator"),
}


@pytest.mark.parametrize("name", FROZEN)
def test_what_cannot_be_drawn_anew_is_refused_until_one_draw_is_asked_for(name):
    source, words = FROZEN[name]
    alone = [] if callable(source) else [source]  # a task that is a function is called once
    for task in [(source, source), *alone]:
        run = dsgd.Run(task=task, model="linear", n=2, batch_size=2, steps=1)
        with pytest.raises(InputError, match=f"^train: .*{words}.*lazy=False"):
            dsgd.train(run)
        once = dsgd.Run(task={"name": task, "reader": {"lazy": False}}).task.data
        assert (once.sha256, once.load().description.doubts) == (run.task.data.sha256, ())


def test_a_short_batch_that_torch_never_uses_is_left_out():
    found = from_torch(DataLoader(PLAIN, 5, drop_last=True, collate_fn=of_five), PLAIN).load()
    assert (len(found.train), found.description.doubts) == (20, ())


def test_a_data_set_that_cannot_be_sent_names_the_way_out():
    locked = Made(JITTERED.make)
    locked.lock = threading.Lock()
    with pytest.raises(InputError, match=r"^train: .*another process.*lazy=False"):
        pickle.dumps(from_torch(locked, PLAIN))


def test_an_error_of_a_collator_in_a_full_batch_is_raised():
    with pytest.raises(IndexError):
        from_torch(DataLoader(PLAIN, 5, drop_last=True, collate_fn=lambda items: items[5]), PLAIN)


def ids(largest):
    return [(torch.tensor([largest - i]), i % 2) for i in range(4)]


def test_tokens_are_exact_or_refused(tmp_path):
    assert from_torch(ids(2**24 - 1), ids(2**24 - 1), tokens=True).load().train.x[0, 0] == 2**24 - 1
    with pytest.raises(InputError, match=r"^test: .*whole numbers up to"):
        from_torch(ids(9), ids(2**24 + 1), tokens=True)
    assert "float32 rounds; expected ids" in from_torch(ids(10**8), ids(10**8)).load().description.doubts[0]
    with warnings.catch_warnings(action="ignore"):
        assert not from_torch(ids(1e8), ids(1e8)).load().description.doubts
    files = {name: str(tmp_path / f"{name}.npy") for name in ("x", "y", "test_x", "test_y")}
    for name, file in files.items():
        np.save(file, np.array([[0], [2**24 + 1 if name == "x" else 1]]))
    with pytest.raises(InputError, match=r"^x: .*whole numbers up to"):
        Arrays(**files, tokens=True).load()
