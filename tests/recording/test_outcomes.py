"""The outcome of each way to open or continue a stored run, after one edit. Only public calls and commands are used.

A cell is `silent`, `warns`, `refuses`, `anew` (a sweep trains from step 0 in a new folder), or `-` (not applicable).
Cells with a `*` are slow tests, and the others thorough ones. The columns are:

    load     dsgd.load(folder, model="net.py:Net", data=...).model(), on a command's folder
    objects  dsgd.load(folder, model=Net, data=...).model(), on a program's folder
    run      dsgd.load(folder, run)
    probe    dsgd probe
    resume   dsgd resume, of a run
    other    the same with --other-version
    strict   the same with --strict
    many     dsgd resume, of a sweep
    train    dsgd.train(run, resume=True)
    repeat   the command of a sweep, repeated
    sweep    dsgd.sweep, repeated
"""

import importlib
import inspect
import io
import json
import re
import shlex
import shutil
import sys
import warnings
from contextlib import chdir, contextmanager, redirect_stderr, redirect_stdout, suppress
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

import dsgd
from dsgd import cli
from dsgd.storage.manifest import manifest_of, sealing
from tests.helpers import fixtures
from tests.released.outcomes import MOVED

# The states: finished and asked for more steps (longer) or for the same (finished); interrupted with a checkpoint
# (stopped) or without one (unsaved).
OUTCOMES = """
state    edit       load    objects run      probe    resume   other   strict   many     train    repeat  sweep
longer   none       silent* silent  silent   silent   silent*  silent  silent   silent   silent*  silent  silent
longer   comment    silent  silent  silent   silent   silent*  silent  silent   silent   silent   silent  silent
longer   forward    warns*  warns   refuses* refuses* refuses* warns*  refuses  refuses* refuses* anew    anew
longer   unused     warns*  silent  silent*  warns*   refuses* warns   refuses  refuses* refuses* anew    anew
longer   loss       warns   warns   silent   warns    refuses  warns   refuses  refuses  refuses* anew    anew
longer   gradient   warns   silent  silent   warns    refuses* warns   refuses  refuses  refuses  anew    anew
longer   metric     warns   silent  silent   warns    refuses  warns   refuses  refuses  refuses* anew    anew
longer   setting    silent  silent  silent   silent   silent   silent  silent   silent   refuses* anew    anew
longer   config     silent  silent  silent   warns    refuses* refuses refuses  anew     refuses  anew    anew
longer   data       warns*  warns   refuses* refuses* refuses* refuses refuses  refuses* refuses* anew    anew
longer   validation silent  silent  refuses  refuses  refuses* refuses refuses  refuses  refuses  anew    anew
longer   graph      silent* silent  warns*   silent*  silent*  silent  silent   refuses* refuses* anew    anew
longer   no_graph   silent* silent  silent   silent   silent   silent  silent   refuses  refuses  refuses refuses
longer   frozen     silent* silent  warns    warns    refuses* silent  refuses  refuses  refuses  anew    anew
longer   trial      silent  silent  warns*   warns    warns*   silent  warns    refuses  refuses  anew    anew
longer   version    silent  silent  silent   silent   warns*   warns   refuses* warns    warns    warns   warns
longer   identity   warns   warns   refuses  refuses  warns*   warns   warns    anew     refuses  anew    anew

finished none       -       -       -        -        silent   silent  silent   silent   silent   silent* silent
finished comment    -       -       -        -        silent   silent  silent   silent   silent   silent  silent
finished forward    -       -       -        -        silent   silent  silent   silent   refuses  anew*   anew
finished unused     -       -       -        -        silent   silent  silent   silent   silent   anew    anew
finished loss       -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished gradient   -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished metric     -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished setting    -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished config     -       -       -        -        silent   silent  silent   silent   refuses  silent  silent
finished data       -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished validation -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished graph      -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished no_graph   -       -       -        -        silent   silent  silent   silent   warns    refuses refuses
finished frozen     -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished trial      -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
finished version    -       -       -        -        silent   silent  silent   silent   silent   silent  silent
finished identity   -       -       -        -        silent   silent  silent   silent   refuses  anew    anew

stopped  none       refuses refuses refuses  refuses  silent   silent  silent   silent   silent   silent  silent
stopped  comment    -       -       -        -        silent   silent  silent   silent   silent   silent  silent
stopped  forward    -       -       -        -        refuses* warns   refuses  refuses  refuses  anew    anew
stopped  unused     -       -       -        -        refuses  warns   refuses  refuses  refuses  anew    anew
stopped  loss       -       -       -        -        refuses  warns   refuses  refuses  refuses  anew    anew
stopped  gradient   -       -       -        -        refuses  warns   refuses  refuses  refuses  anew    anew
stopped  metric     -       -       -        -        refuses  warns   refuses  refuses  refuses  anew    anew
stopped  setting    -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
stopped  config     -       -       -        -        refuses  refuses refuses  warns    refuses  warns   warns
stopped  data       -       -       -        -        refuses  refuses refuses  refuses  refuses  anew    anew
stopped  validation -       -       -        -        refuses  refuses refuses  refuses  refuses  anew    anew
stopped  graph      -       -       -        -        silent   silent  silent   refuses  refuses  anew    anew
stopped  no_graph   -       -       -        -        silent   silent  silent   refuses  refuses  refuses refuses
stopped  frozen     -       -       -        -        refuses  silent  refuses  refuses  refuses  anew    anew
stopped  trial      -       -       -        -        refuses  silent  refuses  refuses  refuses  anew    anew
stopped  version    -       -       -        -        warns    warns   refuses  warns    warns    warns   warns
stopped  identity   -       -       -        -        warns    warns   warns    anew     refuses  anew    anew

unsaved  none       refuses refuses refuses  refuses  silent   silent  silent   silent   silent   silent  silent
unsaved  comment    -       -       -        -        silent   silent  silent   silent   silent   silent  silent
unsaved  forward    -       -       -        -        refuses  warns   refuses  refuses  refuses  anew    anew
unsaved  unused     -       -       -        -        refuses  warns   refuses  refuses  silent   anew    anew
unsaved  loss       -       -       -        -        refuses  warns   refuses  refuses  refuses  anew    anew
unsaved  gradient   -       -       -        -        refuses  warns   refuses  refuses  refuses  anew    anew
unsaved  metric     -       -       -        -        refuses  warns   refuses  refuses  silent   anew    anew
unsaved  setting    -       -       -        -        silent   silent  silent   silent   refuses  anew    anew
unsaved  config     -       -       -        -        refuses  silent  refuses  silent   refuses  silent  silent
unsaved  data       -       -       -        -        refuses* silent  refuses  refuses  refuses  anew    anew
unsaved  validation -       -       -        -        refuses  silent  refuses  refuses  refuses  anew    anew
unsaved  graph      -       -       -        -        silent   silent  silent   refuses  refuses  anew    anew
unsaved  no_graph   -       -       -        -        silent   silent  silent   refuses  refuses  refuses refuses
unsaved  frozen     -       -       -        -        refuses  silent  refuses  refuses  refuses  anew    anew
unsaved  trial      -       -       -        -        refuses  silent  refuses  refuses  refuses  anew    anew
unsaved  version    -       -       -        -        silent   silent  silent   silent   silent   silent  silent
unsaved  identity   -       -       -        -        warns    warns   warns    anew     refuses  anew    anew
"""

