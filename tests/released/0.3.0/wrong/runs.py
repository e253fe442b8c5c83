"""A run in whose file of absent nodes 0.3.0 read step 5.000 as 5. It wrote the folders by `python runs.py`."""

import json
from contextlib import suppress
from pathlib import Path

import torch

import dsgd

SMALL = {"batch_size": 4, "steps": 15, "measure_every": 5}
INPUTS = torch.eye(2)


def runs():
    task, links = {"name": "table", "file": "rows.csv"}, {"name": "table", "absent_in": "away.csv"}
    return {"links": dsgd.Run(task=task, model="linear", n=3, links=links, **SMALL)}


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
