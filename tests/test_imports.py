"""What is loaded when: quick start-up, a rejected configuration at once, and a local path without pydantic or Ray."""

import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

import dsgd
from dsgd.gradients import Sam

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]
HEAVY = {"torch", "ray", "matplotlib", "sklearn", "jinja2", "cvxpy"}
COMPILER = {"torch._dynamo", "sympy"}  # of torch: a second and more
PACKAGES = (
    "algorithms",
    "backends",
    "config_parsing",
    "data",
    "ensemble.kernels",
    "gossip",
    "gradients",
    "metrics",
    "models",
)
SCIPY = {"scipy.sparse", "scipy.stats"}  # a table's intervals need only scipy.special
TRAINING = SCIPY | {"torch", "networkx", "dsgd.training.loop", "dsgd.training.run", "dsgd.study.runner"}
TRAINING |= {f"dsgd.{package}" for package in PACKAGES}
ROOMS = """
import importlib, pkgutil, dsgd.data, dsgd.models
for room in (dsgd.data, dsgd.models):
    for module in pkgutil.iter_modules(room.__path__, room.__name__ + "."):
        importlib.import_module(module.name)
"""
WITHOUT_TRAINING = """
import dsgd.config_parsing, dsgd.training.loop
from dsgd.cli import main
assert main(["--help"]) == 0
assert main(["--version"]) == 0
assert main(["run", "--help"]) == 0
assert main(["list", "models"]) == 0
assert main(["run", "task=digits", "task.partition=shards", "batch_size=1000"]) == 2
"""
TRAINED = ["run", "task=digits", "model=cnn", "steps=1", "batch_size=2", "topology.n=2"]
# The default metrics, and Hessian-vector products.
TRAINED += ["metrics=[consensus, accuracy, {name: stability_edge, examples: 8, products: 2}]"]
EMPTY_FOLDER = "import os, tempfile; os.chdir(tempfile.mkdtemp())"

LIGHT = {  # code -> what it must not load
    "import topologies": HEAVY | {"dsgd", "scipy.sparse.linalg", "scipy.linalg"},
    "import dsgd": HEAVY | {"networkx", "numpy"},
    "import dsgd.cli": HEAVY | {"networkx", "numpy"},
    "import dsgd.worker_remains": HEAVY | {"dsgd.backends", "numpy"},  # a node must answer within seconds
    "import dsgd.backends": HEAVY | {"yaml"},
    "import dsgd.backends.project.references": {"ray"},
    "import dsgd.study, dsgd.storage.run_folder, dsgd.reports.plots, dsgd.study.report, dsgd.statistics": HEAVY
    | {"scipy", "networkx"},
    ROOMS: HEAVY | {"pydantic"},
    WITHOUT_TRAINING: HEAVY,
    "import dsgd; dsgd.train(dsgd.Run(steps=1, batch_size=4))": (HEAVY | COMPILER) - {"torch", "sklearn"},
    f"{EMPTY_FOLDER}; from dsgd.cli import main; assert main({TRAINED}) == 0": COMPILER,
}


def run_python(code):
    return subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=600).stdout


@pytest.mark.parametrize(("code", "heavy"), LIGHT.items(), ids=[code.strip().partition("\n")[0] for code in LIGHT])
def test_what_is_not_needed_is_not_loaded(code, heavy):
    *_, loaded = run_python(f"{code}\nimport sys; print(sorted({heavy} & sys.modules.keys()))").splitlines()
    assert loaded == "[]"


def test_commands_that_read_a_folder_need_no_torch_and_a_table_no_components(dsgd_command, own_parts):
    Path("net.py").write_text(
        "from torch import nn\ndef net(): return nn.Sequential(nn.Flatten(), nn.Linear(64, 10))\n"
    )
    sweep = "run --model net.py:net task=digits n=4 steps=2 topology=ring,complete seed=0,1 network=lan --out sweep"
    assert dsgd_command(*sweep.split())[0] == 0
    one = min(Path("sweep/runs").iterdir()).as_posix()
    readers = ["runs .", "show sweep", f"show {one}", "compare sweep", "report sweep"]
    readers += ["plot sweep --out curves.svg", "table sweep --network wan --target 10%"]
    code = f"""
import sys
sys.modules["torch"] = None
from dsgd.cli import main
assert main(["table", "sweep"]) == 0
loaded = sorted(sys.modules.keys() & {SCIPY | {"networkx", "dsgd.training.run", "matplotlib"}})
for words in {readers}:
    assert main(words.split()) == 0, words
print(loaded)
"""
    assert run_python(code).splitlines()[-1] == "[]"


@pytest.mark.parametrize("origin", ["command", "program"])
def test_a_sweep_is_tabulated_plotted_and_reported_without_training_code(origin, dsgd_command, own_parts):
    if origin == "command":
        sweep = "run task=digits n=4 steps=2 topology=ring,complete seed=0,1 --out sweep"
        assert dsgd_command(*sweep.split())[0] == 0
    else:
        dsgd.sweep(task="least_squares", n=4, steps=2, gradient=["plain", Sam(rho=0.1)], seed=[0, 1], out="sweep")
    code = f"""
import sys
from dsgd.cli import main
for words in ["table sweep", "plot sweep --out curves.svg", "report sweep"]:
    assert main(words.split()) == 0, words
print(sorted(sys.modules.keys() & {TRAINING}))
"""
    assert run_python(code).splitlines()[-1] == "[]"


def test_public_names_are_imported_from_a_zip_file(tmp_path):
    with zipfile.ZipFile(archive := tmp_path / "packages.zip", "w") as packages:
        for file in (*ROOT.glob("dsgd/**/*.py"), *ROOT.glob("topologies/**/*.py")):
            packages.write(file, file.relative_to(ROOT))
    code = f"import sys; sys.path.insert(0, {str(archive)!r}); from dsgd import UserError"
    file = run_python(f"{code}; print(sys.modules[UserError.__module__].__file__)")
    assert Path(file.strip()).is_relative_to(archive)


def test_training_and_probing_need_neither_pydantic_nor_ray_nor_the_command_line():
    code = """
import sys
for name in ("pydantic", "ray", "typer", "rich", "yaml", "jinja2", "matplotlib"):
    sys.modules[name] = None
import dsgd
from dsgd.models import Mlp
result = dsgd.train(dsgd.Run(model=Mlp((4,)), steps=3, batch_size=4))
found = dsgd.probe(lambda p: sum((leaf.square() ** 2).sum() for leaf in p.values()), result.params)
print(len(result.history), found["rank"])
"""
    assert run_python(code).split() == ["4", "15"]
