"""Every kind of folder resumes to its original result, or names the file that has changed."""

import json
import os
import shutil
import sys
import warnings
from pathlib import Path

import numpy as np
import pytest

import dsgd
from dsgd.introspection.own_code import code_digest
from dsgd.provenance import own_modules, plugins
from dsgd.recording.recorded import Recorder
from dsgd.recording.stored.migrations import FITTING_LOSS
from dsgd.storage.launch import directory_digest, find_directory
from dsgd.storage.run_folder import read_history
from tests.helpers.fixtures import forget_files
from tests.helpers.worlds import forget_corrections

pytestmark = pytest.mark.usefixtures("undrawn")

FILES = {
    "c.yaml": "topology: {graph: g.edgelist}\nsteps: 4\nbatch_size: 4\noptimizer: {name: sgd, momentum: 0.5}\n",
    "g.edgelist": "0 1\n1 2\n",
    "blocks.py": "WIDTH = 3\n",
    "net.py": "from torch import nn\nfrom blocks import WIDTH\n"
    "def net():\n    return nn.Sequential(nn.Linear(2, WIDTH), nn.Tanh(), nn.Linear(WIDTH, 2))\n",
    "data.py": "import numpy as np, torch\ndef load():\n"
    "    rows = torch.tensor(np.loadtxt('rows.csv', delimiter=',', skiprows=1)).float()\n"
    "    data = torch.utils.data.TensorDataset(rows[:, :2] * 1.0, rows[:, 2].long())\n    return data, data\n",
    "rows.csv": "a,b,label\n0.125,1,1\n" + "".join(f"{np.sin(k):.4f},{np.cos(k):.4f},{k % 2}\n" for k in range(59)),
    "own.py": """
from dataclasses import dataclass
from dsgd import Run
from dsgd.study import Report
question = "Does it resume?"
@dataclass(frozen=True)
class Settings:
    seeds: int = 2
    seed: int = 0
presets = {"smoke": Settings()}
def runs(settings):
    task = {"name": "table", "file": "rows.csv"}
    common = {"task": task, "model": "linear", "topology": "g.edgelist", "batch_size": 4, "steps": 4, "lr": 0.5}
    return {str(seed): Run(**common, seed=seed) for seed in range(settings.seeds)}
def report(settings, histories):
    return Report([])
""",
}
EDITS = {
    "c.yaml": ("0.5", "0.9"),
    "g.edgelist": ("1 2", "0 2"),
    "blocks.py": ("3", "4"),
    "net.py": ("Tanh", "ReLU"),
    "data.py": ("1.0", "2.0"),
    "rows.csv": ("0.125", "0.5"),
    "own.py": ("0.5", "0.1"),
}
CODE = ["--model", "net.py:net", "--data", "data.py:load"]
TABLE = ["task=table", "task.file=rows.csv", "model=linear"]
BRIEF = ["--seeds=1", "--points=1", "--examples=8", "--no-baseline"]
KINDS = {
    "run": ["run", "c.yaml", "checkpoint_every=2"],
    "run without a checkpoint": ["run", "c.yaml"],
    "sweep": ["run", "c.yaml", "lr=0.1,0.2", "checkpoint_every=2"],
    "tuning": ["tune", "c.yaml", "lr=0.1,0.2", "--widen=1", "--minimize=test_loss_mean_model"],
    "equivalence": ["equivalence", "c.yaml", *BRIEF, "--lr-factors=2"],
    "study": ["study", "own.py"],
}


@pytest.fixture
def command(dsgd_command, own_parts, tmp_path):
    """A command as in a new process. The working directory is a project, and `elsewhere` lies beside it."""

    def fresh(*words):
        forget_files()
        plugins._CARRIED.clear()
        own_modules._READ.clear()
        sys.modules.pop("blocks", None)
        with warnings.catch_warnings(action="ignore"):
            return dsgd_command(*words)

    for name in ("project", "elsewhere"):
        (tmp_path / name).mkdir()
    os.chdir("project")
    for name, text in FILES.items():
        Path(name).write_text(text)
    return fresh


@pytest.fixture(scope="module")
def known_results():
    return {}


@pytest.fixture
def uninterrupted(command, known_results):
    """The results of a command in the unedited project. The first test that asks trains them."""

    def results_of(*words):
        if words not in known_results:
            assert command(*words, "--out", "whole")[0] == 0
            known_results[words] = results("whole")
        return known_results[words]

    return results_of


