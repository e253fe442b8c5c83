"""`--model` and `--data` take plain PyTorch files, and give the numbers of the Python interface."""

import pickle
import runpy
import shlex
import shutil
import sys
from pathlib import Path

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, random_split

import dsgd
from dsgd.cli.options import read_settings
from dsgd.data import Dirichlet, from_torch
from dsgd.data.returned import data_set_of
from dsgd.provenance import plugins
from dsgd.settings.old_runs import _LegacyLoad
from dsgd.storage.run_folder import read_history
from dsgd.sweeps.results.run_store import read_store
from dsgd.training import Task
from tests.helpers.rows import near
from tests.helpers.waiting import DEADLINE

BLOCKS = """from torch import nn
def block(width, act): return nn.Sequential(nn.Linear(6, width), act())
"""
MODEL = """from torch import nn
from blocks import block
class Net(nn.Module):
    def __init__(self, num_classes, width=4, act=nn.Tanh):
        super().__init__()
        self.body, self.head = block(width, act), nn.Linear(width, num_classes)
    def forward(self, x):
        return self.head(self.body(x))
if __name__ == "__main__":
    raise SystemExit("ran as a script")
"""
DATA = """import torch
from torch.utils.data import TensorDataset, random_split
def load(size=100):
    x = torch.randn(size, 6)
    return random_split(TensorDataset(x, x[:, :3].argmax(1)), [0.8, 0.2])
"""
CODE = ["--model", "model.py:Net", "--data", "data.py:load"]
SHORT = ["n=4", "steps=2", "batch_size=4", "--device", "cpu"]


def write(**sources):
    for name, source in ({"model": MODEL, "blocks": BLOCKS, "data": DATA} | sources).items():
        Path(f"{name}.py").write_text(source)


@pytest.fixture
def command(fresh_command):
    write()
    return fresh_command


def run_of(*words, model="model.py:Net", data="data.py:load"):
    return read_settings([*words, "n=2", "batch_size=2"], model, data, None).config({}).run


@pytest.mark.slow
@pytest.mark.parametrize("seeding", ["", "torch.manual_seed(7)\n"])
def test_the_numbers_are_those_of_python(command, seeding):
    write(data=DATA + seeding)
    command("run", *CODE, *SHORT, "model.width=5", "task.size=200", "task.partition=dirichlet", "seed=3", "--out", "a")
    torch.manual_seed(0)
    task = Task(from_torch(*runpy.run_path("data.py")["load"](200)), Dirichlet())
    net = runpy.run_path("model.py")["Net"]
    result = dsgd.train(model=lambda: net(3, 5), task=task, n=4, steps=2, batch_size=4, seed=3, device="cpu")
    assert read_history("a") == result.history


def test_a_key_for_kwargs_is_refused_with_that_cause(command):
    write(model="from torch import nn\ndef Net(**options):\n    return nn.Linear(6, 3)\n")
    with pytest.raises(dsgd.UserError, match=r"model\.depth: unknown key.*\*\*options, so name the argument in Net"):
        run_of("model.depth=8")


def test_every_form_of_data_gives_the_same_examples():
    whole = TensorDataset(torch.randn(50, 6), torch.arange(50) % 2)
    train, test = random_split(whole, [0.8, 0.2], torch.Generator().manual_seed(0))
    (x, y), (u, v), expected = train[:], test[:], from_torch(train, test)
    forms = [(train, test), {"train": train, "test": test}, (DataLoader(train, 8, shuffle=True), DataLoader(test))]
    forms += [((x, y), (u, v)), (x, y, u, v), [one.numpy() for one in (x, u, y, v)], expected]
    forms += [whole, whole.tensors, DataLoader(whole, 8), [*whole]]
    assert [data_set_of(form).sha256 for form in forms] == [expected.sha256] * len(forms)
    for wrong in (None, (train, test, test, test), (x, v), (x, x, x, x), {"train": train}):
        with pytest.raises(ValueError, match="; expected"):
            data_set_of(wrong)


