"""Models and data as users write them, in plain PyTorch."""

from __future__ import annotations

import torch
from torch import Tensor, nn
from torch.nn.functional import relu
from torch.utils.data import TensorDataset


def lenet() -> nn.Module:
    return nn.Sequential(
        nn.Conv2d(1, 6, 5, padding=2),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Conv2d(6, 16, 5),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Flatten(),
        nn.Linear(400, 120),
        nn.ReLU(),
        nn.Linear(120, 84),
        nn.ReLU(),
        nn.Linear(84, 10),
    )


def readme_cnn() -> nn.Module:
    return nn.Sequential(nn.Conv2d(1, 8, 3), nn.ReLU(), nn.Flatten(), nn.Linear(288, 10))


def digits_mlp() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 10))


class Mlp(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.first = nn.Linear(784, 200)
        self.second = nn.Linear(200, 200)
        self.head = nn.Linear(200, 10)

    def forward(self, images: Tensor) -> Tensor:
        hidden = relu(self.first(images.flatten(1)))
        return self.head(relu(self.second(hidden)))


class Lstm(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.embedding = nn.Embedding(65, 8)
        self.lstm = nn.LSTM(8, 64, 2, batch_first=True)
        self.head = nn.Linear(64, 65)

    def forward(self, tokens: Tensor) -> Tensor:
        states, _ = self.lstm(self.embedding(tokens))
        return self.head(states[:, -1])


class Vit(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.patches = nn.Conv2d(1, 48, 7, 7)
        self.positions = nn.Parameter(torch.zeros(1, 16, 48))
        self.encoder = nn.TransformerEncoder(nn.TransformerEncoderLayer(48, 4, 96, 0.1, batch_first=True), 2)
        self.head = nn.Linear(48, 10)

    def forward(self, images: Tensor) -> Tensor:
        patches = self.patches(images).flatten(2).transpose(1, 2)
        return self.head(self.encoder(patches + self.positions).mean(1))


class BagOfWords(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.embedding = nn.Embedding(20_000, 32)
        self.head = nn.Linear(32, 4)

    def forward(self, tokens: Tensor) -> Tensor:
        return self.head(self.embedding(tokens).mean(1))


def random_texts(vocabulary: int, classes: int) -> tuple[TensorDataset, TensorDataset]:
    """Return 20,000 training and 2,000 test texts of 32 tokens. The last token decides the class."""
    generator = torch.Generator().manual_seed(0)
    train, test = torch.randint(vocabulary, (22_000, 32), generator=generator).split(20_000)
    return TensorDataset(train, train[:, -1] % classes), TensorDataset(test, test[:, -1] % classes)