def interrupt(command, *words):
    def stepped(self, step):
        if step == 3:
            raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Recorder, "stepped", stepped)
        status, _, err = command(*words)
    assert status == 130, err
    assert "to continue: dsgd resume" in err or words[0] == "study"


def forget_files_as_0_4_did():
    for file in Path("out").rglob("request.json"):
        file.with_name("job.json").unlink()
        request = json.loads(file.read_text())
        for name in ("directory", "configs", "files", "plugins"):
            del request[name]
        for entry in request["entries"]:
            del entry["code_digest"]
            for plugin in entry["config"]["plugins"]:
                del plugin["code_sha256"]
        file.write_text(json.dumps(request))


def results(folder):
    return sorted(json.dumps(read_history(file.parent)) for file in Path(folder).rglob("metrics.jsonl"))


def contents(folder):
    return {file: file.read_bytes() for file in Path(folder).rglob("*") if file.is_file()}


def edit(name):
    Path(name).write_text(FILES[name].replace(*EDITS[name]))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "inputs"),
    [
        ("run", "code"),
        ("run without a checkpoint", "table"),
        ("sweep", "code"),
        ("tuning", "table"),
        ("equivalence", "code"),
        ("equivalence", "table"),
        ("study", "study"),
    ],
)
def test_a_resume_gives_the_original_result_or_names_the_file(command, uninterrupted, kind, inputs):
    given, code, names = {
        "code": (CODE, CODE, ["net.py", "blocks.py", "data.py"]),
        "table": (TABLE, [], ["c.yaml", "g.edgelist", "rows.csv"]),
        "study": ([], ["--study", "own.py"], ["own.py", "g.edgelist", "rows.csv"]),
    }[inputs]
    expected = uninterrupted(*KINDS[kind], *given)
    interrupt(command, *KINDS[kind], *given, "--out", "begun")

    if kind != "study":
        assert json.loads(command("show", "begun", "--json")[1])["next"] == [" ".join(["dsgd resume begun", *code])]

    def resume():
        shutil.rmtree("out", ignore_errors=True)
        before = contents(shutil.copytree("begun", "out"))
        os.chdir("../elsewhere")
        status, _, err = command("resume", "../project/out", *code)
        assert Path.cwd().name == "elsewhere"
        os.chdir("../project")
        assert contents("out") == before if status else results("out") == expected
        return status, err

    recorded = ["c.yaml", "g.edgelist"] if kind.startswith("run") else ["c.yaml"]
    for name in names:
        if name in recorded:
            continue
        for change in (edit, os.remove):
            change(name)
            status, err = resume()
            assert status == 2, err
            cause = err.partition("; restore")[0]  # the remedy repeats the whole command
            assert name.replace("blocks.py", "blocks") in cause
            Path(name).write_text(FILES[name])

    for name in recorded:
        os.remove(name)
    status, err = resume()
    assert status == 0, err

    for name in recorded:
        edit(name)
    if kind == "tuning":  # it mentions an edited configuration
        assert resume()[0] == 0
        Path("c.yaml").write_text(FILES["c.yaml"])
    for file in Path().glob("*.py"):
        file.write_text(f'"""A docstring."""\n# a comment\n\n{file.read_text()}')
    status, err = resume()
    assert (status, "changed" in err, "edited" in err, "may differ" in err) == (0, False, False, False), err


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["run", "sweep", "tuning"])
def test_the_code_shows_the_way_to_the_directory_of_a_folder_on_storage(command, uninterrupted, kind, tmp_path):
    expected = uninterrupted(*KINDS[kind], *CODE)
    interrupt(command, *KINDS[kind], *CODE, "--out", "lost", "--storage", str(tmp_path / "kept"))
    shutil.rmtree("lost")
    os.remove("c.yaml")
    os.chdir("../elsewhere")
    code = ["--model", "../project/net.py:net", "--data", "../project/data.py:load"]
    status, _, err = command("resume", "new", "--storage", "../kept", *code)
    assert (status, results("new")) == (0, expected), err


