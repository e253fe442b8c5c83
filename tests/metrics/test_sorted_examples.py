"""Metrics that look at some of the examples see all classes, also of data that are sorted by class."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from dsgd.data import Iid, Shards, from_torch
from dsgd.learning_task.task import Task
from dsgd.metrics import Equivalence, Sharpness
from dsgd.metrics.numerics.probe_loss import probe_losses, replica_losses


def blobs(partition):
    """Three blobs of 200 training examples, one after the other."""
    draw = np.random.default_rng(0)
    items = [(draw.normal(size=2) + 3 * (k // 200), k // 200) for k in range(600)]
    return Task(from_torch(items, items[::10]), partition)


@pytest.mark.parametrize("partition", [Iid(), Shards()], ids=["iid", "shards"])
def test_the_examples_looked_at_are_of_all_classes(small, snapshot_of, partition):
    snapshot = snapshot_of(small(task=blobs(partition)))
    looked_at = [loss.split.y for loss in (*probe_losses(snapshot, 60).values(), *replica_losses(snapshot, 60))]
    looked_at.append(Equivalence(probe_size=60, own_shards=True)._probe_set(snapshot)[0][0].y)
    for y in looked_at:
        assert y.shape == (60,)
        assert y.bincount(minlength=3).min() >= 10


def test_sharpness_is_nearly_that_on_the_same_examples_in_a_random_order(small, snapshot_of):
    snapshot = snapshot_of(small(task=blobs(Iid())))
    order = torch.randperm(600)
    train = replace(snapshot.train, x=snapshot.train.x[order], y=snapshot.train.y[order])
    metric = Sharpness(examples=200)
    found, expected = (metric(each)["sharpness_ascent"] for each in (snapshot, replace(snapshot, train=train)))
    assert found == pytest.approx(expected, rel=0.2)
