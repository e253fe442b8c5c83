"""Measure the replicas during a run."""
