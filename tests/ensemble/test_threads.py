"""How many cores there are for this process."""

import os

import pytest

from dsgd.backends.local import LocalBackend
from dsgd.ensemble import resources
from dsgd.ensemble.threads import usable_cores
from dsgd.sweeps.trainer import default_workers


@pytest.mark.parametrize(
    ("quota", "expected"),
    [("max 100000", 6), ("400000 100000", 4), ("250000 100000", 3), ("10000 100000", 1), ("3200000 100000", 6)],
)
def test_the_cores_are_those_that_affinity_and_quota_leave(tmp_path, monkeypatch, quota, expected):
    monkeypatch.setattr(resources, "CGROUPS", tmp_path)
    monkeypatch.setattr(os, "cpu_count", lambda: 128)
    monkeypatch.setattr(os, "sched_getaffinity", lambda process: {0, 1, 2, 3, 64, 65}, raising=False)
    assert usable_cores() == 6
    (tmp_path / "cpu.max").write_text(f"{quota}\n")
    assert usable_cores() == expected
    assert default_workers(LocalBackend("cpu")) == expected
