"""Workers live through all runs of a call, carry nothing from run to run, and end with the call."""

import gc
import os
from dataclasses import dataclass, replace
from types import SimpleNamespace

import pytest
import torch

import dsgd
from dsgd.backends import ProcessesBackend, RayBackend, ray_actors, ray_fleet, ray_tasks
from dsgd.backends.session import reusing_workers, session_of
from dsgd.backends.supervisor import supervise
from dsgd.backends.worker import Rank
from dsgd.cli.train.resume_all import resume_all
from dsgd.errors import Diverged
from tests.backends.test_carrier import WithNccl, terms
from tests.helpers.fleets import CPU, Forked, close
from tests.helpers.local_ray import local_cluster
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE, until

pytestmark = pytest.mark.slow
TWO = ProcessesBackend(2, "cpu", timeout=DEADLINE, restarts=0)


@pytest.fixture
def started(monkeypatch):
    """The worker processes that a test starts. None may be left at its end."""
    workers = []

    def places(backend, count, least):
        workers.extend(Forked().places(count, least))
        return workers[-count:]

    monkeypatch.setattr(ProcessesBackend, "places", places)
    yield workers
    assert not any(worker.process.is_alive() for worker in workers)


@dataclass(frozen=True)
class Held:
    """A metric of the tensors and flags in the first worker's process."""

    every: int = 0

    def __call__(self, snapshot):
        # The driver fetches a copy of the result during the last evaluation, and another thread then frees it.
        # Torch lets this thread run between two freed tensors, so only the lock tells that all are gone.
        (sitting,) = [one._sitting for one in gc.get_objects() if type(one) is Rank]
        with sitting.lock:
            assert sitting.lock.wait_for(lambda: not sitting.offers, DEADLINE)
        gc.collect()
        tensors = sum(one.nbytes for one in gc.get_objects() if type(one) is torch.Tensor)
        files = len(os.listdir("/dev/fd"))
        return {"bytes": tensors, "files": files, "flag": float(torch.are_deterministic_algorithms_enabled())}


def test_runs_of_different_sizes_share_workers_and_leave_nothing_in_them(small, started):
    watched = small(steps=1, metrics=[Held()])
    other = small(n=7, steps=3, model="mlp", optimizer="adamw", deterministic=True)
    with reusing_workers():
        before = TWO.train(watched).history[0]
        close(TWO.train(other), CPU.train(other))
        after = TWO.train(watched).history[0]
    assert len(started) == 2
    assert after == before


@pytest.mark.thorough
def test_all_rounds_of_a_tuning_share_workers(small, started):
    with pytest.warns(UserWarning, match="rate"):  # the best one stays at the edge, so the grid is widened
        dsgd.tune(
            lambda lr, seed: small(lr=lr, seed=seed, steps=1, metrics=["accuracy"]),
            lr=[1e-4, 1e-3],
            seed=[0],
            validation=0.25,
            minimize="train_loss_mean_model",
            widen=1,
            backend=TWO,
            progress=False,
        )
    assert len(started) == 2


def test_a_resume_trains_all_sweeps_of_a_folder_on_the_same_workers(small, started, tmp_path):
    for seed in range(2):
        dsgd.sweep({f"seed {seed}": small(steps=1, seed=seed)}, tmp_path, progress=False)
    resume_all(tmp_path, ["steps=2", "backend=processes", "backend.actors=2", "backend.device=cpu"], False, (), 0)
    assert len(started) == 2


def test_a_driver_without_a_gpu_tries_the_clusters_gpus_once(small, monkeypatch):
    """From the second run on the actors hold all GPUs, so the trial would wait for its timeout."""
    import ray

    asked, backend = [], RayBackend(2, address="auto")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(ray, "cluster_resources", lambda: {"GPU": 2})
    monkeypatch.setattr(ray_actors, "connect", lambda *_: None)
    monkeypatch.setattr(ray_actors, "gpus_have_cuda", lambda seconds: asked.append(seconds) or True)
    monkeypatch.setattr(ray_actors, "supervise", lambda fleet, terms, *_: terms.device)
    with reusing_workers():
        assert [backend.train(small()) for _ in range(3)] == ["cuda"] * 3
    assert len(asked) == 1


