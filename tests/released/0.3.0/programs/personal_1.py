"""Adapted from docs/personal.md."""

import dsgd
from dsgd.data import Digits, Dirichlet, with_validation
from dsgd.training import Task

result = dsgd.train(
    task=Task(with_validation(Digits(), 200), Dirichlet(alpha=0.3)),
    n=8,
    steps=20,
    dtype="float64",
    local_parameters=["5.*"],  # the last layer of the default model
    own_tests=True,
    keep_best="own_validation_loss_replicas_mean",
)
print(result.best.step, result.best.row["own_test_accuracy_replicas_mean"])
personal = result.best.model(3)  # the torch module of replica 3
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
