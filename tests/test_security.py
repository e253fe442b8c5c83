"""What no file of ours may do: unpickle a file, run what a file says, or listen to anybody but this machine."""

import ast
from contextlib import suppress
from pathlib import Path

import pytest

import dsgd
from dsgd.training.loop import Stopped
from tests.helpers.fleets import Forked, Keeping, Kept, Seen, in_processes

ROOT = Path(dsgd.__file__).parents[1]
ROOMS = ("dsgd", "topologies", "experiments", "benchmarks")
UNPICKLERS = {"pickle", "cPickle", "dill", "cloudpickle", "joblib", "shelve", "marshal"}
RUNNERS = {"eval", "exec", "os.system", "torch.load", "torch.serialization.load"} | {
    f"yaml.{name}" for name in ("load", "load_all", "unsafe_load", "unsafe_load_all", "full_load", "full_load_all")
}
SWITCHES = {"shell", "allow_pickle"}
# between a process and the children it started, never a file
PIPES = {"dsgd/backends/groups.py", "dsgd/backends/pool.py", "dsgd/backends/processes.py", "dsgd/data/lazy/reader.py"}
PIPES |= {"dsgd/backends/project/location.py"}


def imported(nodes):
    """What each imported name stands for, `np` for `numpy` and `load` for `torch.load`."""
    names = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            names |= {
                a.asname or a.name.partition(".")[0]: a.name if a.asname else a.name.partition(".")[0]
                for a in node.names
            }
        elif isinstance(node, ast.ImportFrom):
            names |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    return names


def dangers(source):
    """What in a file's text could run code that another file holds, by the names under which libraries have it."""
    nodes = [*ast.walk(ast.parse(source))]
    names = imported(nodes)
    yield from (name for name in names.values() if name.partition(".")[0] in UNPICKLERS)
    for node in nodes:
        if isinstance(node, ast.Name | ast.Attribute):
            yield from {named(node, names)} & RUNNERS
        if isinstance(node, ast.Call):
            words = {word.arg: ast.unparse(word.value) for word in node.keywords if word.arg in SWITCHES}
            if words.get("shell", "False") != "False":
                yield "shell"
            if words.get("allow_pickle", "False" if named(node.func, names) != "numpy.load" else None) != "False":
                yield "allow_pickle"


def named(node, names):
    """Return the dotted name that an expression stands for; "?" stands for any part that is no name."""
    if isinstance(node, ast.Attribute):
        return f"{named(node.value, names)}.{node.attr}"
    return names.get(node.id, node.id) if isinstance(node, ast.Name) else "?"


@pytest.mark.slow
@pytest.mark.parametrize("room", ROOMS)
def test_no_file_is_read_by_what_could_run_code(room):
    texts = {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in (ROOT / room).rglob("*.py")}
    assert texts
    found = {(name, danger) for name, text in texts.items() for danger in dangers(text)}
    assert found <= {(name, "pickle") for name in PIPES}


@pytest.mark.parametrize(
    "source",
    [
        "import torch; torch.load(path)",
        "import torch as t; t.load(path, weights_only=True)",
        "from torch import load; load(path)",
        "from torch import load as read; list(map(read, paths))",
        "import torch.serialization; torch.serialization.load(path)",
        "from yaml import load; load(text)",
        "import yaml; yaml.unsafe_load(text)",
        "from numpy import load; load(path)",
        "import numpy as np; np.load(path)",
        "import numpy as np; np.load(path, allow_pickle=True)",
        "from os import system; system(words)",
        "import subprocess; subprocess.run(words, shell=True)",
        "from pickle import loads",
        "import multiprocessing, dill.session",
        "eval(text)",
    ],
)
def test_each_way_to_run_a_file_s_code_is_known(source):
    assert list(dangers(source))


def test_what_runs_no_code_is_none():
    harmless = (
        "import numpy as np; from yaml import safe_load; model.eval(); np.load(path, allow_pickle=False); json.load(f)"
    )
    assert list(dangers(harmless)) == []


def listening(pid):
    """The addresses, as the kernel writes them, on which a process listens."""
    try:
        sockets = {link.readlink().name for link in Path(f"/proc/{pid}/fd").iterdir()}
        tables = [Path(f"/proc/{pid}/net/{table}").read_text().splitlines()[1:] for table in ("tcp", "tcp6")]
    except OSError:
        return set()
    rows = [line.split() for table in tables for line in table]
    return {row[1].partition(":")[0] for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets}


def tree(pid):
    """A process and all that it started, as long as it lives; threads may come and go while it looks."""
    found, folder = [pid], Path(f"/proc/{pid}/task")
    with suppress(OSError):
        for thread in folder.iterdir():
            with suppress(OSError):
                for child in (thread / "children").read_text().split():
                    found += tree(int(child))
        return found
    return []


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/net/tcp").exists(), reason="only Linux says here who listens where")
def test_processes_listen_on_the_loopback_alone(small):
    """They are looked at after each report, until they have taken steps."""
    fleet, seen, addresses = Kept(Forked().places(2, 2)), Seen(), set()

    def look():
        for child in fleet.kept:
            addresses.update(listening(child.process.pid))
        return seen.steps[-1] > 0

    try:
        with pytest.raises(Stopped):
            in_processes(fleet, small(n=4, steps=10**9), 2, seen, keeper=Keeping(0, until=look))
    finally:
        fleet.end()
    assert addresses == {"0100007F"}
