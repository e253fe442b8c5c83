"""A file may have a tied tensor under any of its names."""

import pytest
from safetensors.torch import save_file
from torch import nn

from dsgd.data import Digits
from dsgd.learning_task.pretraining import Saved
from dsgd.models.own import from_torch


@from_torch
def tied(shape, classes, *, frozen: bool = False):
    module = nn.Sequential(nn.Linear(3, 3), nn.Linear(3, 3))
    module[1].weight = module[0].weight.requires_grad_(not frozen)
    return module


@pytest.mark.parametrize("frozen", [False, True])
@pytest.mark.parametrize("dropped", ["0.weight", "1.weight"])
def test_either_name_is_enough(tmp_path, dropped, frozen):
    file = str(tmp_path / "tied.safetensors")
    state = tied().build((3,), 3).state_dict()
    weight = state.pop(dropped)
    save_file(state, file)
    assert tied(frozen, weights=file).build((3,), 3)[0].weight.equal(weight)
    assert Saved(file).start(tied(frozen), Digits().load(), 0)[0].weight.equal(weight)
