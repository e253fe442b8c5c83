"""Small recurrent modules for the digits, and every metric at a size that they take in a moment."""

from dataclasses import fields

from torch import nn

from dsgd.metrics import METRICS

SMALL = {
    "examples": 3,
    "probe_size": 3,
    "probes": 2,
    "samples": 2,
    "directions": 1,
    "pairs": 8,
    "products": 3,
    "draws": 3,
}
OWN = {
    "smoothing": {"points": 2},
    "landscape": {"points": 3},
    "uncertainty": {"scales": (1.0,)},
    "equivalence": {"scales": (1.0, 0.5, 0.25)},
}
# Drift needs a model with prototypes, features one of two layers, optimum a linear one, and token_loss a text.
SMALL_METRICS = {
    name: kind(**{f.name: SMALL[f.name] for f in fields(kind) if f.name in SMALL} | OWN.get(name, {}))
    for name, kind in METRICS.items()
    if name not in ("drift", "features", "optimum", "token_loss")
}


class Reader(nn.Module):
    """Reads a picture as a sequence of its two halves."""

    def __init__(self, kind=nn.LSTM):
        super().__init__()
        self.cells, self.head = kind(32, 2, batch_first=True), nn.Linear(2, 10)

    def forward(self, x):
        return self.head(self.cells(x.reshape(-1, 2, 32))[0][:, -1])