@pytest.mark.slow
def test_a_tuning_of_0_4_refuses_an_edited_configuration_and_an_edited_comment(command):
    interrupt(command, *KINDS["tuning"], *CODE, "--out", "out")
    forget_files_as_0_4_did()
    changes = [
        ("c.yaml", "clip_norm: 1", "c.yaml now gives another clip_norm"),
        ("c.yaml", "seed: 7", "c.yaml now asks for another run"),
        ("net.py", "# a comment", "net.py has changed"),
        ("g.edgelist", "0 2", "g.edgelist has changed"),
    ]
    for name, line, cause in changes:
        Path(name).write_text(f"{FILES[name]}{line}\n")
        status, _, err = command("resume", "out", *CODE)
        assert (status, cause in err) == (2, True), err
        Path(name).write_text(FILES[name])
    assert command("resume", "out", *CODE)[0] == 0


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["run", "run without a checkpoint", "sweep"])
def test_a_changed_file_that_the_constructor_reads_is_refused(command, kind):
    Path("net.py").write_text(
        "import numpy\n" + FILES["net.py"].replace("Tanh()", "ELU(numpy.loadtxt('k.txt').item())")
    )
    Path("k.txt").write_text("1")
    interrupt(command, *KINDS[kind], *CODE, "--out", "out")
    Path("k.txt").write_text("3")
    status, _, err = command("resume", "out", *CODE)
    assert (status, "model: " in err) == (2, True), err


@pytest.mark.slow
def test_the_later_rounds_of_a_study_are_held_to_their_data(command):
    later = "Run(task={'name': 'table', 'file': 'later.csv'}, model='linear', n=2, batch_size=4, steps=4)"
    first = FILES["own.py"].replace('"steps": 4', '"steps": 2')
    Path("own.py").write_text(f"{first}def runs_after(settings, results):\n    return {{'later': {later}}}\n")
    shutil.copy("rows.csv", "later.csv")
    interrupt(command, "study", "own.py", "--out", "out")
    Path("later.csv").write_text(FILES["rows.csv"].replace(*EDITS["rows.csv"]))
    for _ in range(2):
        status, _, err = command("resume", "out", "--study", "own.py")
        assert (status, "later.csv have changed" in err) == (2, True), err
    shutil.copy("rows.csv", "later.csv")
    assert command("resume", "out", "--study", "own.py")[0] == 0


@pytest.mark.slow
def test_a_sweep_continues_in_the_directory_of_its_unfinished_job(command):
    interrupt(command, *KINDS["sweep"], *TABLE, "--out", "out")
    os.chdir("../elsewhere")
    assert command("run", "task=xor", "model=linear", "n=2", "steps=2", "--out", "../project/out")[0] == 0
    assert (command("resume", "../project/out")[0], len(results("../project/out"))) == (0, 3)


@pytest.mark.slow
def test_a_moved_project_resumes_from_its_new_directory(command):
    interrupt(command, *KINDS["sweep"], *TABLE, "--out", "out")
    os.chdir("..")
    os.rename("project", "moved")
    assert "was started in another directory" in command("resume", "moved/out")[2]
    os.chdir("moved")
    assert command("resume", "out")[0] == 0


@pytest.mark.slow
def test_a_tuning_ignores_edits_while_it_runs(command, uninterrupted, monkeypatch):
    expected = uninterrupted(*KINDS["tuning"], *TABLE)
    monkeypatch.setattr(Recorder, "stepped", lambda self, step: edit("c.yaml"))
    (row,) = json.loads(command(*KINDS["tuning"], *TABLE, "--out", "out", "--json")[1])["table"]
    assert dsgd.load_config(row["command"].split()[2], TABLE).optimizer.momentum == 0.5
    assert (len(results("out")), results("out")) == (3, expected)


@pytest.mark.slow
def test_an_equivalence_outlives_the_run_folder_that_configured_it(command):
    assert command("run", *TABLE, "n=2", "steps=4", "batch_size=4", "--out", "one")[0] == 0
    interrupt(command, "equivalence", "one", *BRIEF, "--seeds=2", "--out", "out")
    shutil.rmtree("one")
    status, _, err = command("resume", "out")
    assert (status, len(results("out"))) == (0, 6), err  # each seed has two rivals


@pytest.mark.slow
def test_the_carried_runs_of_a_study_keep_their_sampling_rule(command):
    assert command("study", "own.py", "--out", "here")[0] == 0
    os.mkdir("there")
    shutil.copy("here/runs.jsonl", "there")
    _, out, err = command("study", "own.py", "seeds=3", "--out", "there", "--json")
    assert (json.loads(out)["trained"], "sampling" in err) == (1, False)


