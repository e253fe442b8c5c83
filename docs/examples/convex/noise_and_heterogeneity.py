"""D-SGD under noise and heterogeneity, after Koloskova et al. 2020, arXiv 2003.10422. `--tune` tunes again."""
# Departures: the start is 0, at the paper's distance from the optimum; zeta^2 is exactly 0.396 z; the rates are ours.


import dsgd

TASK = {"name": "least_squares", "hessians": "scaled", "smoothness": 25, "distance": 10**0.5}
BASE = dsgd.Run(task=TASK, n=25, algorithm="adapt_then_combine")
GRID = {"sigma2": [0, 1, 100], "z": [0, 1, 10], "topology": ["ring", "torus", "complete"]}
RATES = [0.1 * 2 ** (-j / 2) for j in range(26)]
TUNED = dict(zip(dsgd.grid(dict, **GRID), [0]*27, strict=True))


def make(sigma2, z, topology, seed, lr=None):
    steps = max({0: 300, 1: 1200, 100: 36000}[sigma2], {0: 0, 1: 1800, 10: 4800}[z])
    noise = {"gradient_noise": sigma2**0.5, "task.zeta": (0.396 * z) ** 0.5}
    return BASE.with_settings(topology=topology, lr=lr, seed=seed, steps=steps, measure_every=steps // 300, **noise)

score = "steps until distance_to_optimum_replicas_mean <= 1e-5"
t=dsgd.tune(make, lr=RATES, by=[*GRID], **GRID, seed=[10, 11, 12], minimize=score, out="runs/noise")
print(t)
print([RATES.index(r.lr) if r.lr in RATES else r.lr for k,r in t.items() if k["seed"]==10])
