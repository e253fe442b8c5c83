"""The KubeRay files and the cluster guide give their answer, also after the cluster and its disks are lost.

Namespaces stand in for pods. The tests start them as KubeRay's operator and autoscaler would.
"""

import json
import os
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest
import yaml

from tests.docs.test_document_examples import blocks
from tests.helpers.hosts import PATIENT, ask_nobody, hosts, why_none
from tests.helpers.lab import LAZY, SMALL, model, write_project
from tests.helpers.ray_starts import retry_start
from tests.helpers.s3 import s3_server
from tests.helpers.waiting import DEADLINE, until

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.events]
DOCKER = Path(__file__).parents[1] / "docker"
TOKEN = "made-up-token"
IMAGE = dict(re.findall(r"\b(RAY_\w+|PYTHON\w+)=(\w+)", (DOCKER / "Dockerfile").read_text()))
RUN = "{task: digits, topology: {graph: ring, n: 4}, steps: 40, checkpoint_every: 10, dtype: float64}"
FEWER = "--seeds 2 --points 2 --examples 32"
DASHBOARD_TIMEOUTS = ("RAY_DASHBOARD_STARTUP_TIMEOUT_S", "RAY_DASHBOARD_SUBPROCESS_MODULE_WAIT_READY_TIMEOUT")
PROGRAMS = {"dsgd": "from dsgd.cli import script as main", "ray": "from ray.scripts.scripts import main"}


class Containers:
    """Named hosts. A command there has a /srv, a /run, a host name and process numbers of its own."""

    def __init__(self, named, folder):
        self.hosts, self._folder, self._running = named, folder, {}
        lines = [f"{host.address} {name}\n" for name, host in named.items()]
        (folder / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))
        for program, line in PROGRAMS.items():
            (folder / program).write_text(f"#!{sys.executable}\n{line}\nraise SystemExit(main())\n")
            (folder / program).chmod(0o755)

    def start(self, name, command, env, mounts):
        """Start a command on an empty disk. `mounts` maps its paths to files and folders of this machine."""
        host = self.hosts[name]
        ask_nobody(host.home)
        steps = [["hostname", name], ["mount", "--bind", self._folder / "hosts", "/etc/hosts"]]
        steps += [["mount", "-n", "-t", "tmpfs", "disk", path] for path in ("/srv", "/run", "/dev/shm")]
        for target, source in mounts.items():
            steps += [["install", *(["-d"] if Path(source).is_dir() else ["-D", "/dev/null"]), target]]
            steps += [["mount", "--bind", source, target]]
        steps += [["mkdir", "-p", "/srv/dsgd", "/srv/tmp"], ["cd", "/srv/dsgd"], command]
        script = "\n".join(shlex.join(map(str, step)) for step in steps)
        env = IMAGE | PATIENT | env | {"PATH": f"{self._folder}:{os.environ['PATH']}", "TMPDIR": "/srv/tmp"}
        env |= dict.fromkeys(DASHBOARD_TIMEOUTS, str(int(DEADLINE)))
        unshare = ["unshare", "--uts", "--pid", "--fork", "--mount-proc", "sh", "-ec", script]
        with (self._folder / f"{name}.log").open("w") as log:
            self._running[name] = host.start(*unshare, env=env, stdout=log, stderr=log)

    def output(self, name):
        return (self._folder / f"{name}.log").read_text()

    def wait_for(self, condition):
        """Wait for a condition. Fail if a container ends first."""
        until(lambda: condition() or any(process.poll() is not None for process in self._running.values()))
        assert condition(), "\n".join(map(self.output, self._running))

    def finish(self, name):
        """Return a container's exit status once it has ended."""
        self.wait_for(lambda: self._running[name].poll() is not None)
        return self._running.pop(name).returncode

    def kill(self, *names):
        for name in names or [*self._running]:
            self.hosts[name].end()
            self._running.pop(name).wait()


