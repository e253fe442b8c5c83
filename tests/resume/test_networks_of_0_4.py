"""A run whose training depended on a unit that dsgd 0.4 ignored keeps that reading."""

from pathlib import Path

import pytest

import dsgd


@pytest.mark.slow
def test_an_asynchronous_run_continues_with_its_reading(dsgd_command, small, monkeypatch):
    Path("t.csv").write_text("Latency (us),a,b\na,0,200\nb,200,0\n")
    settings = {"n": 2, "algorithm": "ad_psgd", "network": {"name": "wan", "latency": "t.csv", "time_unit": "ms"}}
    with monkeypatch.context() as patch:
        patch.setattr("topologies.networks.unit_in", lambda header, quantity: "ms")
        dsgd.train(small(steps=10, **settings), out="r")
        whole = dsgd.train(small(steps=30, **settings))
    Path("r/inputs.json").unlink()

    assert dsgd_command("resume", "r", "steps=20")[0] == 0
    with pytest.warns(UserWarning, match="keeps that reading"):
        resumed = dsgd.train(small(steps=30, **settings), out="r", resume=True)
    assert resumed.history[-1] == whole.history[-1]
    assert dsgd.train(small(steps=30, **settings)).history[-1] != whole.history[-1]
