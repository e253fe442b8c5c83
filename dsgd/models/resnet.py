"""Residual networks (ResNet-8, -18, -20) for small images, with GroupNorm, BatchNorm or EvoNorm-S0.

Only with BatchNorm the examples of a mini-batch affect each other. Source: He et al. 2016, arXiv:1512.03385,
with projection shortcuts (option B); GroupNorm after Wu and He 2018, arXiv:1803.08494. The stem is a 3 x 3
convolution without pooling, as is usual for CIFAR-10; `imagenet_resnet` builds its networks from the same blocks.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.batch_norm import batch_norm
from dsgd.errors import InputError, bad_value
from dsgd.models.activations import ACTIVATIONS, check_activation
from dsgd.models.evo_norm import evo_norm_class
from dsgd.models.hub import is_hub_name
from dsgd.models.shapes import check_image, check_norm
from dsgd.models.weights import load_leaves, read_state_dict

if TYPE_CHECKING:
    from torch import Tensor, nn


NORMS = ("group", "batch", "evo")
EVO_GROUPS = 32
FOR_IMAGENET = "use the model imagenet_resnet"
EXPANSION = 4  # the output of a bottleneck block has so many times its inner channels


@dataclass(frozen=True)
class ResNet8:
    """ResNet-8 for small images: three stages of one block, 78,042 parameters on CIFAR-10.

    - `activation`: tanh, gelu, softplus or relu
    - `groups`: the number of groups of group normalisation
    - `norm`: group, batch or evo
    """

    activation: str = "relu"
    groups: int = 8
    norm: str = "group"

    def __post_init__(self) -> None:
        check_activation(self.activation)
        check_norm(self.norm, NORMS)
        _check_groups(self.groups, 16)

    @property
    def least_batch_size(self) -> int:
        """Return 2 with batch normalisation, which needs the spread of a mini-batch, else 1."""
        return 2 if self.norm == "batch" else 1

    @property
    def smooth(self) -> bool:
        return ACTIVATIONS[self.activation].smooth

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module from images (batch, *shape) to logits (batch, classes)."""
        check_image(shape, "resnet8")
        return residual_network(shape[0], classes, (16, 32, 64), (1, 1, 1), _layers_of(self))


@dataclass(frozen=True)
class ResNet18:
    """ResNet-18 for small images: four stages of two blocks, 11,173,962 parameters on CIFAR-10.

    - `activation`: tanh, gelu, softplus or relu
    - `groups`: the number of groups of group normalisation
    - `weights`: the path of a safetensors state dict with the initial weights, in torchvision's names for ResNet-18;
      ImageNet's weights have another stem, and need the model imagenet_resnet
    - `norm`: group, batch or evo
    """

    activation: str = "relu"
    groups: int = 32
    weights: str | None = None
    norm: str = "group"

    def __post_init__(self) -> None:
        check_activation(self.activation)
        check_norm(self.norm, NORMS)
        _check_groups(self.groups, 64)
        if str(self.weights).startswith("timm/resnet") and is_hub_name(str(self.weights)):
            raise bad_value("weights", self.weights, f"a file; for a name on Hugging Face, {FOR_IMAGENET}")

    @property
    def least_batch_size(self) -> int:
        """Return 2 with batch normalisation, which needs the spread of a mini-batch, else 1."""
        return 2 if self.norm == "batch" else 1

    @property
    def smooth(self) -> bool:
        return ACTIVATIONS[self.activation].smooth

    def files(self) -> tuple[Path, ...]:
        """Return the file with the initial weights, if any."""
        return () if self.weights is None else (Path(self.weights),)

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module from images (batch, *shape) to logits (batch, classes).

        Raise errors as `read_state_dict` and `load_leaves` do.
        """
        check_image(shape, "resnet18")
        model = residual_network(shape[0], classes, (64, 128, 256, 512), (2, 2, 2, 2), _layers_of(self))
        if self.weights is not None:
            path = Path(self.weights)
            state = read_state_dict(path)
            if "conv1.weight" in state and state["conv1.weight"].shape[2:] == (7, 7):
                raise InputError(f"{path}: got weights with ImageNet's 7 x 7 stem; expected 3 x 3, or {FOR_IMAGENET}")
            load_leaves(model, state, path)
        return model


@dataclass(frozen=True)
class ResNet20:
    """ResNet-20 for small images: three stages of three blocks, 272,474 parameters on CIFAR-10, He's initial weights.

    - `norm`: batch; group; evo, with GroupNorm before the sums; or evo_batch, the ResNet-EvoNorm-20 in the code of Lin
      et al. 2021, whose norms before the sums take the statistics of the mini-batch, also in an evaluation
    - `groups`: the number of groups of group normalisation
    - `activation`: tanh, gelu, softplus or relu
    """

    norm: str = "batch"
    groups: int = 2
    activation: str = "relu"

    def __post_init__(self) -> None:
        check_activation(self.activation)
        check_norm(self.norm, (*NORMS, "evo_batch"))
        _check_groups(self.groups, 16)

    @property
    def least_batch_size(self) -> int:
        """Return 2 with running statistics, which need the spread of a mini-batch, else 1."""
        return 2 if self.norm == "batch" else 1

    @property
    def smooth(self) -> bool:
        return ACTIVATIONS[self.activation].smooth

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module from images (batch, *shape) to logits (batch, classes)."""
        from torch import nn

        check_image(shape, "resnet20")
        model = residual_network(shape[0], classes, (16, 32, 64), (3, 3, 3), _layers_of(self))
        for layer in model.modules():
            if isinstance(layer, nn.Conv2d):
                nn.init.kaiming_normal_(layer.weight, mode="fan_out")
        return model