def test_arguments_are_settings_and_one_file_runs_once(command, capsys):
    source = """from pathlib import Path
print("ran")
def mlp(shape, depth, hidden=[1], p=0, num_classes=10, root=Path("a"), name="n", **more):
    print("built")
    module = torch.nn.Identity()
    module.got = shape, depth, hidden, p, num_classes, root, name
    return module
"""
    Path("both.py").write_text(DATA + source, encoding="utf-8-sig", newline="\r\n")  # as Windows editors save it
    words = "model.depth=2", "model.hidden=[3,4]", "model.p=0.5", "model.root=b"
    run = run_of(*words, model="both.py:mlp", data="./both.py:load")
    assert run.model.build((6,), 3).got == ((6,), 2, [3, 4], 0.5, 10, Path("b"), "n")
    assert capsys.readouterr() == ("", "ran\nbuilt\n")


@pytest.mark.parametrize("sibling", ["layers", "nets.layers", ".layers"])
def test_a_file_in_a_package_imports_its_sibling(command, sibling):
    Path("nets").mkdir()
    sources = {"net": MODEL.replace("blocks", sibling), "layers": BLOCKS, "__init__": "from .net import Net"}
    write(**{f"nets/{name}": source for name, source in sources.items()})
    assert isinstance(run_of(model="nets/net.py:Net").model.build((6,), 3), nn.Module)
    assert "layers.py" in [Path(module.file).name for module in plugins.loaded()[0].imports]


@pytest.mark.parametrize(
    ("cwd", "file", "imported", "others"),
    [
        (".", "one/nets/net", "..layers", ["one/layers"]),
        (".", "two/two", ".layers", ["two/layers"]),
        ("three", "__init__", ".layers", ["three/layers"]),
        ("four", "net", ".layers", ["four/layers"]),
        ("five/nets", "net", "five.layers", ["five/layers", "five/__init__"]),
    ],
)
def test_packages_load_from_any_folder_and_on_a_worker(command, monkeypatch, cwd, file, imported, others):
    root, path = Path.cwd(), Path(cwd, file)
    path.parent.mkdir(parents=True)
    write(**{str(path): MODEL.replace("blocks", imported)}, **dict.fromkeys(others, BLOCKS))
    monkeypatch.chdir(cwd)
    plugins.load(f"{file}.py", (("model", "Net"),))
    sent = pickle.dumps(plugins._CARRIED.popitem()[1])
    monkeypatch.chdir(root)
    shutil.rmtree(path.parts[0])
    for name in [name for name in sys.modules if name.split(".")[0] == path.parts[0]]:
        del sys.modules[name]
    assert sys.modules[pickle.loads(sent).name].Net(3)(torch.ones(6)).shape == (3,)


@pytest.mark.parametrize("stray", ["stray", "run/stray"])
def test_imports_search_no_folder_outside_the_project(command, monkeypatch, stray):
    for folder in ("project", "run"):
        Path(folder).mkdir()
    write(**{"project/net": "import stray", stray: ""})
    monkeypatch.chdir("run")
    assert "No module named 'stray'" in command("run", "--model", "../project/net.py:Net", status=2)


def test_argparse_in_the_files_gets_its_defaults(command, monkeypatch):
    source = """import argparse
parser = argparse.ArgumentParser()
parser.add_argument("--data", default=50)
SIZE = parser.parse_known_args()[0].data
"""
    write(data=source + DATA.replace("randn(size", "randn(SIZE + parser.parse_args().data"))
    monkeypatch.setattr(sys, "argv", ["dsgd", "run", *CODE])
    assert len(run_of().task.data.load().train) == 80
    assert sys.argv == ["dsgd", "run", *CODE]


