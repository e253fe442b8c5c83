"""The published ImageNet weights, by their names on Hugging Face. `make track-check` installs the package."""

import pytest
import torch
from safetensors.torch import load_file

from dsgd.models import ImagenetResNet
from tests.helpers.torch_resnet import logits

pytest.importorskip("huggingface_hub")
pytestmark = pytest.mark.slow

# The first logits of the models of timm 1.0.32 in evaluation mode, for `image()`
PUBLISHED = {
    "timm/resnet18.a1_in1k": [-6.4677, -6.2399, -6.5456, -6.3565],
    "timm/resnet50.a1_in1k": [-10.4814, -6.6716, -5.729, -7.2465],
}


def image():
    return torch.linspace(0, 900, 3 * 64 * 64, dtype=torch.float64).sin().float().view(1, 3, 64, 64)


@pytest.mark.parametrize("name", PUBLISHED)
def test_the_outputs_are_those_of_the_published_model(name):
    model = ImagenetResNet(name, new_head=False)
    with torch.no_grad():
        found = model.build((3, 64, 64), 1000).eval()(image())
    torch.testing.assert_close(found[0, :4], torch.tensor(PUBLISHED[name]), rtol=0, atol=1e-3)
    torch.testing.assert_close(found, logits(load_file(*model.downloaded_files()), image()), rtol=1e-4, atol=1e-4)
