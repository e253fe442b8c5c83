"""A lab's project trains on nodes that have other disks than the head. test_hosts.py has the cases of every commit."""

import json
import os
import re
import shutil
import subprocess
import sys

import numpy as np
import pytest

from dsgd.ensemble.timesheet import ACTIVITIES
from dsgd.storage.run_folder import read_history, read_summary
from tests.helpers.hosts import PATIENT, ROOT, Cluster, hosts, why_none
from tests.helpers.lab import (
    IN_MEMORY,
    LAZY,
    PAUSE,
    SMALL,
    TABLE,
    Lab,
    check_stale_data,
    model,
    write_project,
)
from tests.helpers.ray_forks import worker_server
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE, until

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]
ACTORS, TASKS = "backend.actors=2", "seed=0,1"
BOTH = pytest.mark.parametrize("workers", [ACTORS, TASKS], ids=["actors", "tasks"])
SETTINGS, SEND = model("WithSettings"), "backend.send=lab/scale.yaml"


@pytest.fixture(scope="module")
def cluster():
    if reason := why_none():
        pytest.skip(reason)
    with worker_server() as forks, hosts(4) as made:
        yield Cluster(made, forks=forks)


@pytest.fixture
def lab(cluster):
    return Lab(cluster)


@pytest.mark.parametrize(
    "words",
    [(*model("Plain"), *IN_MEMORY), (*SETTINGS, *IN_MEMORY), (*model("Plain"), *LAZY), TABLE],
    ids=["data in memory", "a file beside the model", "a lazy data set", "a relative task.file"],
)
def test_flags_give_the_local_numbers(lab, words):
    lab.assert_local_numbers(*words, remote=(ACTORS, SEND) if SETTINGS[1] in words else (ACTORS,))
    lab.assert_no_hosts_or_paths()


@pytest.mark.parametrize("remote", [(), (ACTORS,)], ids=["tasks", "actors"])
@pytest.mark.parametrize("job", [("run", TASKS), ("equivalence", "--seeds=2", "--points=1", "--examples=8")], ids=str)
def test_a_sweep_and_an_equivalence_give_the_local_numbers(lab, job, remote):
    err = lab.assert_local_numbers(*SETTINGS, *LAZY, *job[1:], command=job[0], remote=(*remote, SEND))
    assert err.count("sending ") == 1
    assert all(read_summary(folder)["workers"] for folder in lab.run_folders())


def test_a_later_run_of_a_sweep_gets_its_own_file(lab):
    (lab.folder / "other.csv").write_text((lab.folder / "table.csv").read_text().replace("1\n", "0\n", 3))
    err = lab.assert_local_numbers("task=table", "task.file=table.csv,other.csv", "task.y=label")
    assert "sending 1 more file of" in err


def test_a_stale_copy_of_the_project_is_not_used(lab):
    for host in lab.cluster.workers:
        write_project(lab.folder_on(host), stale=True)
    lab.assert_local_numbers(*SETTINGS, *LAZY, f"task.root={lab.path}/examples", remote=(ACTORS, SEND))


def test_a_project_above_the_limit_is_not_sent_and_a_stale_copy_is_rejected(lab):
    for host in lab.cluster.workers:
        write_project(lab.folder_on(host), stale=True)
    with (lab.folder / "large.bin").open("wb") as file:
        file.truncate(2**28)
    status, _, err = lab.run(*LAZY, TASKS, "backend.send=large.bin")
    assert status == 1
    assert "note: the project is not sent to the cluster" in err
    assert re.search(r"on cluster node \d failed: the contents of examples/00.npy differ", err)


def test_a_node_that_has_the_same_project_works_in_it(lab):
    """As on a shared disk, it then finds a file that no setting names."""
    np.save(lab.folder / "scale.npy", 0.5)
    status, _, err = lab.run(*model("WithArray"), *IN_MEMORY, ACTORS, out="missing")
    assert status == 1
    assert re.search(r"failed: worker \d on cluster node \d failed: .*'scale.npy'.* backend.send", err)
    lab.assert_no_hosts_or_paths()
    assert lab.run(*model("WithArray"), *IN_MEMORY, ACTORS, "backend.send=s*.npy", out="added")[0] == 0
    for host in lab.cluster.workers:
        shutil.copytree(lab.folder, lab.folder_on(host))
    lab.assert_local_numbers(*model("WithArray"), *IN_MEMORY)


