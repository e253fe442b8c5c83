"""An own loss is what is minimised, measured and looked around in, and only where there are outputs to judge."""

from dataclasses import dataclass, replace

import pytest
import torch

import dsgd
from dsgd.backends.preflight import check_model
from dsgd.data import NoData
from dsgd.gradients.sam import Sam
from dsgd.learning_task.task import Task
from dsgd.metrics import Accuracy, ClassAccuracy, Consensus, Curvature
from dsgd.models import Cnn, Mlp, Quadratic
from dsgd.settings.problems import ConfigError


@dataclass(frozen=True)
class Scaled:
    """Cross-entropy times a factor."""

    factor: float = 1.0

    def __call__(self, outputs, y):
        return -self.factor * outputs.log_softmax(-1).gather(-1, y.unsqueeze(-1)).squeeze(-1)


@dataclass(frozen=True)
class Sum:
    def __call__(self, outputs, y):
        return outputs.sum()


def rough(run):
    return replace(run, loss=type("Rough", (Scaled,), {"smooth": False})())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "gradient"),
    [(Mlp((8,)), "plain"), (Mlp((8,), norm="layer"), "plain"), (Mlp((8,), norm="batch"), Sam()), (Cnn((2,)), Sam())],
)
def test_cross_entropy_by_hand_is_cross_entropy_in_every_kernel(small, model, gradient):
    run = small(model=model, steps=3, gradient=gradient)
    ours, theirs = dsgd.train(replace(run, loss=Scaled())), dsgd.train(run)
    for name, leaf in theirs.params.items():
        torch.testing.assert_close(ours.params[name], leaf, rtol=1e-9, atol=1e-12)


@pytest.mark.slow
def test_what_is_measured_is_of_the_loss(small):
    metrics = (Accuracy(), ClassAccuracy(), Curvature(examples=32, every=1))
    run = small(steps=1, metrics=metrics)
    (once, *_), (twice, *_) = (dsgd.train(replace(run, loss=Scaled(k))).history for k in (1.0, 2.0))
    for name in ("train_loss_mean_model", "test_loss_replicas_worst", "lambda_max", "hessian_trace"):
        assert twice[name] == pytest.approx(2 * once[name]), name
    assert twice["test_accuracy_mean_model"] == once["test_accuracy_mean_model"]
    assert twice["class_accuracies_mean_model"] == once["class_accuracies_mean_model"]


def test_a_rough_loss_makes_a_rough_run(small):
    assert small().smooth
    assert replace(small(), loss=Scaled()).smooth
    assert not rough(small()).smooth


def test_a_loss_that_does_not_fit_is_refused_before_the_run(small):
    with pytest.raises(ConfigError, match="got Sum, which is not the mean"):
        check_model(small(loss=Sum()))
    quadratic = small(model=Quadratic(4), task=Task(NoData()), batch_size="full", metrics=(Consensus(),), loss=Scaled())
    with pytest.raises(ConfigError, match="got 'Scaled'"):
        check_model(quadratic)
