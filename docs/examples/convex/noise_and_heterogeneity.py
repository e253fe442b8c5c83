"""D-SGD under noise and heterogeneity, after Koloskova et al. 2020, arXiv 2003.10422. `--tune` tunes the rates anew.
Departures: a start at 0, as far from the optimum as theirs; zeta^2 is exactly 0.396 z; our own rates and draws."""

import sys

import dsgd

TASK = {"name": "least_squares", "hessians": "scaled", "smoothness": 25, "distance": 10**0.5}
GRID = {"sigma2": [0, 1, 100], "z": [0, 1, 10], "topology": ["ring", "torus", "complete"]}
RATES, GOAL = [0.1 * 2 ** (-j / 2) for j in range(26)], "steps until distance_to_optimum_replicas_mean <= 1e-5"
TUNED = [1, 0, 0, 18, 10, 3, 21, 14, 5, 12, 9, 7, 18, 11, 8, 21, 13, 9, 21, 20, 20, 21, 20, 20, 22, 20, 20]  # j


def make(sigma2, z, topology, lr, seed=0):
    steps = max({0: 300, 1: 1200, 100: 24000}[sigma2], {0: 0, 1: 6000, 10: 15000}[z])
    run = dsgd.Run(task=TASK | {"zeta": (0.396 * z) ** 0.5}, gradient_noise=sigma2**0.5, n=25, topology=topology, lr=lr)
    return run.with_settings(algorithm="adapt_then_combine", seed=seed, steps=steps, measure_every=steps // 300)


runs = {key: make(**key, lr=RATES[j]) for key, j in zip(dsgd.grid(dict, **GRID), TUNED, strict=True)}
if "--tune" in sys.argv:
    runs = dsgd.tune(make, **GRID, by=[*GRID], lr=RATES, seed=[10, 11, 12], minimize=GOAL, out="runs/noise")
    print(runs)
results = dsgd.sweep(runs, seed=range(1, 4), out="runs/noise")
results.plot(hue="topology", row="sigma2", col="z", band=None, ylim=(1e-6, 20), out="noise_and_heterogeneity.pdf")
