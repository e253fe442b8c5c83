"""A convolutional model is evaluated in small passes, unless its outputs depend on the size of a pass."""

import pytest
import torch
from torch import nn
from torch.utils.data import TensorDataset

import dsgd
from dsgd.ensemble.objective import Batch


@pytest.mark.slow
@pytest.mark.parametrize(("running_statistics", "largest_pass"), [(True, 256), (False, 600)])
def test_passes_are_small_and_give_the_loss_of_plain_pytorch(monkeypatch, running_statistics, largest_pass):
    torch.manual_seed(0)
    x, y = torch.randn(600, 1, 24, 24), torch.randint(3, (600,))
    norm = nn.BatchNorm2d(2, track_running_stats=running_statistics)
    model = nn.Sequential(nn.Conv2d(1, 2, 4, stride=4), norm, nn.Tanh(), nn.Flatten(), nn.Linear(72, 3))
    sizes, scores = [], Batch.scores

    def recorded(batch, params):
        sizes.append(batch.size)
        return scores(batch, params)

    monkeypatch.setattr(Batch, "scores", recorded)
    data = dsgd.data.from_torch(TensorDataset(x[:100], y[:100]), TensorDataset(x, y))
    result = dsgd.train(dsgd.Run(task=data, model=model, n=2, steps=2, dtype="float64"))

    assert max(sizes) == largest_pass
    wanted = nn.functional.cross_entropy(result.model().eval()(x.double()), y).item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(wanted, abs=1e-12)
