"""The settings of a run that take one of a few words."""

from dsgd.training.settings.optimizer_state import LOCAL, MIXINGS

FULL = "full"


CHOICES = {
    "dtype": ("float32", "float64"),
    "not_finite": ("stop", "quarantine"),
    "running_statistics": ("mix", "local", "recalibrate", "first"),
    "starts": ("same", "own", "mean"),
    "precision": ("full", "tf32", "bf16"),
    "optimizer_state": (LOCAL, *MIXINGS),
    "fusion": ("auto", "always", "never"),
}
