"""A group of some ranks under an imitated NCCL, where torch makes a new group by a split that all ranks must join."""

from types import SimpleNamespace

import pytest
import torch
import torch.distributed as dist

from dsgd.parallel import ranks


@pytest.mark.parametrize(
    ("members", "device_id", "carrier"),
    [([0, 2], "cuda:0", "given"), ([0, 2], None, "nccl"), ([0, 1, 2, 3], "cuda:0", "nccl")],
)
def test_some_ranks_never_wait_for_the_others_to_join_a_split(monkeypatch, members, device_id, carrier):
    def new_group(among, timeout, backend, use_local_synchronization):
        assert not (backend == "nccl" and device_id and len(among) < 4), "it waits for the other ranks for ever"
        return backend

    imitated = SimpleNamespace(
        group=SimpleNamespace(WORLD=SimpleNamespace(bound_device_id=device_id)),
        is_initialized=lambda: True,
        get_world_size=lambda group=None: len(members) if group else 4,
        get_rank=lambda group: 0,
        get_process_group_ranks=lambda group: members,
        get_backend=lambda group: dist.Backend.NCCL,
        new_group=new_group,
    )
    used = []
    monkeypatch.setattr(ranks, "dist", imitated)
    monkeypatch.setattr(ranks.Ranks, "total", lambda self, *_: used.append(self._numbers))
    ranks.Ranks("given", torch.device("cuda", 0), timeout=1)
    assert used == [carrier]
