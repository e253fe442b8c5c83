"""Compare an algorithm with strong baselines: tune all alike, train fresh seeds, and give a verdict."""
