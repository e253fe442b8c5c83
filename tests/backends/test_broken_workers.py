"""A broken worker or GPU costs a restart, and never the rest of a sweep. The errors of CUDA are imitated."""

import os
import pickle
import signal
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import torch

import dsgd
from dsgd.backends import LocalBackend, ray_tasks
from dsgd.backends.pool import train_in_pool
from dsgd.backends.ray_fleet import NODE, Actors
from dsgd.backends.ray_gpus import Arrival, BadGpus
from dsgd.backends.recording import RecordedGroup
from dsgd.backends.supervisor import BackendError, PlaceLost, supervise
from dsgd.backends.worker import Rank
from dsgd.ensemble.gpu_errors import cuda_message, naming_gpu_errors, with_remark
from dsgd.storage.run_folder import read_summary
from dsgd.sweeps import StudyError
from tests.helpers.commands import SMALL
from tests.helpers.fleets import CPU, Forked, Keeping, Seen, close, patient_terms
from tests.helpers.local_ray import local_cluster

ASSERTION = "CUDA error: device-side assert triggered"
ECC = "CUDA error: uncorrectable ECC error encountered"
ACCELERATOR_ERROR = getattr(torch, "AcceleratorError", RuntimeError)  # since torch 2.8
PROCESS = {}  # the GPU of this process, and the error that has spoiled it


@dataclass(frozen=True)
class Scripted:
    """A backend whose runs are words: an error, "dies", or "fine". The GPUs in `broken` fail every run."""

    broken: tuple[int, ...] = ()
    error: str = ECC

    def __reduce__(self):
        return in_worker, (self.broken, self.error)

    def train(self, run, observers):
        if run == "dies":
            os.kill(os.getpid(), signal.SIGKILL)
        observers[0].stepped(1)
        if run != "fine":
            PROCESS["error"] = run
        if PROCESS.get("gpu") in self.broken:
            PROCESS["error"] = self.error
        if "error" in PROCESS:
            raise RuntimeError(PROCESS["error"])
        raise LookupError("finished")


def in_worker(broken, error):
    if error == "at the start":
        os._exit(1)
    patch("torch.cuda.set_device", lambda gpu: PROCESS.update(gpu=gpu)).start()
    return Scripted(broken, error)


def failures_in_pool(runs, backend, gpus=()):
    groups = [RecordedGroup([run]) for run in runs]
    train_in_pool(groups, lambda: False, backend, "cpu", gpus, len(gpus) or 2)
    outcomes = [str(group.recordings[0].outcome) for group in groups]
    return {index: outcome for index, outcome in enumerate(outcomes) if outcome != "finished"}


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:a run continues", "ignore:cuda")
@pytest.mark.parametrize(("bad", "gpus"), [(ASSERTION, ()), (ECC, (0, 1)), ("dies", ())])
def test_a_bad_run_fails_alone(bad, gpus):
    failures = failures_in_pool([bad, *["fine"] * 11], Scripted(), gpus)
    assert [*failures] == [0]
    assert failures[0].startswith("a worker ended abruptly" if bad == "dies" else bad)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:a run continues", "ignore:cuda")
@pytest.mark.parametrize("error", [ECC, "CUDA out of memory"])
def test_bad_gpus_fail_no_run(error):
    assert not failures_in_pool(["fine"] * 12, Scripted((0, 1), error), (0, 1, 2))


@pytest.mark.slow
def test_workers_that_cannot_start_end_the_sweep():
    with pytest.raises(PlaceLost, match="try one worker"):
        failures_in_pool(["fine"] * 3, Scripted(error="at the start"))


@dataclass(frozen=True)
class Failing:
    """A metric that meets an error of CUDA after step 3 of seed 0, as often as the folder has files."""

    folder: str
    error: str = ECC
    every: int = 1

    def __call__(self, snapshot):
        if (snapshot.seed, snapshot.step) == (0, 3):
            for file in Path(self.folder).iterdir():
                file.unlink()
                raise ACCELERATOR_ERROR(self.error)
        return {"nothing": 0.0}


def test_an_error_whose_causes_form_a_cycle_is_recognized():
    outer, inner = ValueError("the model fails"), RuntimeError(ECC)
    outer.__cause__, inner.__cause__ = inner, outer
    assert cuda_message(outer) == ECC


