"""Fixtures of the tests of studies."""

import pytest

from dsgd.provenance import fingerprint
from dsgd.study.runner import conduct
from dsgd.sweeps import placement
from tests.helpers.fake_study import Trainer, a_study, key


@pytest.fixture
def run_study(tmp_path, monkeypatch):
    monkeypatch.setattr(fingerprint, "key", key)
    monkeypatch.setattr(fingerprint, "contents_digest", lambda run: "")
    monkeypatch.setattr(placement, "settle_code", lambda runs: None)

    def run(study=None, train=None, out=tmp_path / "out", **how):
        return conduct(study or a_study(), out=out, backend=train or Trainer(), **how)

    return run