@BOTH
@pytest.mark.parametrize("read_in", ["a constructor", "an import"])
def test_the_error_for_a_file_that_is_not_sent_names_the_setting(lab, workers, read_in):
    if read_in == "an import":
        with (lab.folder / "lab" / "parts.py").open("a") as file:
            file.write("open('lab/scale.yaml').close()\n")
    status, _, err = lab.run(*SETTINGS, *IN_MEMORY, workers)
    assert status == 1
    assert re.search(r"on cluster node \d failed: .*scale\.yaml.* backend\.send", err)


def test_a_model_that_does_without_a_file_that_is_not_sent_is_refused(lab):
    script = (lab.folder / "train.py").read_text()
    (lab.folder / "train.py").write_text(script.replace("Noisy", "WithDefault"))
    assert re.search(r"another in a worker; .*backend\.send", lab.script().stderr)


@BOTH
def test_without_sending_the_nodes_need_the_files_at_the_drivers_path(lab, workers):
    words = *SETTINGS, *LAZY, workers, "backend.send=false"
    status, _, err = lab.run(*words, out="missing")
    assert (status, "sending" in err) == (1, False)
    assert re.search(r"on cluster node \d failed: .*examples/\d+\.npy", err)
    for host in lab.cluster.workers:
        write_project(lab.folder_on(host))
    both, remote = ([TASKS], []) if workers == TASKS else ([], [ACTORS])
    lab.assert_local_numbers(*SETTINGS, *LAZY, *both, remote=(*remote, "backend.send=false"))


@BOTH
@pytest.mark.parametrize(
    ("data", "differs"),
    [
        (LAZY, "the contents of"),
        (("--data", "lab/data.py:numbered", LAZY[-1]), "the numbers of train, example"),
        (("task=table", "task.file={outside}/table.csv", "task.y=label"), "the data of"),
    ],
    ids=["listed files", "computed names", "a table"],
)
def test_stale_data_are_rejected_before_step_1(lab, workers, data, differs):
    check_stale_data(lab, workers, data=data, differs=differs)


def test_a_resume_sends_the_graph_that_its_folder_has_kept(lab):
    (lab.folder / "graph.edgelist").write_text("0 1\n1 2\n2 3\n")
    words = *TABLE, "topology.graph=graph.edgelist"
    assert lab.dsgd("run", *SMALL, *words, "steps=12", "--out", "runs/here")[0] == 0
    assert lab.run(*words, ACTORS)[0] == 0
    (lab.folder / "graph.edgelist").unlink()
    status, _, err = lab.dsgd("resume", "runs/there", "steps=12")
    assert status == 0, err
    assert read_history(*lab.run_folders())[-1] == near(read_history(*lab.run_folders("here"))[-1], rel=1e-9)


def test_a_project_with_a_src_layout_runs_from_a_subfolder(lab):
    (lab.folder / "pyproject.toml").touch()
    (lab.folder / "src").mkdir()
    (lab.folder / "lab").rename(lab.folder / "src" / "lab")
    (lab.folder / "scripts").mkdir()
    (lab.folder / "topologies.py").write_text("raise SystemExit('this file must not replace the package')\n")
    script = (lab.folder / "train.py").read_text().replace('Path(__file__).parent / "examples"', '"../examples"')
    (lab.folder / "scripts" / "train.py").write_text(f"import sys; sys.path.append('../src')\n{script}")
    lab.path /= "scripts"
    done = lab.script(send="../src/lab/scale.yaml")
    assert done.returncode == 0, done.stderr
    here, there = map(json.loads, done.stdout.splitlines())
    assert there == near(here, rel=1e-9)


def test_under_the_programs_own_ray_init_nothing_is_sent(lab):
    script = (lab.folder / "train.py").read_text().replace('Path(__file__).parent / "examples"', '"examples"')
    (lab.folder / ".gitignore").unlink()
    outcomes = []
    for runtime_env in ({}, {"working_dir": "."}):
        start = f"import os; os.environ['RAY_AUTH_MODE'] = 'token'\nimport ray\nray.init({lab.cluster.address!r}, runtime_env={runtime_env})\n"  # noqa: E501
        (lab.folder / "own.py").write_text(start + script)
        outcomes.append(lab.script("own.py", address="local"))
    without, with_folder = outcomes
    assert "note: the project is not sent to the cluster" in without.stderr
    assert re.search(r"BackendError: worker \d on cluster node \d failed: the module lab is missing", without.stderr)
    assert with_folder.returncode == 0, with_folder.stderr
    assert "the project is not sent" not in with_folder.stderr


