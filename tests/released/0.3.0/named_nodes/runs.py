"""Runs with node names in their files. Release 0.3.0 made the folders here by `python runs.py`."""

from contextlib import suppress

import networkx as nx

import dsgd

SMALL = {"task": "digits", "model": {"name": "mlp", "widths": [1]}, "batch_size": 2, "measure_every": 2, "metrics": ["consensus"]}
WAN = {"name": "wan", "time_unit": "ms", "latency": "cities-latency.csv"}
CITIES = SMALL | {"topology": "cities.csv", "network": WAN, "steps": 6}
RUNS = {
    "synchronous": CITIES,
    "asynchronous": CITIES | {"algorithm": "ad_psgd"},
    "budget": CITIES | {"steps": None, "seconds": 0.4},
    "networkx": CITIES | {"algorithm": "ad_psgd", "topology": nx.path_graph(["Tokyo", "Osaka", "Seoul", "Beijing"])},
    "other_names": CITIES | {"network": WAN | {"latency": "other-names.csv"}},
    "thousands": CITIES | {"network": {"name": "wan", "nodes": "thousands-nodes.csv"}, "links": {"name": "table", "absent_in": "thousands-away.csv"}},
}
SWEEP = {
    "synchronous": CITIES,
    "asynchronous": RUNS["asynchronous"],
    "sorted": RUNS["asynchronous"] | {"network": WAN | {"latency": "cities-latency-sorted.csv"}},
}


class Interrupt:
    def stepped(self, step):
        if step == 4:
            raise KeyboardInterrupt


if __name__ == "__main__":
    import json

    finals = {name: dsgd.train(**settings).history[-1] for name, settings in RUNS.items()}
    with open("finals.json", "w") as file:
        json.dump(finals, file)
    for name, settings in RUNS.items():
        with suppress(KeyboardInterrupt):
            dsgd.train(**settings, out=name, checkpoint_every=3, observers=[Interrupt()])
    dsgd.sweep({name: dsgd.Run(**settings) for name, settings in SWEEP.items()}, out="sweep")
