"""Measure the replicas, during a run and after it."""
