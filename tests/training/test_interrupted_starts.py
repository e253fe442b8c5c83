"""`pretraining=saved` starts from the newest checkpoint of an interrupted run."""

import shutil
from pathlib import Path

import pytest
import torch
from torch import nn

import dsgd
from dsgd.learning_task.pretraining import Saved
from dsgd.storage import inputs
from tests.helpers.stored import Stop

RELEASED = Path(__file__).parents[1] / "released"
BASE = {"task": {"name": "digits", "train_size": 64, "test_size": 16}, "n": 4, "batch_size": 4, "measure_every": 1}
NORMED = {"model": {"name": "mlp", "widths": [4], "norm": "batch"}}


class Centring(nn.Module):
    def __init__(self, constant=False):
        super().__init__()
        self.register_buffer("centre", torch.zeros(64))
        self.register_buffer("scale", torch.ones(3) if constant else None)
        self.layers = nn.Sequential(nn.Linear(64, 4), nn.BatchNorm1d(4), nn.Linear(4, 10))

    def forward(self, x):
        x = x.flatten(1)
        if self.training:
            self.centre.lerp_(x.mean(0), 0.1)
        return self.layers(x - self.centre)


def interrupt(run, folder, step=5):
    """Leave a folder whose newest checkpoint is of the even step before `step`."""
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=folder, checkpoint_every=2, observers=[Stop(step)])


def start_from(run, folder, **settings):
    return run.with_settings(pretraining={"name": "saved", "path": str(folder)}, **settings)


@pytest.mark.parametrize(
    ("settings", "then"),
    [
        (NORMED, {}),
        (NORMED, {"starts": "own"}),
        (NORMED | {"running_statistics": "first", "attack": {"name": "sign_flip", "attackers": [0]}}, {}),
        (NORMED | {"local_parameters": ["norm1.*"]}, {}),
        ({"algorithm": "push_sum", "topology": "directed_ring"}, {}),
        ({"model": Centring}, {}),
    ],
    ids=["batch norm", "own", "attacked", "local", "push-sum", "buffers"],
)
def test_a_checkpoint_gives_the_start_of_a_run_that_finished_there(settings, then, tmp_path):
    run = dsgd.Run(**BASE, **settings, steps=8)
    interrupt(run, tmp_path / "interrupted")
    dsgd.train(run, steps=4, out=tmp_path / "finished")
    found, expected = (
        dsgd.train(start_from(run, tmp_path / name, steps=1, **then)) for name in ("interrupted", "finished")
    )
    torch.testing.assert_close(found.params, expected.params)


def test_buffers_that_cannot_be_named_are_refused(tmp_path):
    run = dsgd.Run(**BASE, model=Centring(constant=True), steps=8)
    interrupt(run, tmp_path)
    with pytest.raises(dsgd.UserError, match=r"pretraining: got .* unnamed buffers.* a finished run"):
        dsgd.train(start_from(run, tmp_path))


def test_a_damaged_checkpoint_is_passed_over(tmp_path):
    interrupt(dsgd.Run(**BASE, steps=8), tmp_path)
    (tmp_path / "checkpoints/ckpt-000004/replicas.safetensors").write_bytes(b"")
    with pytest.warns(UserWarning, match="ckpt-000004.* passed over"):
        assert Path(Saved(str(tmp_path)).path).parent.name == "ckpt-000002"


@pytest.mark.parametrize("by", ["python", "command", "python without the source"])
def test_a_warm_start_resumes_after_its_source_has_deleted_the_checkpoint(by, dsgd_command, tmp_path, monkeypatch):
    monkeypatch.setattr(inputs, "MOST_BYTES", 4000)  # less than the tensors have
    source, out = tmp_path / "source", tmp_path / "new"
    run = dsgd.Run(**BASE, **NORMED, steps=14, attack={"name": "sign_flip", "attackers": [0]})
    interrupt(run, source)
    expected = dsgd.train(start_from(run, source, steps=4))
    interrupt(start_from(run, source, steps=4), out, step=1)  # before its first checkpoint
    dsgd.train(run, out=source, resume=True, checkpoint_every=2)
    assert not (source / "checkpoints/ckpt-000004").exists()

    if by == "python without the source":
        shutil.rmtree(source)
    if by == "command":
        assert dsgd_command("resume", str(out))[0] == 0
    else:
        dsgd.train(start_from(run, source, steps=4), out=out, resume=True)
    torch.testing.assert_close(dsgd.load(out).params, expected.params, rtol=0, atol=0)


def test_a_sweep_trains_again_from_other_weights_under_the_same_name(tmp_path):
    run, losses = dsgd.Run(**BASE, steps=8), []
    for seed in (0, 1):
        shutil.rmtree(tmp_path / "source", ignore_errors=True)
        interrupt(run.with_settings(seed=seed), tmp_path / "source")
        results = dsgd.sweep([start_from(run, tmp_path / "source", steps=1)], out=tmp_path / "sweep")
        losses += [rows[0]["test_loss_mean_model"] for rows in results.values()]
    assert losses[0] != losses[1]


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize(
    "name", [*(f"0.{minor}.0/folders/interrupted" for minor in range(1, 8)), "0.3.0/folders/interrupted_attacked"]
)
def test_the_checkpoints_of_every_release_give_their_averaged_model(name, tmp_path):
    from dsgd.recording.checkpoints import latest
    from dsgd.stepping import modifiers
    from dsgd.storage.run_folder import read_config

    folder = shutil.copytree(RELEASED / name, tmp_path / "old")
    config = read_config(folder)
    old = dsgd.Run(**{key: config[key] for key in ("task", "model", "topology", "attack", "seed") if key in config})
    params = latest(folder).world.ensemble.params
    honest = [j for j in range(old.n) if j not in modifiers.excluded(old)]
    module = Saved(str(folder)).start(old.model, old.task.data.load(), 0)
    for key, leaf in params.items():
        torch.testing.assert_close(module.get_parameter(key).detach(), leaf[honest].mean(0).float())
