"""Tune three algorithms on two graphs, and compare them over bytes, epochs and simulated seconds.

python docs/examples/compare_methods.py
"""

import dsgd

ALGORITHMS = ("adapt_then_combine", "qg_dsgdm", "gradient_tracking")
ACCURACY = "test_accuracy_mean_model"
NON_IID = {"name": "digits", "partition": {"name": "dirichlet", "alpha": 0.3}}


def main(algorithms=ALGORITHMS, graphs=("ring", "exponential"), rates=(0.1, 0.3, 1.0), seeds=3, epochs=5):
    run = dsgd.Run(task=NON_IID, n=8, batch_size=8, epochs=epochs, measure_every=10, seed=100)
    tuned = dsgd.tune(run, algorithm=[*algorithms], topology=[*graphs], lr=rates, validation=300, out="runs/methods")
    found = dsgd.sweep(tuned, seed=range(seeds), out="runs/methods").on("wan")

    print(found.tabulate(ACCURACY, "bytes_sent", rows=["algorithm", "topology"], percent=True).latex())
    print(found.to_target(ACCURACY, 0.85))
    for x in ("bytes", "epoch", "seconds"):
        found.plot(ACCURACY, x=x, hue="algorithm", style="topology", percent=True, out=f"over_{x}.png")


if __name__ == "__main__":
    main()