@pytest.mark.slow
def test_a_comment_neither_trains_again_nor_splits_the_seeds(command):
    words = ["run", "c.yaml", *CODE, "--out", "out", "--json"]
    assert command(*words, "seed=0,1")[0] == 0
    Path("net.py").write_text(f"# a comment\n{FILES['net.py']}")
    assert json.loads(command(*words, "seed=0,1,2")[1])["trained"] == 1
    assert command(*words, "seed=3")[0] == 0
    assert sorted(map(str, dsgd.load_runs("out"))) == [f"seed={seed}" for seed in range(4)]
    dsgd.load(min(Path("out/runs").iterdir()), model="net.py:net")  # without a warning

    edit("net.py")
    assert command(*words, "seed=4,5")[0] == 0
    for table in (Path("out/table.csv").read_text(), command("table", "out")[1]):
        assert (table.count("net.py "), "net.py (current)" in table) == (2, True)
        assert "sha256" not in table
        assert "data.py" not in table


@pytest.mark.parametrize(
    ("one", "other", "same"),
    [
        (b"x = f(1, 'a')\n", b'\xef\xbb\xbf# why\r\nx = f(\r\n    1, "a",  # more\r\n)', True),
        (b"def f():\n  return 1", b"def f():\n\t'Say.'\n\treturn 1", True),
        (b"x = '# a'", b"x = '# b'", False),
        (b"x = 1", b"x = 1.0", False),
        (b"if a:\n b\n c", b"if a:\n b\nc", False),
        (b"'8'\nwidth = int(__doc__)", b"'9'\nwidth = int(__doc__)", False),
        (b"\x7fELF\0# a", b"\x7fELF\0# b", False),
    ],
)
def test_the_digest_of_code_ignores_only_what_does_not_run(one, other, same):
    assert (code_digest(one) == code_digest(other)) == same


def test_another_directory_at_the_same_path_is_not_the_original_one(tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    digests = [directory_digest(project)]
    assert find_directory(digests, [project / "runs" / "a"]) == project
    project.rename(tmp_path / "moved")
    project.mkdir()
    assert find_directory(digests, [project / "runs" / "a"]) is None


@pytest.mark.slow
def test_a_tuning_of_0_4_names_its_lost_file(command):
    interrupt(command, *KINDS["tuning"], *CODE, "--out", "out")
    forget_files_as_0_4_did()
    os.rename("c.yaml", "d.yaml")
    assert "0.4 or earlier, and needs that file" in command("resume", "out", *CODE)[2]


def begin_softmax_as_0_4_did(begin):
    """Run `begin` with a model that returns probabilities, which 0.4 took for logits."""
    model = "nn.Sequential(logits(), nn.Softmax(1))"
    Path("net.py").write_text(f"{FILES['net.py']}logits = net\ndef net():\n    return {model}\n")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dsgd.checks.loss_choice.inspect_outputs", lambda *_, **__: None)
        begin()
    forget_corrections("out", FITTING_LOSS, release="0.4.0")


@pytest.mark.slow
@pytest.mark.parametrize("kind", [pytest.param("sweep", marks=pytest.mark.thorough), "equivalence"])
def test_a_softmax_folder_of_0_4_does_not_resume(command, kind):
    def begin():
        interrupt(command, *KINDS[kind], "checkpoint_every=2", *CODE, "--out", "out")

    begin_softmax_as_0_4_did(begin)
    before = results("out")
    status, _, err = command("resume", "out", *CODE)
    assert (status, "probabilities for logits" in err, results("out")) == (2, True, before), err


@pytest.mark.slow
def test_no_reader_averages_the_two_losses_that_0_5_has_mixed(command, monkeypatch):
    def counts():
        table = json.loads(command("table", "out", "--y", "test_loss", "--json")[1])
        shown = json.loads(command("show", "out", "--json")[1])["summary"]["table"]
        assert len(table["rows"]) == len(shown)
        return sorted(row["runs"] for row in shown)

    begin_softmax_as_0_4_did(lambda: command("run", "c.yaml", "seed=0,1", *CODE, "--out", "out"))
    with monkeypatch.context() as patch:
        patch.setattr("dsgd.sweeps.placement._refuse_mixture", lambda *_: None)
        patch.setattr("dsgd.recording.identity.undone_activation", lambda run: None)
        command("run", "c.yaml", "seed=2", "--sweep", *CODE, "--out", "out")
    assert counts() == [1, 2]
    repeated = command("run", "c.yaml", "seed=0,1,2", *CODE, "--out", "out", "--json")[1]
    assert json.loads(repeated)["trained"] == 2  # the run on the right loss stays
    assert counts() == [3]
