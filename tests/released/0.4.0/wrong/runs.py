"""Runs that later releases train differently. Release 0.4.0 wrote the folders here by `python runs.py`."""

import json
from contextlib import suppress
from pathlib import Path

import torch
from net import Net
from torch import nn
from torch.utils.data import TensorDataset

import dsgd
from dsgd import cli
from dsgd.data import HeldOut, from_torch

SMALL = {"batch_size": 4, "steps": 15, "measure_every": 5, "dtype": "float64"}
INPUTS = torch.eye(2, dtype=torch.float64)
TABLE = {"name": "table", "file": "rows.csv"}
LIBSVM = {"name": "libsvm", "file": "rows.svm", "test": "rows.svm"}
WAN = {"name": "wan", "latency": "latency.csv", "time_unit": "ms"}
COMMAND = "run task=table task.file=rows.csv n=2 batch_size=4 steps=12 dtype=float64 --model net.py:Net"


def normalised():
    return nn.Sequential(nn.BatchNorm1d(2), nn.Linear(2, 3))


def unshuffled():
    """Whole numbers give the same bits on every processor."""
    x, y = (torch.arange(80).reshape(40, 2) ** 2 % 31 - 15) / 8, torch.arange(40) % 3
    return from_torch(TensorDataset(x[:32], y[:32]), TensorDataset(x[32:], y[32:]))


def loss(seed=0):
    return dsgd.Run(task=TABLE, model=Net, n=2, seed=seed, **SMALL)


def runs():
    linear = {"task": TABLE, "model": "linear", **SMALL}
    return {
        "loss": loss(),
        "held_out": dsgd.Run(task=HeldOut(unshuffled(), 9), model=normalised, n=2, **SMALL),
        "validated": dsgd.Run(task={"name": "validated", "source": LIBSVM, "size": 9}, model="linear", n=2, **SMALL),
        "units": dsgd.Run(n=3, network=WAN, algorithm="ad_psgd", **linear),
        "units_synchronous": dsgd.Run(n=3, network=WAN, **linear),
        "header": dsgd.Run(topology={"graph": "header.csv", "allow_disconnected": True}, **linear),
    }


def swept(seeds=(0, 1)):
    return dsgd.grid(loss, seed=seeds)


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
    dsgd.sweep(swept(), "loss_sweep", final_state_mb=0)
    assert cli.main([*COMMAND.split(), "--out", "loss_command"]) == 0
