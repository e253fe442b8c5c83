"""Logistic regression, after Li, Cen, Chen & Chi 2020, arXiv 1909.05844, and liboyue/Network-Distributed-Algorithm.

Departures: only that code's decentralized full-gradient methods; inputs normalized once; Metropolis-Hastings weights
in place of FDLA; a start at 0; `exact_diffusion` for NIDS, which skips its first gossip; the problems are our draws.
"""

import dsgd

RATES = {"diging": 0.196, "extra": 0.98, "exact_diffusion": 1.96}
TASK = {"name": "synthetic", "labels": "classes", "scale": 1.92, "noise": 0.05, "partition": "shards"}
BASE = dsgd.Run(task=TASK, optimizer={"weight_decay": 1 / 99}, batch_size="full", steps=200, measure_every=2)


def make(algorithm, seed):
    graph = {"graph": {"name": "erdos_renyi", "p": 0.3, "seed": seed}, "weights": "metropolis_hastings"}
    return BASE.with_settings(topology=graph, n=20, algorithm=algorithm, lr=RATES[algorithm], seed=seed)


results = dsgd.sweep(dsgd.grid(make, algorithm=[*RATES], seed=range(8)), out="runs/logistic-regression")
print(results.tabulate("distance_to_optimum", "suboptimality", rows="algorithm"))
results.plot("distance_to_optimum", "suboptimality", band="range", width=6.75, out="logistic_regression.pdf")
