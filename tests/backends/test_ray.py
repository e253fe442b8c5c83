"""Runs and studies on a Ray cluster on this machine: the numbers of processes, whatever is lost."""

import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import networkx as nx
import pytest
import torch

import dsgd
from dsgd.backends import ray_cluster, ray_worker
from dsgd.backends.local import LocalBackend
from dsgd.backends.ray_actors import Actors, Needs, RayBackend
from dsgd.backends.ray_handshake import probe
from dsgd.backends.supervisor import BackendError, supervise
from dsgd.data import Shards
from dsgd.ensemble.threads import in_thread
from dsgd.gradients.plain import Plain
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.optim.learning_rates import Constant
from dsgd.optim.optimizers import AdamW
from dsgd.provenance import plugins
from dsgd.study.runner import conduct, find_study
from dsgd.training import Task
from tests.algorithms.test_everywhere import run_of
from tests.backends.test_own_parts_elsewhere import STUDY
from tests.cli.test_plain_code import check_frames_of_workers, check_workers_without_files
from tests.helpers.algorithms import ANYWHERE
from tests.helpers.doomed import Doomed, Fatal, by_signal, gated
from tests.helpers.fleets import (
    FAILING,
    SCHEDULES,
    Forked,
    Keeping,
    Kept,
    Seen,
    close,
    combined,
    compared,
    in_processes,
    patient_terms,
    undisturbed,
)
from tests.helpers.hosts import PATIENT
from tests.helpers.interrupted import rows_in
from tests.helpers.local_ray import add_node, local_cluster
from tests.helpers.matrices import in_turn
from tests.helpers.own_algorithms import Weighed
from tests.helpers.own_modules import HEALTHY, TASK
from tests.helpers.ray_starts import retry_start
from tests.helpers.waiting import DEADLINE, alive, until
from tests.metrics.test_module_function import check_metric_functions
from tests.models.test_any_module import MODULES
from tests.test_security import listening, tree
from tests.training.test_plugins import SIGN

LOOPBACK = {"0100007F", f"{0:024X}01000000", f"{0:016X}FFFF00000100007F"}  # 127.0.0.1, ::1, ::ffff:127.0.0.1
Patient = partial(RayBackend, timeout=DEADLINE, wait=DEADLINE)


@pytest.fixture(scope="module")
def cluster():
    """One Ray for all tests: eight slots on this machine, a small store, a folder and a home of its own."""
    with local_cluster(8):
        yield


@pytest.mark.cluster
@pytest.mark.thorough
def test_the_equivalence_has_the_same_numbers_with_one_replica_an_actor(cluster, small):
    run = small(task={"name": "digits", "partition": "dirichlet"}, steps=6)
    asked = {"seeds": 1, "points": 2, "examples": 32, "progress": False}
    here, there = (dsgd.equivalence(run, **asked, backend=where) for where in (None, Patient(actors=4)))
    assert there.table == here.table


# test_processes.py has every gradient method, algorithm and module, in the same worker.
COMBINATIONS = in_turn(ANYWHERE, SCHEDULES, ("plain", "weight_diversity", "average_direction_sam"), (1, 2, 3, 4))


def all_cores_are_free():
    """Ray counts the cores of an ended actor as free only some time later."""
    import ray

    return ray.available_resources().get("CPU") == ray.cluster_resources()["CPU"]


@pytest.fixture(scope="class")
def four_actors(cluster):
    """Actors that stay for the next run."""
    kept = Kept(Actors(Needs(cpus=0.5, gpus=0, placement="PACK", wait=DEADLINE)).places(4, 4))
    yield kept
    kept.end()


@pytest.fixture(scope="class")
def two_processes():
    kept = Kept(Forked().places(2, 2))
    yield kept
    kept.end()


