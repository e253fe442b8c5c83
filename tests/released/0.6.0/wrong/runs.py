"""Runs to whose nodes 0.6.0 gave other examples. It wrote the folders here by `python runs.py`."""

import json
from contextlib import suppress
from pathlib import Path

import torch

import dsgd
from dsgd.data import IndexLists

SMALL = {"batch_size": 4, "steps": 15, "measure_every": 5, "dtype": "float64"}
INPUTS = torch.eye(2, dtype=torch.float64)


def runs():
    """One client is Qahira, not Cairo, so all went by position. The lists counted dsgd's training split."""
    sites = {"name": "table", "file": "sites.csv", "owner": "site"}
    x, y = (torch.arange(60).reshape(30, 2) ** 2 % 31 - 15) / 8, torch.arange(30) % 3
    return {
        "clients": dsgd.Run(task=sites, model="linear", topology="cities.csv", **SMALL),
        "lists": dsgd.Run(task=dsgd.Task((x, y), IndexLists("lists.json")), model="linear", n=2, **SMALL),
    }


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