@pytest.mark.parametrize("kind", [RuntimeError, ACCELERATOR_ERROR, torch.linalg.LinAlgError])
@pytest.mark.parametrize("wrapped", [False, True])
def test_a_gpu_error_keeps_the_class_that_torch_gave_it(kind, wrapped):
    original, outer = kind(ECC), ValueError("the model fails")
    original.error_code, outer.__cause__ = 214, original
    with pytest.raises(kind) as caught, naming_gpu_errors(False), naming_gpu_errors(False):
        raise outer if wrapped else original
    sent = pickle.loads(pickle.dumps(with_remark(caught.value, "go on")))
    assert str(sent) == f"{caught.value}; go on"
    assert type(sent) is type(caught.value)
    assert isinstance(sent, dsgd.GpuError)
    assert type(sent) is dsgd.GpuError if kind is RuntimeError else sent.error_code == 214


@pytest.mark.parametrize("kind", [torch.OutOfMemoryError, ACCELERATOR_ERROR])
def test_a_lack_of_memory_stays_torchs_error(kind):
    with pytest.raises(kind) as caught, naming_gpu_errors(False):
        raise kind("CUDA error: out of memory")
    assert caught.type is kind


@pytest.mark.slow
def test_torchs_class_catches_the_gpu_error_of_a_folder_and_of_a_worker(small, tmp_path):
    run = small(steps=5, metrics=[failing(tmp_path, 3, ASSERTION)])
    with pytest.raises(ACCELERATOR_ERROR, match="checkpoint") as local:
        dsgd.train(run, out=tmp_path / "run", checkpoint_every=2)
    with pytest.raises(ACCELERATOR_ERROR) as remote:
        supervise(Forked(), patient_terms(2), run)
    assert isinstance(local.value, dsgd.GpuError)
    assert isinstance(remote.value, dsgd.GpuError)
    assert isinstance(remote.value, BackendError)


def failing(tmp_path, times, error=ECC):
    (folder := tmp_path / "failures").mkdir()
    for number in range(times):
        (folder / str(number)).touch()
    return Failing(str(folder), error)


@pytest.mark.slow
def test_workers_of_one_run_restart_after_a_gpu_error(small, tmp_path):
    run, seen = small(steps=5, metrics=[failing(tmp_path, 1)]), Seen()
    close(supervise(Forked(), patient_terms(2), run, (seen,), keeper=Keeping(2)), CPU.train(run))
    assert [(event, details["step"]) for event, details in seen.events] == [("place_lost", 2)]


@pytest.mark.slow
@pytest.mark.parametrize(("error", "restarts"), [(ECC, 1), (ASSERTION, 0)])
def test_a_gpu_error_that_repeats_ends_the_run(small, tmp_path, error, restarts):
    run, seen = small(steps=5, metrics=[failing(tmp_path, 5, error)]), Seen()
    with pytest.raises(BackendError, match=f"{error}.*plain=true"):
        supervise(Forked(), patient_terms(2), run, (seen,))
    assert len(seen.events) == restarts


@pytest.fixture
def spoiled_after_step_3(monkeypatch):
    """This process loses its GPU for good. Workers are sound."""
    driver, train, spoiled = os.getpid(), LocalBackend.train, []

    class Spoiling:
        def stepped(self, step):
            if os.getpid() == driver and (spoiled or step == 3):
                spoiled.append(step)
                raise RuntimeError(ECC)

    monkeypatch.setattr(LocalBackend, "train", lambda it, run, own, *rest: train(it, run, [*own, Spoiling()], *rest))


@pytest.mark.slow
@pytest.mark.usefixtures("spoiled_after_step_3")
def test_a_command_that_loses_its_only_gpu_goes_on_in_a_worker(dsgd_command):
    with pytest.warns(UserWarning, match="continues in a new worker"):
        status, _, err = dsgd_command("run", *SMALL, "steps=5,6", "checkpoint_every=2", "--workers=1", "--out", "s")
    assert status == 0, err
    assert {read_summary(path).get("resumed_at") for path in Path("s/runs").iterdir()} == {2, None}


@pytest.mark.usefixtures("spoiled_after_step_3")
def test_a_script_without_workers_stops_and_fails_no_other_run(small, tmp_path):
    with pytest.raises(StudyError, match=r"in a new process.*ECC.*plain=true.*checkpoint"):
        dsgd.sweep(dsgd.grid(small, steps=[5, 6]), out=tmp_path / "s", progress=False)
    assert len([*tmp_path.glob("s/runs/*/summary.json")]) == 1
    with pytest.raises(StudyError):  # the other run comes first now
        dsgd.sweep(dsgd.grid(small, steps=[5, 6]), out=tmp_path / "s", progress=False)
    assert len([*tmp_path.glob("s/runs/*/summary.json")]) == 2


