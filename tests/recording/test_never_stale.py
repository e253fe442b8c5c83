"""A stored run is reused only while its code, its data and its settings are those that run."""

import importlib
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import torch

import dsgd
from dsgd.ensemble import rng
from dsgd.gradients import Sam
from dsgd.introspection.digests import read
from dsgd.recording.recorded import Recorder
from dsgd.recording.stored import migrations
from dsgd.settings.registry import KINDS
from tests.helpers.worlds import fault_warning
from tests.recording.test_edited_components import CASES, SMALL
from tests.recording.test_same_run import interrupt

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("own_parts")]

# Every component calls `value()`, which depends on one number of each kind.
PROJECT = '''
"""The words of the module."""
from dataclasses import dataclass, replace
import torch
import dsgd
from dsgd.settings.registry import KINDS
import helper

GLOBAL = 1
TABLE = {"entry": 1}


class Holder:
    """The words of the class."""

    def __init__(self, attribute):
        self.attribute = attribute

    @staticmethod
    def one():
        """The words of the static method."""
        return 1


def enclosing(enclosed, holder):
    def value():
        """The words of the function."""
        from late import LATE  # The words of the comment.

        def inner():
            """The words of the inner function."""
            return holder.one()

        code = 1
        return code * enclosed * holder.attribute * TABLE["entry"] * GLOBAL * helper.helped() * LATE * inner()

    return value


value = enclosing(enclosed=1, holder=Holder(attribute=1))
'''
HELPER = 'def helped():\n    """The words of the helper."""\n    return 1\n'
REGISTERED = """
base = KINDS[{kind!r}].table[{base!r}]

@dsgd.register({kind!r}, "mine")
@dataclass(frozen=True)
class Mine(base):
    def {method}(self, *args, **kwargs):
        value()
        return base.{method}(self, *args, **kwargs)

def settings():
    return {settings}
"""
GRAPH = """
@dsgd.register({kind!r}, "mine")
def mine(n):
    value()
    return KINDS[{kind!r}].table[{base!r}](n)

def settings():
    return {settings}
"""
DATASET = """
class Rows(torch.utils.data.Dataset):
    def __len__(self):
        return 16

    def __getitem__(self, i):
        '''The words of the Dataset.'''
        return torch.eye(2)[i % 2] * {factor}, i % 2

def settings():
    return dict(task=dsgd.data.from_torch(Rows(), Rows(), lazy={lazy}))
"""
PLAIN = {
    "module": """
class Net(torch.nn.Linear):
    def forward(self, x):
        return super().forward(x.flatten(1)) * value()

def settings():
    torch.manual_seed(0)
    return dict(model=torch.nn.Sequential(Net(64, 10)))
""",
    "model function": "settings = lambda: dict(model=lambda: torch.nn.Sequential(torch.nn.Flatten(), "
    "torch.nn.Linear(64, 10 * value() // value())))",
    "loss function": "settings = lambda: dict(loss=lambda out, y: torch.nn.functional.cross_entropy(out, y) * value())",
    "torch optimizer": "settings = lambda: dict(optimizer=lambda p, lr: torch.optim.SGD(p, lr, 0.1 * value()))",
    "torch scheduler": "settings = lambda: dict(lr=0.1, learning_rate=lambda optimizer: "
    "torch.optim.lr_scheduler.StepLR(optimizer, value()))",
    "transform": "settings = lambda: dict(augment=[lambda x: x * value()])",
    "metric function": "settings = lambda: dict(metrics=[lambda model: value()])",
    "Dataset in memory": DATASET.format(factor="value()", lazy=False),
    "lazy Dataset": DATASET.format(factor="(value() > 0)", lazy=True),  # no example shows an edit
}


def registered(kind):
    method = "forge" if kind == "attack" else next(iter(KINDS[kind].members), None)
    base, settings = CASES[kind]
    return (REGISTERED if method else GRAPH).format(kind=kind, base=base, method=method, settings=settings)


COMPONENTS = {kind: registered(kind) for kind in CASES} | PLAIN
# The first three change a file. The others change only the process, as a notebook's cell does.
EDITS = {
    "code": lambda project: project.write("project", "code = 1", "code = 2"),
    "imported file": lambda project: project.write("helper", "return 1", "return 2"),
    "file imported in a function": lambda project: project.write("late", "1", "2"),
    "closure": lambda project: setattr(project.cell("enclosed"), "cell_contents", 2),
    "attribute": lambda project: setattr(project.cell("holder").cell_contents, "attribute", 2),
    "dict": lambda project: project.module.TABLE.update(entry=2),
    "global": lambda project: setattr(project.module, "GLOBAL", 2),
}


