"""Replicas are draws from a posterior: they gain, they doubt what is wrong, their scale is one."""

from tests.helpers.planted.change import put

PRESET = {"preset": "smoke", "seeds": 3}
PREDICTORS = ("mean_model", "replicas", "xi", "isotropic", "leafwise")
PREDICTORS += ("xi_scaled", "isotropic_scaled", "leafwise_scaled")
TASKS = ("error_auroc", "ood_auroc_rotated", "ood_auroc_noisy")


GOSSIP = {"kind": "ring, consensus"}
EQUAL, SAME, OWN = ({"kind": kind} for kind in ("equal replicas (C-SGD)", "no gossip, one start", "deep ensemble"))


def rows(key, run, stream):
    own = key.fits(OWN)
    row = {"step": 40, "lr": 0.1, "trace_xi": 0.01 * stream.uniform(1, 2), "test_loss_replicas_mean": 0.3}
    for place, name in enumerate(PREDICTORS):
        gain = 0.0 if name == "mean_model" else 0.02
        row |= {f"accuracy_{name}": 0.9, f"brier_{name}": 0.1, f"ece_{name}": 0.02, f"temperature_{name}": 1.1}
        row[f"nll_{name}"] = 0.2 - gain - 0.05 * own + 1e-3 * stream.gauss(0, 1)
        row[f"nll_calibrated_{name}"] = 0.18 - gain / 2 - 0.05 * own + 1e-3 * stream.gauss(0, 1)
        row |= {f"brier_calibrated_{name}": 0.1, f"ece_calibrated_{name}": 0.01}
        for task in TASKS:
            row[f"{task}_entropy_{name}"] = 0.7 + 1e-3 * stream.gauss(0, 1)
            better = 0.95 if own else 0.9 - 0.05 * place
            row[f"{task}_information_{name}"] = better + 1e-3 * stream.gauss(0, 1)
        if name.endswith("_scaled"):
            row[f"scale_{name}"] = 2 ** stream.gauss(0, 1e-4)
    if own:
        row["nll_mean_model"] = 2.3 + 1e-3 * stream.gauss(0, 1)
    if key.fits(EQUAL):
        row |= {name: 0.5 for name in row if "auroc" in name and "information" in name}
        row["nll_replicas"] = row["nll_mean_model"]
    return [row]


def near(start, name, other, by=0.0, factor=1.0):
    return put(start, **{name: lambda row: factor * row[other] + by})


LRS = ("lr 0.1", "lr 0.5")
ERRORS, ROTATED = "error_auroc_information_xi", "ood_auroc_rotated_information_xi"
CHANGES = [
    (
        near(GOSSIP, "nll_replicas", "nll_mean_model", 0.01),
        {f"NLL: replicas below the mean model, {lr}" for lr in LRS},
    ),
    (near(GOSSIP, "scale_xi_scaled", "scale_xi_scaled", factor=8), {f"scale of Xi, {lr}" for lr in LRS}),
    (
        near(GOSSIP, ERRORS, ERRORS, factor=0.65),
        {"errors: Xi above isotropic noise, lr 0.5", "errors: Xi above the mean model's entropy"},
    ),
    (
        near(GOSSIP, ROTATED, ROTATED, factor=0.3),
        {f"rotated: Xi above chance, {lr}" for lr in LRS}
        | {"shifted: Xi above isotropic noise, lr 0.5", "shifted: Xi above the mean model's entropy"},
    ),
    (
        near(GOSSIP, "nll_calibrated_xi", "nll_calibrated_mean_model", -0.1),
        {"calibrated NLL: deep ensemble below Xi", "temperature: a deep ensemble keeps half its lead"},
    ),
    (
        near(OWN, "error_auroc_information_replicas", "nll_replicas", 0.6, 0.01),
        {"errors: deep ensemble above Xi"},
    ),
    (
        near(GOSSIP, "nll_calibrated_replicas", "nll_calibrated_mean_model", -0.003),
        {"calibrated NLL: replicas gain a tenth of a deep ensemble's"},
    ),
    (near(EQUAL, "nll_replicas", "nll_mean_model", -0.01), {"equal replicas: no gain"}),
    (near(OWN, "nll_mean_model", "nll_replicas", 0.1), {"starts apart: the mean is no model"}),
    (put(GOSSIP, test_loss_replicas_mean=0.1), {"no average is worse than its members"}),
    (
        near(SAME, "ood_auroc_noisy_information_xi", "ood_auroc_noisy_information_xi", -0.3),
        {"no gossip: Xi above isotropic noise"},
    ),
]
GAPS = [  # metrics that are unavailable, and a claim that is then open
    (GOSSIP, "scale_xi_scaled", "scale of Xi, lr 0.1"),
    (GOSSIP, "error_auroc_information_xi", "errors: Xi above chance"),
    (GOSSIP, "ood_auroc_rotated_information_xi", "rotated: Xi above chance, lr 0.1"),
]