@pytest.mark.cluster
class TestNumbers:
    @pytest.mark.thorough
    def test_fair_twins_with_one_replica_an_actor_and_resumed_in_fewer(self, four_actors, small):
        twins = ["centralized", "average_direction_sam", "rotated", "own_spread", "look_sam"]
        recipe = {"optimizer": AdamW(eps=1e-3), "lr": 0.01, "clip_norm": 1.0, "metrics": ["consensus", "accuracy"]}
        run = small(model=HEALTHY["batch norm and dropout"], task=Task(TASK, Shards()), steps=4, **recipe)
        run, keeper = replace(run, twins=twins, fair_twins=True), Keeping(2)
        whole = dsgd.train(run)
        close(in_processes(four_actors, run, 4, keeper=keeper), whole)
        after_checkpoint = replace(whole, history=[row for row in whole.history if row["step"] > 2])
        close(in_processes(four_actors, run, 3, world=keeper.worlds[0]), after_checkpoint)

    @pytest.mark.parametrize(("algorithm", "schedule", "gradient", "count"), COMBINATIONS)
    def test_in_actors_the_numbers_are_the_local_ones(self, four_actors, small, algorithm, schedule, gradient, count):
        compared(four_actors, combined(small, algorithm, schedule, gradient), count)

    @pytest.mark.parametrize(
        "topology",
        [
            {"n": 5, "schedule": {"name": "epidemic_local", "neighbours": 1}},
            {"graph": nx.path_graph("caebd"), "weights": "lazy", "schedule": "permuted"},
        ],
        ids=["directed", "networkx"],
    )
    def test_on_a_random_graph_the_numbers_are_the_local_ones(self, four_actors, small, topology):
        compared(four_actors, small(topology=topology, steps=8), 4)

    def test_with_failing_links_and_packed_messages_the_numbers_are_the_local_ones(self, four_actors, small):
        compared(four_actors, small(n=5, steps=8, **FAILING), 4)

    def test_with_push_sum_and_one_way_loss_the_numbers_are_the_local_ones(self, four_actors, small):
        links = {"name": "lossy", "probability": 0.3, "one_way": True}
        compared(four_actors, small("random_directed", 5, steps=6, algorithm="push_sum", links=links), 4)

    def test_with_asynchronous_events_the_numbers_are_the_local_ones(self, four_actors, small):
        compared(four_actors, small(n=5, steps=4, algorithm="ad_psgd", network="mobile"), 4)

    def test_with_stale_messages_the_numbers_are_the_local_ones(self, four_actors, small):
        network = {"name": "lan", "spread": 0.5, "latency": "15 ms", "latency_spread": 0.5}
        compared(four_actors, small(n=5, steps=8, max_staleness=3, network=network, links="participation"), 4)

    @pytest.mark.parametrize(
        "settings",
        [
            {"gradient": "dp_sgd", "links": "participation", "model": "cnn"},
            {"gradient": "dp_sgd", "algorithm": "ad_psgd", "network": "mobile"},
            {"gradient": {"name": "decor", "epsilon": 100}, "twins": ["antithetic_rotation"]},
        ],
    )
    def test_private_runs_have_the_local_numbers_and_epsilon(self, four_actors, small, settings):
        """One worker has two replicas, and the other has one."""
        run = small(n=3, steps=4, task={"name": "digits", "partition": "dirichlet"}, **settings)
        compared(four_actors, run, 2)

    @pytest.mark.parametrize("algorithm", [{}, {"fragments": 2, "delay": 1}], ids=str)
    def test_compressed_outer_steps_have_the_local_numbers(self, four_actors, small, algorithm):
        run = small(
            "complete",
            5,
            steps=9,
            local_steps=4,
            algorithm=algorithm | {"name": "compressed_diloco", "compressor": "qsgd"},
        )
        compared(four_actors, run, 4)

    def test_rounds_of_local_epochs_with_a_reset_have_the_local_numbers(self, four_actors, small):
        run = small(n=5, optimizer={"name": "adamw", "eps": 1e-3}, optimizer_state="reset")
        compared(four_actors, run.with_settings(rounds=2, local_epochs=0.3), 4)

    def test_under_attack_the_numbers_are_the_local_ones(self, four_actors, small):
        compared(
            four_actors,
            small(n=5, steps=4, attack={"name": "dissensus", "attackers": [0]}, aggregation="clipped_gossip"),
            4,
        )

    @pytest.mark.parametrize("name", ["dropout", "relay_sgd", Weighed()], ids=str)
    def test_modules_and_algorithms_have_the_bits_of_processes(self, four_actors, two_processes, small, name):
        run = small(model=MODULES[name], steps=6) if name in MODULES else run_of(small, name, local_steps=2)
        on_ray, here = (in_processes(fleet, run, 2) for fleet in (four_actors, two_processes))
        torch.testing.assert_close(dict(on_ray.params), dict(here.params), rtol=0, atol=0)
        torch.testing.assert_close(dict(here.params), dict(dsgd.train(run).params), rtol=1e-10, atol=1e-12)


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
@pytest.mark.thorough
def test_in_actors_the_bits_are_those_of_processes(small):
    """With twins, which live in every place."""
    run = combined(small, "consensus", "ring", "plain", optimizer=AdamW())
    run = replace(run, twins=(WeightDiversity(), Plain(), "rotated", "own_spread"))
    found, expected = Patient(3, cpus=0.5).train(run), undisturbed(run, 3)
    assert all(torch.equal(found.params[name], leaf) for name, leaf in expected.params.items())
    assert found.history == expected.history
    assert found.bytes_crossed == expected.bytes_crossed > 0


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
@pytest.mark.thorough
def test_one_replica_an_actor(small):
    run = small(n=4)
    found, expected = Patient(4, placement="SPREAD").train(run), undisturbed(run, 4)
    assert all(torch.equal(found.params[name], leaf) for name, leaf in expected.params.items())


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize(
    ("strike", "parts"),
    [
        pytest.param(signal.SIGSTOP, {}, id="SIGSTOP"),
        pytest.param(signal.SIGKILL, {}, id="SIGKILL", marks=pytest.mark.thorough),  # tests/test_chaos.py kills actors
        pytest.param(signal.SIGKILL, FAILING, id="failing links", marks=pytest.mark.thorough),
    ],
)
@pytest.mark.events
def test_a_lost_actor_is_replaced_and_the_numbers_are_the_undisturbed_ones(small, tmp_path, strike, parts):
    """And none of its processes is left over, frozen or not."""
    plain, seen, pids = small(n=4, steps=30, measure_every=5, **parts), Seen(), []
    run, actors = gated(plain, tmp_path, 23), Actors(Needs(cpus=1, gpus=0, placement="PACK", wait=DEADLINE))

    def note_and_strike(workers):
        pids.extend(worker.pid for worker in workers)
        return by_signal(strike)(workers)

    fleet = Doomed(actors, [13], note_and_strike, run.learning_rate)
    found = supervise(fleet, patient_terms(2), run, (seen,), keeper=Keeping(4))
    ((event, details),) = seen.events
    assert event == "place_lost"
    assert details["step"] >= 8
    expected = undisturbed(plain, 2)
    assert all(torch.equal(found.params[name], leaf) for name, leaf in expected.params.items())
    assert found.history == expected.history
    until(lambda: not any(map(alive, [*pids, *(worker.pid for worker in fleet.workers)])))


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
def test_where_there_is_no_room_it_says_what_there_is(small):
    until(all_cores_are_free)
    with pytest.raises(BackendError, match=r"no room for 1 actors of 99 CPU each \(PACK\) within 1 s.* offer 8 CPU"):
        RayBackend(1, cpus=99, wait=1).train(small(n=4))


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
@pytest.mark.thorough
def test_fewer_actors_than_asked_for_are_refused_and_as_many_as_there_is_room_for_are_counted(small):
    """A scaling table made of silently fewer would be wrong."""
    run = small(n=5)
    with pytest.raises(BackendError, match="no room for 4 actors of 3 CPU each"):
        RayBackend(4, cpus=3, wait=1).train(run)
    with pytest.raises(BackendError, match=r"no room for 2 actors of 1 CPU each \(STRICT_SPREAD\)"):
        RayBackend(2, placement="STRICT_SPREAD", wait=1).train(run)
    until(all_cores_are_free)
    found = Patient(cpus=3).train(run)
    assert found.places == 2
    close(found, undisturbed(run, 1))


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
@pytest.mark.events
def test_a_node_that_is_slow_to_end_an_actor_gets_actors_again_once_it_answers(monkeypatch, tmp_path):
    may_answer, answered, looks = tmp_path / "may answer", tmp_path / "answered", []
    still_silent = Actors._still_silent

    def look(fleet):
        looks.append(still_silent(fleet))
        if len(looks) > 2 and looks[-1]:  # one wait for room has passed without the node
            may_answer.touch()
        return looks[-1]

    monkeypatch.setattr(Actors, "_still_silent", look)
    monkeypatch.setattr(ray_worker, "SECONDS_TO_KILL", 0)
    monkeypatch.setattr(ray_worker, "is_own_cluster", lambda: False)
    monkeypatch.setattr(ray_worker, "kill", lambda *_: (until(may_answer.exists), answered.touch()))
    fleet = Actors(Needs(cpus=1, gpus=0, placement="PACK", wait=10 * DEADLINE))
    (first,) = fleet.places(1, 1)
    assert first.host == "127.0.0.1"
    first.ask = lambda method: lambda seconds: None  # the actor does not answer
    first.end()
    (second,) = in_thread(lambda: fleet.places(1, 1)).result(DEADLINE)  # not only when the wait is over
    assert answered.exists()
    second.end()


