"""A run whose clients 0.5.0 placed by position, not by name. It wrote the folders here by `python runs.py`."""

import json
from contextlib import suppress
from pathlib import Path

import torch

import dsgd

SMALL = {"batch_size": 4, "steps": 15, "measure_every": 5, "dtype": "float64"}
INPUTS = torch.eye(2, dtype=torch.float64)


def runs():
    task = {"name": "table", "file": "rows.csv", "partition": {"name": "index_lists", "file": "clients.json"}}
    return {"clients": dsgd.Run(task=task, model="linear", topology="cities.csv", **SMALL)}


class Interrupt:
    def stepped(self, step):
        if step == 13:
            raise KeyboardInterrupt


def write_runs():
    """Write a finished and an interrupted folder of each run, and the outputs of its model for `INPUTS`."""
    outputs = {}
    for name, run in runs().items():
        result = dsgd.train(run, out=name)
        outputs[name] = result.model()(INPUTS).tolist()
        with suppress(KeyboardInterrupt):
            dsgd.train(run, out=f"interrupted_{name}", checkpoint_every=12, observers=[Interrupt()])
    Path("outputs.json").write_text(json.dumps(outputs))


if __name__ == "__main__":
    write_runs()
