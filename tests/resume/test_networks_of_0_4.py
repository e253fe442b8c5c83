"""A run whose training depended on a unit that dsgd 0.4 ignored opens, and does not continue."""

from pathlib import Path

import pytest

import dsgd
from dsgd.recording.stored.migrations import UNITS_READ
from tests.helpers.worlds import forget_corrections


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:t.csv")
@pytest.mark.parametrize(("algorithm", "status"), [("ad_psgd", 2), ("consensus", 0)])
def test_a_misread_network_stops_a_run_only_if_it_decided_the_training(dsgd_command, small, algorithm, status):
    Path("t.csv").write_text("Latency (us),a,b\na,0,200\nb,200,0\n")
    network = {"name": "wan", "latency": "t.csv", "time_unit": "ms"}
    dsgd.train(small(steps=10, n=2, algorithm=algorithm, network=network), out="r")
    forget_corrections("r", UNITS_READ, release="0.4.0")

    found, _, err = dsgd_command("resume", "r", "steps=20")
    assert (found, "read without their node names, units" in err) == (status, True)
    assert ("pretraining=saved" in err, "the stored seconds can be wrong" in err) == (status == 2, status == 0)
