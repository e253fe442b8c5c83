"""Compute a run, alone or stacked with similar runs. Begin at `simulate_all` in loop.py."""