@pytest.fixture
def containers(tmp_path):
    if reason := why_none():
        pytest.skip(reason)
    names = ["head", "worker-1", "worker-2", "client", "s3"]
    (tmp_path / "run.yaml").write_text(RUN)
    with hosts(len(names)) as made:
        yield Containers(dict(zip(names, made, strict=True)), tmp_path)


@pytest.fixture
def s3(containers, tmp_path):
    with s3_server(tmp_path / "s3", containers.hosts["s3"]) as server:
        yield server


@pytest.fixture
def check_restart(containers, s3, tmp_path, dsgd_command):
    """Start a deployment, destroy it at its first checkpoint, start it again, and compare with a local run."""

    def check(start, storage):
        host, copy = containers.hosts["s3"], tmp_path / "copy"
        opened = f"import fsspec, time\nfs, root = fsspec.url_to_fs({storage!r}, use_listings_cache=False)\n"
        watch = opened + "while not any(name.endswith('MANIFEST.json') for name in fs.find(root)): time.sleep(0.05)"
        watcher = host.start(sys.executable, "-c", watch, env=s3.read_only_env)

        def train_to_checkpoint():
            start()
            containers.wait_for(lambda: watcher.poll() is not None)

        def train_to_end():
            start()
            assert containers.finish("client") == 0, containers.output("client")

        retry_start(train_to_checkpoint, containers.kill)
        assert watcher.returncode == 0
        containers.kill()

        retry_start(train_to_end, containers.kill)
        containers.kill()
        fetched = host.run(sys.executable, "-c", f"{opened}fs.get(root, {str(copy)!r}, recursive=True)", env=s3.env)
        assert fetched.returncode == 0, fetched.stderr

        status, answer, errors = dsgd_command("equivalence", str(tmp_path / "run.yaml"), *FEWER.split(), "--workers=1")
        assert status == 0, errors
        assert " ".join(answer.partition("report:")[0].split()) in " ".join(containers.output("client").split())
        summaries = [json.loads(path.read_text()) for path in sorted(copy.glob("runs/*/summary.json"))]
        assert [summary["places"] for summary in summaries] == [2] * 6  # two seeds, each with two rivals
        assert any(summary.get("resumed_at") for summary in summaries)
        assert (copy / "report.html").exists()
        assert not [path for path in copy.rglob("*") if path.is_file() and b"made-up" in path.read_bytes()]

    return check


def test_a_rayjob_starts_without_workers_and_continues_on_a_new_cluster(containers, s3, check_restart, tmp_path):
    pytest.importorskip("aiohttp_cors", reason="needs ray[default]; `make deployment` installs it")
    job = yaml.safe_load((DOCKER / "kuberay" / "rayjob.yaml").read_text())["spec"]
    head, (workers,) = job["rayClusterSpec"]["headGroupSpec"], job["rayClusterSpec"]["workerGroupSpecs"]
    entrypoint = re.sub(r"actors=\d+", "actors=2 backend.placement=STRICT_SPREAD", job["entrypoint"])

    def start_pod(name, template, command):
        (container,) = template["spec"]["containers"]
        env = {entry["name"]: entry.get("value", TOKEN) for entry in container["env"]}
        env |= s3.env if "envFrom" in container else {"AWS_EC2_METADATA_DISABLED": "true"}
        maps = {volume["name"] for volume in template["spec"].get("volumes", ()) if "configMap" in volume}
        folders = [mount["mountPath"] for mount in container.get("volumeMounts", ()) if mount["name"] in maps]
        containers.start(name, command, env, {f"{folder}/run.yaml": tmp_path / "run.yaml" for folder in folders})

    def start_node(name, group, *options):
        cpus = group["template"]["spec"]["containers"][0]["resources"]["limits"]["cpu"]
        parameters = {"num-cpus": cpus, "object-store-memory": 500_000_000} | group["rayStartParams"]
        given = [f"--{key}={value}" for key, value in parameters.items()]
        start_pod(name, group["template"], ["ray", "start", "--block", *options, *given])

    def start():
        address = containers.hosts["head"].address
        start_node("head", head, "--head", "--no-monitor", f"--dashboard-host={address}")
        containers.wait_for(lambda: "Ray runtime started" in containers.output("head"))
        probe = f"import urllib.request as r; r.urlopen('http://{address}:52365/api/healthz')"  # KubeRay's readiness
        containers.wait_for(lambda: containers.hosts["client"].run(sys.executable, "-c", probe).returncode == 0)
        submit = f"ray job submit --address http://head:8265 -- {entrypoint} {FEWER}"
        start_pod("client", job["submitterPodTemplate"], ["bash", "-c", submit])
        containers.wait_for(lambda: "backend.scale_wait" in containers.output("client"))
        for number in range(1, workers["maxReplicas"] + 1):
            start_node(f"worker-{number}", workers, "--address=head:6379")

    check_restart(start, entrypoint.rpartition("--storage ")[2])


