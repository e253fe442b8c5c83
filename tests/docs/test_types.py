"""Type checkers accept the documented code and find planted mistakes, and notebooks complete the settings."""

import inspect
import json
import re
import subprocess
import sys
from textwrap import dedent

import pytest

import dsgd
from docs.extension import signatures
from docs.extension.source import ROOT

PREAMBLE = """
from dataclasses import dataclass

import networkx as nx
import numpy as np
import torch

import dsgd

class Net(torch.nn.Module): ...

@dataclass(frozen=True)
class Norm:
    every: int | None = None
    def __call__(self, snapshot: dsgd.metrics.Snapshot) -> dict[str, float]: return {}

def size(module: torch.nn.Module) -> dict[str, float]: return {}
def make(lr: float, width: int) -> dsgd.Run: return dsgd.Run(lr=lr)

train = test = torch.utils.data.TensorDataset()
graph = nx.cycle_graph(8)
names = ["ring", "star"]
shared = {"topology": "ring", "n": 8}
run = dsgd.Run()
result = dsgd.train(run)
"""

CORRECT = """
dsgd.Task((train, test), "dirichlet")
dsgd.Run(metrics=[size])
dsgd.Run(metrics=[Norm(), "accuracy"])
metric: dsgd.metrics.Metric = Norm()
percent = result.history[-1]["test_accuracy_mean_model"] * 100
steps = result.run.steps
dsgd.data.Dirichlet(alpha=0.1)
dsgd.train(run, lr=0.2, gradient="registered_by_a_user", precision="bf16", batch_size="full")
dsgd.train(model=Net, task=(train, test), topology=graph, optimizer=torch.optim.Adam)
dsgd.train(task=torch.utils.data.random_split(train, [0.9, 0.1]), topology=np.eye(4))
dsgd.train(backend={"name": "ray", "actors": 4}, track=["wandb"], out="out")
dsgd.train(run, n=8, **{"task.partition": "dirichlet"})
dsgd.train(**shared)
dsgd.Run(**shared)
run.with_settings(lr=0.2).with_settings(**{"task.partition": "dirichlet"})
dsgd.sweep(run, seed=range(3), topology=[graph, "ring"], out="out")
dsgd.sweep(topology=names, lr=np.logspace(-2, 0, 3), precision=["full", "bf16"], twins=[[], ["sam"]], out="out")
dsgd.sweep(gradient=["plain", {"name": "sam", "rho": 0.1}], model=[Net, "mlp"], epochs=[1, 2.5], out="out")
dsgd.sweep(run, out="out", **{"task.partition.alpha": [0.1, 1]})
dsgd.sweep({"lr": [0.1, 0.2]}, "out")
dsgd.sweep(runs=[run], out="out")
dsgd.sweep(dsgd.tune(run, topology=names, lr=[0.1], seed=[0, 1], by=["topology"]), seed=range(2, 5), out="out")
dsgd.tune(make, lr=[0.1], width=[8, 16], by=["width"])
dsgd.tune({"steps": 10}, lr=[0.1], **{"task.partition": ["iid", "dirichlet"]})
dsgd.equivalence(model=Net, n=[8, 16], rate="sqrt", borrow_preconditioner=True)
"""

MISTAKES = """
dsgd.trian()
dsgd.Run(topolgy="ring")
dsgd.train(observers=[size])
dsgd.Run(precision="bf61")
dsgd.train(topolgy="ring")
dsgd.train(steps="ten")
dsgd.train(batch_size="32")
dsgd.train(lr=[0.1, 0.2])
dsgd.train(topology=["ring", "star"])
dsgd.train(task=["digits", "mnist"])
dsgd.train(topology=8)
dsgd.train(dtype="float16")
dsgd.train(backend="rey")
dsgd.train(track=["wand"], out="out")
dsgd.train(track="wandb", out="out")
dsgd.train(Net())
dsgd.train(run, "out")
dsgd.train(run).histroy
run.with_settings(topolgy="ring")
run.with_settings(n=[8, 16])
dsgd.sweep(run, seed=range(3))
dsgd.sweep(run, seeds=range(3), out="out")
dsgd.sweep(run, n=[8, "16"], out="out")
dsgd.sweep(run, seed=(0, 1), out="out")
dsgd.sweep(run, precision=["full", "bf61"], out="out")
dsgd.sweep(Net, out="out")
dsgd.tune(run, lr=0.1)
dsgd.tune(run, lr=[0.1], topolgy=names)
dsgd.tune(run, lr=[0.1], topology=names, by=["topolgy"])
dsgd.tune(Net, lr=[0.1])
dsgd.tune(make, lr=[0.1], width=[8], workers="two")
dsgd.equivalence(run, rate="linear")
dsgd.equivalence(run, seeds=[0, 1])
dsgd.equivalence(nodes=8)
dsgd.equivalence(Net())
"""