# The folders of tests/released. Only `finished` is asked for more steps, which needs a final state (since 0.4).
# The plug-ins beside the folders of 0.1 differ from the recorded ones even without an edit.
RELEASED_OUTCOMES = """
folder                  edit     0.x       load    run     probe   resume   other   strict  many   train   repeat sweep
finished                none     1,2,3     silent  silent  silent  refuses  refuses refuses -      refuses -      -
finished                none     4,5       silent  silent  silent  warns    warns   refuses -      warns   -      -
interrupted             none     1,2,3,4,5 -       -       -       warns    warns   refuses -      warns   -      -
interrupted             config   1,2,3,4,5 -       -       -       refuses  refuses refuses -      refuses -      -
own_graph               none     1,2,3,4,5 silent  silent  silent  silent   silent  silent  -      silent  -      -
own_graph               graph    1,2       silent* silent  silent  silent   silent  silent  -      silent  -      -
own_graph               graph    3,4,5     silent* warns   silent  silent   silent  silent  -      refuses -      -
own_graph               no_graph 1         silent  refuses silent  refuses  refuses refuses -      refuses -      -
own_graph               no_graph 2,3,4,5   silent  refuses silent  silent   silent  silent  -      refuses -      -
table                   none     2,3,4,5   silent  silent  silent  silent   silent  silent  -      silent  -      -
table                   csv      2         silent  warns   refuses warns    warns   warns   -      refuses -      -
table                   csv      3,4,5     silent  refuses refuses warns    warns   warns   -      refuses -      -
plugin                  none     1         warns   -       warns   silent   silent  silent  -      -       -      -
plugin                  none     2,3,4,5   silent  -       silent  silent   silent  silent  -      -       -      -
plugin                  comment  1,2,3,4   warns   -       warns   silent   silent  silent  -      -       -      -
plugin                  comment  5         silent  -       silent  silent   silent  silent  -      -       -      -
plugin                  unused   1,2,3,4,5 warns   -       warns   silent   silent  silent  -      -       -      -
plugin                  gradient 1,2,3,4,5 warns   -       warns   silent   silent  silent  -      -       -      -
batch_norm              none     1,2       warns   -       warns   warns    warns   warns   -      -       -      -
batch_norm              none     3,4,5     silent  -       silent* silent   silent  silent  -      -       -      -
batch_norm              layer    1,2       warns   -       warns   warns    warns   warns   -      -       -      -
batch_norm              layer    3,4,5     warns   -       refuses silent   silent  silent  -      -       -      -
plain_files             none     5         silent  -       silent  silent   silent  silent  -      -       -      -
plain_files             comment  5         silent  -       silent  silent   silent  silent  -      -       -      -
plain_files             unused   5         warns   -       warns   silent   silent  silent  -      -       -      -
plain_files             layer    5         warns   -       refuses silent   silent  silent  -      -       -      -
plain_files             loader   5         warns   -       refuses silent   silent  silent  -      -       -      -
plain_files             identity 5         warns   -       refuses silent   silent  silent  -      -       -      -
interrupted_plain_files none     4,5       -       -       -       warns    warns   refuses -      -       -      -
interrupted_plain_files comment  4         -       -       -       refuses* warns   refuses -      -       -      -
interrupted_plain_files comment  5         -       -       -       warns*   warns   refuses -      -       -      -
interrupted_plain_files unused   4,5       -       -       -       refuses  warns   refuses -      -       -      -
interrupted_plain_files layer    4,5       -       -       -       refuses  warns   refuses -      -       -      -
interrupted_plain_files loader   4,5       -       -       -       refuses  refuses refuses -      -       -      -
interrupted_plain_files identity 4         -       -       -       warns    warns   refuses -      -       -      -
interrupted_plain_files identity 5         -       -       -       warns    warns   refuses -      -       -      -
interrupted_own_model   none     3,4,5     -       -       -       -        -       -       -      warns   -      -
interrupted_own_model   comment  3,4       -       -       -       -        -       -       -      refuses -      -
interrupted_own_model   comment  5         -       -       -       -        -       -       -      warns   -      -
interrupted_own_model   unused   3,4,5     -       -       -       -        -       -       -      refuses -      -
interrupted_own_model   layer    3,4,5     -       -       -       -        -       -       -      refuses -      -
interrupted_own_model   identity 3,4,5     -       -       -       -        -       -       -      refuses -      -
sweep                   none     1,2,3,4,5 -       -       -       -        -       -       silent -       silent -
own_sweep               none     3,4,5     -       -       -       -        -       -       -      -       -      silent
own_sweep               comment  3,4       -       -       -       -        -       -       -      -       -      anew
own_sweep               comment  5         -       -       -       -        -       -       -      -       -      silent
own_sweep               unused   3,4,5     -       -       -       -        -       -       -      -       -      anew
own_sweep               layer    3,4,5     -       -       -       -        -       -       -      -       -      anew
own_sweep               identity 3,4,5     -       -       -       -        -       -       -      -       -      anew
"""

