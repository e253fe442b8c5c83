"""Fixtures of the tests of studies."""

import pytest

from dsgd.study.runner import conduct
from tests.helpers.fake_study import Trainer, a_study, key


@pytest.fixture
def run_study(tmp_path):
    def run(study=None, train=None, out=tmp_path / "out", **how):
        return conduct(study or a_study(), out=out, backend=train or Trainer(), key=key, **how)

    return run
