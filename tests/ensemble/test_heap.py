"""The C library's heap is changed for large modules alone."""

from types import SimpleNamespace

import pytest
import torch
from torch import nn

from dsgd.ensemble import heap
from dsgd.training.engine.initialization import start_network
from tests.helpers.own_modules import CPU, run_of


@pytest.mark.parametrize("large", [False, True])
def test_a_large_module_gets_maps_and_gives_back_what_its_check_has_freed(large, monkeypatch):
    calls = []
    library = SimpleNamespace(mallopt=lambda *given: calls.append(given), malloc_trim=calls.append)
    monkeypatch.setattr(heap, "_glibc", lambda: library)
    for name in ("WORTH_RELEASING", "WORTH_MAPPING"):
        monkeypatch.setattr(heap, name, 4 * 27 + (not large))
    run = run_of(nn.Linear(8, 3))
    start_network(run, run.task.data.load(), torch.float32, CPU)
    assert calls == [0, (heap.M_MMAP_THRESHOLD, 2**25), (heap.M_MMAP_MAX, 2**16), 0] * large