def test_workers_are_replaced_after_an_error_and_after_a_loss_between_runs(small, started):
    run = small(steps=2)
    with reusing_workers():
        with pytest.raises(Diverged):
            TWO.train(small(lr=1e30, dtype="float32", optimizer={"name": "sgd", "weight_decay": 1.0}))
        assert not any(worker.process.is_alive() for worker in started)
        TWO.train(run)
        started[-1].process.kill()
        close(TWO.train(run), CPU.train(run))
    assert len(started) == 6


def test_ctrl_c_between_runs_ends_the_workers(small, started):
    with pytest.raises(KeyboardInterrupt), reusing_workers():  # noqa: PT012
        TWO.train(small(steps=1))
        assert [worker.process.is_alive() for worker in started] == [True, True]
        raise KeyboardInterrupt


def test_a_callbacks_run_and_another_backend_get_sessions_of_their_own():
    ended = []
    with reusing_workers():
        with session_of("one") as outer, session_of("one") as inner:
            assert inner is not outer
            outer.workers.append(SimpleNamespace(end=lambda: ended.append("worker")))
            outer.connection.callback(ended.append, "connection")
        assert not ended
        with session_of("another"):
            assert ended == ["worker", "connection"]


@pytest.mark.filterwarnings("ignore:NCCL does not work")
@pytest.mark.parametrize(("fault", "count"), [(None, 2), ("corrupts a sum", 4)])
def test_each_run_has_a_new_process_group_and_a_failed_trial_is_not_repeated(small, fault, count):
    fleet = WithNccl(fault)
    with reusing_workers(), session_of(fleet) as session:
        for run in (small(steps=2), small(n=5, steps=2)):
            close(supervise(fleet, terms(), run, session=session), CPU.train(run))
    assert len(fleet.started) == count


@pytest.mark.cluster
@pytest.mark.thorough
def test_a_sweep_spreads_the_runs_that_do_not_fit_one_gpu_over_the_same_actors(small, monkeypatch, capsys, tmp_path):
    """Ray counts two GPUs of 10 MB, on which actors and tasks compute with the CPU."""
    import ray

    actors, start, on_gpus = [], ray_fleet.Actors._actors_in, RayBackend._terms
    monkeypatch.setattr(ray_fleet.Actors, "_actors_in", lambda *given: actors.append(given[2]) or start(*given))
    monkeypatch.setattr(RayBackend, "_terms", lambda *given: replace(on_gpus(*given), device="cpu"))
    monkeypatch.setattr(ray_actors, "spread", lambda *given: ray_tasks.spread(*given[:3], 0, 0))
    monkeypatch.setattr(ray_actors, "ANY_GPU", 1)
    monkeypatch.setattr(ray_tasks, "_gpu_bytes", lambda: 10**7)
    large = {"model": {"name": "mlp", "widths": [2000]}, "steps": 2}
    runs = {"small": small(steps=2), "large": small(n=4, **large), "larger": small(n=6, **large)}
    backend = RayBackend(device="cuda", carrier="gloo", timeout=DEADLINE, wait=DEADLINE)
    with local_cluster(2, num_gpus=2):
        found = dsgd.sweep(runs, tmp_path, backend=backend, progress=False)
        until(lambda: ray.available_resources().get("GPU") == 2)
    assert actors == [2]
    assert capsys.readouterr().err.count("does not fit one GPU of 10 MB, so it is spread over up to 2 actors") == 2
    for rows, run in zip(found.values(), runs.values(), strict=True):
        assert rows[-1] == near(CPU.train(run).history[-1], rel=1e-10)
