"""A folder stores only the seed of a random graph, from which another networkx may draw other edges."""

import pytest

from dsgd.storage import host


@pytest.mark.slow
@pytest.mark.parametrize(("graph", "is_random"), [("barabasi_albert", True), ("ladder", False)])
def test_another_networkx_matters_only_to_a_random_graph(dsgd_command, monkeypatch, graph, is_random):
    assert dsgd_command("run", "task=digits", f"topology={graph}", "n=4", "steps=1", "--out", "run")[0] == 0
    versions = host.versions() | {"networkx": "99"}
    monkeypatch.setattr(host, "versions", lambda: versions)
    status, _, errors = dsgd_command("resume", "run", "steps=2", "--strict")
    assert (status != 0, "drew the graph" in errors) == (is_random, is_random)