@pytest.fixture
def two_free_cores(cluster):
    """Ray starts a process for each free core, and each would load the data."""
    from ray.util import placement_group, remove_placement_group

    taken = placement_group([{"CPU": 6}])
    try:
        assert taken.wait(DEADLINE)
        yield
    finally:
        remove_placement_group(taken)


@pytest.mark.cluster
@pytest.mark.usefixtures("two_free_cores", "undrawn")
def test_a_study_is_spread_over_the_cluster_and_answers_the_same(tmp_path):
    """Its runs are tasks; what is finished is kept, and each says on what machine it was computed."""
    from dsgd.storage.run_folder import read_environment, read_history
    from dsgd.study.runner import conduct
    from dsgd.sweeps.trainer import default_workers

    backend = RayBackend()
    assert default_workers(backend) == 1
    spread = conduct("momentum_and_adam", "smoke", out=tmp_path / "ray", backend=backend)
    here = conduct("momentum_and_adam", "smoke", out=tmp_path / "here")
    assert spread["claims"] == here["claims"]
    assert spread["trained"] == here["trained"] > 1
    assert conduct("momentum_and_adam", "smoke", out=tmp_path / "ray", backend=backend)["trained"] == 0
    for folder in (tmp_path / "here" / "runs").iterdir():
        twin = tmp_path / "ray" / "runs" / folder.name
        assert read_history(twin) == read_history(folder)
        assert read_environment(twin)["threads"] == 1


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
@pytest.mark.events
def test_a_task_whose_worker_is_killed_is_tried_again(small, tmp_path):
    """And one that fails says so for itself alone."""
    from dsgd.backends.local import LocalBackend
    from dsgd.models import Mlp

    diverging = small(n=4, model=Mlp((8,), "relu"), learning_rate=Constant(1e100))
    runs = [small(n=4, learning_rate=Fatal(file=str(tmp_path / "struck"))), diverging]
    outcomes = {place: recordings[0].outcome for place, recordings in RayBackend().spread([[run] for run in runs])}
    expected = LocalBackend("cpu").train(small(n=4))
    assert (tmp_path / "struck").exists()
    assert all(torch.equal(outcomes[0].params[name], leaf) for name, leaf in expected.params.items())
    assert "not finite" in str(outcomes[1])


