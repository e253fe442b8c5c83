"""The five convex experiments of the gallery."""

from pathlib import Path

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples" / "convex"
SCRIPTS = (
    "noise_and_heterogeneity",
    "random_quadratics",
    "beyond_the_spectral_gap",
    "logistic_regression",
    "finite_time_consensus",
)
