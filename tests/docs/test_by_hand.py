"""The plain PyTorch of the architecture page computes what dsgd computes."""

import re
import runpy
from importlib import import_module
from operator import attrgetter
from pathlib import Path

import torch
from safetensors.torch import load_file
from torch import nn

import dsgd
from dsgd.training.twins.points import rotation_of_replicas

ROOT = Path(__file__).parents[2]
SCRIPT = str(ROOT / "docs" / "examples" / "by_hand.py")
N, STEPS, LR, SEED = 8, 30, 0.3, 5


def network():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.Tanh(), nn.Linear(8, 10))


def as_rows(model, leaves, prefix=""):
    parts = [leaves[prefix + name].reshape(-1, leaf.numel()) for name, leaf in model.named_parameters()]
    return torch.cat(parts, dim=1)


def test_replicas_and_twin_are_those_of_dsgd(tmp_path):
    settings = {"task": "digits", "topology": "ring", "n": N, "steps": STEPS, "lr": LR, "seed": SEED}
    run = dsgd.Run(model=network, twins=["rotated"], dtype="float64", metrics=[], **settings)
    result = dsgd.train(run)

    dsgd.parallel.export(run, tmp_path)
    model = network().double()
    model.load_state_dict(load_file(tmp_path / "start.safetensors"))
    files = [load_file(tmp_path / f"batches-{replica}.safetensors") for replica in range(N)]
    steps = []
    for step in range(STEPS):
        batches = [(file["x"][step], file["y"][step]) for file in files]
        steps.append((batches, rotation_of_replicas(N, SEED, "rotated", "rotation", step, 1)))
    script = runpy.run_path(SCRIPT)
    w, twin = script["train"](model, script["ring"](N), steps, LR)

    torch.testing.assert_close(w, as_rows(model, result.params), rtol=0, atol=1e-13)
    torch.testing.assert_close(twin, as_rows(model, result.twin_params, "rotated/params/")[0], rtol=0, atol=1e-13)
    assert torch.dist(twin, w.mean(dim=0)) > 1e-3  # so the comparison tells the twin from the averaged model


def test_the_script_runs_and_its_rotation_keeps_mean_and_covariance(capsys):
    with torch.random.fork_rng():
        script = runpy.run_path(SCRIPT, run_name="__main__")
        rotated = script["rotation"](N) @ script["w"]
    assert capsys.readouterr().out.startswith("the twin is 0.0")
    torch.testing.assert_close(rotated.mean(dim=0), script["w"].mean(dim=0))
    torch.testing.assert_close(rotated.T.cov(), script["w"].T.cov(), rtol=0, atol=1e-12)
    assert not torch.allclose(rotated, script["w"])


def test_each_line_of_the_page_leads_to_its_file():
    section = (ROOT / "docs" / "development" / "architecture.md").read_text(encoding="utf-8").split("\n## ")[1]
    rows = re.findall(r"\| `([\w./]+)\.py` \| `([\w.]+)` \|\n", section)
    assert len(rows) == section.count("\n| `") > 0
    for path, name in rows:
        module = f"dsgd/{path}".removeprefix("dsgd/../").replace("/", ".")
        assert attrgetter(name)(import_module(module)).__module__ == module