@pytest.mark.cluster
def test_a_cluster_of_its_own_is_locked_private_and_gone_after_sigterm(tmp_path_factory):
    """Seen from outside, while a run in another process goes on. Ray's handler of SIGTERM would abort that process."""
    retry_start(lambda: check_own_cluster(tmp_path_factory.mktemp("own") / "run"))


def check_own_cluster(folder):
    words = ["task=digits", f"steps={10**9}", "measure_every=10", "topology.n=4", "backend=ray", "backend.actors=2"]
    words += [f"backend.timeout={DEADLINE}", f"backend.wait={DEADLINE}", "--out", str(folder), "--json"]
    with tempfile.TemporaryDirectory(prefix="ray-", dir="/tmp", ignore_cleanup_errors=True) as short:
        environment = os.environ | PATIENT | {"HOME": short, "RAY_TMPDIR": short}
        for name in (*ray_cluster.ONE_NODE, "RAY_USAGE_STATS_ENABLED"):  # the fixture's; dsgd must set them itself
            environment.pop(name, None)
        command, listeners = [sys.executable, "-m", "dsgd.cli", "run", *words], Listeners()
        running = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        try:
            until(lambda: listeners.look(running.pid) or rows_in(folder) > 3 or running.poll() is not None)
            assert running.poll() is None, "".join(running.communicate())
            listeners.look(running.pid)
            port, started = _port_of_gcs(Path(short)), tree(running.pid)
            assert probe("127.0.0.1", port, DEADLINE) == "locked"
            running.terminate()
            out, err = running.communicate(timeout=DEADLINE)
        finally:
            running.kill()
        token = Path(short) / ".ray" / "auth_token"
        assert token.stat().st_mode & 0o777 == 0o600
        assert token.read_text() not in out + err
    assert running.returncode == 143, err
    assert out.startswith("{")
    assert f"to continue: dsgd resume {folder}" in err
    assert list((folder / "checkpoints").iterdir())
    assert probe("127.0.0.1", port) == "nothing"
    until(lambda: not any(map(alive, started)))
    if sys.platform == "linux":
        assert listeners.seen.keys() >= {"gcs_server", "raylet", "ray::RayRank"}
        assert {where for addresses in listeners.seen.values() for where in addresses} <= LOOPBACK, listeners.seen
        assert listeners.told == {"RAY_USAGE_STATS_ENABLED=0"}