RELEASED = Path(__file__).parents[1] / "released"
WARNING = re.compile("warning: (?!the probe compares)")  # every probe of a custom gradient method says that

NET = """
from pathlib import Path

import torch
from torch import nn


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.linear = nn.Linear(2, 2)
        self.gain = nn.Parameter(torch.tensor([float(Path("frozen.txt").read_text())]), requires_grad=False)

    def forward(self, x):
        return torch.tanh(self.linear(x)) * self.gain * float(Path("scale.txt").read_text())
"""

DATA = """
from pathlib import Path

import torch


def split(file):
    x = torch.arange(16.0).reshape(8, 2).sin() * float(Path(file).read_text())
    return x, torch.arange(8) % 2


def load():
    return {"train": split("train.txt"), "validation": split("validation.txt"), "test": split("test.txt")}
"""

LOSS = """
from torch.nn.functional import cross_entropy


def smoothed(outputs, labels):
    return cross_entropy(outputs, labels, label_smoothing=0.1)
"""

SIGN = """
from dataclasses import dataclass

import dsgd
from dsgd.gradients import Estimate


@dsgd.register("gradient", "sign")
@dataclass(frozen=True)
class Sign:
    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        loss, grads = objective.loss_and_grad(p)
        return Estimate(loss, grads.like(grads.matrix.sign()), memory)
"""

