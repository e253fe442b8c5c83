"""Finite-time consensus, after Takezawa et al. 2023, arXiv 2305.11420, and their code yukiTakezawa/BaseGraph.

Departures: the 25 nodes start at the 650 random weights of a linear model; the curves are not divided by their start.
"""

import dsgd

graphs = {name: name for name in ("ring", "torus", "exponential", "one_peer_exponential")}
graphs |= {f"base-{k + 1}": {"schedule": {"name": "base_k", "k": k}} for k in (1, 2, 3, 4)}
run = dsgd.Run(model="linear", starts="own", n=25, lr=0, batch_size=1, dtype="float64", metrics=["consensus"])
results = dsgd.sweep(run, topology=dsgd.named(**graphs), steps=30, measure_every=1, out="runs/consensus")
for key, rows in results.items():
    print(f"{key}: {rows[5]['trace_xi'] / rows[0]['trace_xi']:.3g} of the start is left after five steps")
labels = {"trace_xi": "consensus error"}
results.plot("trace_xi", hue="topology", labels=labels, width=5, out="finite_time_consensus.pdf")
