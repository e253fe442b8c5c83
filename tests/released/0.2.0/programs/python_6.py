"""docs/python.md, with fewer steps."""

import dsgd


def make(graph, seed):
    return dsgd.Run(topology=graph, n=8, steps=10, batch_size=4, seed=seed)


found = dsgd.sweep(dsgd.grid(make, graph=["ring", "complete"], seed=range(3)), "runs/graphs")
ring, complete = (found.final("consensus_distance", graph=graph) for graph in ("ring", "complete"))
print("further apart on a ring by", ring.minus(complete))
