"""Small modules of the kind that papers on decentralized learning train, written as a user would write them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from torch import Tensor, nn

CLASSES = 10


def digits() -> nn.Module:
    """Build two convolutions for 8 x 8 pixels."""
    first = nn.Conv2d(1, 8, 3, padding=1), nn.Tanh()
    second = nn.Conv2d(8, 8, 3, stride=2), nn.Tanh()
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(72, CLASSES))


def tiny() -> nn.Module:
    """Build two strided convolutions of 4 and 8 channels."""
    first = nn.Conv2d(1, 4, 3, stride=2, padding=1), nn.ReLU()
    second = nn.Conv2d(4, 8, 3, stride=2, padding=1), nn.ReLU(), nn.MaxPool2d(2)
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(72, CLASSES))


def lenet() -> nn.Module:
    """Build LeNet-5 (LeCun et al. 1998) with ReLU and max-pooling."""
    first = nn.Conv2d(1, 6, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2)
    second = nn.Conv2d(6, 16, 5), nn.ReLU(), nn.MaxPool2d(2)
    head = nn.Linear(400, 120), nn.ReLU(), nn.Linear(120, 84), nn.ReLU(), nn.Linear(84, CLASSES)
    return nn.Sequential(*first, *second, nn.Flatten(), *head)


def bn16() -> nn.Module:
    """Build two convolutions of 16 and 32 channels with batch normalization."""
    layers: list[nn.Module] = []
    for before, after in ((1, 16), (16, 32)):
        layers += [nn.Conv2d(before, after, 3, padding=1), nn.BatchNorm2d(after), nn.ReLU(), nn.MaxPool2d(2)]
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(1568, CLASSES))


def gn_lenet() -> nn.Module:
    """Build GN-LeNet (Hsieh et al. 2020, arXiv 1910.00189)."""
    layers: list[nn.Module] = []
    for before, after in ((3, 32), (32, 32), (32, 64)):
        layers += [nn.Conv2d(before, after, 5, padding=2), nn.GroupNorm(2, after), nn.ReLU(), nn.MaxPool2d(3, 2)]
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(576, CLASSES))


def _normalized(before: int, after: int, size: int, stride: int = 1) -> nn.Module:
    return nn.Sequential(nn.Conv2d(before, after, size, stride, size // 2, bias=False), nn.BatchNorm2d(after))


class Residual(nn.Module):
    """A basic block (He et al. 2016, arXiv 1512.03385)."""

    def __init__(self, before: int, after: int, stride: int) -> None:
        super().__init__()
        self.first = _normalized(before, after, 3, stride)
        self.second = _normalized(after, after, 3)
        self.shortcut = _normalized(before, after, 1, stride) if stride > 1 else nn.Identity()

    def forward(self, x: Tensor) -> Tensor:
        return (self.second(self.first(x).relu()) + self.shortcut(x)).relu()


def bn_resnet8() -> nn.Module:
    """Build ResNet-8 with batch normalization."""
    blocks = Residual(16, 16, 1), Residual(16, 32, 2), Residual(32, 64, 2)
    head = nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(64, CLASSES)
    return nn.Sequential(_normalized(3, 16, 3), nn.ReLU(), *blocks, *head)


class Encoder(nn.Module):
    """Two transformer layers of width 32 with dropout, on 16 patches."""

    def __init__(self) -> None:
        super().__init__()
        self.embedding = nn.Linear(49, 32)
        self.layers = nn.Sequential(*(nn.TransformerEncoderLayer(32, 4, 64, batch_first=True) for _ in range(2)))
        self.head = nn.Linear(32, CLASSES)

    def forward(self, x: Tensor) -> Tensor:
        return self.head(self.layers(self.embedding(x)).mean(dim=1))


class Lstm(nn.Module):
    """An LSTM that reads an image row by row."""

    def __init__(self, width: int = 32) -> None:
        super().__init__()
        self.layer = nn.LSTM(28, width, batch_first=True)
        self.head = nn.Linear(width, CLASSES)

    def forward(self, x: Tensor) -> Tensor:
        return self.head(self.layer(x)[0][:, -1])


def mlp(dropout: bool = False, batch_norm: bool = False) -> nn.Module:
    """Build an MLP 784-64-10."""
    layers = nn.Sequential(nn.Linear(784, 64))
    if batch_norm:
        layers.append(nn.BatchNorm1d(64))
    layers.append(nn.ReLU())
    if dropout:
        layers.append(nn.Dropout())
    return layers.append(nn.Linear(64, CLASSES))


# Each with the shape of its inputs
MODULES: dict[str, tuple[Callable[[], nn.Module], tuple[int, ...]]] = {
    "digits": (digits, (1, 8, 8)),
    "tiny": (tiny, (1, 28, 28)),
    "lenet": (lenet, (1, 28, 28)),
    "bn16": (bn16, (1, 28, 28)),
    "gn_lenet": (gn_lenet, (3, 32, 32)),
    "bn_resnet8": (bn_resnet8, (3, 32, 32)),
    "encoder": (Encoder, (16, 49)),
    "lstm": (Lstm, (28, 28)),
    "mlp64": (mlp, (784,)),
    "mlp64_dropout": (partial(mlp, dropout=True), (784,)),
    "mlp64_batch_norm": (partial(mlp, batch_norm=True), (784,)),
}