class Project:
    """Three files, of which `project.py` has a component."""

    def __init__(self, component):
        self.sources = {"project": PROJECT + COMPONENTS[component], "helper": HELPER, "late": "LATE = 1  # The words\n"}
        self.restore()

    def restore(self):
        for name, source in self.sources.items():
            Path(f"{name}.py").write_text(source)
        self.load()

    def load(self):
        forget()
        self.module = importlib.import_module("project")

    def write(self, name, old, new, loads=True):
        file = Path(f"{name}.py")
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))
        if loads:
            self.load()

    def reword(self, loads=True):
        for name in self.sources:
            self.write(name, "The words", "Other words", loads=False)
        self.write("project", "import torch\n", "import torch\n# Moves all lines.\n", loads)

    def cell(self, name):
        return self.module.value.__closure__[self.module.value.__code__.co_freevars.index(name)]

    def run(self, **settings):
        return dsgd.Run(**SMALL | self.module.settings() | settings)

    def folder(self, run=None):
        return dsgd.sweep([run or self.run()], "sweep").result().folder


def forget():
    for name in ("project", "helper", "late"):
        sys.modules.pop(name, None)
    importlib.invalidate_caches()


@pytest.fixture(autouse=True)
def _in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # Python takes an edit within one second for none
    yield
    forget()


@pytest.mark.parametrize("component", COMPONENTS)
def test_each_edit_trains_again_and_other_words_do_not(component):
    project = Project(component)
    first = project.folder()
    stale = []
    for name, edit in EDITS.items():
        edit(project)
        if project.folder() == first:
            stale.append(name)
        project.restore()
    assert stale == []
    project.reword()
    assert project.folder() == first


@pytest.mark.parametrize("component", COMPONENTS)
def test_other_words_do_not_stop_a_resume(component, capsys):
    project = Project(component)
    interrupt(project.run(steps=12), Path("run"))
    project.reword()
    resumed = dsgd.train(project.run(steps=12), out="run", resume=True)
    assert '"resumed"' in (resumed.folder / "events.jsonl").read_text()
    assert "warning" not in capsys.readouterr().err


def test_dsgd_counts_by_name_alone(monkeypatch, capsys):
    def reworded():
        """Other words."""

    project = Project("lazy Dataset")
    project.write("project", "(value() > 0)", "bool(generator(0, 'rows'))", loads=False)
    project.write("project", "import helper", "import helper\nfrom dsgd.ensemble.rng import generator")
    interrupt(project.run(steps=12), Path("run"))
    code = rng.generator.__code__
    monkeypatch.setattr(rng.generator, "__code__", code.replace(co_consts=(reworded.__doc__, *code.co_consts[1:])))
    monkeypatch.setattr(rng.generator, "__doc__", reworded.__doc__)
    monkeypatch.setattr("dsgd.provenance.fingerprint.source_digest", lambda: "edited")
    dsgd.train(project.run(steps=12), out="run", resume=True)
    assert "warning" not in capsys.readouterr().err
    assert [*read([Sam, rng.generator, rng]).parts.values()][1:] == ["dsgd.Sam", "dsgd.generator", "the module dsgd"]


@pytest.mark.parametrize("component", ["torch optimizer", "transform", "lazy Dataset"])
def test_a_variable_counts_as_it_is_when_the_call_starts(component):
    project = Project(component)
    run = project.run()
    first = project.folder(run)
    assert project.folder(run) == first
    project.module.GLOBAL = 2
    assert project.folder(run) != first
    if component != "lazy Dataset":
        with pytest.raises(dsgd.ConfigError, match="GLOBAL is 2 instead of 1"):
            dsgd.train(run, out=first, resume=True)


CALLS_THAT_TRAIN = {
    "train": dsgd.train,
    "sweep": lambda run: dsgd.sweep([run], "sweep"),
    "tune": lambda run: dsgd.tune(run, lr=[0.1, 0.2], validation=4, out="tuned"),
    "equivalence": dsgd.equivalence,
}


