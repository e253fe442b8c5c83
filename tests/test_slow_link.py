"""A slow link between driver and actors delays checkpoints and resumes, and costs no actor."""

import shutil

import pytest

from benchmarks.checkpoints import slow
from tests.helpers.hosts import ROOT, why_none

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_checkpoints_and_a_resume_that_take_three_timeouts_to_travel_cause_no_restart(tmp_path):
    if reason := why_none() or ("" if shutil.which("tc") else "a rate limit needs tc (iproute2)"):
        pytest.skip(reason)
    found = slow(tmp_path, ROOT, mbit=16, timeout=5)
    assert found["error"] is None
    assert found["timeouts to travel"] > 3  # by the checkpoint's size and the link's rate
    assert found["workers lost"] == 0
    assert found["resumed from step"] in (8, 16)  # workers agree on a stop every eight steps
