"""What one pass over loaders and streams would lose is kept, or named in a warning. Large ids do not fall together."""

import random
import warnings

import numpy as np
import pytest
import torch
from torch.utils import data
from torch.utils.data import DataLoader, IterableDataset, TensorDataset, default_collate

from dsgd.data import Arrays, from_torch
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
        found = from_torch(WHOLE[name], PLAIN).load().train.x
    assert sorted(found.tolist()) == X.tolist()


def test_the_loader_and_the_random_numbers_stay_as_they_were():
    loader, before = DataLoader(PLAIN, 5, shuffle=True, drop_last=True, collate_fn=stack), torch.get_rng_state()
    from_torch(loader, PLAIN)
    assert torch.get_rng_state().equal(before)
    assert [len(y) for _, y in loader] == [5] * 4


FROZEN = {
    "several inputs": (Made(lambda i: (X[i], torch.rand(1), Y[i])), "random transforms"),
    "labels": (Made(lambda i: (X[i], random.randrange(3))), "random transforms"),
    "a stream": (Stream(0.5), "random transforms"),
    "a generator function": (generated, "random transforms"),
    "a collator": (DataLoader(PLAIN, 5, collate_fn=masking), "collator"),
    "a collator of a stream": (DataLoader(Stream(), 5, collate_fn=masking), "random transforms"),
    "transforms behind a sampler": (DataLoader(JITTERED, 5, sampler=range(20)), "random transforms"),
    "weights": (DataLoader(PLAIN, 5, sampler=data.WeightedRandomSampler([1.0] * 23, 23)), "sampler"),
    "shards": (DataLoader(PLAIN, 5, sampler=data.DistributedSampler(PLAIN, 2, 0)), "12 of the 23"),
    "a collator for full batches": (
        DataLoader(PLAIN, 5, drop_last=True, collate_fn=lambda items: stack([items[i] for i in range(5)])),
        "drop_last",
    ),
}


@pytest.mark.parametrize("name", FROZEN)
def test_what_further_passes_would_add_causes_a_warning(name):
    source, words = FROZEN[name]
    test = Made(lambda i: (X[i], X[i, :1], Y[i])) if name == "several inputs" else PLAIN
    with pytest.warns(UserWarning, match=f"^train: .*{words}"):
        from_torch(source, test, 3)


def test_a_limit_does_not_hide_random_transforms():
    with pytest.warns(UserWarning, match="random transforms"):
        from_torch(JITTERED, PLAIN, limit=6)


def test_an_error_of_a_collator_in_a_full_batch_is_raised():
    with pytest.raises(IndexError):
        from_torch(DataLoader(PLAIN, 5, drop_last=True, collate_fn=lambda items: items[5]), PLAIN)


def ids(largest):
    return [(torch.tensor([largest - i]), i % 2) for i in range(4)]


def test_tokens_are_exact_or_refused(tmp_path):
    assert from_torch(ids(2**24 - 1), ids(2**24 - 1), tokens=True).load().train.x[0, 0] == 2**24 - 1
    with pytest.raises(InputError, match=r"^test: .*whole numbers up to"):
        from_torch(ids(9), ids(2**24 + 1), tokens=True)
    with pytest.warns(UserWarning, match="float32 rounds"):
        from_torch(ids(10**8), ids(10**8))
    files = {name: str(tmp_path / f"{name}.npy") for name in ("x", "y", "test_x", "test_y")}
    for name, file in files.items():
        np.save(file, np.array([[0], [2**24 + 1 if name == "x" else 1]]))
    with pytest.raises(InputError, match=r"^x: .*whole numbers up to"):
        Arrays(**files, tokens=True).load()