@pytest.mark.parametrize("call", CALLS_THAT_TRAIN.values(), ids=CALLS_THAT_TRAIN)
@pytest.mark.parametrize("file", ["project", "helper", "late"])
def test_a_file_that_changed_since_its_import_is_refused(call, file):
    project = Project("module")
    dsgd.train(project.run())
    project.write(file, "1", "2", loads=False)
    with pytest.raises(dsgd.ConfigError, match=f"{file}.py changed since it was imported; reload it"):
        call(project.run())
    assert not [*Path().glob("**/runs/*")]


def test_an_edit_before_the_first_call_is_refused_and_other_words_are_not():
    project = Project("module")
    first = project.folder()
    project.load()
    project.reword(loads=False)
    assert project.folder() == first
    project.load()
    project.write("helper", "return 1", "return 2", loads=False)
    with pytest.raises(dsgd.ConfigError, match=r"helper\.py changed since"):
        project.folder()


def test_a_reload_must_reach_the_run():
    project = Project("module")
    run = project.run()
    first = project.folder(run)
    project.write("project", "forward(x.flatten(1))", "forward(-x.flatten(1))", loads=False)
    importlib.reload(project.module)
    with pytest.raises(dsgd.ConfigError, match=r"project\.py changed since"):
        project.folder(run)
    assert project.folder() != first


@pytest.mark.parametrize("edit", ["return 2", "return ("])
def test_a_later_edit_neither_stops_nor_misnames_a_run(edit, monkeypatch):
    project = Project("model function")

    def tune():
        with pytest.warns(UserWarning, match="at an end"):
            dsgd.tune(project.run(), lr=[0.01, 0.02], validation=4, widen=2, out="out")
        return {*Path("out/tuning/runs").iterdir()}

    with monkeypatch.context() as editing:
        edited = HELPER.replace("return 1", edit)
        editing.setattr(Recorder, "measured", lambda *_: Path("helper.py").write_text(edited))
        trained = tune()
    assert len(trained) > 2  # it had a second round
    project.restore()
    assert tune() == trained


SCRIPT = """
from dataclasses import dataclass
from pathlib import Path
import torch
import dsgd
from dsgd.backends import BACKENDS
from helper import helped

class Net(torch.nn.Linear):
    def forward(self, x):
        return super().forward(x.flatten(1)) * helped() * 1

@dataclass(frozen=True)
class Editing(BACKENDS["processes"]):
    def train(self, *arguments):
        for file, old, new in (("helper.py", "return 1", "return 2"), (__file__, "() " + "* 1", "() * 3")):
            Path(file).write_text(Path(file).read_text().replace(old, new))
        return super().train(*arguments)

if __name__ == "__main__":
    run = dsgd.Run(model=Net(64, 10), n=2, steps=2)
    torch.testing.assert_close(dsgd.train(run).params, dsgd.train(run, backend=Editing()).params)
"""


@pytest.mark.thorough
def test_a_worker_runs_the_code_of_the_call_s_start():
    Path("helper.py").write_text(HELPER)
    Path("script.py").write_text(SCRIPT)
    subprocess.run([sys.executable, "script.py"], check=True)
    assert "helped() * 3" in Path("script.py").read_text()


def test_a_reloaded_constant_must_reach_the_module_that_imported_it():
    project = Project("module")
    project.write("project", "GLOBAL = 1", "from late import LATE as GLOBAL")
    dsgd.train(project.run())
    project.write("late", "1", "2", loads=False)
    with pytest.raises(dsgd.ConfigError, match=r"late\.py changed .* importlib.reload on late"):
        dsgd.train(project.run())
    importlib.reload(sys.modules["late"])
    with pytest.raises(dsgd.ConfigError, match=r"late\.py changed .* importlib.reload on project"):
        project.folder()
    importlib.reload(project.module)
    assert '"2"' in (project.folder() / "identity.json").read_text()


def test_a_lazy_task_whose_files_have_changed_is_refused():
    files = [Path("a.bin"), Path("b.bin")]
    for file in files:
        file.write_bytes(b"1")
    run = dsgd.Run(**SMALL | {"task": dsgd.data.from_torch(Flipped(files), Flipped(None), lazy=True)})
    dsgd.sweep([run], "sweep")
    files[1].write_bytes(b"22")
    with pytest.raises(dsgd.UserError, match=r"b\.bin has changed since the task was created"):
        dsgd.sweep([run], "sweep")


