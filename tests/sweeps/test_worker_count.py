"""A command trains in as many processes as pay and fit, and its results are those of one process."""

import multiprocessing
import os
import sys
import warnings
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

import dsgd
from dsgd.analysis.keys import Key
from dsgd.backends import LocalBackend, local, pool
from dsgd.cli.train import jobs
from dsgd.cli.train.jobs import execution_of
from dsgd.ensemble.threads import thread_count, torch_threads
from dsgd.provenance import plugins
from dsgd.sam_equivalence.cost import Cost
from dsgd.sam_equivalence.measure import EquivalenceJob
from dsgd.sweeps import worker_count
from dsgd.sweeps.jobs import execute
from dsgd.sweeps.sweep import SweepJob
from dsgd.sweeps.trainer import Execution
from dsgd.sweeps.worker_count import WORKERS_ADVICE, automatic_workers, is_long_wait, paying_workers


@dataclass(frozen=True)
class Threads:
    every: int | None = None

    def __call__(self, snapshot):
        warnings.warn("from each run", stacklevel=1)
        return {"threads": thread_count()}


@pytest.mark.parametrize(
    ("seconds", "cores", "workers"),
    [([1] * 6, 2, 1), ([5] * 5, 2, 2), ([1] * 20, 16, 5), ([100, 1], 2, 1), ([100] * 16, 16, 16)],
)
def test_a_worker_starts_if_that_shortens_the_job(seconds, cores, workers):
    assert paying_workers(seconds, cores) == workers


@pytest.mark.parametrize(
    ("settings", "memory", "workers"),
    [
        ({"steps": 10}, "off", 1),
        ({"steps": 10**5}, "off", 4),
        ({"steps": 10**5}, "100", 4),
        pytest.param({"steps": 10**5}, "1.1", 2, marks=pytest.mark.slow),
        pytest.param({"steps": 10**5}, "0.3", 1, marks=pytest.mark.slow),
    ],
)
def test_length_and_memory_decide(settings, memory, workers, monkeypatch):
    monkeypatch.setenv("DSGD_MEMORY", memory)
    stacks = [[dsgd.Run(n=4, seed=seed, **settings)] for seed in range(4)]
    assert automatic_workers(stacks, cores=8, by_runs=0) == workers


@pytest.mark.slow
@pytest.mark.parametrize(("steps", "seeds", "workers"), [(2, 2, 1), (160, 5, 2)], ids=["short", "README"])
def test_an_equivalence_of_half_a_minute_gets_processes(steps, seeds, workers, tmp_path, monkeypatch):
    def stop(*arguments):
        raise LookupError(automatic_workers(*arguments))

    monkeypatch.setenv("DSGD_MEMORY", "off")
    monkeypatch.setattr("dsgd.sweeps.trainer.automatic_workers", stop)
    run = dsgd.Run(model={"widths": [32]}, n=16, batch_size=8, steps=steps)
    job = EquivalenceJob.of(run, seeds=seeds, batches=(128, 1024), rate="scaled", baseline=None)
    execution = Execution(backend=LocalBackend("cpu"), workers=2, adapts_workers=True, shows_progress=True)
    with pytest.raises(LookupError, match=f"^{workers}$"):
        execute(job, tmp_path, execution)


