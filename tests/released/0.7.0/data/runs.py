"""Runs on data that 0.7.0 read in another way, or with a warning. It wrote the files here by `python runs.py`."""

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import networkx as nx
import numpy as np
import torch
from torch.utils.data import DataLoader, Dataset, IterableDataset, TensorDataset, WeightedRandomSampler

import dsgd
from dsgd.data import from_hugging_face, from_torch, with_validation

SMALL = {"model": "linear", "batch_size": 2, "steps": 4, "measure_every": 4, "dtype": "float64", "metrics": ["accuracy"]}
X, Y = (torch.arange(60).reshape(30, 2) ** 2 % 31 - 15) / 8, torch.arange(30) % 2
PAIRS = TensorDataset(X, Y)
SERIES = (torch.arange(45) * 17 % 47 - 23) / 16
WINDOWS = SERIES.unfold(0, 5, 1).clone()
CHAIN = [(f"n{node}", f"n{node + 1}") for node in range(10)]


class Noisy(Dataset):
    def __len__(self):
        return len(X)

    def __getitem__(self, index):
        return X[index] + torch.randn(2), Y[index]


class NoisyStream(IterableDataset):
    def __iter__(self):
        return map(Noisy().__getitem__, range(len(X)))


class ClassLabel:
    def __init__(self, names):
        self.names = names


class Encoded(list):
    """Stands for a Hugging Face data set."""

    def __init__(self, *names):
        self.features = {"label": ClassLabel([*names])}
        super().__init__({"x": x, "label": y} for x, y in zip(X.tolist(), Y.tolist()))


class Folders(TensorDataset):
    def __init__(self, *names):
        super().__init__(X, Y)
        self.class_to_idx = {name: number for number, name in enumerate(names)}


@dataclass(frozen=True)
class Zeros:
    attackers: tuple[int, ...] = (1,)

    def forge(self, view):
        return 0 * view.mean


def table(name, **settings):
    return {"name": "table", "file": f"{name}.csv", **settings}


def clients(*names):
    return {name: TensorDataset(X[place : 8 + 2 * place], Y[place : 8 + 2 * place]) for place, name in enumerate(names)}


def frame():
    columns = {"x": X.tolist(), "label": ["no", "yes", "No", "yes", "no"] * 6}
    return from_hugging_face({"train": columns, "test": columns}, x="x")


def weighted():
    return DataLoader(PAIRS, 5, sampler=WeightedRandomSampler(1 + 3 * Y, len(Y)))


def saved(folder):
    return {"name": "saved", "path": folder}


def on_two(task, **settings):
    return {"task": task, "n": 2, **settings}


def on_graph(topology, **settings):
    return {"task": table("rows", partition="shards"), "topology": topology, **settings}


def on_cities(**settings):
    return {"task": (clients("Rome", "Lima", "Oslo"), PAIRS), **settings}


def attacked(attack):
    return {"task": table("rows", partition="shards"), "topology": "complete", "n": 3, "attack": attack}


SETTINGS = {
    "transform": lambda: on_two((Noisy(), PAIRS)),
    "sampler": lambda: on_two((weighted(), PAIRS)),
    "stream": lambda: on_two((NoisyStream(), PAIRS)),
    "windows": lambda: on_two((WINDOWS[:, :-1], WINDOWS[:, -1])),
    "validated": lambda: on_two(with_validation(from_torch(*[TensorDataset(WINDOWS[:, :-1], WINDOWS[:, -1])] * 2), 5)),
    "lags": lambda: on_two(table("lags", labels="numbers")),
    "spellings": lambda: on_two(table("spellings")),
    "frame": lambda: on_two(frame()),
    "letters": lambda: on_two(table("letters")),
    "ids": lambda: on_two(table("ids")),
    "totals": lambda: on_two(table("totals", labels="numbers")),
    "first_row": lambda: on_two(table("first_row", y="1")),
    "amounts": lambda: on_two(table("amounts")),
    "fractions": lambda: on_two(table("fractions")),
    "quotes": lambda: on_two(table("quotes", without=["remark"])),
    "gaps": lambda: on_two(((X, 5.0 * (torch.arange(30) % 3)),) * 2),
    "large_ids": lambda: on_two((((8 * X).long() + 2**24, Y),) * 2, lr=1e-16),
    "class_names": lambda: on_two((Encoded("cat", "dog"), Encoded("dog", "cat"))),
    "class_numbers": lambda: on_two((Folders("cat", "dog"), Folders("cat", "eel"))),
    "validation": lambda: on_two({"train": PAIRS, "validation": (X[:, :1], Y), "test": PAIRS}),
    "three": lambda: on_two([*clients("a", "b", "c").values()]),
    "lists": lambda: on_two(table("rows", partition={"name": "index_lists", "file": "lists.json"})),
    "owners": lambda: {"task": table("owners", owner="site")},
    "numbered_file": lambda: on_graph("chain.csv"),
    "numbered_graph": lambda: on_graph(nx.Graph(CHAIN)),
    "capitals": lambda: on_graph("capitals.csv"),
    "node_letters": lambda: on_graph("node_letters.csv"),
    "edge_weights": lambda: on_graph({"graph": "cities.csv", "weights": "edge_weights"}),
    "node_number": lambda: on_graph("from_one.csv", network={"name": "lan", "stragglers": [1]}),
    "other_names": lambda: on_cities(topology="cities.csv"),
    "test_names": lambda: {"task": (clients("Rome", "Lima", "Oslo"), clients("Roma", "Lima", "Oslo"))},
    "speeds": lambda: on_cities(network={"nodes": "speeds.csv"}),
    "round_trips": lambda: on_graph("cities.csv", network={"step_time": "10 ms", "gaps": "median", "latency": "round_trips.csv"}),
    "source": lambda: {"task": table("rows", owner="site")},
    "refitted": lambda: on_two(table("later", without=["site"]), pretraining=saved("source")),
    "other_clients": lambda: {"task": table("renamed", owner="site"), "pretraining": saved("source"), "starts": "own"},
    "attack": lambda: attacked({"name": "sign_flip", "attackers": [1]}),
    "custom_attack": lambda: attacked(Zeros()),
}


