"""Adapted from docs/examples/compare_methods.py."""

import dsgd

ALGORITHMS = ("adapt_then_combine", "qg_dsgdm", "gradient_tracking")
ACCURACY = "test_accuracy_mean_model"
SKEWED = {"name": "digits", "partition": {"name": "dirichlet", "alpha": 0.3}}


def main(algorithms=ALGORITHMS, graphs=("ring", "exponential"), rates=(0.1, 0.3, 1.0), seeds=3, epochs=5):
    def make(algorithm, graph, lr, seed):
        settings = {"n": 8, "batch_size": 8, "epochs": epochs, "measure_every": 10}
        return dsgd.Run(task=SKEWED, algorithm=algorithm, topology=graph, lr=lr, seed=seed, dtype="float64", **settings)

    arms = {"algorithm": algorithms, "graph": graphs}
    tuning = {"lr": rates, "validation": 300, "tune_on": {"seed": [100]}, "out": "runs/methods"}
    tuned = dsgd.tune(make, by=[*arms], seed=range(seeds), **arms, **tuning)
    found = dsgd.sweep(tuned, "runs/methods").on("wan")

    print(found.latex(ACCURACY, "bytes_sent", rows=[*arms], percent=True))
    print(found.to_target(ACCURACY, 0.3))
    for x in ("bytes", "epoch", "seconds"):
        found.plot(ACCURACY, x=x, hue="algorithm", style="graph", percent=True, out=f"over_{x}.png")


if __name__ == "__main__":
    main(ALGORITHMS[:2], ["ring"], seeds=2, epochs=1)
