"""Adapted from docs/figures.md."""

import dsgd


def make(algorithm, graph, seed):
    rate = {"consensus": 0.5, "qg_dsgdm": 0.2}[algorithm]
    return dsgd.Run(algorithm=algorithm, topology=graph, n=4, lr=rate, steps=20, measure_every=5, seed=seed, dtype="float64")


runs = dsgd.grid(make, algorithm=["consensus", "qg_dsgdm"], graph=["ring", "star"], seed=range(3))
found = dsgd.sweep(runs, "runs/methods")
names = {"consensus": "D-SGD", "qg_dsgdm": "QG-DSGDm"}

print(found.latex(rows="algorithm", columns="graph", percent=True, labels=names))
found.tabulate("test_loss_mean_model", "bytes_sent", rows={"graph": ["star", "ring"]}).save("costs.md")

figure = found.plot(x="epoch", hue="algorithm", style="graph", band="std", percent=True, labels=names)
figure.axes[0].set_ylim(bottom=0)
figure.savefig("accuracy.pdf")

print(found.on("wan").to_target("test_accuracy_mean_model", 0.3))
