"""Twins and the SAM baseline: reference models that train beside the replicas, on their mini-batches and noise."""