def _check_groups(groups: int, narrowest: int) -> None:
    if groups < 1 or narrowest % groups:
        raise bad_value("groups", groups, f"a divisor of {narrowest}, the narrowest layer's channels")


@dataclass(frozen=True)
class Layers:
    """The layers between convolutions. EvoNorm replaces a norm together with the activation that follows it."""

    activation_name: str
    norm_name: str
    groups: int = 1
    bottlenecks: bool = False

    def activation(self) -> nn.Module:
        return ACTIVATIONS[self.activation_name]()

    def norm(self, channels: int) -> nn.Module:
        """Return the norm before a sum."""
        from torch import nn

        if self.norm_name == "evo_batch":
            return nn.BatchNorm2d(channels, track_running_stats=False)
        return batch_norm(channels) if self.norm_name == "batch" else nn.GroupNorm(self.groups, channels)

    def activated(self, channels: int) -> tuple[nn.Module, nn.Module]:
        """Return a norm and the activation behind it."""
        from torch import nn

        if self.norm_name in ("evo", "evo_batch"):
            return evo_norm_class()(channels, EVO_GROUPS, simplified=self.norm_name == "evo_batch"), nn.Identity()
        return self.norm(channels), self.activation()


def _layers_of(model: ResNet8 | ResNet18 | ResNet20) -> Layers:
    return Layers(model.activation, model.norm, model.groups)


@dataclass(frozen=True)
class Stem:
    """The first convolution, and the 3 x 3 max-pooling of the same stride that may follow it."""

    kernel: int = 3
    stride: int = 1
    pools: bool = False


SMALL_STEM = Stem()


def residual_network(
    into: int, classes: int, widths: tuple[int, ...], blocks: tuple[int, ...], between: Layers, stem: Stem = SMALL_STEM
) -> nn.Sequential:
    """Build a network for images of `into` channels. Each stage has one of the `widths`, and a number of `blocks`."""
    from torch import nn

    norm, activation = between.activated(widths[0])
    # The names are torchvision's, so that a state dict made there with the same norm and stem fits.
    layers: OrderedDict[str, nn.Module] = OrderedDict(
        conv1=nn.Conv2d(into, widths[0], stem.kernel, stem.stride, padding=stem.kernel // 2, bias=False),
        bn1=norm,
        act=activation,
    )
    if stem.pools:
        layers["maxpool"] = nn.MaxPool2d(3, stem.stride, padding=1)
    before = widths[0]
    for stage, (width, count) in enumerate(zip(widths, blocks, strict=True), start=1):
        out = EXPANSION * width if between.bottlenecks else width
        layers[f"layer{stage}"] = _stage(before, out, 1 if stage == 1 else 2, count, between)
        before = out
    layers.update(avgpool=nn.AdaptiveAvgPool2d(1), flatten=nn.Flatten(), fc=nn.Linear(before, classes))
    return nn.Sequential(layers)


def _stage(into: int, out: int, stride: int, blocks: int, between: Layers) -> nn.Module:
    """Return blocks of `out` channels; the first one divides height and width by `stride`."""
    from torch import nn

    block = _bottleneck_class() if between.bottlenecks else _block_class()
    first = block(into, out, stride, between)
    return nn.Sequential(first, *(block(out, out, 1, between) for _ in range(blocks - 1)))


def _shortcut(into: int, out: int, stride: int, between: Layers) -> nn.Module:
    """Return the identity, or a 1 x 1 convolution if the shape changes."""
    from torch import nn

    if stride == 1 and into == out:
        return nn.Sequential()
    return nn.Sequential(nn.Conv2d(into, out, 1, stride, bias=False), between.norm(out))


@cache
def _block_class() -> type[nn.Module]:
    """Return the class of a residual block. A function creates it, because naming the model must not import torch."""
    from torch import nn

    class Block(nn.Module):
        """act(norm(conv(act(norm(conv(x))))) + shortcut(x)), with a 1 x 1 convolution if the shape changes."""

        def __init__(self, into: int, out: int, stride: int, between: Layers) -> None:
            super().__init__()
            self.conv1 = nn.Conv2d(into, out, 3, stride, padding=1, bias=False)
            self.bn1, self.act1 = between.activated(out)
            self.conv2 = nn.Conv2d(out, out, 3, padding=1, bias=False)
            self.bn2 = between.norm(out)
            self.act = between.activation()
            self.downsample = _shortcut(into, out, stride, between)

        def forward(self, x: Tensor) -> Tensor:
            hidden = self.act1(self.bn1(self.conv1(x)))
            output: Tensor = self.act(self.bn2(self.conv2(hidden)) + self.downsample(x))
            return output

    return Block


@cache
def _bottleneck_class() -> type[nn.Module]:
    """Return the class of the blocks from ResNet-50 on."""
    from torch import nn

    class Bottleneck(nn.Module):
        """A residual block whose 3 x 3 convolution has fewer channels, between two of 1 x 1."""

        def __init__(self, into: int, out: int, stride: int, between: Layers) -> None:
            super().__init__()
            width = out // EXPANSION
            self.conv1 = nn.Conv2d(into, width, 1, bias=False)
            self.bn1, self.act1 = between.activated(width)
            self.conv2 = nn.Conv2d(width, width, 3, stride, padding=1, bias=False)
            self.bn2, self.act2 = between.activated(width)
            self.conv3 = nn.Conv2d(width, out, 1, bias=False)
            self.bn3 = between.norm(out)
            self.act = between.activation()
            self.downsample = _shortcut(into, out, stride, between)

        def forward(self, x: Tensor) -> Tensor:
            hidden = self.act1(self.bn1(self.conv1(x)))
            hidden = self.act2(self.bn2(self.conv2(hidden)))
            output: Tensor = self.act(self.bn3(self.conv3(hidden)) + self.downsample(x))
            return output

    return Bottleneck
