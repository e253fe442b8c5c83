"""Actors are killed at random steps of runs of all kinds, again and again: each run ends with the undisturbed bits.

DSGD_CHAOS says how many runs, DSGD_CHAOS_SEED the first one's seed, by which all is drawn; a line is printed for each.
CI makes only the first. The same seed draws ten kills of actors and driver during one `dsgd equivalence` on S3.
"""

import json
import os
import random
import shutil
import signal
import tempfile
from typing import NamedTuple

import pytest
import torch

from dsgd.backends.ray_actors import Actors, Needs
from dsgd.backends.supervisor import supervise
from dsgd.gradients.plain import Plain
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.optim.optimizers import AdamW, Sgd
from dsgd.storage.run_folder import read_ensemble, read_history
from tests.helpers.doomed import Doomed, by_signal, gated
from tests.helpers.fleets import Forked, Keeping, Kept, Seen, patient_terms
from tests.helpers.hosts import PATIENT
from tests.helpers.killed_command import Command, has_port, holding_proxy
from tests.helpers.local_ray import local_cluster
from tests.helpers.s3 import s3_server
from tests.helpers.waiting import DEADLINE, alive
from topologies import OnePeerExponential, RandomMatching, Topology

pytestmark = pytest.mark.chaos

FIRST, TIMES = int(os.environ.get("DSGD_CHAOS_SEED", "0")), int(os.environ.get("DSGD_CHAOS", "5"))
STEPS, CORES = 120, 4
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
    with local_cluster(CORES, logging_level="ERROR"):
        yield


@pytest.fixture(scope="module")
def processes():
    """Where the undisturbed numbers come from."""
    kept = Kept(Forked().places(4, 4))
    yield kept
    kept.end()


@pytest.mark.usefixtures("_ray")
@pytest.mark.parametrize("seed", SEEDS)
def test_killed_actors_leave_no_trace_in_the_numbers(small, processes, tmp_path, capsys, seed):
    drawn = random.Random(seed)
    kind = list(KINDS)[seed % len(KINDS)]
    plain = small(n=6, steps=STEPS, measure_every=15, snapshot_every=30, **KINDS[kind])
    count, every = drawn.randint(2, CORES), drawn.randint(8, 20)
    strikes = sorted(drawn.sample(range(1, STEPS - 2 * SLACK), drawn.choice([1, 1, 2])))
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
    assert [step for step, _ in seen.snapshots] == list(range(0, STEPS + 1, 30))


ACTORS, EVERY = 2, 10
EQUIVALENCE = (
    "equivalence task=digits task.partition=dirichlet model.widths=[8] n=6 batch_size=4 optimizer.momentum=0.9 "
    f"steps={7 * EVERY} checkpoint_every={EVERY} --seeds 2 --points 3 --examples 32 --lr-factors none "
    f"backend=ray backend.actors={ACTORS} backend.device=cpu backend.timeout={DEADLINE} backend.wait={DEADLINE}"
)


class Kill(NamedTuple):
    """A kill at a `step` of one seed's run, while a `held` file of the last checkpoint, if any, is on its way to S3."""

    seed: int
    step: int
    victim: str
    held: str

    @property
    def checkpoint(self):
        return self.step - self.step % EVERY


