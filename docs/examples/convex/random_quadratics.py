"""RelaySum's random quadratics, after Vogels et al. 2021, arXiv 2110.04175, and their code epfml/relaysgd.

Departures: no gradient noise; our loss has a factor 1/2, so their target 1e-6 is 5e-7; the problems are our draws. The
learning rates are partly ours and partly tuned by their code, and the same for every zeta.
"""

import dsgd

RATES = {"adapt_then_combine": 0.02, "gradient_tracking": 0.04, "d2": 0.390625, "relay_sgd": 1.738}


def make(algorithm, zeta2, seed):
    task = {"name": "least_squares", "zeta": zeta2**0.5}
    graph = "path" if algorithm == "relay_sgd" else "ring"
    run = dsgd.Run(task=task, n=32, topology=graph, algorithm=algorithm, lr=RATES[algorithm], seed=seed)
    return run.with_settings(steps=700, measure_every=1)


runs = dsgd.grid(make, algorithm=[*RATES], zeta2=[0, 0.1, 10], seed=range(10))
results = dsgd.sweep(runs, out="runs/random-quadratics")
print(results.tabulate("step until suboptimality <= 5e-7", rows="algorithm", columns="zeta2", spread="std"))
labels = {"zeta2": "ζ²", "adapt_then_combine": "D-SGD", "gradient_tracking": "GT", "d2": "D²", "relay_sgd": "RelaySum"}
results.plot("suboptimality", hue="algorithm", col="zeta2", band="range", labels=labels, out="random_quadratics.pdf")
