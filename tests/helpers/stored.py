"""Runs with every kind of state, trained on workers that stay, and interrupted."""

from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

from dsgd.backends.supervisor import supervise
from tests.helpers.fleets import patient_terms

RICH = {
    "optimizer": {"name": "sgd", "momentum": 0.9},
    "twins": ["centralized", "average_direction_sam", "spectral_sam"],
    "metrics": ["consensus", "accuracy"],
    "keep_best": "train_loss_mean_model",
    "measure_every": 5,
    "snapshot_every": 10,
}


def on_workers(fleet, count):
    """Return a backend that trains on so many of a fleet's workers."""
    return SimpleNamespace(train=partial(supervise, fleet, patient_terms(count)))


@dataclass
class Stop:
    """A callback that ends the driver's work at an evaluation, without a further checkpoint."""

    step: int

    def measured(self, row):
        if row["step"] == self.step:
            raise KeyboardInterrupt
