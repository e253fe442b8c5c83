"""docs/python.md, with fewer steps."""

import dsgd
from torch import nn


def net(shape, classes):
    hidden = nn.Linear(64, 32), nn.BatchNorm1d(32), nn.ReLU(), nn.Dropout(0.1)
    return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(32, classes))


result = dsgd.train(model=net, n=4, steps=10, batch_size=8)
more = dsgd.train(model=result.model(), n=4, steps=10, batch_size=8)  # trains on
print(f"{result.history[-1]['train_loss_mean_model']:.6f}")