def examples():
    """Return the documented programs by a file name. A block that imports dsgd begins one, and others continue it."""
    pages = [ROOT / "README.md"]
    for folder in ("start", "guides", "networks", "scale", "examples"):
        pages += (ROOT / "docs" / folder).glob("*.*")
    programs = {}
    for page in pages:
        text = page.read_text("utf-8")
        if page.suffix == ".py":
            blocks = [text]
        elif page.suffix == ".ipynb":
            blocks = ["".join(cell["source"]) for cell in json.loads(text)["cells"] if cell["cell_type"] == "code"]
        else:
            blocks = re.findall(r"```py(?:thon)?\n(.*?)```", text, re.DOTALL)
        stem = re.sub(r"\W", "_", str(page.relative_to(ROOT).with_suffix("")))
        in_program = False
        for number, block in enumerate(map(dedent, blocks)):
            imports_dsgd = re.search(r"(?m)^import .*\bdsgd\b", block) or page.suffix == ".py"
            if imports_dsgd or not in_program:
                name = f"{stem}_{number}.py"
                programs[name] = "" if imports_dsgd else "import dsgd\n"
                in_program = imports_dsgd or page.suffix == ".ipynb"
            programs[name] += re.sub(r"(?m)^( *)%.*", r"\1pass", block) + "\n"
    return programs


def output_of(*command):
    done = subprocess.run([sys.executable, "-m", *map(str, command)], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stdout


def mypy(folder):
    # dsgd keeps the options of `make lint`, and so its cache. The examples get mypy's default strictness.
    strict = (
        "disallow-untyped-defs disallow-incomplete-defs disallow-untyped-calls disallow-untyped-decorators "
        "disallow-any-generics disallow-subclassing-any check-untyped-defs"
    )
    for file in folder.glob("*.py"):
        with file.open("a") as code:
            code.writelines(f"\n# mypy: {flag}=False" for flag in strict.split())
    for line in output_of("mypy", "--output", "json", *folder.glob("*.py")).splitlines():
        report = json.loads(line)
        if report["severity"] == "error":
            yield report["file"], report["line"], report["code"], report["message"]


def pyright(folder):
    (folder / "pyrightconfig.json").write_text(json.dumps({"extraPaths": [str(ROOT)]}))
    # With --outputjson the launcher does not ask PyPI for a newer version.
    output = output_of("pyright", "--outputjson", "--pythonpath", sys.executable, "--project", folder)
    for report in json.loads(output)["generalDiagnostics"]:
        if report["severity"] == "error":
            yield report["file"], report["range"]["start"]["line"] + 1, report.get("rule"), report["message"]


def is_allowed(rule, message):
    """True for a name that a page leaves to the reader, and for another package that is missing or has no types."""
    is_open_name = rule in ("name-defined", "used-before-def", "has-type", "reportUndefinedVariable")
    is_import = rule in ("import-not-found", "import-untyped", "reportMissingImports")
    return (is_open_name or is_import) and not re.search(r'"(dsgd|topologies)\b', message)


@pytest.mark.slow
@pytest.mark.parametrize("checker", [mypy, pytest.param(pyright, marks=pytest.mark.thorough)])
def test_a_checker_accepts_the_examples_and_finds_the_mistakes(checker, tmp_path):
    programs = examples() | {"calls.py": PREAMBLE + CORRECT + MISTAKES}
    assert {"README_0.py", "docs_start_notebook_0.py", "docs_examples_ring_0.py"} < programs.keys()
    for name, code in programs.items():
        (tmp_path / name).write_text(code, "utf-8")

    mistakes = set(MISTAKES.strip().splitlines())
    flagged, false_errors = set(), []
    for file, number, rule, message in checker(tmp_path):
        path = ROOT / file
        if path.name not in programs or is_allowed(rule, message):  # `make lint` checks dsgd itself
            continue
        line = programs[path.name].splitlines()[number - 1]
        flagged.add(line)
        if line not in mistakes:
            false_errors.append(f"{path.name}: {line.strip()}\n    {message[:300]}")
    missed = [f"missed: {line}" for line in mistakes - flagged]
    if false_errors or missed:
        pytest.fail("\n".join([*false_errors, *missed]), pytrace=False)


def test_the_generated_signatures_are_current():
    assert signatures.ARGUMENTS.read_text("utf-8") == signatures.arguments_module(), "run `make reference`"
    assert signatures.STUB.read_text("utf-8") == signatures.stub(), "run `make reference`"


def test_the_signatures_list_the_settings():
    for function in (dsgd.train, dsgd.sweep, dsgd.tune, dsgd.equivalence, dsgd.Run.with_settings):
        assert inspect.signature(function).parameters.keys() > inspect.signature(dsgd.Run).parameters.keys()


@pytest.mark.thorough
@pytest.mark.parametrize("call", [*(f"dsgd.{name}" for name in signatures.FUNCTIONS), "dsgd.Run", "run.with_settings"])
def test_a_notebook_completes_a_setting(call):
    import jedi

    completions = jedi.Interpreter(f"{call}(top", [{"dsgd": dsgd, "run": dsgd.Run()}]).complete()
    assert "topology=" in [completion.name for completion in completions]