def guide_block(pattern):
    """Return the only shell block of the cluster guide that matches a pattern."""
    (block,) = (block for block in blocks("docs/scale/cluster.md", "sh") if re.search(pattern, block))
    return block.strip()


def test_the_cluster_guide_continues_with_a_new_head(containers, s3, check_restart, tmp_path):
    keys, head, worker = map(guide_block, ["AWS_ACCESS_KEY_ID", "ray start --head", "ray start --address"])
    command = guide_block(r"dsgd equivalence ring\.yaml .*--storage")
    keys = re.sub(r"(AWS_\w+)=\w+", lambda found: f"{found[1]}={s3.env[found[1]]}", keys)
    command = re.sub(r"actors=\d+", "actors=2 backend.placement=STRICT_SPREAD", command)
    env, mounts = {"AWS_EC2_METADATA_DISABLED": "true"}, {"/srv/dsgd/ring.yaml": tmp_path / "run.yaml"}

    def start():
        containers.start("client", ["sh", "-ec", f"{keys}\n{head}\n{command} {FEWER}"], env, mounts)
        containers.wait_for(lambda: "Ray runtime started" in containers.output("client"))
        for name in ("worker-1", "worker-2"):
            shutil.copytree(*(containers.hosts[node].home / ".ray" for node in ("client", name)), dirs_exist_ok=True)
            containers.start(name, ["sh", "-ec", f"{keys}\n{worker.replace('HEAD', 'client')} --block"], env, {})

    check_restart(start, command.rpartition("--storage ")[2])


def test_a_job_with_a_project_finds_its_cluster_and_says_where_its_results_are(containers, tmp_path):
    pytest.importorskip("aiohttp_cors", reason="needs ray[default]; `make deployment` installs it")
    write_project(tmp_path / "lab")
    (tmp_path / "lab" / ".gitignore").unlink()  # Ray would leave out the data
    env, address = {"RAY_AUTH_TOKEN": TOKEN}, containers.hosts["head"].address
    words = "run", *SMALL, *model("WithSettings"), *LAZY, "backend=ray", "backend.actors=1", "--out", "runs/job"

    def submit():
        containers.start("head", f"ray start --block --head --num-cpus=0 --dashboard-host={address}".split(), env, {})
        containers.wait_for(lambda: "Ray runtime started" in containers.output("head"))
        containers.start("worker-1", ["ray", "start", "--block", "--address=head:6379"], env, {})
        containers.wait_for(lambda: "Ray runtime started" in containers.output("worker-1"))
        command = ["ray", "job", "submit", "--address=http://head:8265", "--working-dir=.", "--", "dsgd", *words]
        containers.start("client", command, env, {"/srv/dsgd": tmp_path / "lab"})
        assert containers.finish("client") == 0, containers.output("client")

    retry_start(submit, containers.kill)
    output = containers.output("client")
    assert f"cluster node 0 is {containers.hosts['worker-1'].address}" in output
    assert "which Ray may delete" in output
    assert re.search(r"the results are in /\S+/runs/job on the job's node", output)