def draw_kills(drawn):
    """Return one kill after each of five checkpoints of both runs, in a random order and at random steps."""
    kinds = 3 * [("actor", "")] + 3 * [("actor", "shard")] + 2 * [("driver", "")]
    kinds += [("driver", "shard"), ("driver and folder", "manifest")]
    drawn.shuffle(kinds)
    return [Kill(k // 5, (2 + k % 5) * EVERY + drawn.randrange(1, EVERY), *kind) for k, kind in enumerate(kinds)]


@pytest.fixture
def s3(tmp_path):
    """An S3 server, a proxy that can hold requests to it, and the environment of a command that uses the proxy."""
    with (
        s3_server(tmp_path / "s3") as server,
        holding_proxy(int(server.endpoint.rpartition(":")[2])) as proxy,
        tempfile.TemporaryDirectory(prefix="dsgd-", dir="/tmp", ignore_cleanup_errors=True) as home,
    ):
        own = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{proxy.server_address[1]}", "HOME": home, "RAY_TMPDIR": home}
        yield server, proxy, PATIENT | server.env | own


@pytest.mark.thorough
def test_ten_kills_of_actors_and_driver_leave_no_trace_in_an_equivalence_on_s3(s3, tmp_path, capsys):
    (server, proxy, env), drawn = s3, random.Random(FIRST)
    kills, address, bucket = draw_kills(drawn), f"{server.url}/chaos", server.filesystem()
    command = Command(tmp_path / "killed", [*EQUIVALENCE.split(), "--storage", address], env)

    def prepare(kill):
        (command.folder / f"gate-{kill.step}").touch()
        file = {"shard": rf"shard-\w+-{drawn.randrange(ACTORS):04d}", "manifest": "MANIFEST"}.get(kill.held)
        proxy.hold = file and rf"seed-{kill.seed}-\w+/checkpoints/ckpt-{kill.checkpoint:06d}/{file}"
        proxy.held = None

    def stored(kill, pattern):
        return bucket.glob(f"{address}/runs/*seed-{kill.seed}-*/checkpoints/ckpt-{kill.checkpoint:06d}/{pattern}")

    def standing(kill):
        return sorted(pid for pid, steps in command.steps().items() if alive(pid) and steps[-1:] == [kill.step])

    def strike(kill, following):
        """Kill, and return the step from which the next actors train."""
        command.until(lambda: len(standing(kill)) == ACTORS)
        if kill.held:
            command.until(lambda: proxy.held and stored(kill, "shard-*"))
            assert not stored(kill, "MANIFEST.json")
        else:
            command.until(lambda: stored(kill, "MANIFEST.json"))
        actors, earlier, proxy.hold = standing(kill), command.steps(), None
        # The loss of an actor that has written its shard would not keep the checkpoint from being committed.
        victims = [pid for pid in actors if not kill.held or has_port(pid, proxy.held)]
        if following:
            prepare(following)
        if kill.victim == "actor":
            os.kill(drawn.choice(victims), signal.SIGKILL)
        else:
            command.kill()
            if kill.victim == "driver and folder":
                shutil.rmtree(command.out)
            command.start()

        def first_steps():
            return [steps[0] for pid, steps in command.steps().items() if steps and pid not in earlier]

        command.until(lambda: len(first_steps()) == ACTORS and not any(map(alive, actors)))
        (command.folder / f"gate-{kill.step}").unlink()
        (resumed,) = {*first_steps()}
        return resumed

    prepare(kills[0])
    with command:
        for kill, following in zip(kills, [*kills[1:], None], strict=True):
            resumed = strike(kill, following)
            with capsys.disabled():
                print(f"\n{kill}: continued from step {resumed}", end="  ")
            assert resumed == kill.checkpoint - EVERY * bool(kill.held)
        command.finish()
    assert len(command.steps()) == ACTORS * (1 + len(kills))
    assert sum(0 in steps for steps in command.steps().values()) == 2 * ACTORS  # each run has started once

    with Command(tmp_path / "undisturbed", EQUIVALENCE.split(), env) as undisturbed:
        undisturbed.finish()
    found, expected = (json.loads((one.out / "equivalence.json").read_text()) for one in (command, undisturbed))
    assert found == json.loads(bucket.cat_file(f"{address}/equivalence.json"))
    assert found == expected | {"command": found["command"], "folder": found["folder"]}
    for seed in (0, 1):
        (run,), (reference,) = (one.out.glob(f"runs/*seed-{seed}-*") for one in (command, undisturbed))
        assert read_history(run) == read_history(reference)
        torch.testing.assert_close(dict(read_ensemble(run)), dict(read_ensemble(reference)), rtol=0, atol=0)
