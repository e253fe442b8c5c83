"""A starting worker may take as long as its data need, is watched meanwhile, and sees no GPU in a CPU run."""

import multiprocessing
import os
import re
import signal
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from dsgd.backends import supervisor
from dsgd.backends.local import LocalBackend
from dsgd.backends.pool import train_in_pool
from dsgd.backends.processes import ProcessesBackend
from dsgd.backends.ray_actors import Actors, Needs, RayBackend
from dsgd.backends.ray_worker import ActorPlace
from dsgd.backends.recording import RecordedGroup
from dsgd.backends.supervisor import supervise
from dsgd.data import Digits
from dsgd.training.loop import Stopped
from dsgd.training.observers import ObserverTraits
from tests.helpers.fleets import CPU, Forked, Keeping, Seen, close, patient_terms
from tests.helpers.forks import FORKS
from tests.helpers.local_ray import local_cluster
from tests.helpers.waiting import DEADLINE, MOMENT, alive, until

pytestmark = [pytest.mark.slow, pytest.mark.events, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
VISIBLE = "CUDA_VISIBLE_DEVICES"
ON_RAY = [pytest.mark.cluster, pytest.mark.thorough]


@dataclass(frozen=True)
class HeldDigits:
    """Digits that a process cannot load while the folder has a file named by its id. It writes `reading` there.

    With `again` it is held only in the thread that trains, as by data that are not kept in memory.
    """

    folder: str
    again: bool = False

    def load(self):
        hold = Path(self.folder, str(os.getpid()))
        if hold.exists() and (not self.again or "train" in threading.current_thread().name):
            Path(self.folder, "reading").touch()
            until(lambda: not hold.exists())
        return Digits().load()


class Holding:
    """A fleet whose worker 1 is held in the first attempt. Any time limit for it runs out at once meanwhile."""

    def __init__(self, fleet, folder, again=False):
        self.fleet, self.folder, self.data = fleet, folder, HeldDigits(str(folder), again)
        self.pids = []

    def places(self, count, least):
        places = self.fleet.places(count, least)
        if not self.pids:
            self.pids = [place.ask("hello")(DEADLINE).pid for place in places]
            self.hold = self.folder / str(self.pids[1])
            self.hold.touch()
            ask = places[1].ask
            places[1].ask = lambda method, *given: self._hurried(method, ask(method, *given))
        return places

    def _hurried(self, method, answer):
        def answered(seconds):
            is_held = method == "check_data" and not self.data.again and self.hold.exists()
            is_frozen = (self.folder / "frozen").exists()
            return answer(MOMENT if is_held or is_frozen else seconds)

        return answered

    def once_reading(self, act):
        """Return an observer that acts at the first notice which names the held worker alone."""
        acted = []

        def event(event, sentence, **_):
            if not acted and "worker 1 is still loading" in sentence and (self.folder / "reading").exists():
                acted.append(act())

        return ObserverTraits(event=event)


@pytest.fixture(autouse=True)
def every_start_is_slow(monkeypatch):
    for name in ("SHORT_START", "FIRST_NOTICE", "BETWEEN_NOTICES"):
        monkeypatch.setattr(supervisor, name, 0)


@pytest.fixture(scope="module")
def cluster():
    with local_cluster(4):
        yield


@pytest.fixture(params=["processes", pytest.param("ray", marks=ON_RAY)])
def workers(request):
    if request.param == "processes":
        return Forked()
    request.getfixturevalue("cluster")
    return Actors(Needs(cpus=1, gpus=0, placement="PACK", wait=DEADLINE))


def losses(seen):
    return [details["sentence"] for event, details in seen.events if event == "place_lost"]


@pytest.mark.parametrize("again", [False, True], ids=["to verify", "to train"])
def test_a_worker_that_loads_its_data_is_named_and_waited_for(workers, small, tmp_path, again):
    fleet, seen = Holding(workers, tmp_path, again), Seen()
    run, observer = small(task=fleet.data, steps=2), fleet.once_reading(lambda: fleet.hold.unlink())
    close(supervise(fleet, patient_terms(2, restarts=0), run, (seen, observer)), CPU.train(run))
    notice = r"after \d+ s, worker 1 is still loading the data" + " and building the model" * again
    assert any(re.fullmatch(notice, details["sentence"]) for _, details in seen.events)
    assert losses(seen) == []


@pytest.mark.parametrize(
    ("victim", "strike", "reason"),
    [(1, signal.SIGKILL, "is gone"), (0, signal.SIGKILL, "is gone"), (1, signal.SIGSTOP, "did not answer")],
    ids=["killed", "its peer killed", "frozen"],
)
def test_a_worker_that_is_lost_during_the_wait_is_replaced(workers, small, tmp_path, victim, strike, reason):
    fleet, seen = Holding(workers, tmp_path), Seen()

    def lose():
        os.kill(fleet.pids[victim], strike)
        if strike == signal.SIGSTOP:
            (tmp_path / "frozen").touch()

    run = small(task=fleet.data, steps=2)
    close(supervise(fleet, patient_terms(2), run, (seen, fleet.once_reading(lose))), CPU.train(run))
    (loss,) = losses(seen)
    assert re.search(rf"^worker {victim} was lost: .*process {fleet.pids[victim]}\)? {reason}", loss)


@dataclass(frozen=True)
class ForkingDigits:
    """Digits whose reader dies in a worker, after it has forked as `datasets` does for `num_proc`."""

    folder: str
    driver: int

    def load(self):
        if os.getpid() != self.driver:
            if child := os.fork():
                Path(self.folder, str(child)).touch()
            else:
                time.sleep(DEADLINE)
            os._exit(1)
        return Digits().load()


def test_a_dead_worker_is_lost_while_its_children_hold_its_pipe(small, tmp_path):
    try:
        with pytest.raises(supervisor.BackendError, match=r"^worker 0 was lost: process \d+ is gone"):
            supervise(Forked(), patient_terms(1, restarts=0), small(task=ForkingDigits(str(tmp_path), os.getpid())))
        assert [alive(file.name) for file in tmp_path.iterdir()] == [True]
    finally:
        for file in tmp_path.iterdir():
            os.kill(int(file.name), signal.SIGKILL)


@pytest.mark.parametrize("again", [False, True], ids=["to verify", "to train"])
def test_a_request_to_stop_ends_the_wait_and_the_workers(workers, small, tmp_path, again):
    fleet = Holding(workers, tmp_path, again)
    with pytest.raises(Stopped):
        supervise(fleet, patient_terms(2), small(task=fleet.data), keeper=Keeping(0, (tmp_path / "reading").exists))
    assert until(lambda: not any(map(alive, fleet.pids)))


def drive(fleet, run):
    multiprocessing.current_process().daemon = False  # a daemon must not start workers
    supervise(fleet, patient_terms(2), run)


@pytest.mark.thorough
def test_a_process_that_loads_its_data_ends_with_its_driver(small, tmp_path):
    """A second Ctrl-C ends the driver without any cleanup."""
    fleet = Holding(Forked(), tmp_path)
    driver = FORKS.Process(target=drive, args=(fleet, small(task=fleet.data)), daemon=True)
    driver.start()
    try:
        until((tmp_path / "reading").exists)
    finally:
        driver.kill()
        driver.join()
    (hold,) = tmp_path.glob("[0-9]*")
    assert until(lambda: not alive(hold.name))


@pytest.mark.parametrize(("state", "is_waited_for"), [("CREATED", True), ("RESCHEDULING", False)])
def test_an_actor_may_set_up_its_environment_while_its_node_is_there(monkeypatch, state, is_waited_for):
    monkeypatch.setattr("ray.wait", lambda references, timeout: ([], references))
    monkeypatch.setattr("ray.util.placement_group_table", lambda group: {"state": state})
    monkeypatch.setattr("dsgd.backends.ray_worker.head_answers", lambda: True)
    handle = SimpleNamespace(call=SimpleNamespace(remote=lambda *_: "no answer yet"))
    assert ActorPlace(handle, "group", lambda: None, {}, "actor").is_working(0) == is_waited_for


@dataclass(frozen=True)
class NotingDigits:
    """Digits that note which GPUs each process sees as it loads them."""

    folder: str

    def load(self):
        Path(self.folder, str(os.getpid())).write_text(os.environ.get(VISIBLE, "unset"))
        return Digits().load()


def seen_by_workers(folder):
    return {file.read_text() for file in folder.glob("[0-9]*") if file.name != str(os.getpid())}


def in_pool(run, device):
    train_in_pool([RecordedGroup([run])], lambda: False, LocalBackend(device), device, [], 1)


def in_processes(run, device):
    ProcessesBackend(1, device, timeout=DEADLINE).train(run)


@pytest.mark.parametrize("train", [in_pool, in_processes])
@pytest.mark.parametrize(("device", "chosen", "seen"), [("cpu", None, ""), ("cpu", "0", ""), ("auto", "0", "0")])
def test_only_workers_for_the_cpu_see_no_gpu(small, tmp_path, monkeypatch, train, device, chosen, seen):
    monkeypatch.delenv(VISIBLE, raising=False)
    if chosen:
        monkeypatch.setenv(VISIBLE, chosen)
    train(small(task=NotingDigits(str(tmp_path)), steps=1), device)
    assert seen_by_workers(tmp_path) == {seen}
    assert os.environ.get(VISIBLE) == chosen


@pytest.mark.cluster
@pytest.mark.thorough
@pytest.mark.parametrize("actors", [0, 1], ids=["task", "actor"])
def test_rays_workers_for_the_cpu_see_no_gpu(cluster, small, tmp_path, actors):
    run = small(task=NotingDigits(str(tmp_path)), steps=1)
    backend = RayBackend(actors, device="cpu", timeout=DEADLINE, wait=DEADLINE)
    if actors:
        backend.train(run)
    else:
        list(backend.spread([[run]]))
    assert seen_by_workers(tmp_path) == {""}