@pytest.mark.slow
def test_a_run_leaves_a_node_whose_gpu_does_not_compute(small):
    avoided = []

    def places(count, least):
        workers = Forked().places(count, least)
        if not avoided:
            ask = workers[1].ask
            workers[1].ask = lambda method, *given: (lambda _: ECC) if method == "gpu_model" else ask(method, *given)
        return workers

    run, terms = small(steps=2), patient_terms(2, device="auto")
    with pytest.raises(dsgd.GpuError, match=r"the GPU of worker 1 .*ECC"):
        supervise(SimpleNamespace(places=places), terms, run)
    fleet = SimpleNamespace(places=places, avoid=lambda host: avoided.append(host) or True)
    close(supervise(fleet, terms, run), CPU.train(run))


def test_rays_fleet_avoids_a_node_unless_it_is_the_last(monkeypatch):
    node = {"Alive": True, "Resources": {"CPU": 1, "GPU": 1}}
    nodes = [node | {"NodeID": name, "NodeManagerAddress": name, "Labels": {NODE: name}} for name in "ab"]
    monkeypatch.setattr("ray.nodes", lambda: nodes)
    fleet = Actors(SimpleNamespace(cpus=1, gpus=1, labels={}, placement="PACK"))
    assert (fleet.avoid("a"), [*fleet.nodes()]) == (True, ["a", "b"])
    assert (fleet.avoid("a"), fleet.avoid("b"), [*fleet.nodes()]) == (True, False, ["b"])


def test_a_worker_reports_a_gpu_that_torch_cannot_see(monkeypatch):
    monkeypatch.setattr("torch.cuda.is_available", lambda: False)
    assert "torch sees no GPU" in Rank().gpu_model("cuda", 0)


@pytest.mark.filterwarnings("ignore:a has failed")
@pytest.mark.parametrize("freed_by", ["a bad run", "a lost node"])
def test_a_task_moves_to_another_gpu_and_a_suspect_is_freed(monkeypatch, freed_by):
    cancelled, gpus = [], ["a", "b"]
    monkeypatch.setattr("ray.wait", lambda tasks, **_: ([], tasks))
    monkeypatch.setattr("ray.cancel", lambda task, force: cancelled.append(task))
    bad = BadGpus(gpus.__len__)
    assert bad.admit(0, "first", Arrival("a", ""))
    bad.note_end(0, failed=True)
    assert [bad.admit(0, gpu, Arrival(gpu, "")) for gpu in gpus] == [False, True]
    bad.note_end(0, failed=True)
    assert bad.admit(0, "the last GPU", Arrival("b", ""))
    assert not cancelled
    if freed_by == "a bad run":
        bad.note_outcome(0, bad=True)
    else:
        gpus.pop()
        bad.check_any_left()
    assert (cancelled, bad.blocking) == (["a"], {})


def test_no_sweep_waits_for_a_gpu_that_has_failed_two_trials(monkeypatch):
    monkeypatch.setattr("ray.wait", lambda tasks, **_: ([], tasks))
    monkeypatch.setattr("ray.cancel", lambda task, force: None)
    bad = BadGpus(lambda: 1)
    assert not bad.admit(0, "first", Arrival("a", ECC))
    with pytest.raises(BackendError, match=r"no GPU of the cluster works.*ECC"):
        bad.admit(0, "second", Arrival("a", ECC))


@pytest.mark.cluster
def test_ray_tasks_restart_once_and_leave_a_broken_gpu_alone(small, tmp_path, monkeypatch, recwarn):
    def task(*arguments):
        import torch

        from dsgd.backends import devices, ray_task

        def device_of(name):
            if os.environ["CUDA_VISIBLE_DEVICES"] == "0":
                raise RuntimeError("CUDA error: unknown error")
            return torch.device("cpu")

        devices.torch_device = device_of
        ray_task.LocalBackend = lambda name: LocalBackend(str(device_of(name)))
        return ray_task.train_in_task(*arguments)

    monkeypatch.setattr(ray_tasks, "train_in_task", task)
    metric = failing(tmp_path, 1)
    groups = [RecordedGroup([small(steps=4, seed=seed, metrics=[metric])]) for seed in range(2)]
    with local_cluster(2, num_gpus=2):
        assert sorted(ray_tasks.spread(groups, lambda: False, 1, 1, 3)) == [0, 1]
    assert sum(ECC in str(one.message) for one in recwarn) == 1
    for group in groups:
        close(group.recordings[0].outcome, CPU.train(*group.runs))
