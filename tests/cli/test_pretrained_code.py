"""`--model` takes a function that cannot run on the meta device, as Hugging Face's `from_pretrained` cannot."""

from pathlib import Path

import pytest

CODE = """
from torch import nn

def net():
    layer = nn.Linear(64, 10)
    layer.weight.data /= {norm}
    return nn.Sequential(nn.Flatten(), layer)
"""


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
@pytest.mark.parametrize("norm", ["layer.weight.norm().item()", "float(layer.weight.detach().numpy().max())"])
def test_a_model_that_needs_real_weights_trains(dsgd_command, norm):
    Path("mine.py").write_text(CODE.format(norm=norm))
    status, _, err = dsgd_command("run", "task=digits", "n=3", "steps=1", "--model", "mine.py:net")
    assert status == 0, err
