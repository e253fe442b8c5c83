"""After an edit of any registered component, no sweep and no resume returns the old results."""

import json
import sys
from pathlib import Path
from types import ModuleType

import pytest

import dsgd
from dsgd.provenance import plugins
from dsgd.settings.registry import KINDS

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("own_parts", "dsgd_command")]

DIGITS = {"name": "digits", "train_size": 16, "test_size": 8}
SMALL = {"task": DIGITS, "model": "linear", "n": 4, "steps": 1, "batch_size": 2, "metrics": ["consensus"]}
CASES = {  # the built-in component that "mine" wraps, and the settings that use it
    "graph": ("ring", {"topology": "mine"}),
    "weights": ("lazy", {"topology": {"graph": "ring", "weights": "mine"}}),
    "schedule": ("static", {"topology": {"graph": "ring", "schedule": "mine"}}),
    "gradient": ("plain", {"gradient": "mine"}),
    "source": ("isotropic", {"gradient": {"name": "weight_diversity", "source": "mine"}}),
    "algorithm": ("consensus", {"algorithm": "mine"}),
    "gossip": ("once", {"gossip": "mine"}),
    "compressor": ("top_k", {"algorithm": {"name": "choco", "compressor": "mine"}}),
    "links": ("lossy", {"links": "mine"}),
    "attack": ("sign_flip", {"attack": "mine"}),
    "aggregation": ("clipped_gossip", {"aggregation": "mine"}),
    "network": ("lan", {"network": "mine", "algorithm": "ad_psgd"}),
    "model": ("linear", {"model": "mine"}),
    "loss": ("label_smoothing", {"loss": "mine"}),
    "task": ("digits", {"task": DIGITS | {"name": "mine"}}),
    "partition": ("iid", {"task": DIGITS | {"partition": "mine"}}),
    "augmentation": ("flip", {"augment": ["mine"]}),
    "optimizer": ("sgd", {"optimizer": "mine"}),
    "learning_rate": ("constant", {"learning_rate": "mine"}),
    "pretraining": ("scratch", {"pretraining": "mine"}),
    "metric": ("consensus", {"metrics": ["mine"]}),
}
HEAD = """
from dataclasses import dataclass, replace
import dsgd
from dsgd.settings.registry import KINDS
base = KINDS[{kind!r}].table[{base!r}]

@dsgd.register({kind!r}, "mine")"""
FUNCTION = """
def mine(n):
    version = 1
    return base(n)
"""
CLASS = """
@dataclass(frozen=True)
class Mine(base):
    def {method}(self, *args, **kwargs):
        version = 1
        return base.{method}(self, *args, **kwargs)
"""
ALGORITHM = """
from dataclasses import dataclass, replace
import dsgd

@dsgd.register("algorithm", "mine")
@dataclass(frozen=True)
class Mine:
    def init(self, params):
        return {}

    def advance(self, state, step):
        state, g = step.estimate(state)
        return replace(state, params=step.mix(state.params) - g * 0.1)
"""
COMMAND = "run task=digits model=linear n=4 steps=2 batch_size=4 algorithm=mine,consensus --plugin mine.py --out"


def source_of(kind):
    method = "forge" if kind == "attack" else next(iter(KINDS[kind].members), None)
    return (HEAD + (CLASS if method else FUNCTION)).format(kind=kind, base=CASES[kind][0], method=method)


def as_plugin(source, monkeypatch):
    Path("mine.py").write_text(source)
    plugins.load("mine.py")


def in_notebook(source, monkeypatch):
    monkeypatch.setitem(sys.modules, "notebook", ModuleType("notebook"))
    exec(source, vars(sys.modules["notebook"]))


@pytest.mark.parametrize("define", [in_notebook, pytest.param(as_plugin, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("kind", KINDS)
def test_an_edited_component_is_trained_anew_and_not_resumed(kind, define, monkeypatch):
    def run_of(version):
        define(source_of(kind).replace("version = 1", f"version = {version}"), monkeypatch)
        return dsgd.Run(**SMALL | CASES[kind][1])

    first, edited, restored = (dsgd.sweep([run_of(version)], "sweep").result().folder for version in (1, 2, 1))
    assert first == restored != edited
    dsgd.train(run_of(1), out=first, resume=True)
    if kind != "metric":  # which changes no training
        with pytest.raises(dsgd.ConfigError, match=r"[Mm]ine(\.\w+)?\(\) differs"):
            dsgd.train(run_of(2), out=first, resume=True)


def test_an_edited_network_gives_a_reused_run_its_seconds(monkeypatch):
    for seconds in (1, 2):
        slower = f"speeds(base(step_time='{seconds} s'), "
        in_notebook(source_of("network").replace("speeds(self, *args, **kwargs)\n", slower + "*args)\n"), monkeypatch)
        history = dsgd.sweep([dsgd.Run(**SMALL, network="mine")], "sweep").result().history
        assert history[-1]["simulated_seconds"] == pytest.approx(seconds, rel=0.1)


def distance(dsgd_command, source, out):
    Path("mine.py").write_text(source)
    status, text, err = dsgd_command(*COMMAND.split(), out, "--json")
    assert status == 0, err
    summary = json.loads(text)
    return summary["runs"][0]["metrics"]["consensus_distance"], summary["trained"], err


def test_a_repeated_command_gives_the_numbers_of_the_edited_algorithm(dsgd_command):
    edited = ALGORITHM.replace("0.1", "0.01")
    before, _, _ = distance(dsgd_command, ALGORITHM, "a")
    assert distance(dsgd_command, ALGORITHM + "# a comment\n", "a")[:2] == (before, 0)
    after, trained, _ = distance(dsgd_command, edited, "a")
    assert (trained, after) == (1, distance(dsgd_command, edited, "b")[0])
    assert after != before


def test_a_folder_without_the_algorithm_s_code_is_reused_with_a_warning(dsgd_command, capsys):
    before, _, err = distance(dsgd_command, ALGORITHM, "a")
    assert "stale" not in err
    (identity,) = (file for file in Path("a").rglob("identity.json") if "Mine" in file.read_text())
    identity.unlink()
    again, trained, err = distance(dsgd_command, ALGORITHM, "a")
    assert (again, trained, err.count("stale")) == (before, 0, 1)
    dsgd.train(dsgd.load(identity.parent).run, out=identity.parent, resume=True)
    assert "stale" in capsys.readouterr().err


def test_such_a_folder_is_trained_anew_if_its_plug_in_shows_the_edit(dsgd_command):
    before, _, _ = distance(dsgd_command, ALGORITHM, "a")
    next(Path("a").rglob("identity.json")).unlink()
    after, trained, _ = distance(dsgd_command, ALGORITHM.replace("0.1", "0.01"), "a")
    assert (trained, after == before) == (1, False)


def test_an_edit_that_only_the_plug_in_s_text_shows_is_trained_anew(dsgd_command):
    source = ALGORITHM.replace("0.1", 'globals()["LR"]')
    assert distance(dsgd_command, source + "LR = 0.1", "a")[0] != distance(dsgd_command, source + "LR = 0.2", "a")[0]


def test_seeds_of_two_versions_of_an_algorithm_are_read_with_a_warning(monkeypatch):
    for seed, source in enumerate([ALGORITHM, ALGORITHM.replace("0.1", "0.2")]):
        in_notebook(source, monkeypatch)
        dsgd.sweep(dsgd.grid(lambda seed: dsgd.Run(**SMALL, algorithm="mine", seed=seed), seed=[seed]), "sweep")
    with pytest.warns(UserWarning, match="differ in the algorithm's code"):
        dsgd.load_runs("sweep")
