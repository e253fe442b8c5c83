"""Actors are killed at random steps of runs of all kinds, again and again: each run ends with the undisturbed bits.

DSGD_CHAOS says how many runs, DSGD_CHAOS_SEED the first one's seed, by which all is drawn; a line is printed for each.
CI makes only the first.
"""

import os
import random
import signal
import tempfile

import pytest
import torch

from dsgd.backends.ray_actors import Actors, Needs
from dsgd.backends.ray_cluster import ONE_NODE, SETTINGS, settings, start_cluster
from dsgd.backends.supervisor import supervise
from dsgd.gradients.plain import Plain
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.training.recipe.optimizers import AdamW, Sgd
from tests.helpers.doomed import Doomed, by_signal, gated
from tests.helpers.fleets import Forked, Keeping, Kept, Seen, patient_terms
from tests.helpers.hosts import PATIENT
from tests.helpers.waiting import DEADLINE
from topologies import OnePeerExponential, RandomMatching, Topology

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("_ray")]

FIRST, TIMES = int(os.environ.get("DSGD_CHAOS_SEED", "0")), int(os.environ.get("DSGD_CHAOS", "5"))
STEPS, CORES = 400, 4
SLACK = 20  # steps that the actors may take beyond that of a strike, which so hits them at work
SEEDS = [pytest.param(FIRST + k, marks=pytest.mark.thorough if k else ()) for k in range(TIMES)]

KINDS = {
    "momentum": {"optimizer": Sgd(momentum=0.9)},
    "adamw": {"optimizer": AdamW(), "algorithm": "adapt_then_combine"},
    "twins": {"twins": (WeightDiversity(), Plain()), "gradient_noise": 0.1},
    "one_peer": {"topology": OnePeerExponential(6), "optimizer": Sgd(momentum=0.9)},
    "matching": {"topology": RandomMatching(Topology("ring", 6)), "local_steps": 2},
}


@pytest.fixture(scope="module")
def _ray():
    """One cluster, on this machine's loopback alone, for all runs."""
    with tempfile.TemporaryDirectory(prefix="dsgd-", dir="/tmp", ignore_cleanup_errors=True) as folder:
        own = {"RAY_AUTH_TOKEN": "chaos" * 8, "RAY_AUTH_MODE": "token"}
        with settings(SETTINGS | ONE_NODE | PATIENT | own):
            import ray

            start_cluster(CORES, object_store_memory=100 * 2**20, _temp_dir=folder, logging_level="ERROR")
            yield
            ray.shutdown()


@pytest.fixture(scope="module")
def processes():
    """Where the undisturbed numbers come from."""
    kept = Kept(Forked().places(4, 4))
    yield kept
    kept.end()


@pytest.mark.parametrize("seed", SEEDS)
def test_killed_actors_leave_no_trace_in_the_numbers(small, processes, tmp_path, capsys, seed):
    drawn = random.Random(seed)
    kind = list(KINDS)[seed % len(KINDS)]
    plain = small(n=6, steps=STEPS, measure_every=50, snapshot_every=100, **KINDS[kind])
    count, every = drawn.randint(2, CORES), drawn.randint(20, 50)
    strikes = sorted(drawn.sample(range(1, STEPS - 50), drawn.choice([1, 1, 2])))
    run, seen = gated(plain, tmp_path, *(step + SLACK for step in strikes)), Seen()
    actors = Actors(Needs(cpus=1, gpus=0, placement="PACK", wait=DEADLINE))
    fleet = Doomed(actors, strikes, by_signal(signal.SIGKILL, drawn.choice), run.learning_rate)
    found = supervise(fleet, patient_terms(count), run, (seen,), keeper=Keeping(every))
    expected = supervise(processes, patient_terms(count), plain)
    with capsys.disabled():
        told = f"killed at {', '.join(map(str, fleet.struck)):>8} of {STEPS}"
        print(f"\nseed {seed:3d}  {kind:8} in {count} places, kept every {every}: {told}", end="  ")
    assert [event for event, _ in seen.events] == ["place_lost"] * len(strikes)
    assert all(torch.equal(found.params[name], leaf) for name, leaf in expected.params.items())
    assert found.history == expected.history == seen.rows
    assert [step for step, _ in seen.snapshots] == list(range(0, STEPS + 1, 100))