METRIC = """
from dataclasses import dataclass
from pathlib import Path

import dsgd


@dsgd.register("metric", "size")
@dataclass(frozen=True)
class Size:
    every: int | None = None

    def __call__(self, snapshot):
        if snapshot.step == 3 and Path("interrupt").exists():
            raise KeyboardInterrupt
        return {"size": float(snapshot.params.matrix.norm())}
"""

PROGRAM = """
from pathlib import Path

import data, loss, metric, net, sign
import yaml

import dsgd

CODE = {"model": net.Net, "data": data.load, "loss": loss.smoothed}


def own_model():
    settings = yaml.safe_load(Path("job.yaml").read_text())
    return dsgd.Run(model=net.Net, task=data.load, loss=loss.smoothed, **settings)


def swept():
    return {dsgd.study.Key(seed=0): own_model()}
"""

JOB = """
topology: {graph: net.edgelist, n: 4}
gradient: sign
metrics: [size]
batch_size: 2
steps: 4
measure_every: 3
fusion: never
"""

FILES = {
    "net.py": NET,
    "data.py": DATA,
    "loss.py": LOSS,
    "sign.py": SIGN,
    "metric.py": METRIC,
    "own_runs.py": PROGRAM,
    "job.yaml": JOB,
    "net.edgelist": "0 1\n1 2\n2 3\n3 0\n0 2\n",
    "frozen.txt": "1",
    "scale.txt": "1",
    "train.txt": "1",
    "validation.txt": "1.5",
    "test.txt": "0.5",
}


def substitute(files, pattern, replacement):
    """Edit the files that match a glob. At least one must change."""
    changes = 0
    for file in Path().glob(files):
        text, count = re.subn(pattern, replacement, file.read_text())
        file.write_text(text)
        changes += count
    assert changes, f"no {files} has {pattern}"