def test_loading_warns_of_an_edit_in_an_imported_file():
    project = Project("module")
    project.write("project", "def settings():", "def net():\n    return Net(64, 10)\n\ndef settings():")
    dsgd.train(project.run(model=project.module.net), out="run")
    project.write("helper", "return 1", "return 2")
    with pytest.warns(UserWarning, match=r"helper\.py differs"):
        dsgd.load("run", model=project.module.net)


def test_a_changed_default_trains_a_sweep_again(monkeypatch):
    def folder():
        return dsgd.sweep([dsgd.Run(**SMALL, gradient="sam")], "sweep").result().folder

    first = folder()
    with monkeypatch.context() as later:
        later.setattr(Sam.__dataclass_fields__["rho"], "default", 0.5)
        later.setattr(Sam.__init__, "__defaults__", (0.5, *Sam.__init__.__defaults__[1:]))
        assert dsgd.Run(gradient="sam").gradient.rho == 0.5
        assert folder() != first
    assert folder() == first


def scaled_loss(outputs, y):
    CALLS.append(1)
    return torch.nn.functional.cross_entropy(outputs, y) * float(Path("factor.txt").read_text())


def scaled_metric(model):
    return float(Path("factor.txt").read_text())


CALLS = []


@pytest.mark.parametrize("custom", [{"loss": scaled_loss}, {"metrics": [scaled_metric]}], ids=["loss", "metric"])
def test_a_file_that_custom_code_reads_is_noticed_at_step_0(custom):
    run = dsgd.Run(**SMALL | {"metrics": ["accuracy"]} | custom)

    def folders(factor):
        Path("factor.txt").write_text(factor)
        results = dsgd.sweep(run, seed=[0, 1], out="sweep")
        return [results.result(seed=seed).folder for seed in (0, 1)]

    first = folders("1")
    assert {*folders("3")}.isdisjoint(first)
    with pytest.raises(dsgd.ConfigError, match="other numbers at step 0"):
        dsgd.train(run, out=first[0], resume=True)
    assert folders("1") == first


def test_step_0_is_evaluated_once_for_all_seeds():
    Path("factor.txt").write_text("1")
    run, counts = dsgd.Run(**SMALL | {"metrics": ["accuracy"], "loss": scaled_loss}), []
    dsgd.sweep(run, seed=[0, 1, 2], out="sweep")
    for seeds in ([0], [0, 1, 2]):
        CALLS.clear()
        dsgd.sweep(run, seed=seeds, out="sweep")
        counts.append(len(CALLS))
    assert counts[0] == counts[1] > 0


class Flipped(torch.utils.data.Dataset):
    def __init__(self, held):
        self.held, self.cache = held, {}

    def __len__(self):
        return 16

    def __getitem__(self, i):
        return self.cache.setdefault(i, (torch.eye(2)[i % 2], i % 2))


@pytest.mark.parametrize(
    "held",
    [
        lambda p: {"flip": p},
        lambda p: {"train": {"flip": p}},
        lambda p: {f"name{k}": p * (k == 3001) for k in range(5000)},
        lambda p: [{"name": "a", "flip": p * (k == 3001)} for k in range(5000)],
        lambda p: Path("flip.json").write_text(str(p)) and "flip.json",
        lambda p: Path("flip.json").write_text(str(p)) and {"split": "train", "file": "flip.json"},
        lambda p: Path("flip.json").write_text("") or {"file": "flip.json", "model": f"{p}/clip"},
    ],
    ids=["dict", "nested", "large", "records", "file", "file among texts", "text beside a file"],
)
def test_what_a_lazy_dataset_holds_counts_and_its_cache_does_not(held):
    def sha256(dataset):
        return dsgd.data.from_torch(dataset, dataset, lazy=True).sha256

    dataset = Flipped(held(0.2))
    first = sha256(dataset)
    dataset.cache[99] = None
    assert sha256(dataset) == first != sha256(Flipped(held(0.3)))


