"""Workers hand over the trained replicas before the last measurement, and with its error."""

from dataclasses import dataclass
from pathlib import Path

import pytest
import torch

import dsgd
from dsgd.backends.supervisor import BackendError, supervise
from dsgd.metrics import Consensus
from dsgd.storage.run_folder import read_ensemble
from tests.helpers.fleets import Forked, Seen, close, patient_terms
from tests.helpers.waiting import DEADLINE


@dataclass(frozen=True)
class Reading:
    file: str
    every: int | None = 0

    def __call__(self, snapshot):
        with Path(self.file).open() as text:
            return {"read": float(text.read())}


@pytest.mark.thorough
def test_a_failure_at_the_end_leaves_the_replicas_and_a_resume_only_measures(small, tmp_path):
    file, out, seen = tmp_path / "number", tmp_path / "run", Seen()
    run = small(steps=3, metrics=(Consensus(), Reading(str(file))))
    backend = {"name": "processes", "actors": 2, "device": "cpu", "timeout": DEADLINE}
    with pytest.raises(BackendError, match=r"FileNotFoundError.*metric Reading") as alone:
        supervise(Forked(), patient_terms(2), run)
    with pytest.raises(BackendError):
        dsgd.train(run, out=out, backend=backend)
    file.write_text("1")
    whole = dsgd.train(run)
    torch.testing.assert_close(alone.value.result.params, whole.params)
    assert [row["step"] for row in alone.value.result.history] == [0, 1, 2]
    torch.testing.assert_close(read_ensemble(out), whole.params)
    close(dsgd.train(run, out=out, resume=True, backend=backend, observers=[seen]), whole)
    assert seen.steps == [0]
