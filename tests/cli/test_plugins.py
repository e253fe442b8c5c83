"""`--plugin`: own parts on the command line, what a folder remembers of them, and who needs them again."""

import json
from pathlib import Path

import pytest
from torch import nn

import dsgd
from dsgd.config_parsing import load_config
from dsgd.storage.safe_yaml import read_file
from tests.helpers.commands import SMALL
from tests.training.test_plugins import SIGN

pytestmark = pytest.mark.usefixtures("own_parts")

OWN = [*SMALL, "gradient=sign"]


@pytest.fixture
def sign(tmp_path):
    (tmp_path / "sign.py").write_text(SIGN)
    return tmp_path / "sign.py"


def forget():
    """As in another process, which has loaded nothing."""
    from dsgd.gradients import GRADIENTS
    from dsgd.provenance import plugins

    plugins._CARRIED.clear()
    GRADIENTS.pop("sign", None)


@pytest.fixture
def trained(dsgd_command, sign):
    assert dsgd_command("run", *OWN, "--plugin", "sign.py", "--out", "a")[0] == 0
    forget()
    return Path("a")


def test_a_folder_remembers_the_file_and_its_hash(trained):
    config = read_file(trained / "config.yaml")
    assert config["gradient"] == {"name": "sign", "scale": 0.01}
    assert [(one["file"], len(one["sha256"])) for one in config["plugins"]] == [("sign.py", 64)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "words", [["run", "a/config.yaml"], ["resume", "a"], ["probe", "a"], ["landscape", "a", "--out", "a.svg"]]
)
def test_a_configuration_alone_loads_nothing(dsgd_command, trained, words):
    said = "plugins: sign.py is not loaded; it runs as a program, so read it first, then add --plugin sign.py\n"
    assert dsgd_command(*words) == (2, "", said)


@pytest.mark.slow
def test_with_the_file_it_is_the_same_run(dsgd_command, trained):
    status, _, err = dsgd_command("run", "a/config.yaml", "--plugin", "sign.py", "--out", "b")
    assert (status, "warning" in err) == (0, False)
    assert Path("b/metrics.jsonl").read_text() == Path("a/metrics.jsonl").read_text()
    assert load_config("a/config.yaml") == load_config("b/config.yaml")
    assert dsgd_command("probe", "a", "--plugin", "sign.py")[0] == 0


@pytest.mark.slow
def test_an_edited_file_is_warned_of_and_not_resumed_with(dsgd_command, trained, sign):
    (trained / "summary.json").unlink()
    sign.write_text(SIGN + "EDITED = True\n")
    status, _, err = dsgd_command("run", "a/config.yaml", "--plugin", "sign.py", "--dry-run")
    assert (status, err.startswith("warning: the plug-in sign.py has changed")) == (0, True)
    forget()
    status, out, err = dsgd_command("resume", "a", "--plugin", "sign.py")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert err.endswith("; undo that change, or continue with --other-version\n")
    forget()
    status, _, err = dsgd_command("resume", "a", "--plugin", "sign.py", "--other-version")
    assert (status, "warning: a: the plug-in sign.py has changed" in err) == (0, True)


@pytest.mark.slow
def test_a_configuration_by_hand_says_what_it_needs(dsgd_command, sign):
    Path("run.yaml").write_text("task: digits\ngradient: sign\nplugins: [parts/sign.py]\n")
    status, _, err = dsgd_command("run", "run.yaml", "--dry-run")
    assert (status, err.endswith("add --plugin parts/sign.py\n")) == (2, True)
    assert dsgd_command("run", "run.yaml", "--plugin", "sign.py", "--dry-run")[0] == 0


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("plugins: sign.py", "plugins: got 'sign.py'; expected a list of files, such as [parts.py]"),
        ("plugins: [{sha256: a}]", "plugins[0]: got {'sha256': 'a'}; expected a file, or its file and sha256"),
        (
            r'plugins: [{file: a.py, sha256: "zz\e[31m"}]',
            r"plugins[0].sha256: got 'zz\x1b[31m'; expected 64 hexadecimal digits",
        ),
        ("plugins: [{file: 1}]", "plugins[0]: got {'file': 1}; expected a file, or its file and sha256"),
    ],
)
def test_what_names_no_file_is_refused(dsgd_command, given, expected):
    Path("run.yaml").write_text(f"task: digits\n{given}\n")
    assert dsgd_command("run", "run.yaml") == (2, "", f"{expected}\n")


@pytest.mark.parametrize("words", [["run", "task=digits"], ["list"], ["studies"]])
def test_a_plug_in_that_cannot_be_run_is_one_line(dsgd_command, tmp_path, words):
    (tmp_path / "bad.py").write_text("import dsgd\ndsgd.register('gradient', 'plain')(3)\n")
    status, out, err = dsgd_command(*words, "--plugin", "bad.py")
    told = (
        "dsgd: No such option" if words == ["studies"] else "--plugin: bad.py cannot be loaded: InputError: name: got"
    )
    assert (status, out, len(err.splitlines()), err.startswith(told)) == (2, "", 1, True)


def test_a_table_has_the_rows_of_a_plug_in(dsgd_command, sign):
    status, out, _ = dsgd_command("list", "gradients", "--plugin", "sign.py")
    assert (status, "\nsign " in out, out.splitlines()[-3].strip()) == (0, True, "scale=0.01")


@pytest.mark.slow
def test_a_sweep_names_the_files_for_who_goes_on_with_it(dsgd_command, sign):
    words = [*SMALL, "gradient=sign,plain", "--out", "swept", "--plugin", "sign.py"]
    assert dsgd_command("run", *words)[0] == 0
    assert json.loads(Path("swept/sweep.json").read_text())["command"].endswith("--out swept --plugin sign.py")
    (run,) = Path("swept/runs").glob("gradient-sign*")
    assert read_file(run / "config.yaml")["plugins"][0]["file"] == "sign.py"


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_what_is_shown_of_a_run_names_them_too(dsgd_command, trained):
    _, out, _ = dsgd_command("show", "a")
    assert "dsgd probe a --plugin sign.py" in out
    assert dsgd_command("report", "a", "--plugin", "sign.py")[0] == 0
    page = (trained / "report.html").read_text()
    assert "gradient=sign" in page
    assert "--plugin sign.py" in page
    assert "The network is not shown" not in page


@pytest.mark.slow
def test_a_run_with_a_python_function_says_how_to_go_on(dsgd_command, small):
    def net():
        return nn.Sequential(nn.Flatten(), nn.Linear(64, 10))

    dsgd.train(small(model=net, steps=2), out="own")
    calls = {"probe": "dsgd.load('own', run).probe()", "resume": "dsgd.train(run, out='own', resume=True)"}
    for command, call in calls.items():
        expected = f"model: got a component that only your program has; use {call} in Python, or "
        status, _, err = dsgd_command(command, "own")
        assert (status, err[: len(expected)]) == (2, expected)


DOUBLING = """
from dataclasses import dataclass
import dsgd, numpy
from topologies import Dense

@dsgd.register("schedule", "doubling")
@dataclass(frozen=True)
class Doubling:
    n: int
    period = 1

    def __call__(self, step):
        return Dense(2 * numpy.eye(self.n))
"""


def test_a_schedule_that_does_not_average_is_refused(dsgd_command):
    Path("doubling.py").write_text(DOUBLING)
    status, _, err = dsgd_command("run", *SMALL, "topology.schedule=doubling", "--plugin", "doubling.py")
    assert (status, err.partition(";")[0]) == (2, "topology: got a mixing matrix whose row 0 sums to 2")
