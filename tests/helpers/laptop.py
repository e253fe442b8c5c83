"""Use dsgd as a person does, on an imitated laptop: `python -m tests.helpers.laptop SYSTEM [long]` in an empty folder.

SYSTEM is windows or mac; any other word imitates nothing, for a real one.
"""

import io
import pkgutil
import signal
import sys
import warnings
from contextlib import redirect_stderr, redirect_stdout
from importlib import import_module
from pathlib import Path
from unittest.mock import patch

import pytest
import torch

from tests.helpers.commands import SMALL
from tests.helpers.interrupted import assert_same_run


def command(*words, status=0):
    """Run a command, and return what it printed."""
    from dsgd import cli

    with redirect_stdout(io.StringIO()) as said, redirect_stderr(said):
        found = cli.main(words)
    assert found == status, (words, said.getvalue())
    return said.getvalue()


def train_stop_and_resume():
    from dsgd.recording.recorded import Recorder

    def stepped(self, step):
        if step == 2:
            assert "running" in command("runs")
            assert "is in use by process" in command("resume", "runs/λ", status=2)
            signal.raise_signal(signal.SIGINT)
        self.steps = step

    assert "resume" in command("--help")
    Path("é.edgelist").write_text("0 1\n1 2\n2 3\n3 0\n", encoding="utf-8")
    run = ["run", *SMALL, "steps=6", "checkpoint_every=1", f"topology.graph={Path('é.edgelist').absolute()}"]
    assert "time" in command(*run, "--dry-run")
    command(*run, "--out", "runs/whole")
    with patch.object(Recorder, "stepped", stepped):
        command(*run, "--out", "runs/λ", status=130)
    Path("é.edgelist").unlink()
    Path("runs/λ/.summary.json.tmp-1").touch()
    command("resume", "runs/λ")
    assert_same_run(Path("runs/whole"), Path("runs/λ"))
    kept = sorted(path.name for path in Path("runs/λ/checkpoints").iterdir())
    assert kept == [f"ckpt-00000{k}" for k in (3, 4, 5, 6)], kept  # the newest three, and the final training state
    assert not Path("runs/λ/.lock").exists()
    command("run", *SMALL, "gradient=plain,{name: sam, rho: 0.1}")


def use_python():
    import dsgd
    from dsgd.gradients import Sam

    settings = {"task": {"name": "digits", "train_size": 64}, "batch_size": 4, "progress": False}
    dsgd.train(**settings, steps=2, checkpoint_every=1, out="python")
    loaded = dsgd.load("python")  # its file is replaced while these tensors are in use
    longer = dsgd.train(**settings, steps=4, checkpoint_every=1, out="python", resume=True)
    for name, whole in dsgd.train(**settings, steps=4).params.items():
        assert torch.equal(whole, longer.params[name])
        assert not torch.equal(whole, loaded.params[name])
    model, x, y = torch.nn.Linear(8, 3), torch.randn(32, 8), torch.randint(0, 3, (32,))
    optimizer = dsgd.wrap(Sam(rho=0.05), model, torch.optim.SGD(model.parameters(), lr=0.1))
    assert optimizer.step(x, y) > optimizer.step(x, y)


def use_the_rest():
    import dsgd

    for module in pkgutil.walk_packages(dsgd.__path__, "dsgd."):
        import_module(module.name)
    command("doctor")
    command("report", "runs/λ")
    command("compare", "runs/λ", "runs/whole")
    command("probe", "runs/λ")
    without_model = [word for word in SMALL if not word.startswith("model.")]
    command("run", *without_model, "model=cnn", "dtype=float32", "batch_size=16")  # NNPACK's size without oneDNN
    if sys.platform == "darwin":  # more runs than open files
        command("run", *SMALL, f"seed={','.join(map(str, range(300)))}", "--workers", "1")
    command("study", "consensus_distance", "--preset", "smoke")
    command("equivalence", *SMALL, "--seeds", "2")


def main(system, long=False):
    # These builds for Linux need what is hidden next; those for the other systems do not.
    for name in ("torch._dynamo", *(("matplotlib.pyplot", "scipy.stats", "sklearn.datasets") if long else ())):
        import_module(name)
    if system in ("windows", "mac"):
        from tests.helpers import systems

        assert "dsgd" not in sys.modules
        if system == "mac":
            systems.imitate_mac()
        else:
            systems.imitate_windows(pytest.MonkeyPatch())
            systems.keep_windows_rules_for_files()
    warnings.filterwarnings("error", category=EncodingWarning, module="dsgd|topologies")
    train_stop_and_resume()
    use_python()
    if long:
        use_the_rest()


if __name__ == "__main__":
    main(*sys.argv[1:])
