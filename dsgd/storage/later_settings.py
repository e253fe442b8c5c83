"""Lists of settings for code that cannot import `Run`. `make reference` writes them from training/spec.py."""

from typing import Any

LENGTHS = ("steps", "epochs", "seconds", "rounds", "tokens")
OF_EVALUATION = ("measure_every", "snapshot_every", "metrics", "evaluation")
OF_SINGLE_RUNS = ("compile", "plain", "network", "fusion")
OF_MESSAGES = ("links", "attack", "aggregation")
CHOICES = {
    "dtype": ("float32", "float64"),
    "not_finite": ("stop", "quarantine"),
    "running_statistics": ("mix", "local", "recalibrate", "first"),
    "starts": ("same", "own", "mean"),
    "precision": ("full", "tf32", "bf16"),
    "optimizer_state": ("local", "mix", "average", "mix_second_moments", "average_second_moments", "reset"),
    "fusion": ("auto", "always", "never"),
    "evaluation": ("auto", "light", "full"),
}
DEFAULT_LR = 0.1
# Settings that a stored configuration may lack, with the values that its run had.
LATER_SETTINGS: dict[str, Any] = {
    "augment": [],
    "clip_norm": 0.0,
    "micro_batch_size": 0,
    "precision": "full",
    "compile": False,
    "all_reduce": False,
    "plain": False,
    "fair_twins": False,
    "deterministic": False,
    "epochs": None,
    "optimizer_state": "local",
    "borrow_preconditioner": False,
    "local_parameters": [],
    "own_tests": False,
    "keep_best": "",
    "links": {"name": "reliable"},
    "network": None,
    "attack": {"name": "none"},
    "aggregation": {"name": "weighted_mean"},
    "seconds": None,
    "early_stopping": None,
    "fusion": "auto",
    "lr_scaling": None,
    "max_staleness": None,
    "rounds": None,
    "local_epochs": None,
    "evaluation": "auto",
    "tokens": None,
}
