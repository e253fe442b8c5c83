"""Compare commands, steps and peak memory with an earlier release."""
