"""A resume compares only the attributes and constant keys that a custom component reads of a variable."""

import sys
from argparse import Namespace
from dataclasses import dataclass
from types import ModuleType, SimpleNamespace

import pytest

import dsgd
from dsgd.introspection.digests import read


@dataclass
class Settings:
    beta: float
    resume: bool

    @property
    def both(self):
        return self.beta + self.resume


def variables_with(beta, resume):
    values = {"beta": beta, "resume": resume}
    module, shared = ModuleType("config"), [beta]
    module.args = Namespace(**values)
    return {
        "args": Namespace(**values),
        "simple": SimpleNamespace(**values),
        "settings": Settings(**values),
        "CONFIG": values,
        "NESTED": {"train": dict(values)},
        "LONG": values | {f"key{index}": 0 for index in range(32)},
        "aliased": Namespace(first=shared, second=shared, resume=resume),
        "joined": Namespace(first=[shared] * 33, second=shared),
        "config": module,
    }


def compared(source):
    """Return the values whose change counts for a function `f`."""

    def reading(beta, resume):
        namespace = variables_with(beta, resume)
        exec(source, namespace)
        return read(namespace["f"])

    then, counting = reading(0.5, False).parts, set()
    for value, now in {"beta": reading(0.4, False), "resume": reading(0.5, True)}.items():
        changed = {name for name, _ in then.items() ^ now.parts.items()}
        if changed - now.unread(changed):
            counting.add(value)
    return counting


@pytest.mark.parametrize(
    "expression",
    [
        "args.beta",
        "simple.beta",
        "settings.beta",
        "args.beta.hex()",
        "CONFIG['beta']",
        "CONFIG.get('beta')",
        "CONFIG.get('beta', 1)",
        "NESTED['train']['beta']",
        "CONFIG.get('absent', 1) * CONFIG['beta']",
        "config.args.beta",
        "[args.beta for _ in x]",
        "aliased.second",
        "joined.second",
    ],
)
def test_only_what_is_read_counts(expression):
    assert compared(f"def f(x): return {expression}") == {"beta"}


@pytest.mark.parametrize(
    "source",
    [
        "def f(): return args.beta + args.resume",
        "def f(): return args.beta + g()\ndef g(): return args.resume",
        "def f(): return args.beta + g()\ndef g(): return vars(args)",
        "def f(g): return args.beta + g(args)",
        "def f(name): return args.beta + getattr(args, name)",
        "def f(): return args.beta + eval('args.resume')",
        "def f(): return settings.beta + settings.both",
        "def f(key): return CONFIG['beta'] + CONFIG[key]",
        "def f(g): return CONFIG.get('beta' + g())",
        "def f(): return CONFIG['beta'] + sum(CONFIG.values())",
        "def f(): return LONG['beta']",
        "def f(options=args): return args.beta + options.resume",
    ],
)
def test_any_other_use_counts_the_whole_variable(source):
    assert compared(source) == {"beta", "resume"}


def test_an_enclosed_variable_is_narrowed_too():
    assert compared("def main(flags): return lambda: flags.beta\nf = main(args)") == {"beta"}


SCRIPT = """
from dataclasses import dataclass
from torch import nn
import dsgd

@dsgd.register("algorithm", "damped")
@dataclass(frozen=True)
class Damped:
    def init(self, params):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        return state.at(step.mix(state.params - grads * args.beta))

class Net(nn.Linear):
    def __init__(self):
        super().__init__(64, 10)

    def forward(self, x):
        return super().forward(x.flatten(1)) * args.beta

def loss(outputs, y):
    return nn.functional.cross_entropy(outputs, y) * CONFIG["beta"]

@dataclass(frozen=True)
class Scaled(dsgd.training.Sgd):
    def update(self, *arguments, **keywords):
        assert args.beta
        return super().update(*arguments, **keywords)

COMPONENTS = {"algorithm": "damped", "model": Net, "loss": loss, "optimizer": Scaled()}
"""


@pytest.fixture
def run_with(monkeypatch, tmp_path, own_parts):
    def run_with(setting, steps, beta=0.5, resume=False):
        monkeypatch.setitem(sys.modules, "notebook", notebook := ModuleType("notebook"))
        vars(notebook).update(variables_with(beta, resume))
        exec(SCRIPT, vars(notebook))
        settings = {"task": "digits", "model": "linear", "n": 2, "batch_size": 2, "metrics": ["consensus"]}
        return dsgd.Run(**settings | {setting: notebook.COMPONENTS[setting]}, steps=steps)

    monkeypatch.chdir(tmp_path)
    return run_with


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["algorithm", "model", "loss", "optimizer"])
def test_a_run_resumes_with_another_flag_but_not_with_another_beta(setting, run_with):
    dsgd.train(run_with(setting, 1), out="run")
    with pytest.raises(dsgd.ConfigError, match=r"\(\S+beta\]? is 0.4 instead of 0.5\)"):
        dsgd.train(run_with(setting, 2, beta=0.4, resume=True), out="run", resume=True)
    assert dsgd.train(run_with(setting, 2, resume=True), out="run", resume=True).history[-1]["step"] == 2


@pytest.mark.slow
def test_a_sweep_reuses_a_registered_algorithm_with_another_flag(run_with):
    first, flagged, edited = (
        dsgd.sweep([run_with("algorithm", 1, **values)], "sweep").result().folder
        for values in ({}, {"resume": True}, {"beta": 0.4})
    )
    assert first == flagged != edited
