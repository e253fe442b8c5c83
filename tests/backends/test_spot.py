"""Runs outlive nodes that leave, grow back when nodes return, and wait for a cluster that starts from zero."""

import os
import re
import signal
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

import dsgd
from dsgd.backends import RayBackend, ray_worker
from dsgd.backends.ray_cluster import _hushed, settings
from dsgd.backends.ray_fleet import NODE, Actors, Needs
from dsgd.backends.session import reusing_workers
from dsgd.backends.supervisor import BackendError, supervise
from dsgd.config_parsing import load, resolved
from dsgd.errors import ConfigError, UserError
from dsgd.optim.learning_rates import Constant
from dsgd.training.loop import ObserverTraits, Stopped
from tests.helpers.doomed import Doomed, by_signal, gated
from tests.helpers.fleets import CPU, Forked, Keeping, Seen, close, patient_terms
from tests.helpers.hosts import CHECKS
from tests.helpers.local_ray import add_node, kill_node, local_cluster
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE, until

ray = pytest.importorskip("ray")
CARD = "ray.io/accelerator-type"


@pytest.mark.slow
@pytest.mark.events
def test_five_losses_with_a_checkpoint_between_each_two_end_well(small, tmp_path):
    plain, seen, steps = small(n=4, steps=60), Seen(), [15, 25, 35, 45, 55]
    run = gated(plain, tmp_path, *steps)
    keeper = Keeping(10)
    fleet = Doomed(Forked(), steps, by_signal(signal.SIGKILL), run.learning_rate)
    strike = fleet.strike_if_due
    fleet.strike_if_due = lambda: len(keeper.worlds) > len(fleet.struck) and strike()  # once the checkpoint is there
    close(supervise(fleet, patient_terms(2, restarts=1), run, (seen,), keeper=keeper), CPU.train(plain))
    assert [(details["step"], details["restarts_left"]) for _, details in seen.events] == [(k - 5, 1) for k in steps]


@pytest.mark.slow
@pytest.mark.events
def test_losses_without_a_new_checkpoint_end_the_run(small, tmp_path):
    run, keeper = gated(small(n=4, steps=60), tmp_path, 15), Keeping(10)
    fleet = Doomed(Forked(), [15] * 3, by_signal(signal.SIGKILL))
    strike = fleet.strike_if_due
    fleet.strike_if_due = lambda: keeper.worlds and strike()
    with pytest.raises(BackendError, match="gave up after 1 restart without a new checkpoint"):
        supervise(fleet, patient_terms(2, restarts=1), run, keeper=keeper)
    assert len(fleet.struck) == 2


@pytest.mark.slow
@pytest.mark.events
@pytest.mark.parametrize(("offered", "counts"), [(3, [2]), (4, [2, 4])])
def test_a_run_grows_only_if_the_busiest_worker_gets_fewer_replicas_and_that_is_no_loss(
    small, tmp_path, offered, counts
):
    plain, started = small(n=4, steps=20), []
    run = gated(plain, tmp_path, 15)

    def places(count, least):
        started.append(offered if started else 2)
        return Forked().places(started[-1], least)

    fleet = SimpleNamespace(places=places, available=lambda *_: run.learning_rate.open(15) or offered)
    close(supervise(fleet, patient_terms(4, restarts=0, least=1), run, keeper=Keeping(10)), CPU.train(plain))
    assert started == counts


@pytest.mark.parametrize(
    ("word", "labels"),
    [
        (f".{CARD}=A100", {CARD: "A100"}),
        (f".{CARD}=[A100,H100]", {CARD: "in(A100,H100)"}),
        (f'={{{CARD}: "!in(T4, L4)", rack: 7}}', {CARD: "!in(T4, L4)", "rack": "7"}),
    ],
)
def test_labels_are_read_from_the_command_line_and_stored(word, labels):
    config = load(None, ["task=digits", "backend=ray", f"backend.labels{word}"])
    assert config.backend.labels == labels
    assert {load(resolved(config)).backend} == {RayBackend(labels=labels)}


@pytest.mark.parametrize("word", ["=A100", ".a b=c", ".a=b c", ".a=[]", ".a=", ".a=1.10", ".a=true", "={a: in(b,c)}"])
def test_malformed_labels_are_refused(word):
    with pytest.raises(ConfigError, match=r"backend\.labels: got .*; expected"):
        load(None, ["task=digits", "backend=ray", f"backend.labels{word}"])


