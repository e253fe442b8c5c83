"""Several GPUs: each run and worker stays on its own, and together they give the numbers of one."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import torch

import dsgd
from benchmarks.simulated_gpu import Gpu, install
from dsgd.backends import worker
from dsgd.backends.processes import ProcessesBackend
from dsgd.backends.supervisor import BackendError, supervise
from dsgd.ensemble.rng import normal_rows
from dsgd.training.loop import simulate
from dsgd.training.memory import footprint_of
from dsgd.training.simulation import Simulation
from tests.helpers.fleets import FAILING, Keeping, Kept, close, patient_terms
from tests.helpers.host import train_on_cpu
from tests.helpers.post import everywhere

pytestmark = pytest.mark.gpu
BLOCKS = (0, 3), (1, 2)


@pytest.fixture
def run(small):
    task = {"name": "digits", "train_size": 64, "test_size": 20}
    return small(
        task=task,
        model={"name": "cnn", "channels": [3]},
        steps=4,
        metrics=["consensus", "accuracy", "gradient_noise"],
        optimizer="adamw",
        lr=0.01,
    )


def test_a_process_for_each_card_gives_the_local_numbers(run, request):
    if request.config.getoption("--simulated-gpu") or torch.cuda.device_count() < 2:
        pytest.skip("NCCL needs two real cards")
    close(ProcessesBackend().train(run), train_on_cpu(run), 1e-7)


@pytest.mark.usefixtures("gpu")
def test_a_numbered_gpu_is_taken_and_the_current_one_stays(run, tmp_path):
    install(count=4)
    assert {leaf.device.index for leaf in dsgd.train(run, device="cuda:2").params.values()} == {2}
    assert torch.cuda.current_device() == 0
    dsgd.train(run, device="cuda:3", out=tmp_path / "run", checkpoint_every=2)
    close(dsgd.load(tmp_path / "run"), train_on_cpu(run), 1e-7)


@pytest.mark.usefixtures("gpu")
def test_workers_whose_messages_stay_on_gpus_leave_checkpoints_and_results_on_the_host(run, monkeypatch):
    monkeypatch.setattr("dsgd.ensemble.transfers.BLOCK", 2**10)
    keeper, expected = Keeping(2), train_on_cpu(run)

    def work(place):
        install()
        place.transport.device = torch.device("cuda")
        with Gpu():
            return simulate(Simulation(run, place, place.transport.device), keeper=keeper)

    close(everywhere(BLOCKS, work)[0], expected, 1e-7)
    assert not keeper.worlds[0].ensemble.params.matrix.is_cuda


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize(
    ("carrier", "parts"),
    [
        ("cuda", FAILING),
        ("cpu", {"graph": "complete", "algorithm": "sparse_loco"}),
        ("cuda", {"graph": "complete", "algorithm": "sparta", "links": "participation"}),
    ],
    ids=["packed", "gathered through the host", "mean of some"],
)
def test_packed_messages_and_means_of_some_cross_between_gpus(small, carrier, parts):
    run = small(model="linear", steps=4, **parts)

    def work(place):
        install()
        place.transport.device = torch.device(carrier)
        with Gpu():
            return simulate(Simulation(run, place, torch.device("cuda")))

    close(everywhere(((0,), (1,), (2, 3)), work)[0], train_on_cpu(run), 1e-7)


@pytest.fixture
def backend(gpu, monkeypatch):
    """Two workers with a GPU each, which are threads here."""

    def on_gpu(*arguments, train=worker.train):
        install(count=2)
        with Gpu():
            train(*arguments)

    def in_this_process(rank):
        def ask(method, *arguments):
            answer = getattr(rank, method)(*arguments)
            return lambda seconds: answer

        return SimpleNamespace(host="127.0.0.1", ask=ask)

    monkeypatch.setattr(worker, "train", on_gpu)
    fleet = Kept([in_this_process(worker.Rank()) for _ in range(2)])
    return SimpleNamespace(train=partial(supervise, fleet, patient_terms(2, device="cuda")))


def with_dropout():
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Dropout(), torch.nn.Linear(64, 10))


DECOR = {"gradient": "decor", "task": {"name": "digits", "train_size": 64, "partition": "shards"}}
EXPLAINED = {"metrics": [{"name": "explained", "examples": 8}]}


@pytest.mark.parametrize(
    ("parts", "multiprocessors", "refused"),
    [
        (DECOR, 108, "edge noise"),
        (EXPLAINED | {"model": with_dropout}, 108, "dropout masks"),
        (DECOR, 132, None),
        (EXPLAINED, 108, None),
        ({"model": with_dropout}, 108, None),
    ],
)
def test_mixed_gpu_models_are_refused_where_draws_must_cancel(small, backend, parts, multiprocessors, refused):
    install(count=2)
    first = torch.cuda.get_device_properties(0)
    second = SimpleNamespace(**vars(first) | {"name": "Other", "multi_processor_count": multiprocessors})
    torch.cuda.get_device_properties = lambda gpu=0: second if gpu == 1 else first  # until the next `install`
    run = small(steps=1, **parts)
    if refused:
        with pytest.raises(BackendError, match=rf"\(Simulated GPU and Other\).*{refused}.*backend.labels"):
            backend.train(run)
    else:
        assert backend.train(run).places == 2


@pytest.mark.parametrize("storage", [None, "shared"])
def test_workers_on_gpus_save_and_resume_their_own_rows(run, backend, tmp_path, storage):
    how = {"backend": backend, "out": tmp_path / "run", "storage": storage and tmp_path / storage, "resume": True}
    dsgd.train(replace(run, steps=2), **how, checkpoint_every=1)
    close(dsgd.train(run, **how), train_on_cpu(run), 1e-7)


def outcomes(run, memory):
    """Those of two workers, which are threads here, on GPUs of so many bytes."""
    job, store = (
        worker.Job(replace(run, snapshot_every=0), BLOCKS, "cuda", "gloo", 1, 60, 60, None, 0),
        torch.distributed.HashStore(),
    )

    def work(me):
        install(count=2, memory=memory)
        with Gpu():
            worker.train(sitting := worker.Sitting(), job, me, "127.0.0.1", store, None)
        return sitting.outcome

    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(work, (0, 1)))


@pytest.mark.usefixtures("gpu")
def test_a_worker_needs_room_for_its_own_replicas_on_its_own_gpu(run):
    certain = footprint_of(run, activations=False).certain
    assert [outcome.kind for outcome in outcomes(run, certain - 1)] == ["done", "done"]
    said = outcomes(run, certain // 3)[1].sentence
    assert "on cuda:1" in said
    assert "2 of 4 replicas" in said


@pytest.mark.parametrize("d", [20_000, 2**21])
def test_a_replicas_noise_is_its_own_whichever_rows_are_drawn_with_it(d):
    rows, some = [(0, 0), (0, 1), (0, 2), (0, 209), (1, 0)], [4, 1, 3]
    whole = normal_rows(torch.empty(5, d, device="cuda"), rows, "noise")
    assert torch.equal(normal_rows(whole[some], [rows[j] for j in some], "noise"), whole[some])
    torch.testing.assert_close(whole.cpu().cov(), torch.eye(5), atol=0.05, rtol=0)
