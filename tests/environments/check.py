"""Use this Python's installed dsgd from an empty folder outside the checkout; see `make environments`."""

import json
import os
import platform
import runpy
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from functools import partial
from importlib.metadata import version
from pathlib import Path

from pytest import approx  # noqa: PT013  # pytest does not run this file

HERE = Path(__file__).resolve().parent
README = runpy.run_path(str(HERE.parent / "helpers" / "readme.py"))
retry_start = runpy.run_path(str(HERE.parent / "helpers" / "ray_starts.py"))["retry_start"]
VARIABLES = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "DSGD_"))}
VARIABLES |= {"OMP_NUM_THREADS": "1", "PYTHONNOUSERSITE": "1"}
COMMANDS = (
    "dsgd run task=digits topology=ring n=16 lr=0.1 steps=300",
    "dsgd run task=digits lr=0.3 steps=100 measure_every=10 algorithm=adapt_then_combine,choco,ad_psgd network=mobile"
    " --out runs/slow",
    "dsgd report runs/slow",
    "dsgd plot runs/slow --x seconds --out slow.pdf",
    "dsgd table runs/slow --target 80% --rows algorithm",
    "dsgd run task=digits steps=100 topology=torus algorithm=adapt_then_combine attack=sign_flip"
    " aggregation=trimmed_mean",
    "dsgd run task=digits batch_size=8 lr=0.8 steps=100 metrics=[curvature] gradient=plain,spectral_sam",
)
# What the first of these commands prints with the locked versions.
SUMMARY = {"test_accuracy_mean_model": 0.92222, "test_accuracy_replicas_worst": 0.90556, "consensus_distance": 0.073329}
# Dropout uses private parts of torch. Some builds draw other masks from the same seed, and get another distance.
WITH_DROPOUT = """
import dsgd
import torch
from torch import nn

def net(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.ReLU(), nn.Dropout(0.1), nn.Linear(32, classes))

run = dsgd.Run(model=net, topology="ring", n=16, lr=0.2, batch_size=8, steps=200)
result = dsgd.train(run)
assert isinstance(result.model(), nn.Module)
assert abs(result.history[-1]["test_accuracy_mean_model"] / 0.931 - 1) < 0.05
torch.manual_seed(0)
if nn.Dropout()(torch.ones(16)).tolist() == [0, 0, 2, 0, 0, 0, 2, 2, 0, 2, 2, 2, 2, 0, 2, 2]:
    assert abs(result.history[-1]["consensus_distance"] / 0.35 - 1) < 0.05
print(dsgd.equivalence(run, seeds=2, out="runs/mine"))
"""
LOAD_RAY_RUN = """
import dsgd

result = dsgd.load("runs/ray", model="net.py:Net")
print(f"mean node accuracy {result.nodes.accuracy.mean():.2f}")
"""
# A model that leaves a file for each process in which it computes.
PLUGIN = """
import os
import dsgd.models
from torch import nn

class Net(nn.Sequential):
    def forward(self, x):
        open({folder!r} + "/pid-" + str(os.getpid()), "w").close()
        return super().forward(x)

@dsgd.register("model", "net")
@dsgd.models.from_torch
def net(shape, classes):
    return Net(nn.Flatten(), nn.Linear(64, 8), nn.Tanh(), nn.Linear(8, classes))
"""


def run(command, status=0, may_warn=True):
    """Run a program of this environment, and return its standard output."""
    program, *arguments = shlex.split(command, comments=True)
    words = [Path(sys.executable).with_name(program), *arguments]
    ended = subprocess.run(words, env=VARIABLES, capture_output=True, text=True, timeout=1200)
    output = f"{command}: status {ended.returncode}\n{ended.stdout}{ended.stderr}"
    assert ended.returncode == status, output
    assert "Traceback" not in ended.stderr, output
    assert may_warn or "warning: " not in output, output
    return ended.stdout


def run_python(script, may_warn=True):
    Path("script.py").write_text(script)
    return run("python script.py" if may_warn else "python -W error::UserWarning script.py", may_warn=may_warn)


