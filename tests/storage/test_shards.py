"""Shards are safetensors files, join to the whole whatever their pieces, and split again for any workers."""

import os
import pickle
import sys

import pytest
import torch
from safetensors.torch import load_file

from dsgd.storage import shards, shared
from dsgd.storage.shards import TensorBytes, empty_like, header_of, join_shards, map_tensors, shard_rows
from dsgd.storage.shared import Storage, StoredShards
from dsgd.storage.snapshots import read_honest_leaves

BLOCKS = ((0, 3), (4,), (1, 2), ())


def tensors():
    numbers = torch.randn(5, 3, 7, generator=torch.Generator().manual_seed(0))
    return {
        "flags": numbers > 0,
        "half": numbers.bfloat16(),
        "weight": numbers.mT,
        "count": torch.arange(5),
        "empty": torch.zeros(5, 0),
        "twin": numbers[:1].double(),
    }


def shard(whole, replicas):
    return {name: whole[name][[*rows]] for name, rows in shard_rows(whole, replicas).items()}


def assert_equal(found, expected):
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


@pytest.mark.parametrize("size", [1, 13, 84, 10**6])
def test_pieces_of_any_size_join_to_a_file_that_safetensors_reads(tmp_path, size):
    def pieces(replicas):
        content = TensorBytes(shard(tensors(), replicas).values())
        return [(start, content.read(start, size)) for start in range(0, content.size, size)]

    join_shards(path := tmp_path / "all", tensors(), [(own, pieces(own)) for own in BLOCKS], {"attackers": "[1]"})
    assert_equal(load_file(path), tensors())
    assert read_honest_leaves(path)["count"].tolist() == [0, 2, 3, 4]


@pytest.mark.parametrize("size", [11, 10**6])
@pytest.mark.parametrize("replicas", [(4,), (3, 1), (0, 1, 2, 3, 4)])
def test_a_worker_reads_its_rows_from_the_shards_of_other_workers(tmp_path, monkeypatch, replicas, size):
    monkeypatch.setattr(shared, "PART", size)
    whole, storage = tensors(), Storage(str(tmp_path))
    files = {str(k): storage.write_shard(str(k), shard(whole, own)) | {"replicas": own} for k, own in enumerate(BLOCKS)}
    assert_equal(load_file(tmp_path / "0"), shard(whole, BLOCKS[0]))
    storage.remove(str(k) for k, own in enumerate(BLOCKS) if own and not {*own} & {*replicas})
    stored = StoredShards(str(tmp_path), files, {name: empty_like(one) for name, one in whole.items()})
    expected = {name: one if name == "twin" else one[[*replicas]] for name, one in whole.items()}
    assert_equal(stored.read(replicas), expected)


@pytest.mark.parametrize("large", [0, shards.LARGE_FILE])
def test_mapped_tensors_are_writable_leave_the_file_alone_and_outlive_it(tmp_path, monkeypatch, large):
    monkeypatch.setattr(shards, "LARGE_FILE", large)
    whole = shards.in_file_order(tensors() | {"wide": torch.ones(5, 999, dtype=torch.complex128)})
    Storage(str(tmp_path)).write_shard("all", whole)
    before, found = (tmp_path / "all").read_bytes(), map_tensors(tmp_path / "all")
    found["count"] += 1
    assert (tmp_path / "all").read_bytes() == before
    (tmp_path / "all").unlink()
    assert_equal(found, whole | {"count": torch.arange(1, 6)})
    assert len(pickle.dumps(found["count"])) < 1000


@pytest.mark.skipif(sys.platform != "linux", reason="needs a sparse file")
def test_a_result_that_is_larger_than_the_memory_opens(tmp_path):
    weight = torch.empty(1024, os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 1024, device="meta")
    with (path := tmp_path / "sparse").open("wb") as file:
        file.truncate(file.write(header_of({"weight": weight})) + weight.nbytes)
    found = read_honest_leaves(path)["weight"]
    path.unlink()
    assert (found.shape, found[-1, -1].add_(2).item()) == (weight.shape, 2)