@pytest.mark.parametrize(
    ("placement", "labels", "count"),
    [
        ("PACK", {}, 7),
        ("STRICT_PACK", {}, 4),
        ("STRICT_SPREAD", {}, 3),
        ("PACK", {CARD: "in(T4, L4)"}, 3),
        ("PACK", {CARD: "!T4"}, 6),
        ("PACK", {NODE: "in(a,silent)"}, 1),
        ("PACK", {NODE: "!a"}, 6),
        ("STRICT_PACK", {NODE: "silent"}, 0),
    ],
)
def test_capacity_counts_whole_actors_on_nodes_that_answer_and_match(monkeypatch, placement, labels, count):
    kinds = [("a", 3, {CARD: "T4"}), ("b", 5, {CARD: "L4"}), ("c", 9, {}), ("silent", 99, {}), ("dead", 99, {})]
    nodes = [
        {"NodeID": name, "Alive": name != "dead", "Resources": {"CPU": cpus}, "Labels": {NODE: name} | own}
        for name, cpus, own in kinds
    ]
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    monkeypatch.setattr(Actors, "_still_silent", lambda fleet: ["silent"])
    assert Actors(Needs(2, 0, placement, 0, labels=labels)).capacity() == count


def groups(*states):
    """Return the sizes of the cluster's placement groups in these states."""
    return [len(group["bundles"]) for group in ray.util.placement_group_table().values() if group["state"] in states]


class Cloud:
    """Adds nodes to a cluster on 127.0.0.1, and takes them away without notice."""

    def __init__(self, address):
        self.address, self.nodes = address, []

    def backend(self, actors=0, **others):
        return RayBackend(actors, self.address, **{"timeout": DEADLINE, "wait": 0, "scale_wait": DEADLINE} | others)

    def add(self, cpus, **labels):
        self.nodes.append(add_node(self.address, num_cpus=cpus, labels=labels))
        until(lambda: self.nodes[-1].node_id in ray._private.state.available_resources_per_node())

    def lose(self):
        node = self.nodes.pop()
        kill_node(node)
        until(lambda: not any(one["Alive"] and one["NodeID"] == node.node_id for one in ray.nodes()))


@pytest.fixture(scope="module")
def head():
    with settings(CHECKS), _hushed(), local_cluster(0) as address:
        yield address


@pytest.fixture
def cloud(head, monkeypatch):
    """A cluster without workers. No placement group may outlive a test."""
    # However slow the machine is, a group for which there are nodes is placed within the shortest wait.
    request = Actors._request

    def patient(fleet, count, avoided):
        fits = not groups("CREATED") and count <= fleet.capacity()
        group = request(fleet, count, avoided)
        assert not fits or group.wait(DEADLINE)
        return group

    monkeypatch.setattr(ray_worker, "SECONDS_TO_KILL", DEADLINE)
    monkeypatch.setattr(Actors, "_request", patient)
    monkeypatch.setattr(Actors, "room", Actors.capacity)
    yield (cloud := Cloud(head))
    left = groups("PENDING", "CREATED", "RESCHEDULING")
    while cloud.nodes:
        cloud.lose()
    assert not left


@pytest.mark.cluster
@pytest.mark.parametrize("actors", [2, pytest.param(4, marks=pytest.mark.thorough)])
def test_a_node_leaves_and_returns_and_the_numbers_stay(cloud, small, tmp_path, actors):
    plain, seen, names = small(n=4, steps=50, measure_every=10, optimizer={"name": "sgd", "momentum": 0.9}), Seen(), {}
    run = gated(plain, tmp_path, 15, 25, 35, 45)

    def act():
        """Act once at each gate, when the checkpoint before it has come."""
        step = seen.steps[-1]
        if step not in (15, 25, 35, 45) or step in names or len(keeper.worlds) < step // 10:
            return
        names[step] = sorted(ray.util.list_named_actors())
        if step == 15:
            cloud.lose()
        if step == 25:
            assert groups("PENDING") == [1]  # what an autoscaler sees
            cloud.add(1)
            until(lambda: len(groups("CREATED")) == 2)
        run.learning_rate.open(step)

    cloud.add(actors - 1)
    cloud.add(1)
    keeper = Keeping(10, until=act)
    found, expected = cloud.backend(actors).train(run, (seen,), keeper=keeper), CPU.train(plain)
    assert [len(names[step]) for step in (15, 25, 45)] == [actors, actors - 1, actors]
    assert all(re.fullmatch(rf"dsgd-\w{{6}}-worker-{k}", name) for k, name in enumerate(names[15]))
    assert [event for event, _ in seen.events] == ["place_lost", "scaling", "scaling"]
    assert any(name in seen.events[0][1]["sentence"] for name in names[15])
    close(found, expected, 1e-13)


