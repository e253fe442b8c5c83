"""Two modules for the digits, as a user would write them. The doctor loads this file as `--model` does.

Each has an odd number of parameters, so the rows of four replicas begin at all four offsets within 16 bytes.
"""

import torch
from torch import Tensor, nn


class ResNet(nn.Module):
    """A stem and a residual block with batch norm."""

    def __init__(self, width: int = 16) -> None:
        super().__init__()
        self.temperature = nn.Parameter(torch.ones(1))
        self.stem = _normalized(3, width)
        self.block = nn.Sequential(_normalized(width, width), nn.ReLU(), _normalized(width, width))
        self.head = nn.Linear(width, 10)

    def forward(self, x: Tensor) -> Tensor:
        x = self.stem(torch.cat([x] * 3, dim=1)).relu()
        x = nn.functional.max_pool2d(x, 2)
        x = (x + self.block(x)).relu()
        return self.head(x.mean(dim=(2, 3))) / self.temperature


def _normalized(before: int, after: int) -> nn.Module:
    return nn.Sequential(nn.Conv2d(before, after, 3, padding=1, bias=False), nn.BatchNorm2d(after))


class MaskedEncoder(nn.Module):
    """An encoder layer over an image's rows. The padding mask leads its evaluation to torch's fused kernel."""

    def __init__(self) -> None:
        super().__init__()
        self.temperature = nn.Parameter(torch.ones(1))
        self.embed = nn.Linear(8, 16)
        self.layer = nn.TransformerEncoderLayer(16, 2, 32, dropout=0.0, batch_first=True)
        self.head = nn.Linear(16, 10)

    def forward(self, x: Tensor) -> Tensor:
        padding = (torch.arange(8, device=x.device) >= 6).repeat(len(x), 1)
        tokens = self.layer(self.embed(x.flatten(1, 2)), src_key_padding_mask=padding)
        return self.head(tokens[:, :6].mean(dim=1)) / self.temperature