@BOTH
def test_a_missing_package_is_one_sentence_and_the_runtime_environment_brings_it(lab, workers):
    packages = lab.head.disk / f"{lab.name}-packages" / "site-packages"
    (packages / "rare").mkdir(parents=True)
    (packages / "rare" / "__init__.py").touch()
    models = lab.folder / "lab" / "models.py"
    models.write_text("import rare\n" + models.read_text())
    seen = lab.head.mount / packages.relative_to(lab.head.disk)
    command = sys.executable, "-m", "dsgd", "run", *SMALL, *lab.ray, *model("Plain"), *IN_MEMORY, workers
    how = {"cwd": lab.path, "env": PATIENT | {"PYTHONPATH": f"{ROOT}:{seen}"}}
    failure = lab.head.run(*command, **how).stderr.splitlines()[-1]
    assert re.search(r"on cluster node \d failed: the module rare is missing there; install .*runtime_env", failure)
    assert "Traceback" not in failure
    done = lab.head.run(*command, f"backend.runtime_env.py_modules=[{seen}/rare]", "--out", "runs/there", **how)
    assert done.returncode == 0, done.stderr
    files = [file for file in (lab.folder / "runs" / "there").rglob("*") if file.is_file()]
    assert not [file for file in files if b"runtime_env" in file.read_bytes() or b"py_modules" in file.read_bytes()]


@BOTH
def test_the_folder_keeps_a_workers_traceback_and_debugging_prints_it(lab, workers):
    status, _, err = lab.run(*model("Failing"), *IN_MEMORY, workers, env={"DSGD_DEBUG": "1"})
    assert status == 1
    assert re.search(r"worker \d: last words", err)
    assert re.search(r"worker \d on cluster node \d failed: .*no such key", err)
    assert 'return {}["no such key"]' in err
    for folder in lab.run_folders():
        traceback = (folder / "traceback.txt").read_text()
        assert all(part in traceback for part in ('File "dsgd/', 'File "torch/', 'File "lab/models.py"', "KeyError"))
        assert lab.dsgd("report", folder.relative_to(lab.folder))[0] == 0
    for page in (lab.folder / "runs").rglob("report.html"):
        assert not any(host.address in page.read_text() for host in lab.cluster.workers)
        page.unlink()
    lab.assert_no_hosts_or_paths()


@BOTH
def test_the_last_output_of_a_crashed_worker_is_shown(lab, workers):
    status, _, err = lab.run(*model("Crashing"), *IN_MEMORY, workers, "backend.restarts=0")
    assert status == 1
    assert re.search(r"worker \d: about to crash", err)
    assert re.search(r"worker \d on cluster node \d", err.splitlines()[-1])
    lab.assert_no_hosts_or_paths()


def worker_seconds(lab, *words, slow):
    """Train on one actor of each node; return the row of the worker on the host `slow`, and the other rows."""
    status, out, err = lab.run(*words, "n=6", "steps=60", "backend.actors=3", "metrics=[consensus]", "--json")
    assert status == 0, err
    node = int(re.search(rf"cluster node (\d) is {slow.address}", err)[1])
    rows = sorted(json.loads(out)["workers"], key=lambda row: row["node"] != node)
    print(*rows, sep="\n")
    return rows[0], rows[1:]


@pytest.mark.parametrize("column", ["computing", "data"])
def test_a_slow_model_or_loader_shows_in_its_workers_column(lab, column):
    """The pauses are lower bounds, which hold on a machine of any speed."""
    host = lab.cluster.workers[1]
    setting = "model.host" if column == "computing" else "task.slow_host"
    slow, others = worker_seconds(lab, *model("Slow"), *LAZY, f"{setting}={host.address}", "batch_size=8", slow=host)
    assert slow[column] >= 60 * PAUSE
    for row in others:
        assert row[column] < slow[column]
        assert row["waiting"] > slow["waiting"]
        assert row["waits_for"] == slow["worker"]


