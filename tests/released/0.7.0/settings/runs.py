"""Runs whose settings had another default or meaning in 0.7.0. It wrote the files here by `python runs.py`."""

import json
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import networkx as nx
import torch
from torch.optim.lr_scheduler import StepLR

import dsgd

ROWS = {"name": "table", "file": "rows.csv"}
TEXT = {"name": "text", "file": "input.txt", "context": 2}
SMALL = {"task": ROWS, "model": "linear", "n": 2, "batch_size": 2, "dtype": "float64", "metrics": ["accuracy"]}
SHORT = {"steps": 4, "measure_every": 4}
HALVING = partial(StepLR, step_size=1, gamma=0.5)
SITES = {"task": ROWS | {"owner": "site"}, "topology": {"graph": "complete", "weights": "shard_size"}}
OPTIMUM = {"optimizer": {"name": "sgd", "weight_decay": 0.1}, "metrics": ["accuracy", "optimum"]}
OVERRIDES = "run base.yaml topology=torus,complete learning_rate=cosine optimizer=adamw --out overridden"

SETTINGS = {
    "adamw": SHORT | {"optimizer": "adamw"},
    "adamw_cosine": SHORT | {"optimizer": "adamw", "learning_rate": "cosine"},
    "rmsprop": SHORT | {"optimizer": torch.optim.RMSprop},
    "given_rate": SHORT | {"optimizer": "adamw", "lr": 0.1},
    "scheduler_epochs": {"epochs": 1, "lr": 0.2, "learning_rate": HALVING},
    "scheduler_rounds": {"rounds": 2, "local_steps": 2, "lr": 0.2, "learning_rate": HALVING},
    "scheduler_steps": SHORT | {"lr": 0.2, "learning_rate": HALVING},
    "evaluations": {"steps": 60, "local_steps": 4},
    "epochs": {"epochs": 1, "local_steps": 5},
    "tokens": {"task": TEXT, "model": {"name": "gpt", "width": 4, "depth": 1, "heads": 1}, "tokens": 48, "algorithm": "diloco", "local_steps": 4, "lr": 0.01},
    "whole_rounds": {"epochs": 1, "local_steps": 2, "measure_every": 2},
    "sam_seconds": SHORT | {"gradient": "sam", "network": "lan"},
    "budget": {"seconds": 0.065, "network": "lan", "measure_every": 4},
    "asynchronous": SHORT | {"n": 4, "algorithm": "ad_psgd", "network": {"name": "wan", "stragglers": [0]}},
    "step_time": SHORT | {"gradient": "sam", "network": {"name": "lan", "step_time": "20 ms"}},
    "weighted_optimum": SHORT | SITES | OPTIMUM,
}


class Runs(dict):
    def __missing__(self, name):
        return dsgd.Run(**SMALL | SETTINGS[name])


def runs():
    return Runs()


def facts(result):
    """Return what a result shows of its settings and its model."""
    run = result.run
    return {
        "n": run.n,
        "steps": run.steps,
        "measure_every": run.measure_every,
        "lr": run.lr,
        "seconds": round(float(dsgd.clock(result.folder).at(run.steps)), 9) if run.network else None,
        "weights": round(sum(leaf.abs().sum().item() for leaf in result.model().parameters()), 9),
    }


def sizes():
    return dsgd.sweep(task=ROWS, model="linear", batch_size=2, steps=1, topology=[nx.barbell_graph(3, 0), "ring"], out="sizes")


def named():
    names = [name for name in SETTINGS if name not in ("scheduler_epochs", "scheduler_rounds")]
    return dsgd.sweep({name: runs()[name] for name in names}, "named")


class Interrupt:
    def stepped(self, step):
        if step == 3:
            raise KeyboardInterrupt


def write_inputs():
    rows = [f"{'pq'[k >= 8]}site,{(k * k % 31 - 15) / 8},{(k * 7 % 11 - 5) / 4},{k % 2}\n" for k in range(30)]
    Path("rows.csv").write_text("site,a,b,label\n" + "".join(rows))
    Path("input.txt").write_text("abacab" * 20)
    Path("base.yaml").write_text("{task: {name: table, file: rows.csv}, model: linear, batch_size: 2, steps: 2, dtype: float64, topology: {graph: ring, n: 9}, learning_rate: {lr: 0.5}}\n")


def write_runs():
    """Write a finished and an interrupted folder of each run, the facts of its result, and three sweeps."""
    shown = {}
    for name in SETTINGS:
        shown[name] = facts(dsgd.train(runs()[name], out=name))
        with suppress(KeyboardInterrupt):
            dsgd.train(runs()[name], out=f"interrupted_{name}", checkpoint_every=2, observers=[Interrupt()])
    Path("facts.json").write_text("{\n" + ",\n".join(f'"{name}": {json.dumps(one)}' for name, one in shown.items()) + "\n}\n")
    sizes()
    named()
    subprocess.run([sys.executable, "-m", "dsgd", *OVERRIDES.split(), "--workers", "1"], check=True)


if __name__ == "__main__":
    write_inputs()
    write_runs()
