"""docs/figures.md, with fewer steps."""

import dsgd

runs = dsgd.grid(
    lambda graph, seed: dsgd.Run(topology=graph, n=4, steps=10, measure_every=5, seed=seed),
    graph=["ring", "star"],
    seed=range(3),
)
dsgd.sweep(runs, "runs/graphs")

found = dsgd.load_runs("runs/graphs")
figure = found.plot("consensus_distance", width=3.25, labels={"ring": "Ring", "star": "Star"})
figure.axes[0].set_ylim(bottom=0)
figure.savefig("distance.pdf")
print(found.latex("consensus_distance", "test_accuracy_mean_model"))
