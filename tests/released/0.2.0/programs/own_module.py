"""docs/python.md: a torch module with batch normalisation and dropout."""

from torch import nn

import dsgd


def net(shape, classes):
    hidden = nn.Linear(64, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Dropout(0.1)
    return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(8, classes))


SMALL = dict(n=4, steps=5, batch_size=8, dtype="float64")
for statistics in ("mix", "local", "recalibrate"):
    result = dsgd.train(model=net, running_statistics=statistics, **SMALL)
    variances = (float(model[2].running_var.sum()) for model in (result.model(), result.model(replica=3)))
    print(statistics, f"{result.history[-1]['test_loss_mean_model']:.6f}", *(f"{one:.6f}" for one in variances))
print(f"{dsgd.train(model=result.model(), **SMALL).history[-1]['test_loss_mean_model']:.6f}")