def record_other_version():
    """Make the folder one that another version of dsgd has written."""
    substitute("**/env.json", '"dsgd": ".*"', '"dsgd": "0.5.99"')
    for checkpoint in list(Path().glob("**/ckpt-*")):
        manifest = manifest_of(checkpoint)
        note = {"format": manifest["format"], "versions": manifest["versions"] | {"dsgd": "0.5.99"}}
        with sealing(checkpoint, note) as copy, chdir(shutil.copytree(checkpoint, copy, dirs_exist_ok=True)):
            Path("MANIFEST.json").unlink()


EDITS = {
    "none": lambda: None,
    "comment": partial(substitute, "*.py", r"\Z", "# A comment.\n"),
    "forward": partial(substitute, "net.py", "torch.tanh", "torch.relu"),
    "layer": partial(substitute, "*.py", "nn.Tanh|nn.ReLU", "nn.Sigmoid"),
    "unused": partial(substitute, "*.py", r"\Z", "\n\ndef unused():\n    return 1\n"),
    "loss": partial(substitute, "loss.py", "0.1", "0.4"),
    "gradient": partial(substitute, "sign.py", r"\.sign\(", ".tanh("),
    "metric": partial(substitute, "metric.py", "norm", "sum"),
    "setting": partial(substitute, "job.yaml", "batch_size: 2", "batch_size: 1"),
    "config": partial(substitute, "**/config.yaml", r"\nbatch_size: \d+", "\nbatch_size: 1"),  # the folder's own
    "data": partial(substitute, "train.txt", "1", "2"),
    "loader": partial(substitute, "data.py", "% 31", "% 29"),
    "csv": partial(substitute, "patients.csv", r",0\.3", ",0.9"),
    "validation": partial(substitute, "validation.txt", "1", "2"),
    "graph": partial(substitute, "net.edgelist", "0 2", "1 3"),
    "no_graph": Path("net.edgelist").unlink,
    "frozen": partial(substitute, "frozen.txt", "1", "2"),
    "trial": partial(substitute, "scale.txt", "1", "2"),
    "version": record_other_version,
    "identity": partial(substitute, "**/identity.json", r"\}\s*\Z", ""),
}


@dataclass(frozen=True)
class Stored:
    """A folder, the code that its user names, and the steps to ask for if these are more than it has."""

    folder: str
    code: dict = field(default_factory=dict)
    plugins: tuple = ()
    steps: int | None = None
    has_program: bool = False

    def options(self):
        options = [f"--{option}={name}" for option, name in self.code.items()]
        return options + [f"--plugin={file}" for file in self.plugins]

    def overrides(self):
        return [f"steps={self.steps}"] if self.steps else []

    def extend(self, run):
        return replace(run, steps=self.steps) if self.steps else run

    def run(self):
        if self.has_program:
            return program().own_model()
        return dsgd.load_config(yaml.safe_load(Path(self.folder, "config.yaml").read_text()))


PLAIN_FILES = {"model": "net.py:Net", "data": "data.py:load"}
PROJECT = Stored("out", PLAIN_FILES | {"loss": "loss.py:smoothed"}, ("sign.py", "metric.py"), has_program=True)
RELEASED_FOLDERS = [
    Stored("finished", steps=32),
    Stored("interrupted"),
    Stored("own_graph"),
    Stored("table"),
    Stored("plugin", plugins=("sign.py",)),
    Stored("batch_norm", plugins=("normalised.py",)),
    Stored("plain_files", PLAIN_FILES),
    Stored("interrupted_plain_files", PLAIN_FILES),
    Stored("interrupted_own_model", has_program=True),
    Stored("sweep"),
    Stored("own_sweep", has_program=True),
]


class CommandError(Exception):
    """A command has ended with another status than 0."""


def command(*words):
    if status := cli.main(words):
        raise CommandError(f"exit status {status}")


def program():
    return importlib.import_module("own_runs")


def load_with_files(stored):
    dsgd.load(stored.folder, plugins=stored.plugins, **stored.code).model()