@pytest.mark.slow
def test_the_options_replace_the_parts_of_a_configuration(command):
    Path("a.yaml").write_text("task: {name: digits, train_size: 64, partition: dirichlet}\nmodel: {width: 7}")
    run = run_of("a.yaml")
    assert (run.model.width, run.task.data.size, run.task.partition) == (7, 100, Dirichlet())
    assert run_of("task=label_noise", "task.source=data.py:load").task.data.source == run.task.data
    Path("a.yaml").write_text("n: 4\nsteps: 2\nbatch_size: 4")
    assert "2.75 KB" in command("clock", "a.yaml", "--network", "wan", *CODE)  # 2 steps of 8 messages of 43 floats


@pytest.mark.slow
def test_seeds_differ_and_an_edited_file_trains_again(command):
    words = "run", *CODE, *SHORT, "seed=0,1", "--workers", "1", "--out", "s", "--json"
    first = command(*words)
    assert len({read_history(run["folder"])[0]["test_loss_mean_model"] for run in first["runs"]}) == 2
    assert command(*shlex.split(first["command"])[1:], "--json")["trained"] == 0
    for name, source in {"model": MODEL, "blocks": BLOCKS, "data": DATA}.items():
        Path(f"{name}.py").write_text(source + "EDITED = 1\n")
        assert command(*words)["trained"] == 2


@pytest.mark.slow
def test_other_examples_behind_the_same_code_train_again(command):
    write(data=DATA.replace("torch.randn(size, 6)", "torch.load('x.pt')"))
    for seed, trained in ((0, 1), (0, 0), (1, 1)):
        torch.save(torch.randn(100, 6, generator=torch.Generator().manual_seed(seed)), "x.pt")
        assert command("run", *CODE, *SHORT, "--sweep", "--workers=1", "--out", "s", "--json")["trained"] == trained


@pytest.mark.parametrize(
    ("begin", "longer"),
    [
        (["run"], ["steps=4"]),
        (["run", "model.width=2,3", "--workers", "1"], ["steps=4"]),
        (
            [
                "equivalence",
                "--seeds=1",
                "--points=1",
                "--examples=8",
                "--lr-factors=none",
                "--no-baseline",
                "--workers=1",
            ],
            [],
        ),
    ],
)
@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_folder_runs_no_code_and_resume_prints_the_command(command, begin, longer):
    command(*begin, *CODE, *SHORT, "--out", "a")
    corrected = command("resume", "a", *longer, status=2).partition("continue by: dsgd ")[2]
    assert not plugins.loaded()
    command(*shlex.split(corrected))
    command("resume", "a", *CODE)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_commands_for_a_finished_run(command):
    command("run", *CODE, *SHORT, "--out", "a")
    probe, landscape = command("show", "a", "--json")["next"]
    command(*shlex.split(probe)[1:], "--no-orders")
    command(*shlex.split(landscape)[1:], "--points", "3")
    for words in (["report", "a"], ["table", "a"], ["plot", "a", "--out", "a.svg"]):
        command(*words)
        assert not plugins.loaded()
    assert f"config.yaml {shlex.join(CODE)}" in Path("a/report.html").read_text(encoding="utf-8")
    assert shlex.join(CODE) in command("run", "a/config.yaml", status=2)
    assert not plugins.loaded()
    command("run", "a/config.yaml", "model=mlp", *CODE[2:], "--out", "b")
    assert "does not use" in command("resume", "b", *CODE, status=2)
    write(blocks=BLOCKS + "EDITED = 1\n")
    assert "has changed" in command("resume", "a", "steps=4", *CODE, status=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sources", "words", "said"),
    [
        ({}, ["--model", "mlp"], "--model: got 'mlp'; expected FILE.py:NAME "),
        ({}, ["--data", "x.csv"], "--data: got 'x.csv'; expected FILE.py:NAME "),
        ({}, ["--model", "model.py:net"], "expected a class or function of model.py: Net"),
        ({"model": MODEL + "Net = Net(3)"}, [], "an instance of Net"),
        ({}, ["model=mlp"], "beside model=mlp"),
        ({}, ["model.width=-1"], "blocks.py, line 2"),
        ({"model": MODEL.replace("num_classes,", "num_classes=2,")}, [], "; set model.num_classes=3"),
        ({"data": DATA.replace("x =", "raise SystemExit; x =")}, [], "data.py, line 4"),
        ({}, ["task.size=-1"], "data.py, line 4"),
        ({"blocks": BLOCKS + "1 / 0"}, [], "blocks.py, line 3"),
        ({"data": DATA + "def"}, [], "data.py, line 6"),
        ({"model": MODEL.replace("self.body(x)", "x")}, [], "model.py, line 8"),
    ],
)
def test_errors_name_the_option_or_the_line(command, sources, words, said):
    write(**sources)
    assert said in command("run", *CODE, *SHORT, *words, status=2)


