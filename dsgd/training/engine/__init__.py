"""Compute a run: its step, loop, start and measurements, alone or stacked with similar runs."""
