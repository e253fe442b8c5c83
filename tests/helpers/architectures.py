"""Narrow versions of well-known architectures for 8 x 8 digits, each with an odd number of parameters."""

import torch
from torch import nn


def conv_norm(before, after, size, stride=1, groups=1):
    convolution = nn.Conv2d(before, after, size, stride, size // 2, groups=groups, bias=False)
    return nn.Sequential(convolution, nn.BatchNorm2d(after))


class Joined(nn.Module):
    def __init__(self, join, *branch, skip=None):
        super().__init__()
        self.join = join
        self.branch = nn.Sequential(*branch)
        self.skip = skip or nn.Identity()

    def forward(self, x):
        return self.join(self.skip(x), self.branch(x))


class Odd(nn.Module):
    """One number before all other parameters."""

    def __init__(self, *layers):
        super().__init__()
        self.scale = nn.Parameter(torch.ones(1))
        self.layers = nn.Sequential(*layers)

    def forward(self, x):
        return self.scale * self.layers(x)


def head(width):
    return nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(width, 10)


def resnet18():
    layers = [conv_norm(1, 4, 3), nn.ReLU()]
    for stride in (1, 1, 2, 1, 2, 1, 1, 1):
        skip = conv_norm(4, 4, 1, stride) if stride > 1 else None
        layers += [Joined(torch.add, conv_norm(4, 4, 3, stride), nn.ReLU(), conv_norm(4, 4, 3), skip=skip), nn.ReLU()]
    return Odd(*layers, *head(4))


def concatenate(old, new):
    return torch.cat([old, new], dim=1)


def densenet():
    def layer(width):
        bottleneck = nn.BatchNorm2d(width), nn.ReLU(), conv_norm(width, 8, 1), nn.ReLU()
        return Joined(concatenate, *bottleneck, nn.Conv2d(8, 4, 3, padding=1, bias=False))

    transition = nn.BatchNorm2d(12), nn.ReLU(), nn.Conv2d(12, 4, 1, bias=False), nn.AvgPool2d(2)
    return Odd(conv_norm(1, 4, 3), layer(4), layer(8), *transition, layer(4), nn.BatchNorm2d(8), *head(8))


def mobilenet_v3():
    gate = nn.AdaptiveAvgPool2d(1), nn.Conv2d(8, 2, 1), nn.ReLU(), nn.Conv2d(2, 8, 1), nn.Hardsigmoid()
    expanded = conv_norm(4, 8, 1), nn.Hardswish(), conv_norm(8, 8, 5, groups=8), nn.Hardswish()
    block = Joined(torch.add, *expanded, Joined(torch.mul, *gate), conv_norm(8, 4, 1))
    return Odd(conv_norm(1, 4, 3, 2), nn.Hardswish(), block, *head(4), nn.Dropout(0.2), nn.Linear(10, 10))


class Encoder(nn.Module):
    def __init__(self, masked):
        super().__init__()
        self.masked = masked
        self.patches = nn.Conv2d(1, 8, 4, 4)
        self.token = nn.Parameter(torch.zeros(1, 1, 8))
        self.positions = nn.Parameter(torch.randn(1, 5, 8))
        self.layer = nn.TransformerEncoderLayer(8, 2, 16, 0.0, "gelu", batch_first=True, norm_first=not masked)

    def forward(self, x):
        patches = self.patches(x).flatten(2).mT
        tokens = torch.cat([self.token.expand(len(x), -1, -1), patches], dim=1) + self.positions
        padding = (torch.arange(5, device=x.device) == 4).repeat(len(x), 1) if self.masked else None
        return self.layer(tokens, src_key_padding_mask=padding)[:, 0]


def vit():
    return Odd(Encoder(masked=False), nn.LayerNorm(8), nn.Linear(8, 10))


def masked_encoder():
    return Odd(Encoder(masked=True), nn.Linear(8, 10))


ARCHITECTURES = {build.__name__: build for build in (resnet18, densenet, mobilenet_v3, vit, masked_encoder)}
