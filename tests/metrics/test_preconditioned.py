"""The curvature in AdamW's units, against a dense matrix and gradients taken by hand."""

import pytest
import torch

from dsgd.backends.local import LocalBackend
from dsgd.gradients import Plain
from dsgd.metrics import Preconditioned
from dsgd.metrics.numerics.probe_loss import probe_losses
from dsgd.models import Mlp
from dsgd.training import AdamW, Constant, Lamb, Sgd

EPS = 1e-3


@pytest.mark.slow
def test_it_is_the_largest_eigenvalue_of_the_dense_preconditioned_hessian(small, snapshot_of, points):
    """After one step of full batches, AdamW has divided by |g| + eps, g the gradient at the start."""
    how = {"task": points, "batch_size": "full", "dtype": "float64", "optimizer": AdamW(eps=EPS), "steps": 1}
    start = snapshot_of(small(learning_rate=Constant(1e-30), **how))
    end = snapshot_of(small(learning_rate=Constant(0.01), metrics=(Preconditioned(),), twins=(Plain(),), **how))
    before = probe_losses(start, 10_000)[""]
    P = before.gradients(before.point[None])[0].abs() + EPS
    found = Preconditioned(10_000)(end)
    for name, loss in probe_losses(end, 10_000).items():
        H = sum(torch.autograd.functional.hessian(part, loss.point) for part in loss.parts)
        expected = torch.linalg.eigvalsh(H / torch.outer(P, P).sqrt())[-1]
        prefix = f"{name}_" if name else ""
        assert found[f"{prefix}preconditioned_lambda_max"] == pytest.approx(float(expected), rel=1e-6)


@pytest.mark.parametrize("optimizer", [Sgd(), Lamb()])
def test_it_is_unavailable_with_other_optimizers(small, optimizer):
    run = small(optimizer=optimizer, metrics=(Preconditioned(every=1),), steps=2)
    rows = LocalBackend("cpu").train(run).history
    assert [row["preconditioned_lambda_max"] for row in rows] == [None] * 3


def test_it_is_unavailable_with_batch_normalisation(small):
    model = Mlp((8,), norm="batch")
    run = small(model=model, optimizer=AdamW(), metrics=(Preconditioned(),), steps=2)
    assert LocalBackend("cpu").train(run).history[-1]["preconditioned_lambda_max"] is None


def test_it_is_unavailable_before_the_first_step_alone(small):
    run = small(optimizer=AdamW(), metrics=(Preconditioned(every=1),), steps=2)
    rows = LocalBackend("cpu").train(run).history
    assert [row["preconditioned_lambda_max"] is None for row in rows] == [True, False, False]
