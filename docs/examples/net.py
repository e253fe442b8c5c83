"""A small CNN for the 8 x 8 digits, as a plain PyTorch file: dsgd run --model docs/examples/net.py:Net."""

from torch import Tensor, nn


class Net(nn.Module):
    """Two convolutions and a linear head."""

    def __init__(self) -> None:
        super().__init__()
        first = nn.Conv2d(1, 8, 3, padding=1), nn.BatchNorm2d(8), nn.ReLU(), nn.MaxPool2d(2)
        second = nn.Conv2d(8, 16, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2)
        self.layers = nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(16 * 2 * 2, 10))

    def forward(self, x: Tensor) -> Tensor:
        logits: Tensor = self.layers(x)
        return logits