@pytest.mark.parametrize("component", ["algorithm", "gradient"])
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_a_table_tells_the_versions_of_an_edited_class(component):
    project = Project(component)

    def sweep(seeds):
        dsgd.sweep(dsgd.named(ours=project.run(), plain=dsgd.Run(**SMALL)), seed=seeds, out="sweep")
        return str(dsgd.load_runs("sweep").tabulate("consensus_distance"))

    assert "Mine" not in sweep([0, 1, 2])
    project.write("helper", "return 1", "return 2")
    assert "ours (earlier)" in sweep([0])
    assert "earlier" not in sweep([0, 1, 2])

    project.restore()
    dsgd.sweep(project.run(), seed=[0, 1], out="alone")
    project.write("helper", "return 1", "return 2")
    dsgd.sweep(project.run(), seed=[0], out="alone")
    table = str(dsgd.load_runs("alone").tabulate("consensus_distance"))
    assert "Mine (current)" in table
    assert "Mine (earlier)" in table


def test_the_seeds_of_an_earlier_release_stay_beside_new_ones(monkeypatch):
    folders = Path(__file__).parents[1] / "released" / "0.5.0" / "folders"
    shutil.copytree(folders / "own_sweep", "own_sweep")
    shutil.copy(folders / "own_runs.py", ".")
    monkeypatch.delitem(sys.modules, "own_runs", raising=False)
    # An edit of the file's import would count as other code.
    moved = importlib.import_module("dsgd.metrics.numerics.equivalence.gradient_comparison")
    monkeypatch.setitem(sys.modules, "dsgd.metrics.gradient_comparison", moved)
    dsgd.sweep(dsgd.grid(importlib.import_module("own_runs").own_model, seed=[0, 1, 2]), "own_sweep")
    del sys.modules["own_runs"]
    assert len([*Path("own_sweep/runs").iterdir()]) == 3
    assert sorted(map(str, dsgd.load_runs("own_sweep"))) == ["seed=0", "seed=1", "seed=2"]


def test_a_new_correction_trains_a_sweep_again_beside_its_old_folder(monkeypatch):
    def contents(folder):
        return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}

    run = dsgd.Run(**SMALL)
    first = dsgd.sweep([run], "sweep").result().folder
    before = contents(first)
    fault = migrations.Fault("new", "all was wrong", lambda run: True)
    monkeypatch.setattr(migrations, "FAULTS", (*migrations.FAULTS, fault))
    corrections = (*migrations.CORRECTIONS, "new")
    for module in ("stored.migrations", "recorded", "resumed"):
        monkeypatch.setattr(f"dsgd.recording.{module}.CORRECTIONS", corrections)
    second, third = (dsgd.sweep([run], "sweep").result().folder for _ in ("trains", "reuses"))
    assert first != second == third
    assert contents(first) == before
    assert ["all was wrong" in fault_warning(folder, run) for folder in (first, second)] == [True, False]
    assert dsgd.load_runs("sweep").result().folder == second


def test_a_lazy_run_of_an_earlier_scheme_is_never_reused(monkeypatch):
    def folders():
        tasks = [dsgd.data.from_torch(Flipped({"flip": p}), Flipped(None), lazy=True) for p in (0.2, 0.3)]
        results = dsgd.sweep([dsgd.Run(**SMALL | {"task": task}) for task in tasks], "sweep")
        return {path for path, _ in results._recorded.values()}

    with monkeypatch.context() as earlier:
        earlier.setattr("dsgd.data.lazy.digest.DataReading._add_items", lambda *_: None)  # it left out dicts
        for module in ("dsgd.recording.identity", "dsgd.sweeps.placement"):
            earlier.setattr(f"{module}.SCHEME", 0)
        shared = folders()
    assert (len(shared), len(folders() - shared)) == (1, 2)


def test_the_files_of_a_folder_count_if_a_dataset_lists_none():
    def sha256(root, content):
        Path(root).mkdir()
        Path(root, "0.json").write_text(content)
        dataset = Flipped(None)
        dataset.root = root
        return dsgd.data.from_torch(dataset, dataset, lazy=True).sha256

    assert sha256("clean", "1") == sha256("copy", "1") != sha256("poisoned", "2")


def test_a_setting_counts_beside_a_counter_in_one_dict():
    table = {"calls": 0, "scale": 1}

    def scale():
        table["calls"] += 1
        return table["scale"] * (table["calls"] > 0)

    before = read(scale, logs=False).sha256
    scale()
    assert read(scale, logs=False).sha256 == before
    table["scale"] = 3
    assert read(scale, logs=False).sha256 != before
