"""The commands of docker/README.md work under a real Docker engine. `make compose-check` builds what they need."""

import json
import os
import re
import shlex
import shutil
import stat
import subprocess
import sys

import pytest

import dsgd
from tests.docs.test_document_examples import blocks
from tests.helpers.docker_engine import docker_engine
from tests.helpers.hosts import ROOT, hosts, why_none
from tests.helpers.s3 import s3_server
from tests.helpers.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.events]
FEWER = "--seeds 2 --points 2 --examples 32"
CTRL_C = "\x03"
PROJECT = {
    "run.yaml": "{task: digits, topology: {graph: ring, n: 4}, steps: 40, checkpoint_every: 10, dtype: float64}",
    "layers.py": "from torch import nn\n\ndef hidden():\n    return nn.Sequential(nn.Linear(64, 12), nn.Tanh())\n",
    # While the hidden file exists, the job is slow, so that it does not end before it is disturbed.
    "model.py": """
import os, time
from torch import nn
from layers import hidden

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.hidden, self.head = hidden(), nn.Linear(12, 10)

    def forward(self, x):
        time.sleep(0.1 * os.path.exists(".slow"))
        return self.head(self.hidden(x.flatten(1)))
""",
}


def readme_block(text):
    """Return the only shell block of docker/README.md that has this text."""
    (block,) = (block for block in blocks("docker/README.md", "sh") if text in block)
    return block.strip()


class Shell:
    """A user's shell, which keeps its exported variables. It builds and pulls no image."""

    def __init__(self, engine, folder):
        self._host, self.folder = engine.host, folder
        self.env = engine.env | {"ACTORS": "2", "CPUS": "1"}

    def _command(self, lines):
        lines = re.sub(r"(?m)^docker compose build .*", "", lines).replace("sudo ", "")
        return "bash", "-ec", re.sub(r"docker compose (up|run) ", r"docker compose \1 --pull never ", lines)

    def run(self, lines):
        """Run lines that must succeed, and return their output."""
        command = self._command(f"{lines}\nprintf '\\0'; env --null")
        done = self._host.run(*command, cwd=self.folder, env=self.env)
        assert done.returncode == 0, done.stdout + done.stderr
        output, *variables, _ = done.stdout.split("\0")
        self.env = dict(variable.split("=", 1) for variable in variables)
        return output

    def start(self, line, log):
        """Start a command in a terminal, whose keyboard is the process's stdin."""
        command = "script", "--quiet", "--flush", "--return", "--command", shlex.join(self._command(line)), log
        log.touch()
        how = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL}
        return self._host.start(*command, cwd=self.folder, env=self.env, **how)


@pytest.fixture(scope="module")
def engine():
    if "DSGD_IMAGE" not in os.environ:
        pytest.skip("needs an image and Docker's programs; run `make compose-check`")
    assert not why_none()
    programs, compose = ROOT / "build/engine", ROOT / "build/compose/bin/docker-compose"
    with hosts(1) as (host,), docker_engine(host, programs, compose) as running:
        assert "default" not in host.run("ip", "route").stdout
        running.load(ROOT / os.environ["DSGD_IMAGE"], f"dsgd:{dsgd.__version__}")
        yield running


@pytest.fixture
def shell(engine, tmp_path):
    """A shell in a copy of the checkout, after the commands that set Compose up."""
    names = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0")[:-1]
    for name in names:
        (tmp_path / "dsgd" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / "dsgd" / name)
    shell = Shell(engine, tmp_path / "dsgd")
    shell.run(readme_block("export DSGD="))
    yield shell
    shell.run("docker compose down --remove-orphans --timeout 0")


@pytest.fixture
def s3(engine, tmp_path):
    with s3_server(tmp_path / "s3", engine.host) as server:
        yield server


def printed_report(output, folder):
    return folder / re.search(r"(?m)^report: (\S+)", output)[1]


def test_the_example_and_a_study_run_in_the_checkout(shell):
    *lines, down = readme_block("--scale worker=2").splitlines()
    shell.env["OPTIONS"] = f"{FEWER} steps=20"
    output = shell.run("\n".join(lines))
    assert printed_report(output, shell.folder).is_file()
    output = shell.run(readme_block("dsgd study"))
    shell.run(down)
    assert printed_report(output, shell.folder).is_file()
    assert "the cluster is not running" in shell.run(f"! {lines[-1]} 2>&1")


@pytest.mark.parametrize(("storage", "end"), [("folder", "Ctrl-C"), ("folder", "kill"), ("s3", "kill")])
def test_a_custom_model_survives_a_stopped_worker_and_new_containers(storage, end, engine, shell, tmp_path, request):
    shell.folder = project = tmp_path / "project"
    project.mkdir()
    for name, text in PROJECT.items():
        (project / name).write_text(text)
    shell.run(readme_block("--model"))
    shell.env["OPTIONS"] += f" {FEWER}"
    command = [sys.executable, "-m", "dsgd", "equivalence", shell.env["CONFIG"], *shell.env["OPTIONS"].split()]
    local_answer = subprocess.check_output([*command, "--out", tmp_path / "local"], cwd=project, text=True)
    if storage == "s3":
        shell.run(readme_block("compose.s3.yaml"))
        shell.env |= request.getfixturevalue("s3").env
    prepare, up, run, down = readme_block("--scale worker=2").splitlines()
    out, log = project / "runs/cluster/equivalence", tmp_path / "driver.log"

    def checkpoints():
        """Return the checkpoints of the runs that are not finished."""
        unfinished = (folder for folder in out.glob("runs/*") if not (folder / "summary.json").exists())
        return {file for folder in unfinished for file in folder.glob("checkpoints/*/MANIFEST.json")}

    def wait_for(condition):
        until(lambda: condition() or driver.poll() is not None)
        assert driver.poll() is None, log.read_text()

    (project / ".slow").touch()
    shell.run(f"{prepare}\n{up}")
    driver = shell.start(run, log)
    wait_for(checkpoints)
    engine.docker("stop", "dsgd-worker-2")
    wait_for(lambda: "was lost" in log.read_text())
    before = checkpoints()
    wait_for(lambda: checkpoints() - before)
    if end == "kill":
        engine.docker("kill", *engine.docker("ps", "--quiet").split())
    else:
        print(CTRL_C, end="", file=driver.stdin, flush=True)
        until(lambda: "to continue: dsgd resume runs/cluster/equivalence " in log.read_text())
    until(lambda: driver.poll() is not None)
    driver.stdin.close()
    assert driver.returncode == (137 if end == "kill" else 130), log.read_text()
    shell.run(down)
    assert not engine.docker("ps", "--all", "--quiet")

    (project / ".slow").unlink()
    if storage == "s3":  # only the bucket survives
        shutil.rmtree(out)
    output = shell.run(f"{up}\n{run}\n{down}")
    assert output.partition("report:")[0].endswith(local_answer.partition("report:")[0])
    assert printed_report(output, project) == out / "report.html"
    assert (out / "report.html").is_file()
    assert "/srv/dsgd/" not in output.partition("report:")[2]
    summaries = [json.loads(path.read_text()) for path in out.glob("runs/*/summary.json")]
    assert [summary["places"] for summary in summaries] == [2] * 6  # two seeds, each with two rivals
    assert any(summary.get("resumed_at") for summary in summaries)
    assert all(path.stat().st_mode & stat.S_IROTH for path in out.rglob("*"))  # the user is not their owner
    files = (path for path in out.rglob("*") if path.is_file())
    secrets = re.compile(f"made-up|{shell.env['RAY_AUTH_TOKEN']}".encode())
    assert not [path for path in files if secrets.search(path.read_bytes())]