def test_a_slow_link_shows_as_waiting_for_its_worker(lab):
    if not shutil.which("tc"):
        pytest.skip("a rate limit needs tc (iproute2)")
    host, seconds = lab.cluster.workers[1], 60 * 2 * 4002 * 8 / 1e6  # two messages of 4,002 numbers per step
    # Each peer gets half of 8 Mbit/s. TCP would share one limit unevenly, and then one peer waits for the other.
    limits = ["tc qdisc add dev eth0 root handle 1: htb"]
    for k, peer in enumerate((other for other in lab.cluster.workers if other is not host), start=1):
        limits.append(f"tc class add dev eth0 parent 1: classid 1:{k} htb rate 4mbit burst 2kb cburst 2kb")
        limits.append(f"tc filter add dev eth0 parent 1: protocol ip u32 match ip dst {peer.address} flowid 1:{k}")
    try:
        host.run("sh", "-c", " && ".join(limits)).check_returncode()
        slow, others = worker_seconds(lab, *TABLE, "model=mlp", "model.widths=[500]", slow=host)
    finally:
        host.run("sh", "-c", "tc qdisc del dev eth0 root")
    for row in (slow, *others):
        assert sum(row[activity] for activity in ACTIVITIES[1:]) >= 0.9 * seconds
        assert max(ACTIVITIES[1:], key=row.get) == "waiting"
    assert [row["waits_for"] for row in others] == [slow["worker"]] * 2


HOLD = """
import ray, sys
from ray.util.placement_group import placement_group
ray.init(sys.argv[1])
placement_group([{"CPU": 2}] * 4).wait(300)
print("held", flush=True)
sys.stdin.read()
"""


@BOTH
def test_a_busy_cluster_queues_the_run(lab, workers, tmp_path):
    how = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": PATIENT | {"RAY_AUTH_MODE": "token"}}
    command = sys.executable, "-m", "dsgd", "run", *SMALL, *TABLE, *lab.ray, workers, "backend.wait=1"
    with lab.head.start(sys.executable, "-c", HOLD, lab.cluster.address, **how) as holder:
        assert holder.stdout.readline() == "held\n"
        with (tmp_path / "said").open("w") as said:
            queued = lab.head.start(*command, cwd=lab.path, env=PATIENT, stdout=said, stderr=said)
        until(lambda: "queued" in (tmp_path / "said").read_text() or queued.poll() is not None)
        assert queued.poll() is None, (tmp_path / "said").read_text()
    assert queued.wait(DEADLINE) == 0, (tmp_path / "said").read_text()


def test_a_driver_follows_ray_address(lab):
    words = "run", *SMALL, *TABLE, "backend=ray", ACTORS, f"backend.timeout={DEADLINE}", "--out", "runs/there"
    status, _, err = lab.dsgd(*words, env={"RAY_ADDRESS": lab.cluster.address})
    assert (status, "cluster node 0 is 10.7.0." in err) == (0, True), err
    assert "10.7.0." not in (lab.folder / "runs" / "there" / "config.yaml").read_text()


@pytest.mark.parametrize("where", ["local", "remote"])
def test_uv_run_works_from_a_subfolder_beside_large_results_and_with_a_long_tmpdir(lab, where):
    if not (uv := shutil.which("uv", path=f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}")):
        pytest.skip("needs uv; `make deployment` installs it")
    (lab.folder / "pyproject.toml").write_text('[project]\nname = "lab"\nversion = "1"\n')
    for name in ("runs", "scripts", "j" * 90):
        (lab.folder / name).mkdir()
    with (lab.folder / "runs" / "large.safetensors").open("wb") as file:
        file.truncate(600 * 2**20)
    env = {"UV_OFFLINE": "1", "UV_PROJECT_ENVIRONMENT": sys.prefix, "TMPDIR": str(lab.path / ("j" * 90))}
    ray = lab.ray if where == "remote" else ("backend=ray", f"backend.timeout={DEADLINE}")
    words = "--model", "../lab/models.py:WithSettings", "task=table", "task.file=../table.csv", "task.y=label"
    command = uv, "run", "--no-sync", "python", "-m", "dsgd", "run", *SMALL, *words, *ray, ACTORS
    command += ("backend.send=../lab/scale.yaml",)
    done = lab.head.run(*command, cwd=lab.path / "scripts", env=PATIENT | env)
    assert done.returncode == 0, done.stderr
