"""The messages and simulated seconds of a run's steps."""