def check_wheel():
    files = run("python -c 'import dsgd, topologies; print(dsgd.__file__); print(topologies.__file__)'")
    assert all(Path(file).is_relative_to(sys.prefix) for file in files.splitlines()), files
    return f"dsgd {version('dsgd')} is imported from the environment"


def check_readme():
    outputs = README["follow"](partial(run, may_warn=False), partial(run_python, may_warn=False))
    assert len(outputs) == 4, outputs
    for shown, printed in outputs:
        assert README["missing_lines"](shown, printed) == [], f"README shows\n{shown}got\n{printed}"
    on_ray = run_python(LOAD_RAY_RUN)
    assert README["missing_lines"](outputs[1][0], on_ray) == [], on_ray
    return "README's examples print what it shows"


def check_dropout():
    printed = run_python(WITH_DROPOUT)
    assert "times as sharp" in printed, printed
    assert Path("runs/mine/report.html").is_file()
    return "a model with dropout has the expected accuracy; dsgd.equivalence answers"


def check_commands():
    first, *_ = map(run, COMMANDS)
    summary = dict(line.split() for line in first.splitlines() if line.startswith(tuple(SUMMARY)))
    assert {name: float(summary[name]) for name in SUMMARY} == approx(SUMMARY, rel=0.05)
    assert Path("slow.pdf").read_bytes().startswith(b"%PDF")
    return f"{len(COMMANDS)} commands run, with the expected figures"


def flatten(value, path=""):
    if not isinstance(value, dict | list):
        return {path: value}
    items = value.items() if isinstance(value, dict) else enumerate(value)
    return {name: leaf for key, item in items for name, leaf in flatten(item, f"{path}/{key}").items()}


def remove_ray_run():
    shutil.rmtree("on-ray", ignore_errors=True)
    for file in Path().glob("pid-*"):
        file.unlink()


def check_ray():
    command = "dsgd equivalence task=digits n=4 lr=0.3 batch_size=8 steps=20 dtype=float64"
    command += " model=net --plugin net.py --seeds 1 --points 2 --examples 32 --json"
    Path("net.py").write_text(PLUGIN.format(folder=os.getcwd()))
    printed = retry_start(partial(run, f"{command} --out on-ray backend=ray backend.actors=2"), remove_ray_run)
    ray = flatten(json.loads(printed))
    processes = [*Path().glob("pid-*")]
    assert len(processes) == 3, f"expected the driver and two actors; got {processes}"
    local = flatten(json.loads(run(f"{command} --out local")))
    numbers = {name: value for name, value in local.items() if isinstance(value, float)}
    assert any("share" in name for name in numbers), local
    for name, value in numbers.items():
        assert ray[name] == approx(value, rel=1e-8), f"{name}: {ray[name]} on Ray, {value} in one process"
    return f"dsgd equivalence on two actors gives the {len(numbers)} numbers of one process"


def check_resume():
    shutil.copy(HERE / "resume.py", ".")
    whole = json.loads(run("python resume.py whole"))
    run("python resume.py interrupted 15", status=9)
    resumed = json.loads(run("python resume.py interrupted"))
    assert resumed == {"steps": [*range(11, 31)], "parameters": whole["parameters"]}, (resumed, whole)
    return "a model with a dataclass, killed at step 15, ends with the uninterrupted run's bits"


def main():
    packages = ", ".join(f"{name} {version(name)}" for name in ("torch", "ray", "numpy"))
    print(f"Python {platform.python_version()}, {packages}", flush=True)
    failed = False
    for check in (check_wheel, check_readme, check_dropout, check_commands, check_ray, check_resume):
        folder, start = tempfile.mkdtemp(prefix="dsgd-"), time.monotonic()
        os.chdir(folder)
        try:
            verdict, text = "ok", check()
            shutil.rmtree(folder)
        except Exception:
            verdict, text, failed = "FAILED", f"its files are in {folder}\n{traceback.format_exc()}", True
        name = check.__name__.removeprefix("check_")
        print(f"  {verdict:6} {name:15} {time.monotonic() - start:4.0f} s  {text}", flush=True)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
