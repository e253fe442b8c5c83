"""The fixtures that all tests share. `tests/conftest.py` loads them into the processes that run tests."""

import json
import math
import os
import random
import sys
from dataclasses import replace
from functools import cache
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest
import torch
import typer.main

from dsgd import cli
from dsgd.data import Digits
from dsgd.data.builtin import fashion_mnist
from dsgd.data.builtin.archives import ARCHIVES
from dsgd.data.builtin.fashion_mnist import INSTALLED
from dsgd.learning_task.task import Task
from dsgd.metrics import Consensus
from dsgd.models import Mlp
from dsgd.provenance import own_modules, plugins
from dsgd.settings.registry import KINDS
from dsgd.sweeps import timing
from dsgd.training.run import PARTS, Run
from tests.helpers.archives import serve_archives
from tests.helpers.forks import forking
from tests.helpers.machine import REAL_DATA
from tests.helpers.waiting import DEADLINE
from topologies import Static, Topology


class _NoMirrors:
    def __iter__(self):
        pytest.fail("this would download a real data set; use the fixture archive_server")


@pytest.fixture(autouse=True, scope="session")
def _no_real_downloads():
    with patch.dict(ARCHIVES, {name: replace(archive, mirrors=_NoMirrors()) for name, archive in ARCHIVES.items()}):
        yield


@pytest.fixture
def archive_server(tmp_path, monkeypatch):
    """An empty data folder and a server of toy archives. After `.publish_cifar(train=300)`, task.download works."""
    with serve_archives(tmp_path, monkeypatch) as server:
        yield server


@pytest.fixture(autouse=True, scope="session")
def _one_parser():
    """Typer builds the parser of all commands anew for every command line, which takes longer than most commands."""
    with patch("typer.main.get_command", cache(typer.main.get_command)):
        yield


@pytest.fixture(autouse=True, scope="session")
def _forked_workers():
    """A spawned worker would import torch again. Commands in processes of their own still spawn theirs."""
    with forking():
        yield


@pytest.fixture(autouse=True, scope="session")
def _no_slow_starts():
    """On a busy machine, the notice of a slow start would join a test's events, and a stop would skip a checkpoint."""
    with patch.multiple("dsgd.backends.supervisor", FIRST_NOTICE=math.inf, SHORT_START=math.inf):
        yield


@pytest.fixture(autouse=True, scope="session")
def _no_waiting_for_disks():
    """Only a power cut tells a flushed file from a written one. Commands in processes of their own still flush."""
    with patch("os.fsync", os.fstat):
        yield


@pytest.fixture(autouse=True, scope="session")
def _no_installed_data(tmp_path_factory):
    """Debian's Fashion-MNIST is not found. `tests/helpers/machine.py` hides the rest of the machine."""
    with patch.object(fashion_mnist, "INSTALLED", str(tmp_path_factory.mktemp("no-data"))):
        yield


@pytest.fixture
def installed_data(monkeypatch):
    """Data sets are found where the machine has them, for tests of the published files."""
    monkeypatch.setattr(fashion_mnist, "INSTALLED", INSTALLED)
    monkeypatch.setenv("DSGD_DATA", os.environ[REAL_DATA])


@pytest.fixture(autouse=True)
def _one_start():
    """Every global generator starts each test in the same state, so that no test passes or fails by chance."""
    random.seed(0)
    np.random.seed(0)  # noqa: NPY002  # the global one is meant
    # torch.manual_seed would format a traceback for each kind of device that is not there.
    torch.default_generator.manual_seed(0)
    if torch.cuda.is_available():
        torch.manual_seed(0)


@pytest.fixture(autouse=True)
def _patient_dry_runs(request):
    """An alarm could leave torch in any mode for later tests. The fuzz tests need these limits, and guard them.

    No test reads the measured speed, so a few steps are enough to time.
    """
    if request.path.parent.name == "fuzz":
        yield
        return
    with patch.multiple(timing, SECONDS_FOR_FIRST=DEADLINE, SECONDS_FOR_METRICS=DEADLINE, MOST_STEPS=8):
        yield


@pytest.fixture
def undrawn(monkeypatch):
    """Figures are put together but come out empty: their layout takes most of a report's time."""

    def blank(drawing, file, **_):
        write = Path(file).write_text if isinstance(file, str | Path) else file.write
        write('<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1 1"></svg>')

    monkeypatch.setattr("matplotlib.layout_engine.ConstrainedLayoutEngine.execute", lambda engine, drawing: None)
    monkeypatch.setattr("matplotlib.figure.Figure.savefig", blank)


@pytest.fixture
def dsgd_command(tmp_path, monkeypatch, capsys):
    """The exit status, stdout and stderr of a command run in an empty folder."""
    monkeypatch.chdir(tmp_path)

    def command(*arguments):
        capsys.readouterr()
        status = cli.main(arguments)
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        return status, out, err

    return command


@pytest.fixture
def own_parts():
    """What is registered and loaded meanwhile is forgotten."""
    tables = [PARTS, plugins._CARRIED, own_modules._READ, *(kind.table for kind in KINDS.values())]
    before, modules = [dict(table) for table in tables], set(sys.modules)
    yield
    own = {name.partition(".")[0] for name in own_modules._READ} | {*own_modules.ROOMS}
    for table, rows in zip(tables, before, strict=True):
        table.clear()
        table.update(rows)
    for name in set(sys.modules) - modules:
        if name.partition(".")[0] in own:
            del sys.modules[name]


@pytest.fixture(scope="session")
def small():
    """A 20-step float64 run of four replicas on 64 digits, with any field replaced."""

    def make(graph="ring", n=4, **fields):
        defaults = {
            "task": Task(Digits(train_size=64)),
            "model": Mlp((8,)),
            "topology": Static(Topology(graph, n)),
            "batch_size": 4,
            "steps": 20,
            "dtype": "float64",
            "metrics": (Consensus(),),
        }
        return Run(**(defaults | ({} if "learning_rate" in fields else {"lr": 0.1}) | fields))

    return make


@pytest.fixture
def fresh_command(dsgd_command, own_parts):
    """A command that starts without loaded files, as a new process does, and must end with `status`."""

    def fresh(*words, status=0):
        forget_files()
        found, out, err = dsgd_command(*words)
        assert found == status, err
        return err if status else json.loads(out) if "--json" in words else out

    return fresh


def forget_files():
    for plugin in plugins.loaded():
        del plugins._CARRIED[plugin.name], sys.modules[plugin.name]
        for option, name in plugin.parts:
            del KINDS[plugins.SETTINGS[option]].table[plugins.part_name(plugin.file, name)]