def load_with_objects(stored):
    dsgd.load(stored.folder, **program().CODE).model()


def load_with_run(stored):
    dsgd.load(stored.folder, stored.run())


def probe(stored):
    command("probe", stored.folder, "--no-orders", "--probe-size=8", *stored.options())


def resume(stored, flags=()):
    command("resume", stored.folder, *stored.overrides(), *stored.options(), *flags)


def train(stored):
    dsgd.train(stored.extend(stored.run()), out=stored.folder, resume=True, checkpoint_every=2)


def run_command(stored, flags=()):
    settings = ["job.yaml", "checkpoint_every=2", *stored.overrides()]
    command("run", *settings, f"--out={stored.folder}", *stored.options(), *flags)


def sweep_command(stored):
    if Path("job.yaml").exists():
        run_command(stored, ["--sweep"])
    else:
        recorded = json.loads(Path(stored.folder, "sweep.json").read_text())
        command(*shlex.split(recorded["command"])[1:])


def sweep(stored):
    runs = {key: stored.extend(run) for key, run in program().swept().items()}
    dsgd.sweep(runs, stored.folder, checkpoint_every=2)


# The call that creates a column's folder, and the call that follows the edit.
COLUMNS = {
    "load": (run_command, load_with_files),
    "objects": (train, load_with_objects),
    "run": (train, load_with_run),
    "probe": (run_command, probe),
    "resume": (run_command, resume),
    "other": (run_command, partial(resume, flags=["--other-version"])),
    "strict": (run_command, partial(resume, flags=["--strict"])),
    "many": (sweep_command, resume),
    "train": (train, train),
    "repeat": (sweep_command, sweep_command),
    "sweep": (sweep, sweep),
}


@contextmanager
def working_in(directory):
    """Work in a directory, and then forget its code. Each cell has its own, since Python caches sources by path."""
    own_parts = inspect.unwrap(fixtures.own_parts)()  # the fixture itself would last for a whole row
    next(own_parts)
    modules = [file.stem for file in directory.glob("*.py")]
    with chdir(directory), pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "path", [str(directory), *sys.path])
        patch.setattr(sys, "dont_write_bytecode", True)
        for name in modules:
            patch.delitem(sys.modules, name, raising=False)
        try:
            yield
        finally:
            next(own_parts, None)
            for name in modules:
                sys.modules.pop(name, None)


class Outcome(NamedTuple):
    """A cell's word, and the text of stderr, of the warnings and of the error."""

    word: str
    said: str


def first_events(stored):
    """Return the first event of each run of a sweep, by its file. A run that continues another begins with the same."""
    return {file: file.read_text().partition("\n")[0] for file in Path(stored.folder).glob("runs/*/events.jsonl")}


def observe(call, stored):
    """Make a call, and classify what dsgd does."""
    started = first_events(stored)
    stderr = io.StringIO()
    refusal = ""
    with redirect_stdout(io.StringIO()), redirect_stderr(stderr), warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        try:
            call(stored)
        except (dsgd.UserError, CommandError, FileNotFoundError) as error:  # the last for a deleted graph file
            refusal = str(error)
    said = stderr.getvalue() + "".join(f"warning: {warning.message}\n" for warning in caught) + refusal
    assert "Traceback" not in said
    if refusal:
        return Outcome("refuses", said)
    for file, event in first_events(stored).items():
        if file not in started and event not in started.values():
            return Outcome("anew", said)
    return Outcome("warns" if WARNING.search(said) else "silent", said)