FRAME = 'model.py", line 8, in forward\n    assert len(x) != 11; return self.head(self.body(x))\nRaised after 0 steps'
ELSEWHERE = [["backend=processes", "backend.actors=2", f"backend.timeout={DEADLINE}"], ["seed=0,1", "--workers=2"]]


@pytest.mark.slow
@pytest.mark.parametrize("words", [[], *ELSEWHERE])
def test_an_error_in_training_names_the_line(command, words):
    write(model=MODEL.replace("return", "assert len(x) != 11; return"))
    err = command("run", *CODE, *SHORT, "batch_size=11", *words, status=1)
    assert "model.py, line 8" in err
    assert FRAME in err
    assert err.count('File "') == 1


def check_frames_of_workers(dsgd_command, words):
    write(bad_model=MODEL.replace("return", "assert len(x) != 11; return"))
    status, _, err = dsgd_command("run", "--model", "bad_model.py:Net", *CODE[2:], *SHORT, "batch_size=11", *words)
    assert status == 1
    assert FRAME in err


def check_workers_without_files(dsgd_command, words):
    """The data function deletes all files, and would fail in a second call."""
    deleting = "import os; [os.remove(f'{name}.py') for name in ('model', 'blocks', 'data')]; x ="
    for out, data, more in (("here", DATA, []), ("there", DATA.replace("x =", deleting), words)):
        write(data=data)
        status, _, err = dsgd_command("run", *CODE, *SHORT, "dtype=float64", *more, "--out", out)
        assert status == 0, err
    assert not Path("model.py").exists()
    there = min(Path("there").rglob("config.yaml")).parent
    assert read_history(there)[-1] == near(read_history("here")[-1], rel=1e-10)


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
@pytest.mark.parametrize("words", ELSEWHERE)
def test_workers_need_no_files(dsgd_command, words):
    check_workers_without_files(dsgd_command, words)


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
def test_a_seed_that_is_added_after_the_data_changed_is_not_averaged_silently(dsgd_command):
    Path("drawn.py").write_text(
        "import pathlib, torch\n\ndef load():\n    x = torch.randn(40, 3) * int(pathlib.Path('scale').read_text())\n"
        "    return torch.utils.data.TensorDataset(x, torch.arange(40) % 2)\n"
    )
    for seed, scale in enumerate("112"):
        Path("scale").write_text(scale)
        plugins._CARRIED.clear()  # as in a new process
        words = ["--data", "drawn.py:load", "n=2", "steps=1", "batch_size=4", f"seed={seed}", "--sweep", "--out", "out"]
        assert dsgd_command("run", *words)[0] == 0
        assert ("contents of the data" in " ".join(read_store(Path("out")).warnings)) == (scale == "2")


def test_a_pickled_task_keeps_the_examples_that_it_had_from_a_folder_of_0_4(command):
    write(data=DATA)
    plugins.load("data.py", (("data", "load"),))
    stored, fresh = (dsgd.Run(task="data.py:load").task.data for _ in range(2))
    then = vars(stored)["load"] = _LegacyLoad()
    then.reloaded = dsgd.Run(task="digits").task.data.load()
    assert pickle.loads(pickle.dumps(stored)).load().sha256 == then.reloaded.sha256 != fresh.load().sha256
