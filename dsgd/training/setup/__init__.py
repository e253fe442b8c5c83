"""Prepare a run's network and torch."""
