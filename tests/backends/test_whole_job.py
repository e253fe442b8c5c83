"""Signals to all processes of a job, as a scheduler sends them, and the documents' scripts for an imitated Slurm."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from dsgd.backends.supervisor import supervise
from dsgd.config_parsing import load
from dsgd.ensemble.threads import in_thread
from dsgd.recording.checkpoints import generations, step_of
from dsgd.sweeps.placement import place
from dsgd.training.loop import Stopped
from tests.docs.test_document_examples import blocks
from tests.helpers.doomed import Doomed, by_signal, gated
from tests.helpers.fleets import Forked, Keeping, Seen, patient_terms
from tests.helpers.forks import FORKS, Command
from tests.helpers.hosts import PATIENT
from tests.helpers.interrupted import rows_in
from tests.helpers.ray_starts import retry_start
from tests.helpers.waiting import DEADLINE, alive, until
from tests.test_security import tree

pytestmark = [pytest.mark.events, pytest.mark.skipif(sys.platform != "linux", reason="the job is found in /proc")]
ENDLESS = ["task=digits", f"steps={10**9}", "measure_every=10", "topology.n=4", "checkpoint_every=0"]
SLURM_SCRIPTS = blocks("docs/scale/cluster.md", "bash")
(ONE_NODE,) = (script for script in SLURM_SCRIPTS if "#SBATCH" in script)
(MORE_NODES,) = (script for script in SLURM_SCRIPTS if "#SBATCH" not in script)


def signal_all(pid, number=signal.SIGTERM):
    """Send a signal to a process and all that it has started, the children first; return them all."""
    job = tree(pid)
    for each in reversed(job):
        with suppress(ProcessLookupError):
            os.kill(each, number)
    return job


def assert_step_reached_is_saved(folder):
    steps = json.loads((folder / "summary.json").read_text())["steps"]
    assert step_of(generations(folder)[-1]) == steps >= 20
    assert "place_lost" not in (folder / "events.jsonl").read_text()
    return steps


@pytest.mark.slow
def test_workers_outlive_the_signals_to_a_job_and_save_the_step_reached(small, tmp_path):
    def signal_workers(workers):
        for worker in workers:
            for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
                os.kill(worker.pid, number)
        return []

    run, seen = gated(small(n=4, steps=10**9, measure_every=10**9), tmp_path, 20), Seen()
    fleet = Doomed(Forked(), [20], signal_workers, run.learning_rate)
    keeper = Keeping(0, until=lambda: fleet.struck)
    with pytest.raises(Stopped) as stopped:
        supervise(fleet, patient_terms(2), run, (seen,), keeper=keeper)
    assert [world.step for world in keeper.worlds] == [stopped.value.step] == seen.steps[-1:]
    assert stopped.value.step > 20
    assert seen.events == []


@pytest.mark.slow
def test_once_a_stop_is_wished_a_lost_worker_is_not_replaced(small, tmp_path):
    run, seen, pids = gated(small(n=4, steps=10**9, measure_every=10**9), tmp_path, 20), Seen(), []

    def strike(workers):
        pids.extend(worker.pid for worker in workers)
        return by_signal(signal.SIGKILL)(workers)

    fleet = Doomed(Forked(), [20], strike)
    with pytest.raises(Stopped, match="after 15 steps"):
        supervise(fleet, patient_terms(2), run, (seen,), keeper=Keeping(15, until=lambda: fleet.struck))
    assert [worker.pid for worker in fleet.workers] == pids
    ((_, details),) = seen.events
    assert details["sentence"].endswith("the run stops, and a resume goes on from step 15")


def leave_a_worker():
    import multiprocessing

    multiprocessing.current_process().daemon = False
    (place,) = Forked().places(1, 1)
    place.ask("hello")(DEADLINE)
    sys.modules[__name__].LEFT = place  # its pipe stays open


@pytest.mark.slow
@pytest.mark.thorough
def test_a_program_that_leaves_a_worker_behind_still_exits():
    program = FORKS.Process(target=leave_a_worker, daemon=True)
    program.start()
    program.join(DEADLINE)
    assert program.exitcode == 0


@pytest.mark.slow
def test_the_workers_of_a_sweep_leave_sigterm_to_their_parent_which_ends_them(small, tmp_path):
    """Else the sweep may blame the memory for their end before it has heard the signal itself."""
    import multiprocessing

    from dsgd.backends import LocalBackend
    from dsgd.recording.signals import Terminated
    from dsgd.sweeps.trainer import KeptRuns

    runs = {str(n): gated(small(n=n, steps=steps), tmp_path, 1) for n, steps in ((3, 1), (4, 2), (5, 3))}
    runs["endless"] = small(n=6, steps=10**9, measure_every=10**9)
    others, workers = set(multiprocessing.active_children()), []

    def progress(done, total, label, left):
        if done == 3:
            raise Terminated

    def terminate_workers():
        until(lambda: len(list(tmp_path.glob("runs/*"))) == 3)  # both workers are at work
        workers.extend(child.pid for child in set(multiprocessing.active_children()) - others)
        for pid in workers:
            os.kill(pid, signal.SIGTERM)
        runs["4"].learning_rate.open(1)

    in_thread(terminate_workers)
    kept = KeptRuns(tmp_path, backend=LocalBackend("cpu"), progress=progress, workers=2, runs_a_worker=1)
    with pytest.raises(Terminated) as _kept_as_in_a_notebook:
        kept.train_missing(place(tmp_path, runs))
    assert len(workers) == 2
    assert not any(map(alive, workers))


@pytest.mark.slow
@pytest.mark.thorough
def test_sigterm_to_all_processes_of_a_sweep_says_how_to_go_on(tmp_path):
    words = [*ENDLESS[:3], "topology.n=4,5", "--workers", "2", "--out", tmp_path / "out"]
    with Command("run", *words) as command:
        command.until(lambda: sum(rows_in(folder) > 0 for folder in tmp_path.glob("out/runs/*")) == 2)
        job = signal_all(command.pid)
        assert command.status() == 143, command.err
        assert "interrupted; 0 of 2 runs are finished" in command.err
    until(lambda: not any(map(alive, job)))


@pytest.mark.cluster
@pytest.mark.thorough
def test_sigterm_to_all_processes_of_a_local_ray_cluster_saves_the_step_reached(tmp_path_factory):
    retry_start(lambda: check_sigterm_to_ray(tmp_path_factory.mktemp("job") / "run"))


def check_sigterm_to_ray(folder):
    words = [*ENDLESS, "backend=ray", "backend.actors=2", f"backend.timeout={DEADLINE}", f"backend.wait={DEADLINE}"]
    with tempfile.TemporaryDirectory(prefix="ray-", dir="/tmp", ignore_cleanup_errors=True) as short:
        environment = os.environ | PATIENT | {"HOME": short, "RAY_TMPDIR": short}
        with Command("run", *words, "--out", folder, env=environment) as command:
            command.until(lambda: rows_in(folder) > 3)
            job = signal_all(command.pid)
            assert command.status() == 143, command.err
        until(lambda: not any(map(alive, job)))
    assert_step_reached_is_saved(folder)


@contextmanager
def sbatch(folder, script, *words, **programs):
    """Run a script as job 7 in a session of its own, with `programs` as shell scripts. `calls` lists their calls."""
    (folder / "bin").mkdir(exist_ok=True)
    for name, body in {"scontrol": "", **programs}.items():
        (folder / "bin" / name).write_text(f'#!/bin/sh\necho {name} "$@" >> calls\n{body}\n')
        (folder / "bin" / name).chmod(0o755)
    (folder / "train.sh").write_text(script)
    slurm = {"SLURM_JOB_ID": "7", "SLURM_JOB_NUM_NODES": "3", "SLURMD_NODENAME": "node1"}
    slurm |= {"SLURM_CPUS_PER_TASK": "16", "SLURM_GPUS_ON_NODE": "4"}
    paths = {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}", "PYTHONPATH": str(Path(__file__).parents[2])}
    command = ["bash", "train.sh", *words]
    with subprocess.Popen(command, cwd=folder, env=os.environ | slurm | paths, start_new_session=True) as job:
        try:
            yield job
        finally:
            if job.poll() is None:
                signal_all(job.pid, signal.SIGKILL)


def calls_in(folder):
    return [line.split() for line in (folder / "calls").read_text().splitlines()]


@pytest.mark.slow
@pytest.mark.thorough
def test_the_slurm_script_saves_requeues_and_resumes(tmp_path):
    """The signal before the time limit, then SIGTERM to every process, then SIGTERM to the process group."""
    (tmp_path / "ring.yaml").write_text("task: digits\n")
    folder, steps = tmp_path / "runs" / "slurm-7", [0]
    words = [*ENDLESS, "backend=processes", "backend.actors=2", f"backend.timeout={DEADLINE}"]
    for strike in (lambda pid: os.kill(pid, signal.SIGUSR1), signal_all, lambda pid: os.killpg(pid, signal.SIGTERM)):
        with sbatch(tmp_path, ONE_NODE, *words, dsgd=f'exec {sys.executable} -m dsgd.cli "$@"') as job:
            until(lambda: rows_in(folder) > steps[-1] // 10 + 3 or job.poll() is not None)
            started = tree(job.pid)
            strike(job.pid)
            job.wait(DEADLINE)
        steps.append(assert_step_reached_is_saved(folder))
        until(lambda: not any(map(alive, started)))  # noqa: B023 - it is called at once
    assert steps == sorted(set(steps))
    said = [" ".join(call[:2]) for call in calls_in(tmp_path)]
    assert said == ["dsgd run", "scontrol requeue", "dsgd resume", "dsgd resume"]


def test_the_slurm_script_for_several_nodes_starts_ray_on_each_and_an_actor_for_each_gpu(tmp_path):
    """Ray and dsgd are imitated too, and read their command lines afterwards."""
    from ray.scripts.scripts import cli

    script = ONE_NODE.replace("out=runs", MORE_NODES + "out=runs") + "wait\n"
    with sbatch(tmp_path, script, dsgd="", ray="", srun='shift 3; exec "$@"') as job:
        assert job.wait(DEADLINE) == 0
    calls = calls_in(tmp_path)
    head, other = (cli.commands["start"].make_context("start", call[2:]).params for call in calls if call[0] == "ray")
    assert (head["head"], other["address"], other["block"]) == (True, f"node1:{head['port']}", True)
    assert ["srun", "--nodes=2", "--ntasks-per-node=1", "--exclude=node1"] in [call[:4] for call in calls]
    (run,) = (call for call in calls if call[0] == "dsgd")
    backend = load(None, ["task=digits", *(word for word in run if "=" in word)]).backend
    assert (backend.address, backend.actors) == ("auto", 12)

    (tmp_path / "calls").unlink()
    with sbatch(tmp_path, script, dsgd="", ray="exit 1", srun="") as job:  # another job's head has the port
        assert job.wait(DEADLINE) == 1
    assert [call[0] for call in calls_in(tmp_path)] == ["ray"]
