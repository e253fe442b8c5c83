"""The regulariser is the rise of the loss that a plain PyTorch module has at the replicas' deviations."""

import pytest
import torch
import torch.nn.functional as F

from dsgd.metrics import Regulariser
from dsgd.models import Mlp


def test_it_is_the_rise_of_the_loss_around_the_mean_and_each_twin(small, snapshot_of):
    model = Mlp((5,), "relu")
    snapshot = snapshot_of(small(model=model, twins=["centralized"], lr=0.5))
    head, replicas = snapshot.train.head(20), snapshot.params.matrix.double()
    net = model.build(head.x.shape[1:], 10).double()

    def loss(w):
        leaves = snapshot.params.layout.leaves(w)
        return F.cross_entropy(torch.func.functional_call(net, leaves, head.x.double()), head.y).item()

    found, deviations = Regulariser(20)(snapshot), replicas - replicas.mean(0)
    centres = {"regulariser": replicas.mean(0), "centralized_regulariser": snapshot.twins["centralized"].matrix[0]}
    for column, w in centres.items():
        rises = [loss(w + sign * delta) - loss(w.double()) for delta in deviations for sign in (1, -1)]
        assert found[column] == pytest.approx(sum(rises) / len(rises), rel=1e-4)
    assert found["regulariser"] != pytest.approx(found["centralized_regulariser"], rel=1e-3)
