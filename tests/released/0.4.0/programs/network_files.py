"""Adapted from docs/reference/cost-model.md: a row per link, gaps, speeds on edges, and the direct all-reduce."""

from pathlib import Path

import dsgd
import networkx as nx


def seconds(network, **settings):
    return f"{dsgd.clock(dsgd.Run(model='linear', steps=4, **settings), network).at(4):.8f}"


rows = ["source,target,rtt (ms)", "Tokyo,Paris,220", "Paris,Dallas,110", "Dallas,Tokyo,140", "Lima,Tokyo,260"]
Path("links.csv").write_text("\n".join(rows) + "\n")
cities = nx.cycle_graph(["Dallas", "Paris", "Tokyo"])
print("rows", seconds({"name": "wan", "latency": "links.csv", "round_trip": True}, topology=cities))

cities = nx.cycle_graph(["Dallas", "Paris", "Tokyo", "Lima"])
print("gaps", seconds({"name": "wan", "latency": "links.csv", "round_trip": True, "gaps": "slowest"}, topology=cities))

graph = nx.Graph()
graph.add_weighted_edges_from([(0, 1, 10), (1, 2, 20), (2, 0, 70)], weight="latency")
print("edges", seconds({"name": "wan", "latency": "edges", "time_unit": "ms"}, topology=graph))

print("direct", seconds({"name": "wan", "collective": "direct"}, algorithm="centralized", n=8))