@pytest.fixture(scope="module")
def outcome(tmp_path_factory):
    """The outcome of a cell of `OUTCOMES`. Each kind of folder is trained once, and each cell is computed once."""

    @cache
    def trained(create, is_interrupted):
        directory = tmp_path_factory.mktemp("trained")
        for name, text in FILES.items():
            (directory / name).write_text(text)
        with working_in(directory):
            if is_interrupted:
                Path("interrupt").touch()
                with suppress(KeyboardInterrupt, CommandError):
                    create(PROJECT)
                Path("interrupt").unlink()
                assert list(Path().glob("**/ckpt-000002"))
                assert not list(Path().glob("**/ensemble.safetensors"))
            else:
                create(PROJECT)
        return directory

    @cache
    def compute(state, edit, column):
        create, call = COLUMNS[column]
        directory = tmp_path_factory.mktemp("cell")
        ignored = shutil.ignore_patterns("checkpoints") if state == "unsaved" else None
        shutil.copytree(trained(create, state in ("stopped", "unsaved")), directory, ignore=ignored, dirs_exist_ok=True)
        with working_in(directory):
            EDITS[edit]()
            return observe(call, replace(PROJECT, steps=5 if state == "longer" else None))

    return compute


def released_outcome(directory, release, folder, edit, column):
    """Return the outcome of a cell of `RELEASED_OUTCOMES`, for a copy in a new directory."""
    source = RELEASED / f"{release}.0" / "folders"
    shutil.copytree(source / folder, directory / folder)
    for file in source.iterdir():
        if file.suffix in (".py", ".csv", ".edgelist"):
            shutil.copy(file, directory)
    stored = next(stored for stored in RELEASED_FOLDERS if stored.folder == folder)
    _, call = COLUMNS[column]
    # Editing the files' imports of moved modules would be an edit of its own.
    with working_in(directory), pytest.MonkeyPatch.context() as patch:
        for old, new in MOVED.items():
            patch.setitem(sys.modules, old, importlib.import_module(new))
        EDITS[edit]()
        return observe(call, stored)


def cases_of(table):
    """Return a case for the slow cells of each row, and one for its thorough cells: the row's labels and the cells."""
    header, *rows = (line.split() for line in table.splitlines() if line)
    first_cell = header.index("load")
    cases = []
    for row in rows:
        labels = row[:first_cell]
        tiers = {"slow": {}, "thorough": {}}
        for column, cell in zip(header[first_cell:], row[first_cell:], strict=True):
            if cell != "-":
                tiers["slow" if cell.endswith("*") else "thorough"][column] = cell.rstrip("*")
        for tier, cells in tiers.items():
            if cells:
                mark = getattr(pytest.mark, tier)
                cases.append(pytest.param(*labels, cells, marks=mark, id="-".join([*labels, tier])))
    return cases


def describe_mismatch(cell, actual, expected):
    return f"{cell}: got {actual.word}; expected {expected}. dsgd said:\n{actual.said}"


@pytest.mark.parametrize(("state", "edit", "cells"), cases_of(OUTCOMES))
def test_an_edit_has_the_outcome_in_the_table(outcome, state, edit, cells):
    mismatches = []
    for column, expected in cells.items():
        actual = outcome(state, edit, column)
        if actual.word != expected:
            mismatches.append(describe_mismatch(column, actual, expected))
    assert not mismatches, "\n".join(mismatches)


@pytest.mark.slow
@pytest.mark.parametrize("column", ["load", "objects", "run", "probe", "resume", "many", "train"])
def test_an_edited_forward_is_named(outcome, column):
    assert "model.Net.forward() differs" in outcome("longer", "forward", column).said
    assert "forward" not in outcome("longer", "unused", column).said


@pytest.mark.parametrize(("folder", "edit", "releases", "cells"), cases_of(RELEASED_OUTCOMES))
def test_a_released_folder_has_the_outcome_in_the_table(tmp_path, folder, edit, releases, cells):
    mismatches = []
    for release in (f"0.{minor}" for minor in releases.split(",")):
        for column, expected in cells.items():
            actual = released_outcome(tmp_path / release / column, release, folder, edit, column)
            if actual.word != expected:
                mismatches.append(describe_mismatch(f"{column} of {release}", actual, expected))
    assert not mismatches, "\n".join(mismatches)
