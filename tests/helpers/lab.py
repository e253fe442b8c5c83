"""A lab's project on the disk of a cluster's head, and commands that train it there and on the other hosts."""

import json
import sys
from pathlib import Path
from tempfile import mkdtemp

import numpy as np

from dsgd.storage.run_folder import read_history
from tests.helpers.hosts import PATIENT
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE

PAUSE = 0.1  # seconds of each call of a slow model or loader
MODELS = f'''
import logging, os, socket, time, warnings
from pathlib import Path

import numpy as np
import yaml
from torch import nn

from .parts import hidden


def on_host(address):
    """Return True in a Ray worker on this host."""
    if "RAY_RAYLET_PID" not in os.environ:
        return False
    import ray

    return address in ("any", ray.util.get_node_ip_address())


class Plain(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(hidden(5, 12), nn.Linear(12, 2))

    def forward(self, x):
        return self.layers(x)


class WithSettings(Plain):
    def __init__(self):
        super().__init__()
        self.scale = yaml.safe_load((Path(__file__).parent / "scale.yaml").read_text())

    def forward(self, x):
        return self.scale * self.layers(x)


class WithArray(Plain):
    def forward(self, x):
        return float(np.load("scale.npy")) * self.layers(x)


class WithDefault(Plain):
    def forward(self, x):
        return (2 if os.path.exists("lab/scale.yaml") else 1) * self.layers(x)


class Noisy(WithSettings):
    def __init__(self):
        super().__init__()
        if on_host("any"):
            print("printed in", os.getpid())
            os.write(2, b"written by C\\n")
            warnings.warn("warned")
            logging.getLogger("lab").error("logged")


class Failing(Plain):
    def forward(self, x):
        if on_host("any"):
            print("last words")
            return {{}}["no such key"]
        return self.layers(x)


class Crashing(Plain):
    def forward(self, x):
        if on_host("any"):
            os.write(2, b"about to crash\\n")
            os._exit(1)
        return self.layers(x)


class Slow(Plain):
    def __init__(self, host="none"):
        super().__init__()
        self.host = host

    def forward(self, x):
        time.sleep({PAUSE} * (self.training and on_host(self.host)))
        return self.layers(x)
'''
DATA = f"""
import time
from pathlib import Path

import numpy as np
import torch
from torch.utils.data import Dataset, TensorDataset

from .models import on_host


def in_memory():
    rows = torch.tensor(np.loadtxt("table.csv", delimiter=",", skiprows=1)).float()
    return TensorDataset(rows[:, :5], rows[:, 5].long())


class Listed(Dataset):
    def __init__(self, files, slow_host):
        self.files, self.slow_host, self.transform = files, slow_host, lambda row: torch.tensor(row[:5]).float()

    def __len__(self):
        return len(self.files)

    def __getitem__(self, index):
        time.sleep({PAUSE} / 8 * on_host(self.slow_host))
        row = np.load(self.files[index])
        return self.transform(row), int(row[5])


class Numbered(Dataset):
    def __init__(self, pattern, numbers):
        self.pattern, self.numbers = pattern, numbers

    def __len__(self):
        return len(self.numbers)

    def __getitem__(self, index):
        row = np.load(self.pattern % self.numbers[index])
        return torch.tensor(row[:5]).float(), int(row[5])


def listed(root="examples", slow_host="none"):
    files = sorted(Path(root).glob("*.npy"))
    return Listed(files[:64], slow_host), Listed(files[64:], slow_host)


def numbered(root="examples"):
    return Numbered(root + "/%02d.npy", range(64)), Numbered(root + "/%02d.npy", range(64, 80))
"""
SCRIPT = """
import json, sys
from pathlib import Path

import dsgd
from dsgd.data import from_torch
from lab.data import listed
from lab.models import Noisy

if __name__ == "__main__":
    task = from_torch(*listed(Path(__file__).parent / "examples"), lazy=True)
    for backend in ("local", json.loads(sys.argv[1])):
        result = dsgd.train(model=Noisy, task=task, n=4, batch_size=4, steps=6, dtype="float64", backend=backend)
        print(json.dumps(result.history[-1]))
"""
FILES = {
    "lab/__init__.py": "",
    "lab/parts.py": "from torch import nn\n\ndef hidden(a, b):\n    return nn.Sequential(nn.Linear(a, b), nn.Tanh())\n",
    "lab/models.py": MODELS,
    "lab/data.py": DATA,
    "lab/scale.yaml": "0.5\n",
    "train.py": SCRIPT,
    "topologies.yaml": "task: {name: table, file: table.csv, y: label}\n",
    ".gitignore": "examples/\n*.csv\n",
}
SMALL = ("n=4", "batch_size=4", "steps=6", "dtype=float64")
IN_MEMORY = ("--data", "lab/data.py:in_memory")
LAZY = ("--data", "lab/data.py:listed", "task.reader.lazy=true")
TABLE = ("task=table", "task.file=table.csv", "task.y=label")


