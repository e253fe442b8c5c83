"""Twins: reference models that train beside the replicas, on their mini-batches, masks and noise."""