@pytest.mark.cluster
def test_a_wait_for_nodes_shows_its_demand_and_ends_on_request_or_in_time(cloud, small):
    seen, demand = Seen(), []
    with pytest.raises(Stopped):
        cloud.backend(2).train(small(), (seen,), keeper=Keeping(0, lambda: demand.extend(groups("PENDING")) or True))
    assert demand == [2]
    assert re.search(r"0 of 2 workers of 1 CPU.*waiting.*backend\.gpus=1", seen.events[0][1]["sentence"])
    with pytest.warns(UserWarning, match="0 of 1 workers"):
        cloud.backend().train_groups([], lambda: True)
    with pytest.raises(BackendError, match=r"backend\.labels .*zone.*scale_wait"):
        cloud.backend(device="cpu", scale_wait=0.1, labels={"zone": "a"}).train(small())


@pytest.mark.cluster
@pytest.mark.thorough
def test_a_run_starts_from_zero_and_loses_its_only_node_while_the_actors_start(cloud, small, monkeypatch):
    seen, start, counts = Seen(), Actors._actors_in, []

    def start_and_lose(fleet, group, count):
        places = start(fleet, group, count)
        counts.append(count)
        if len(counts) == 1:
            cloud.lose()
        return places

    monkeypatch.setattr(Actors, "_actors_in", start_and_lose)
    autoscaler = ObserverTraits(event=lambda event, sentence, **_: "waiting" in sentence and cloud.add(2))
    close(cloud.backend().train(small(), (seen, autoscaler)), CPU.train(small()))
    assert counts == [2, 2]
    assert [event for event, _ in seen.events] == ["scaling", "place_lost", "scaling"]


@pytest.mark.cluster
@pytest.mark.thorough
def test_later_runs_of_a_command_go_on_without_a_node_and_take_it_back(cloud, small):
    def actors():
        cloud.backend(2).train(small(steps=2))
        return ray.util.list_named_actors()

    cloud.add(1)
    cloud.add(1)
    with reusing_workers():
        assert len(actors()) == 2
        cloud.lose()
        (name,) = actors()
        assert actors() == [name]
        cloud.add(1)
        until(lambda: len(groups("CREATED")) == 2)
        assert len(actors()) == 2


@pytest.mark.cluster
@pytest.mark.thorough
@pytest.mark.parametrize(
    ("placement", "first", "useless"), [("PACK", 3, 1), ("STRICT_PACK", 2, 2), ("STRICT_SPREAD", 4, 1)]
)
def test_room_that_a_restart_could_not_use_is_not_offered(cloud, placement, first, useless):
    cloud.add(first, zone="a")
    cloud.add(useless, zone="a")
    cloud.add(4, zone="b")
    fleet = Actors(Needs(2, 0, placement, 0, labels={"zone": "a"}))
    (actor,) = fleet.places(2, 1)
    assert actor.host
    assert fleet.available(1, 2) == 1
    cloud.add(4, zone="a")
    until(lambda: fleet.available(1, 2) == 2)
    actor.end()


@dataclass(frozen=True)
class Preempted(Constant):
    """A constant learning rate that kills its task once at each of `steps`, and notes the zone of its node."""

    folder: str = ""
    steps: tuple[int, ...] = ()
    driver: int = 0

    def at(self, step, steps):
        if step in self.steps and os.getpid() != self.driver and not (file := Path(self.folder, str(step))).exists():
            file.write_text(ray.get_runtime_context().get_node_labels()["zone"])
            os.kill(os.getpid(), signal.SIGKILL)
        return self.lr


@pytest.mark.cluster
@pytest.mark.thorough
def test_tasks_keep_to_their_labels_and_count_losses_in_a_row(cloud, small, tmp_path):
    plain, backend = small(steps=30), cloud.backend(restarts=1, labels={"zone": "a"})

    def sweep(*steps):
        run = replace(plain, learning_rate=Preempted(plain.learning_rate.lr, str(tmp_path), steps, os.getpid()))
        return dsgd.sweep(
            {"run": run}, tmp_path / f"out{steps[0]}", backend=backend, checkpoint_every=10, progress=False
        )

    cloud.add(4, zone="b")
    cloud.add(1, zone="a")
    assert sweep(15, 25)["run"][-1] == near(CPU.train(plain).history[-1], rel=1e-10)
    with pytest.raises(UserError, match="lost more than 1 times without a new checkpoint"):
        sweep(16, 17)
    assert [(tmp_path / str(step)).read_text() for step in (15, 25, 16, 17)] == ["a"] * 4