def model(name):
    return "--model", f"lab/models.py:{name}"


def write_data(folder, stale=False):
    """Write table.csv and examples/. Stale data have the same labels and sizes, and other inputs."""
    x = np.random.default_rng(0).normal(size=(80, 5))
    rows = np.column_stack([x[::-1] if stale else x, x[:, 0] > 0])
    (folder / "examples").mkdir(parents=True, exist_ok=True)
    np.savetxt(folder / "table.csv", rows, "%g", ",", header="a,b,c,d,e,label", comments="")
    for index, row in enumerate(rows):
        np.save(folder / "examples" / f"{index:02d}.npy", row)


def write_project(folder, stale=False):
    for name, text in FILES.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    write_data(folder, stale)


class Lab:
    """A new project on the head's disk, which the head sees at `path`. Its workers train on the other hosts."""

    def __init__(self, cluster):
        self.cluster, self.head = cluster, cluster.head
        self.name = Path(mkdtemp(prefix="lab-", dir=self.head.disk)).name
        self.path, self.folder = self.head.mount / self.name, self.folder_on(self.head)
        self.backend = {"address": cluster.address, "timeout": DEADLINE, "wait": DEADLINE, "placement": "SPREAD"}
        self.backend["labels"] = {"host": f"!{self.head.address}"}
        self.ray = ("backend=ray", *(f"backend.{key}={json.dumps(value)}" for key, value in self.backend.items()))
        write_project(self.folder)

    def folder_on(self, host):
        """Return the place on a host's disk that it sees at `path`."""
        return host.disk / self.name

    def dsgd(self, *words, env=None):
        return self.head.dsgd(*words, cwd=self.path, env=PATIENT | (env or {}))

    def run(self, *words, out="there", env=None):
        """Train on the cluster; return the status, stdout and stderr."""
        return self.dsgd("run", *SMALL, *self.ray, *words, "--out", f"runs/{out}", env=env)

    def script(self, file="train.py", **backend):
        settings = json.dumps({"name": "ray", "actors": 2} | self.backend | backend)
        return self.head.run(sys.executable, file, settings, cwd=self.path, env=PATIENT)

    def run_folders(self, out="there"):
        return sorted(file.parent for file in (self.folder / "runs" / out).rglob("metrics.jsonl"))

    def assert_local_numbers(self, *words, command="run", remote=("backend.actors=2",)):
        """Train on the head alone and on the cluster; return the cluster's stderr."""
        for out, where in (("here", ()), ("there", (*self.ray, *remote))):
            status, _, err = self.dsgd(command, *SMALL, *words, *where, "--out", f"runs/{out}")
            assert status == 0, err
        assert self.run_folders()
        for here, there in zip(self.run_folders("here"), self.run_folders(), strict=True):
            assert read_history(there)[-1] == near(read_history(here)[-1], rel=1e-7, abs=1e-9)
        return err

    def assert_no_hosts_or_paths(self):
        """The folders have only the head's address, which the user has typed."""
        for file in (self.folder / "runs").rglob("*"):
            if file.is_file():
                text = file.read_text(errors="replace")
                assert not any(host.address in text for host in self.cluster.workers), file
                assert str(self.head.mount) not in text, file
                assert 'File "/' not in text, file


def check_script(lab):
    """The script imports its package, whose model reads a file beside it, and its data set has absolute paths."""
    done = lab.script(send="lab/scale.yaml")
    assert done.returncode == 0, done.stderr
    here, there = map(json.loads, done.stdout.splitlines())
    assert there == near(here, rel=1e-9)
    assert f"sending 86 files of {lab.path} to the cluster" in done.stderr
    said = [line for line in done.stderr.splitlines() if line.startswith("worker ")]
    assert {line[:20] for line in said if "printed" in line} == {"worker 0: printed in", "worker 1: printed in"}
    assert all(any(word in line for line in said) for word in ("written by C", "UserWarning: warned", "logged"))
    assert sum("Warning" in line for line in said) == 1, done.stderr  # no repeat, and none of dsgd's own


def check_stale_data(lab, *words, data=LAZY, differs="the contents of"):
    """Data outside the project are stale on the nodes. Once they are mended, nothing rejected is reused."""
    outside = f"{lab.name}-data"
    for host in lab.cluster.hosts:
        write_data(host.disk / outside, stale=host is not lab.head)
    data = [word.format(outside=lab.head.mount / outside) for word in data]
    data += [f"task.root={lab.head.mount / outside}/examples"] * ("--data" in data)
    status, _, err = lab.run(*data, *words)
    assert status == 1
    *_, address, failure = (line for line in err.splitlines() if line.startswith(("reminder: cluster node", "failed")))
    assert address.rpartition(" is ")[2] in [host.address for host in lab.cluster.workers]
    assert " on cluster node " in failure
    assert f"{differs} " in failure
    assert "differ from the driver's" in failure
    assert not any(map(read_history, lab.run_folders()))
    for host in lab.cluster.workers:
        write_data(host.disk / outside)
    return data
