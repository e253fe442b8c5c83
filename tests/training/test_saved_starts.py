"""Runs start from the weights of a finished run, or of a state dict."""

import pytest
import torch
from safetensors.torch import save_file

import dsgd
from dsgd.gossip import Local
from dsgd.learning_task.pretraining import Saved
from dsgd.models import ResNet8
from dsgd.training.gathering import gather_parameters
from dsgd.training.simulation import Simulation

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def finished(small, tmp_path_factory):
    folder = tmp_path_factory.mktemp("saved") / "run"
    run = small(model=ResNet8(norm="batch"), batch_size=8, steps=4, dtype="float32", snapshot_every=2)
    return run, dsgd.train(run, out=folder), str(folder)


def started(run):
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    return gather_parameters(simulation, simulation.start().ensemble)


@pytest.mark.parametrize("starts", ["same", "own"])
def test_replicas_start_from_the_mean_or_from_their_own(small, finished, starts):
    run, result, folder = finished
    found = started(small(model=run.model, batch_size=8, dtype="float32", starts=starts, pretraining=Saved(folder)))
    for name, leaf in result.params.items():
        if starts == "same":
            torch.testing.assert_close(found[name], leaf.mean(dim=0).expand_as(leaf))
        else:
            assert torch.equal(found[name], leaf)


def test_a_snapshot_and_a_file_may_be_named(small, finished, tmp_path):
    run, result, folder = finished
    settings = {"model": run.model, "batch_size": 8, "dtype": "float32"}
    of_snapshot = started(small(**settings, pretraining={"name": "saved", "path": folder, "step": 4}))
    save_file(result.model().state_dict(), tmp_path / "mean.safetensors")
    of_file = started(small(**settings, pretraining=Saved(str(tmp_path / "mean.safetensors"))))
    torch.testing.assert_close(of_snapshot, of_file)


@pytest.mark.parametrize(
    ("knobs", "said"),
    [({"step": 3}, "step-000003"), ({"path": "nowhere"}, "nowhere"), ({"path": "nowhere", "step": 1}, "path: ")],
)
def test_what_is_missing_is_named(small, finished, knobs, said):
    with pytest.raises((ValueError, FileNotFoundError), match=said):
        started(small(model=finished[0].model, batch_size=8, pretraining=Saved(**{"path": finished[2], **knobs})))


def test_other_models_and_too_few_replicas_are_refused(small, finished):
    with pytest.raises(ValueError, match="weights of another model"):
        started(small(pretraining=Saved(finished[2])))
    with pytest.raises(ValueError, match=r"got .* with 4 replicas"):
        started(small(n=5, model=finished[0].model, batch_size=8, starts="own", pretraining=Saved(finished[2])))
