"""A plain function of the averaged model's torch module as a metric."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.rng import stream_key
from dsgd.metrics.metric import Snapshot, Values


@dataclass(frozen=True)
class ModuleFunction:
    """A function from a module to a dict of columns, or to the value of the column `of`. `dsgd.Run` creates it."""

    of: str
    sha256: str
    function: Callable[[Any], Any] = field(repr=False, compare=False)

    every = None
    apart = ("of", "sha256")
    by_workers = True  # they average together, so that none has to hold all replicas

    def __call__(self, snapshot: Snapshot) -> Values:
        import torch

        judged = snapshot.judged()
        if snapshot.peers.rank:
            return {}
        # With a new module and seeded generators the function cannot change the training, and repeats after a resume.
        row = judged.mean.matrix[0]
        module = judged.network.module_at(row, snapshot.train.x[:2])
        with drawing(stream_key(snapshot.seed, "metric", snapshot.step), row.device), torch.enable_grad():
            found = self.function(module)
        columns = found if isinstance(found, Mapping) else {self.of: found}
        return {name: value.tolist() if hasattr(value, "tolist") else value for name, value in columns.items()}
