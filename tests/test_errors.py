"""Errors carry their key and reason, and no code searches the words of dsgd's own messages."""

import ast
import pickle
import re
from pathlib import Path

import pytest

import dsgd
from dsgd.cli.options import as_options
from dsgd.config_parsing import load_config
from dsgd.errors import ConfigError, GpuError, InputError, KnobError, UnknownKey, UserError, lacks_file
from topologies.arguments import about

ROOT = Path(__file__).parents[1]
MESSAGE = re.compile(r"str\((error|failure|cause)\b|\b(problem|reason|sentence|message)\b(?!\.\w+\b(?!\())")
SEARCHES = ("startswith", "endswith", "find", "match", "fullmatch", "search")
ALLOWED = {
    "dsgd/cli/entry.py": "click's words",
    "dsgd/ensemble/gpu_errors.py": "CUDA's words",
    "dsgd/ensemble/resources.py": "the allocators' words",
    "dsgd/storage/safe_yaml.py": "YAML's words",
    "dsgd/storage/snapshots.py": "safetensors' words",
    "dsgd/training/evaluation/metric_check.py": "torch's words",
    "dsgd/checks/fit.py": "torch's words",
    "dsgd/checks/weightless.py": "torch's words",
    "dsgd/settings/problems.py": "the words of a user's component",
    "dsgd/introspection/user_frames.py": "a file's name",
    "dsgd/storage/files.py": "a file's name",
}


@pytest.mark.parametrize(
    ("error", "key", "reason"),
    [
        (KnobError("topology.n", "got 0: too few"), "topology.n", "got 0: too few"),
        (InputError("run: missing"), "run", "missing"),
        (InputError("got text; expected numbers: tokenize it"), "", "got text; expected numbers: tokenize it"),
        (InputError("runs/a: got no run"), "", "runs/a: got no run"),
        (ConfigError("metrics[0].name: got 1", "seed: got a"), "metrics[0].name", "got 1"),
        (ConfigError(), "", ""),
        (GpuError("the GPU is lost"), "", "the GPU is lost"),
    ],
)
def test_key_and_reason_survive_pickling(error, key, reason):
    for copy in (pickle.loads(pickle.dumps(error)), error):
        assert (copy.key, copy.reason, str(copy)) == (key, reason, str(error))


def test_the_key_grows_with_its_component():
    error = KnobError("p", "got 2")
    assert error.key == "p"
    with pytest.raises(KnobError), about("graph"):
        raise error
    assert error.key == error.knob == "graph.p"


def test_a_program_may_assign_key_and_reason():
    error = UserError("mine")
    error.key, error.reason = "a", "b"
    assert (error.key, error.reason) == ("a", "b")


def test_problems_keep_their_kind_when_wrapped_and_pickled():
    with pytest.raises(ConfigError) as caught, as_options():
        load_config({"task": "digits", "nodes": 4, "seed": "a"})
    problems = pickle.loads(pickle.dumps(caught.value)).problems
    kinds = {problem.key: (isinstance(problem, UnknownKey), problem.meant) for problem in problems}
    assert kinds == {"nodes": (True, "n=4"), "seed": (False, "")}


@pytest.mark.parametrize(
    ("override", "is_missing"),
    [
        ("topology=lost.edges", True),
        ("task={name: table, file: lost.csv}", True),
        ("network={step_time: 1 ms, latency: lost.csv}", True),
        ("topology=no such file", False),
    ],
)
def test_a_missing_file_is_known_by_its_kind(override, is_missing):
    with pytest.raises(ConfigError) as caught:
        load_config({"task": "digits"}, [override])
    assert lacks_file(caught.value) == is_missing


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ConfigError("out: a", "seed: b", "lr_factors: c"), ConfigError("--out: a", "seed: b", "--lr-factors: c")),
        (KnobError("lr_factors", "a"), ConfigError("--lr-factors: a")),
        (KnobError("seed", "a"), KnobError("seed", "a")),
    ],
)
def test_keys_become_options(error, expected):
    with pytest.raises(type(expected)) as caught, as_options("lr_factors"):
        raise error
    assert str(caught.value) == str(expected)


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        (lambda: load_config({"colour": 1}), "help(dsgd.Run)"),
        (lambda: dsgd.Run(borrow_preconditioner=True), "dsgd.equivalence"),
        (lambda: dsgd.clock("out", "lan,wan"), "results.on('lan', 'wan')"),
        (lambda: dsgd.load_runs("out"), "dsgd.sweep(tuned"),
    ],
)
def test_advice_in_python_is_python(call, advice, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("out/tuning/runs").mkdir(parents=True)
    with pytest.raises(UserError, match=re.escape(advice)):
        call()


@pytest.mark.slow
def test_the_advised_warm_start_is_python(tmp_path):
    run = dsgd.Run(n=3, steps=1)
    dsgd.train(run, out=tmp_path / "it's", final_state_mb=0)
    with pytest.raises(ConfigError) as caught:
        dsgd.train(run, steps=2, out=tmp_path / "it's", resume=True)
    eval(f"dsgd.train(run, {str(caught.value).rpartition('its weights: ')[2]})")


def searches_message(node):
    searched = []
    if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.In | ast.NotIn):
        searched = [text for text in node.comparators if not isinstance(text, ast.Tuple)]
    elif isinstance(node, ast.Call) and getattr(node.func, "attr", "") in SEARCHES:
        searched = [node.func.value, *node.args]
    return any(MESSAGE.search(ast.unparse(text)) for text in searched)


@pytest.mark.slow
def test_no_code_searches_our_own_messages():
    places = []
    for file in [*ROOT.glob("dsgd/**/*.py"), *ROOT.glob("topologies/**/*.py")]:
        name, source = file.relative_to(ROOT).as_posix(), file.read_text(encoding="utf-8")
        if name not in ALLOWED and MESSAGE.search(source):
            places += [f"{name}:{node.lineno}" for node in ast.walk(ast.parse(source)) if searches_message(node)]
    assert not places, f"use the error's key, its class, or a subclass of Problem in {places}"
