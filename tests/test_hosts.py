"""A run over three hosts gives the local numbers, outlives a lost or cut-off host, and knows whom it connects to."""

import re
import tempfile
from functools import partial

import pytest
import torch

from dsgd.backends.local import LocalBackend
from dsgd.config_parsing import load
from dsgd.storage.run_folder import read_ensemble, read_history
from tests.helpers.driven import BRIEFLY, KEPT, STRUCK, TO_PLACE, Driven
from tests.helpers.hosts import LOCKED, PATIENT, Cluster, hosts, why_none
from tests.helpers.lab import Lab, check_script, check_stale_data
from tests.helpers.ray_forks import worker_server
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE, until

pytestmark = pytest.mark.cluster

SMALL = ("task=digits", "task.train_size=64", "model.widths=[8]", "batch_size=4", "dtype=float64", "topology.n=6")
LONG = (*SMALL, "optimizer.momentum=0.9", "steps=90", "measure_every=30", "metrics=[consensus]")
SHORT = (
    *SMALL,
    "steps=20",
    "backend=ray",
    "backend.actors=2",
    f"backend.timeout={DEADLINE}",
    f"backend.wait={DEADLINE}",
)


@pytest.fixture(scope="module", autouse=True)
def _needs_hosts():
    if reason := why_none():
        pytest.skip(reason)


@pytest.fixture(scope="module")
def three():
    with worker_server() as forks, hosts(3) as made:
        yield Cluster(made, forks=forks)


@pytest.fixture
def cluster(three):
    """With all its hosts, whatever the test before did to them."""
    three.mend()
    return three


@pytest.fixture
def driven(tmp_path):
    """The run's folder, in which the test opens its gate, is on a disk that all hosts share."""
    return partial(start_driven, tmp_path)


def start_driven(shared, cluster, name, *words, on=None, parted=False):
    """A long run in an actor a host, started on the head or another host, that stands still after step `STRUCK`."""
    how = {"address": cluster.address, "placement": "SPREAD", "actors": 3, "device": "cpu"}
    how |= {"timeout": DEADLINE, "wait": DEADLINE}
    ray = ("backend=ray", *(f"backend.{knob}={value}" for knob, value in how.items()))
    start, folder = (on or cluster.head).start, shared / name
    return Driven(start, folder, *LONG, *ray, *words, parted=parted, env=PATIENT)


def command(host, *words, **how):
    """`dsgd run` on a host: its status, and the last that it said on stderr."""
    out = tempfile.mkdtemp(dir=host.home)
    status, _, err = host.dsgd("run", *SHORT, *words, "--out", f"{out}/run", **how)
    return status, err.strip().splitlines()[-1]


def same(folder, tolerance):
    """The folder holds the local backend's numbers."""
    expected = LocalBackend("cpu").train(load(None, LONG).run)
    for name, leaf in read_ensemble(folder).items():
        wanted = expected.params[name]
        torch.testing.assert_close(leaf, wanted, rtol=tolerance, atol=tolerance * float(wanted.abs().max()))
    history = read_history(folder)
    assert [row["step"] for row in history] == [row["step"] for row in expected.history]
    for row, wanted_row in zip(history, expected.history, strict=True):
        assert row == near(wanted_row, rel=100 * tolerance, abs=tolerance)


def lost(run):
    return [line for line in run.told if line.get("event") == "place_lost"]


def actors_on(cluster):
    return sum(len(host.processes("ray::RayRank")) for host in cluster.hosts)


def assert_own_addresses_alone(cluster):
    for host in cluster.hosts:
        assert len(host.processes("ray::RayRank")) == 1
        sockets = host.run("ss", "-4Hltnp").stdout + host.run("ss", "-4Htnp").stdout
        ours = [line.split() for line in sockets.splitlines() if "ray::RayRank" in line]
        assert {local.rpartition(":")[0] for _, _, _, local, *_ in ours} == {host.address}
        peers = {peer.rpartition(":")[0] for state, _, _, _, peer, *_ in ours if state == "ESTAB"}
        assert peers >= {other.address for other in cluster.hosts} - {host.address}


def test_each_host_has_a_disk_of_its_own_and_starts_in_its_home(three):
    head, node, _ = three.hosts
    (head.disk / "file").write_text("of the head")
    assert head.run("cat", head.mount / "file").stdout == "of the head"
    assert node.run("sh", "-c", f"pwd; ls {head.mount}/file {head.home}").stdout == f"{node.home}\n"


def test_a_script_sends_its_project_and_shows_its_workers_output(three):
    check_script(Lab(three))


def test_tasks_reject_stale_data_and_train_once_they_are_mended(three):
    lab = Lab(three)
    data = check_stale_data(lab, "seed=0,1")
    lab.assert_local_numbers(*data, "seed=0,1", remote=())


@pytest.mark.thorough  # the next test begins with the same run
def test_a_run_over_three_hosts_gives_the_local_numbers_and_listens_on_their_addresses_alone(cluster, driven):
    with driven(cluster, "whole") as run:
        run.until("standing")
        assert_own_addresses_alone(cluster)
        run.go_on()
        assert run.ended()["ended"] == "ok"
    assert not lost(run)
    same(run.folder, 1e-10)


