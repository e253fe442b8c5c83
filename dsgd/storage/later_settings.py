"""Lists of settings for code that cannot import `Run`. `make reference` writes them from settings/spec.py."""

LENGTHS = ("steps", "epochs", "seconds", "rounds", "tokens")
OF_EVALUATION = ("measure_every", "snapshot_every", "metrics", "evaluation", "whole_rounds")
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
    "evaluation": ("light", "full"),
}
DEFAULT_LR = 0.1