class Runs(dict):
    def __missing__(self, name):
        torch.manual_seed(0)
        return dsgd.Run(**SMALL | SETTINGS[name]())


def runs():
    return Runs()


def facts(result):
    """Return what a result shows of its data and nodes."""
    nodes = result.nodes
    return {
        "names": [*nodes.names],
        "rows": [shard.tolist() for shard in nodes.indices],
        "classes": [*result.preprocessing.classes],
        "weights": [result.model(node).state_dict()["1.weight"].sum().item() for node in range(len(nodes))],
        "neighbours": [np.flatnonzero(row).tolist() for row in result.mixing_matrix(0)] if nodes.counted.all() else [],
    }


class Interrupt:
    def stepped(self, step):
        if step == 3:
            raise KeyboardInterrupt


def write_tables():
    def write(name, header, rows):
        Path(f"{name}.csv").write_text("".join(f"{line}\n" for line in (header, *(",".join(map(str, row)) for row in rows))))

    rows = [(k, *x, y) for k, (x, y) in enumerate(zip(X.tolist(), Y.tolist()))]
    write("rows", "site,a,b,label", [("pq"[k // 15] + "site", a, b, y) for k, a, b, y in rows])
    write("renamed", "site,a,b,label", [("rs"[k // 15] + "site", a, b, y) for k, a, b, y in rows])
    write("later", "site,a,b,label", [("psite", 3 * a + 1, b, y) for k, a, b, y in rows])
    write("lags", "a,b,c,d,label", WINDOWS.tolist())
    write("spellings", "a,fuel,label", [(a, ["gas", "oil", "GAS"][k % 3], ["no", "yes", "No"][k // 10]) for k, a, *_ in rows])
    write("letters", "a,label", [(a, "bBc"[k % 3]) for k, a, *_ in rows])
    write("ids", "id,a,label", [(k + 1, a, k // 15) for k, a, *_ in rows])
    write("totals", "a,label", [(k % 7, k % 5) for k, *_ in rows] + [(85, 60)])
    write("first_row", "0.5,0.25,1", [row[1:] for row in rows])
    write("amounts", "price,a,label", [(f"{k % 14}k" if k % 2 else f"{k % 14}.5M", a, y) for k, a, b, y in rows])
    write("fractions", "a,label", [(a, y + 0.5) for k, a, b, y in rows])
    write("quotes", "a,remark,label", [(a, {3: '"x', 8: 'x"'}.get(k, "x"), y) for k, a, b, y in rows])
    write("owners", "site,a,label", [(f"client_{k % 11}", k % 7, k % 2) for k in range(44)])
    write("chain", "source,target", CHAIN)
    write("capitals", "source,target", [("OSLO", "Lima"), ("Lima", "Oslo"), ("Oslo", "Rome")])
    write("node_letters", "source,target", ["ab", "bA"])
    write("from_one", "source,target", [(1, 2), (2, 3)])
    write("cities", "source,target", [("Roma", "Lima"), ("Lima", "Oslo")])
    write("speeds", "node,step_time (ms)", [("Oslo", 10), ("Roma", 20), ("Lima", 40)])
    write("round_trips", "source,target,rtt (ms)", [("Roma", "Lima", 5), ("Lima", "Oslo", 9)])
    Path("lists.json").write_text(json.dumps([[*range(12)], [*range(12, 24)]]))


def write_runs():
    """Write a finished and an interrupted folder of each run, and the facts of its result."""
    shown = {}
    for name in SETTINGS:
        shown[name] = facts(dsgd.train(runs()[name], out=name))
        with suppress(KeyboardInterrupt):
            dsgd.train(runs()[name], out=f"interrupted_{name}", checkpoint_every=2, observers=[Interrupt()])
    Path("facts.json").write_text("{\n" + ",\n".join(f'"{name}": {json.dumps(one)}' for name, one in shown.items()) + "\n}\n")


if __name__ == "__main__":
    import runs as imported  # the folders know the classes by this module's name

    imported.write_tables()
    imported.write_runs()