@pytest.mark.parametrize(
    "places",
    [
        pytest.param(3, id="three places on two hosts"),
        pytest.param(2, id="two places on two hosts", marks=pytest.mark.thorough),
    ],
)
def test_when_a_host_is_lost_the_run_ends_on_what_is_left(cluster, driven, places):
    """With two of a node's two cores an actor, there is room for one a host, and the run goes on with fewer."""
    room = ["backend.cpus=2", f"backend.wait={TO_PLACE}"] if places == 2 else []
    with driven(cluster, f"lost-{places}", *room) as run:
        run.until("standing")
        assert_own_addresses_alone(cluster)
        cluster.lose(cluster.workers[1])
        run.go_on()
        ended = run.ended()
    assert (ended["ended"], ended.get("places")) == ("ok", places), str([*lost(run), ended])
    until(lambda: actors_on(cluster) == 0)
    (event,) = lost(run)
    assert event["step"] == STRUCK - STRUCK % KEPT
    assert re.search(r"; the run goes on from step \d+$", event["sentence"])
    same(run.folder, 1e-9)
    assert '"event": "place_lost"' in (run.folder / "events.jsonl").read_text()


def assert_left_behind(cluster, driven, noticed):
    with driven(cluster, "cut") as run:
        run.until("standing")
        cluster.cut_off(cluster.workers[1])
        run.go_on(*([] if noticed else [cluster.workers[1]]))
        assert run.ended()["ended"] == "ok"
    (event,) = lost(run)
    assert event["step"] == STRUCK - STRUCK % KEPT
    same(run.folder, 1e-9)


@pytest.mark.thorough
def test_a_host_cut_off_for_good_is_left_behind_though_ray_would_place_actors_there(cluster, driven):
    assert_left_behind(cluster, driven, noticed=False)


@pytest.mark.thorough
def test_a_host_cut_off_for_good_is_left_behind_when_ray_sees_it(driven):
    with worker_server() as forks, hosts(3) as made:
        assert_left_behind(Cluster(made, watchful=True, forks=forks), driven, noticed=True)


@pytest.mark.thorough
def test_a_host_cut_off_ends_a_run_that_must_not_start_again(cluster, driven):
    with driven(cluster, "ended", "backend.restarts=0") as run:
        run.until("standing")
        cluster.cut_off(cluster.workers[1])
        run.go_on(cluster.workers[1])
        ended = run.ended()
    assert ended["ended"] == "BackendError"
    node = re.fullmatch(r"worker \d on (cluster node \d) was lost: .*; gave up after 0 restarts .*", ended["sentence"])[
        1
    ]
    assert f"{node} is 10.7.0.3" in run.said.read_text()


@pytest.mark.thorough
def test_a_driver_cut_off_from_the_head_ends_with_a_sentence(cluster, driven):
    """Ray itself would wait for minutes, even to take its leave."""
    with driven(cluster, "away", on=cluster.workers[0]) as run:
        run.until("standing")
        cluster.cut_off(cluster.workers[0])
        run.go_on(cluster.head, cluster.workers[1])
        ended = run.ended()
    assert ended["sentence"] == "the head of the Ray cluster does not answer any more; once it does, a resume goes on"


@pytest.mark.thorough
def test_hosts_that_do_not_reach_each_other_end_the_run_with_a_sentence(cluster, driven):
    """All of them answer, so nobody can be left behind. The run needs both parted hosts again: an actor fills one."""
    with driven(cluster, "parted", "backend.restarts=1", "backend.cpus=2", parted=True) as run:
        run.until("standing")
        cluster.part(*cluster.workers)
        run.go_on()
        ended = run.ended()
    assert ended["ended"] == "BackendError"
    assert "gave up after 1 restart " in ended["sentence"]
    assert re.search(
        rf"worker \d is gone, or did not answer worker \d within {BRIEFLY:g} s; the run goes on",
        lost(run)[0]["sentence"],
    )


@pytest.fixture(scope="module")
def open_cluster():
    with hosts(1) as made:
        yield Cluster(made, locked=False)


def test_an_open_cluster_of_a_network_is_refused(open_cluster):
    status, said = command(open_cluster.head, f"backend.address={open_cluster.address}")
    assert status == 1
    assert "lets in anybody who reaches it" in said
    assert "--insecure-cluster" in said


@pytest.mark.thorough
@pytest.mark.parametrize("user_has", ["no token", "a token file", "token mode"])
def test_an_open_cluster_of_a_network_is_taken_if_that_is_accepted(open_cluster, user_has, tmp_path):
    if user_has != "no token":
        (tmp_path / "token").write_text("0" * 64)
    token = {"RAY_AUTH_TOKEN_PATH": str(tmp_path / "token")} | (LOCKED if user_has == "token mode" else {})
    words = f"backend.address={open_cluster.address}", "backend.insecure_cluster=true"
    status, said = command(open_cluster.head, *words, env=PATIENT | token)
    assert status == 0, said


@pytest.mark.parametrize(
    "token", [pytest.param("", id="no token"), pytest.param("0" * 64, id="a wrong token", marks=pytest.mark.thorough)]
)
def test_a_driver_without_the_token_is_told_so(three, tmp_path, token):
    """Ray itself would try for a quarter of an hour, which is beyond the deadline."""
    env = {"HOME": str(tmp_path)} | ({"RAY_AUTH_TOKEN": token} if token else {})
    status, said = command(three.head, f"backend.address={three.address}", env=env)
    assert status == 1
    assert "token" in said


@pytest.mark.thorough
@pytest.mark.parametrize("where", ["10.7.0.77:6379", "10.7.0.2:6379"], ids=["no host", "no port"])
def test_an_address_where_nothing_answers_is_refused_before_ray_tries_it(cluster, where):
    status, said = command(cluster.head, f"backend.address={where}")
    assert status == 1
    assert said.startswith(f"failed: backend.address: got {where}, where nothing listens")