@pytest.mark.parametrize(
    ("program", "workers", "adapts"),
    [
        ("/env/bin/dsgd", 0, True),
        (Path(dsgd.__file__).with_name("__main__.py"), 0, True),
        ("/env/bin/dsgd", 2, False),
        ("/projects/dsgd/without_guard.py", 0, False),
        (None, 0, False),
    ],
    ids=["installed", "python -m", "--workers", "a user's script", "a prompt"],
)
def test_only_the_command_itself_starts_workers_for_few_runs(program, workers, adapts, monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", SimpleNamespace(__file__=program))
    assert execution_of({}, [], workers).adapts_workers == adapts


def test_a_step_takes_threads_by_its_size(monkeypatch):
    monkeypatch.setattr(local, "usable_cores", lambda: 64)
    monkeypatch.setattr(torch, "get_num_threads", lambda: 32)
    assert [local.threads_for(size) for size in (10**8 - 1, 10**8, 3 * 10**8, 10**10)] == [1, 4, 12, 32]


@pytest.mark.slow
def test_workers_give_the_bits_of_one_process_and_each_warning_once(tmp_path, capsys):
    model = {"name": "cnn", "activation": "relu", "norm": "batch"}
    metrics = ["accuracy", {"name": "explained", "examples": 16}, Threads()]
    settings = {"model": model, "n": 4, "batch_size": 256, "steps": 2, "metrics": metrics, "twins": ["centralized"]}
    job = SweepJob.of({Key(seed=seed): dsgd.Run(**settings, seed=seed) for seed in range(2)})
    histories = []
    for workers in (1, 2):
        options = {"workers": workers, "runs_a_worker": 1, "adapts_workers": True, "is_command": True}
        execution = Execution(backend=LocalBackend("cpu"), **options)
        with torch_threads(2), pytest.warns(UserWarning, match="from each run") as warned:
            swept = execute(job, tmp_path / str(workers), execution)
        histories.append([(folder / "metrics.jsonl").read_text("utf-8") for folder in swept.folders.values()])
    assert capsys.readouterr().err.count("2 processes train") == 1
    assert len(warned) == 1
    assert f'"threads": {min(2, local.usable_cores())}' in histories[0][0]
    assert histories[0] == histories[1]


ONLY_IN_DRIVER = """
import os, pathlib, signal

if os.getpid() != {driver}:
    os.kill(os.getpid(), signal.SIGINT)
    pathlib.Path("outlived Ctrl-C").touch()
    raise RuntimeError("loaded twice")

def net():
    from torch import nn
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 10))

def loss(outputs, y):
    return outputs.square().mean()
"""


@pytest.mark.slow
@pytest.mark.parametrize("spawned", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_files_that_load_only_once_stop_the_workers_that_were_asked_for(spawned, dsgd_command, own_parts, monkeypatch):
    if spawned:  # the tests' usual forks inherit nothing from this process
        monkeypatch.setattr(pool, "get_context", multiprocessing.get_context)
    for file in ("net.py", "other.py"):  # the second is more than a pipe holds when the first fails
        Path(file).write_text(ONLY_IN_DRIVER.format(driver=os.getpid()) + "#" * 200_000)
    files = "--model", "net.py:net", "--loss", "other.py:loss"
    status, _, err = dsgd_command("run", *files, "task=digits", "n=4", "steps=2", "batch_size=4,8", "--workers=2")
    assert status != 0
    assert "--workers 1" in " ".join(err.split())
    assert Path("outlived Ctrl-C").exists() or not spawned


@pytest.fixture
def pools(monkeypatch, own_parts):
    """The sizes of the pools that commands ask for, on two cores where processes always pay. None of them starts."""
    sizes = []

    def fail(*arguments):
        sizes.append(arguments[-1])
        raise pool.NoWorker(pool.LOST)

    plugins._CARRIED.clear()  # as in a new process
    monkeypatch.setenv("DSGD_MEMORY", "off")
    monkeypatch.setattr(worker_count, "SECONDS_TO_START", 1e-6)
    monkeypatch.setattr(jobs, "_is_main_program", lambda: True)
    monkeypatch.setattr(jobs, "default_workers", lambda backend: 2)
    monkeypatch.setattr("dsgd.sweeps.trainer.train_in_pool", fail)
    return sizes


SWEEP = "run model=linear task=digits n=2 steps=2 batch_size=4,8 --device cpu --out out"
OWN = """
import torch

def net():
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))

def load():
    x = torch.arange(120.0).view(40, 3).sin()
    return x, (x[:, 0] > 0).long()

def loss(outputs, y):
    return torch.nn.functional.cross_entropy(outputs, y)
"""


@pytest.mark.slow
def test_without_a_users_file_a_command_starts_processes_or_else_trains_itself(pools, dsgd_command):
    status, _, err = dsgd_command(*SWEEP.split())
    assert (status, pools) == (0, [2])
    assert "the processes failed to start" in err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("replaced", "option"),
    [
        ("", "--plugin own.py"),
        ("", "--loss own.py:loss"),
        ("model=linear", "--model own.py:net"),
        ("task=digits", "--data own.py:load"),
    ],
)
def test_a_users_file_keeps_a_command_in_one_process(replaced, option, pools, dsgd_command, own_parts, monkeypatch):
    monkeypatch.setattr(jobs, "RUNS_A_WORKER", 2)
    Path("own.py").write_text(OWN)
    words = [word for word in SWEEP.split() if word != replaced]
    status, _, err = dsgd_command(*words, "seed=0,1", *option.split())
    assert (status, pools, err.count(WORKERS_ADVICE)) == (0, [], 1)


@pytest.mark.slow
def test_a_resumed_sweep_starts_processes_only_on_request(pools, dsgd_command, own_parts):
    Path("own.py").write_text(OWN)
    assert dsgd_command(*SWEEP.split(), "--plugin", "own.py")[0] == 0
    resume = "resume", "out", "--plugin", "own.py"
    assert (dsgd_command(*resume, "steps=3")[0], pools) == (0, [])

    status, _, err = dsgd_command(*resume, "steps=4", "--workers", "2")
    assert (status, pools) == (1, [2])
    assert "--workers 1" in " ".join(err.split())
    assert (dsgd_command(*resume)[0], pools) == (1, [2, 2])  # as the folder has recorded
    assert (dsgd_command(*resume, "--workers", "1")[0], pools) == (0, [2, 2])


def test_only_a_long_wait_names_the_option(tmp_path, own_parts):
    plugins._CARRIED.clear()  # as in a new process
    for steps, is_long in ((10, False), (10**5, True)):
        assert is_long_wait([[dsgd.Run(n=4, steps=steps, seed=seed)] for seed in range(2)]) == is_long
    short, long = (Cost(2, 2, 10, 3, 4, seconds=seconds) for seconds in (2.0, 60.0))
    assert "--workers" not in str(long)
    (tmp_path / "own.py").write_text(OWN)
    plugins.load(tmp_path / "own.py", (("model", "net"),))
    assert ("--workers" in str(short), "--workers" in str(long)) == (False, True)


RANDOM_FEATURES = """
import os, torch

SCALE = 1.0 if os.getpid() == {driver} else 2.0

class Net(torch.nn.Linear):
    def __init__(self):
        super().__init__(64, 10)

    def forward(self, x):
        return super().forward(x.flatten(1) * SCALE)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "run lr=0.1,0.2",
        pytest.param("tune lr=0.1,0.2 --widen 0", marks=pytest.mark.thorough),
        pytest.param("equivalence --seeds 2 --points 1 --examples 8", marks=pytest.mark.thorough),
    ],
)
def test_the_command_trains_itself_if_a_process_builds_another_model(words, dsgd_command, own_parts):
    Path("net.py").write_text(RANDOM_FEATURES.format(driver=os.getpid()))
    settings = "task=digits n=4 steps=2 --model net.py:Net --workers 2 --device cpu"
    status, _, err = dsgd_command(*words.split(), *settings.split())
    assert (status, err.count("builds another model")) == (0, 1)


LOGGING = """
import multiprocessing.util, os

LOG = open(f"{os.getpid()}.log", "w")
LOG.write("loaded")
"""
FLUSH_IN_FORK = "multiprocessing.util.Finalize(None, LOG.flush, exitpriority=0)"  # Python does not shut a fork down


@pytest.mark.slow
@pytest.mark.parametrize("spawned", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_processes_flush_their_files(spawned, dsgd_command, own_parts, monkeypatch):
    if spawned:
        monkeypatch.setattr(pool, "get_context", multiprocessing.get_context)
    Path("logs.py").write_text(LOGGING if spawned else LOGGING + FLUSH_IN_FORK)
    words = "run task=digits n=4 steps=2 batch_size=4,8 --plugin logs.py --workers 2 --device cpu"
    assert dsgd_command(*words.split())[0] == 0
    sys.modules["dsgd_plugins.logs"].LOG.flush()
    assert [log.read_text() for log in Path().glob("*.log")].count("loaded") >= 2  # a late worker may get no run
