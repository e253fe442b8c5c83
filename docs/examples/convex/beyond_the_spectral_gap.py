"""Convergence rates beyond the spectral gap, after Vogels, Hendrikx & Jaggi 2022, arXiv 2206.03093.

Departures: their code epfml/topology-in-decentralized-learning evaluates a formula. We simulate five seeds on 64,000
examples each, and measure the rate between steps 20 and 120.
"""

import matplotlib.pyplot as plt

import dsgd

GRAPHS = ["ring", "one_peer_exponential", "star", "binary_tree", "hypercube", "complete"]
RATES = [0.001, 0.002, 0.005, 0.01, 0.02, 0.035, 0.05, 0.075, 0.1, 0.125, 0.15, 0.2, 0.25, 0.3, 0.4, 0.5, 0.7, 1]
task = {"name": "synthetic", "train_size": 64000, "dimension": 48}
run = dsgd.Run(task=task, n=32, algorithm="adapt_then_combine", batch_size=1, steps=120, measure_every=20)
results = dsgd.sweep(run, topology=GRAPHS, lr=RATES, seed=range(5), out="runs/beyond-the-gap")
for graph in GRAPHS:
    runs = [results.select(topology=graph, lr=lr).values() for lr in RATES]
    sums = [[sum(rows[at]["distance_to_optimum_replicas_mean"] for rows in some) for at in (1, 6)] for some in runs]
    plt.semilogx(RATES, [1 - (late / early) ** (1 / 100) for early, late in sums], marker=".", label=graph)
plt.gca().set(xlabel="learning rate", ylabel="convergence rate", ylim=(0, 0.45))
plt.legend()
plt.savefig("beyond_the_spectral_gap.pdf")
