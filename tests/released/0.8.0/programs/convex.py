"""Adapted from docs/guides/convex.md: the errors of quadratics and of logistic regression, and gossip alone."""

import dsgd

ERRORS = "distance_to_optimum_replicas_mean", "distance_to_optimum_mean_model", "suboptimality_mean_model"

task = {"name": "least_squares", "dimension": 4, "zeta": 1, "condition": 5, "distance": 2}
run = dsgd.Run(task=task, n=5, algorithm="adapt_then_combine", lr=0.2, steps=10)
logistic = {"name": "synthetic", "dimension": 3, "labels": "classes", "train_size": 40, "partition": "shards"}
runs = {
    "exact": run,
    "noisy": run.with_settings(gradient_noise=1),
    "scaled": dsgd.Run(task={"name": "least_squares", "dimension": 4, "hessians": "scaled"}, n=5, steps=10),
    "logistic": dsgd.Run(task=logistic, n=4, batch_size="full", optimizer={"weight_decay": 0.1}, steps=10),
}
for name, one in runs.items():
    last = dsgd.train(one).history[-1]
    print(name, *(f"{last[error]:.8f}" for error in ERRORS))

gossip = dsgd.train(run, lr=0, starts="own", metrics=["consensus"], steps=4, measure_every=2, **{"model.init": "random"})
print(*(f"{row['trace_xi']:.8f}" for row in gossip.history))

target = "steps until suboptimality <= 0.02"
base = run.with_settings(algorithm="exact_diffusion", steps=25, measure_every=1)
tuned = dsgd.tune(base, lr=[0.4, 0.8], minimize=target, widen=0)
print(tuned.rate())
