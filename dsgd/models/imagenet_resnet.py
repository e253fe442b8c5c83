"""The residual networks for ImageNet (ResNet-18 to ResNet-152), with pretrained weights and a new head.

Source: He et al. 2016, arXiv:1512.03385. Layers and their names are those of torchvision and timm, whose bottleneck
blocks have the stride in the 3 x 3 convolution.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.errors import InputError, KnobError, bad_value
from dsgd.models.hub import is_hub_name, weights_file
from dsgd.models.resnet import Layers, Stem, residual_network
from dsgd.models.shapes import check_image
from dsgd.models.weights import load_leaves, read_state_dict

if TYPE_CHECKING:
    from torch import Tensor, nn

WIDTHS = (64, 128, 256, 512)
BLOCKS = {18: (2, 2, 2, 2), 34: (3, 4, 6, 3), 50: (3, 4, 6, 3), 101: (3, 4, 23, 3), 152: (3, 8, 36, 3)}  # by depth
BOTTLENECKS_FROM = 50
# timm's variants, such as resnetblur50, have tensors of the same shapes and compute something else.
OF_TIMM = re.compile(r"timm/resnet(\d+)\..*")


@dataclass(frozen=True)
class ImagenetResNet:
    """An ImageNet ResNet with batch normalisation, for fine-tuning: pretrained weights, and a new head `fc`.

    It takes images of three channels and any size; the data set `resized` makes them.

    - `weights`: a name on Hugging Face, such as timm/resnet18.tv_in1k or NAME@REVISION, or the path of a safetensors
      state dict in torchvision's names; without them the weights are random
    - `depth`: 18, 34, 50, 101 or 152; by default that of the weights, else 18
    - `stem_stride`: the stride of the 7 x 7 convolution and of the max-pooling after it; 1 suits small images
    - `new_head`: draw the last layer anew, for the classes of the data; false keeps that of the weights
    """

    weights: str | None = None
    depth: int | None = None
    stem_stride: int = 2
    new_head: bool = True

    least_batch_size = 2
    smooth = False

    def __post_init__(self) -> None:
        if self.depth is not None and self.depth not in BLOCKS:
            raise bad_value("depth", self.depth, f"one of {', '.join(map(str, BLOCKS))}")
        if self.stem_stride not in (1, 2):
            raise bad_value("stem_stride", self.stem_stride, "1 or 2")
        if self.weights is None:
            return
        if not isinstance(self.weights, str):  # a configuration cannot hold a Path, which must not turn into a name
            path = str(self.weights)
            object.__setattr__(self, "weights", f"./{path}" if is_hub_name(path) else path)
        if is_hub_name(self.weights) and self.weights.startswith("timm/") and not OF_TIMM.fullmatch(self.weights):
            raise bad_value("weights", self.weights, "one of timm's plain ResNets, such as timm/resnet18.tv_in1k")

    def files(self) -> tuple[Path, ...]:
        """Return the file with the initial weights, if they are given by a path."""
        return (Path(self.weights),) if self.weights and not is_hub_name(self.weights) else ()

    def downloaded_files(self) -> tuple[Path, ...]:
        """Return that file if they are given by a name. This downloads it if need be."""
        return (weights_file(self.weights),) if self.weights and is_hub_name(self.weights) else ()

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module from images (batch, 3, height, width) to logits (batch, classes).

        Raises:
            FileNotFoundError: The file of the weights does not exist.
            ValueError: The weights belong to another network, or the data do not fit them.
        """
        check_image(shape, "imagenet_resnet")
        if self.weights is None:
            return self._random(self.depth or 18, shape[0], classes)
        if shape[0] != 3:
            wanted = "3 channels; for grey images, use the task resized with rgb=true"
            raise InputError(f"got imagenet_resnet with weights for images of shape {shape}; expected {wanted}")

        state = read_state_dict(weights_file(self.weights))
        state = {name: tensor for name, tensor in state.items() if not name.endswith(".num_batches_tracked")}
        depth = _depth_of(state, self.weights)
        if self.depth not in (None, depth):
            raise bad_value("depth", self.depth, f"{depth}, that of {self.weights}; or leave it out")
        model = self._random(depth, 3, classes)

        if self.new_head:
            state = {name: tensor for name, tensor in state.items() if not name.startswith("fc.")}
        elif "fc.bias" in state and len(state["fc.bias"]) != classes:
            got = f"false for a head of {len(state['fc.bias'])} classes"
            raise KnobError("new_head", f"got {got}; expected true, since the data have {classes}")
        # The body shares its layers with the model.
        load_leaves(model[:-1] if self.new_head else model, state, Path(self.weights))
        return model

    def _random(self, depth: int, channels: int, classes: int) -> nn.Sequential:
        from torch import nn

        stem = Stem(kernel=7, stride=self.stem_stride, pools=True)
        layers = Layers("relu", "batch", bottlenecks=depth >= BOTTLENECKS_FROM)
        model = residual_network(channels, classes, WIDTHS, BLOCKS[depth], layers, stem)
        if self.weights is None:
            for layer in model.modules():
                if isinstance(layer, nn.Conv2d):
                    nn.init.kaiming_normal_(layer.weight, mode="fan_out")
        return model


def _depth_of(state: Mapping[str, Tensor], weights: str) -> int:
    """Return the depth of the ResNet in a state dict. Raise InputError if it holds another network."""
    convolutions = sum(re.fullmatch(r"layer\d\.\d+\.conv\d\.weight", name) is not None for name in state)
    depth = convolutions + 2  # with the stem and the head
    if depth in BLOCKS and "bn1.running_mean" in state:
        return depth
    wanted = "a ResNet with batch normalisation, in the names of torchvision or timm: conv1.weight, bn1.running_mean"
    raise InputError(f"{weights}: got {len(state)} tensors, the first {min(state, default='none')}; expected {wanted}")