class Listeners:
    """The addresses on which a process and all that it started were seen to listen, by the name of each program.

    `told` is what Ray's own programs were told of reporting on their use.
    """

    def __init__(self):
        self.seen: dict[str, set[str]] = {}
        self.told: set[str] = set()

    def look(self, pid):
        for each in tree(pid):
            self._look(each)
        time.sleep(0.2)  # or looking takes as much CPU time as the cluster

    def _look(self, pid):
        with suppress(OSError):
            program = Path(Path(f"/proc/{pid}/cmdline").read_text().partition("\0")[0]).name.partition(".")[0]
            if addresses := listening(pid):
                self.seen.setdefault(program, set()).update(addresses)
            if program in ("gcs_server", "raylet"):
                settings = Path(f"/proc/{pid}/environ").read_text().split("\0")
                self.told |= {found for found in settings if found.startswith("RAY_USAGE_STATS_ENABLED")} or {"nothing"}


def _port_of_gcs(folder):
    """As Ray writes it down in its folder."""
    written = [*folder.rglob("gcs_server_port*"), *folder.rglob("ray_current_cluster")]
    return int(next(text for file in written if (text := file.read_text().strip())).rpartition(":")[2])


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster", "own_parts")
@pytest.mark.parametrize("words", [["backend.actors=2"], ["seed=0,1"]], ids=["actors", "tasks"])
def test_nodes_need_no_files_of_model_and_data(dsgd_command, words):
    check_workers_without_files(dsgd_command, ["backend=ray", f"backend.timeout={DEADLINE}", *words])
    check_frames_of_workers(dsgd_command, ["backend=ray", f"backend.timeout={DEADLINE}", *words])


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster")
@pytest.mark.thorough
def test_actors_evaluate_a_function_of_the_module():
    check_metric_functions("ray")


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster", "own_parts")
def test_actors_and_tasks_know_the_users_own_files(small, tmp_path):
    (tmp_path / "sign.py").write_text(SIGN)
    (tmp_path / "study.py").write_text(STUDY)
    run = small(gradient=plugins.load(tmp_path / "sign.py").Sign())
    close(Patient(actors=2, device="cpu").train(run), LocalBackend("cpu").train(run))
    summary = conduct(find_study(str(tmp_path / "study.py")), out=tmp_path / "out", backend=RayBackend(device="cpu"))
    assert (summary["runs"], summary["trained"]) == (2, 2)


@pytest.mark.cluster
@pytest.mark.skipif(torch.cuda.is_available(), reason="the node's GPUs must be unusable")
@pytest.mark.usefixtures("cluster")
@pytest.mark.thorough
def test_a_cluster_without_gpus_is_asked_for_some_and_those_that_torch_cannot_use_are_an_error(small):
    """The test is the autoscaler: it adds a node once Ray shows the demand."""
    import ray

    address, seen, nodes = ray.get_runtime_context().gcs_address, Seen(), []
    with pytest.raises(BackendError, match=r"0 of 2 workers of 1 CPU and 1 GPU.*scale_wait"):
        RayBackend(2, address, "cuda", wait=0, scale_wait=1).train(small())
    with pytest.warns(UserWarning, match=r"0 of 1 workers.*; waiting up to 1 s"), pytest.raises(BackendError):
        next(RayBackend(0, address, "cuda", wait=0, scale_wait=1).spread([[small()]]))

    def scale():
        until(lambda: any(group["state"] == "PENDING" for group in ray.util.placement_group_table().values()))
        nodes.append(add_node(address, num_cpus=2, num_gpus=2))

    until(lambda: all(group["state"] != "PENDING" for group in ray.util.placement_group_table().values()))
    scaled = in_thread(scale)
    try:
        with pytest.raises(BackendError, match=r"torch sees no GPU here \(NVIDIA driver"):
            Patient(2, address, "cuda", scale_wait=DEADLINE).train(small(), (seen,))
    finally:
        scaled.result(DEADLINE)
        for node in nodes:
            node.kill_all_processes(check_alive=False, allow_graceful=True)
    assert [event for event, _ in seen.events] == ["scaling", "place_lost"]  # a GPU that fails gets one restart
    assert "torch sees no GPU here" in seen.events[1][1]["sentence"]
