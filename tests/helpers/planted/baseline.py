"""The baseline has D-SGD's sharpness on IID data. Shards take the flatness away as far as they cancel SAM's term."""

from math import exp

from tests.helpers.planted.change import put, times

PRESET = {"preset": "standard", "seeds": 3}
CANCELLED = {"Dirichlet(10)": 0.1, "Dirichlet(1)": 0.3, "Dirichlet(0.3)": 0.6, "Dirichlet(0.1)": 1.4}


def rows(key, run, stream):
    iid, cancelled = 0.0 if key["part"] == "below the threshold" else -0.6, CANCELLED.get(key["cell"], 0.0)
    models = {"": iid * (1 - cancelled), "spectral_sam_": iid, "centralized_": 0.0}
    last = {f"{model}edge_lambda_max": 20 * exp(stream.gauss(one, 0.001)) for model, one in models.items()}
    last |= {f"{model}test_accuracy": 0.8 for model in models} | {"test_accuracy_mean_model": 0.8}
    terms = {"drift": 1.0, "correction": 0.5, "remainder": 0.1, "heterogeneity": cancelled + stream.random() / 100}
    return [{"step": run.steps, "explained_cosine": -0.5} | last | {f"explained_{k}": v for k, v in terms.items()}]


ESTIMATES = {"Dirichlet(0.3): SAM's term prevails": (0.6, 0.02), "Dirichlet(0.1): D-SGD is not flatter": (0.24, 0.02)}
CHANGES = [
    (times({"cell": "CNN, ring of 8"}, "spectral_sam_edge_lambda_max", 1.3), {"predicts held-out: CNN, ring of 8"}),
    (
        put({"cell": "Dirichlet(0.1)"}, explained_cosine=0.0),
        {"Dirichlet(0.1): SAM's term is cancelled", "the cancelled fraction tracks the flatness"},
    ),
]
