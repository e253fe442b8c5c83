"""The study's methods and network are those in the code of Lin et al. 2021 (epfml/quasi-global-momentum)."""

from dataclasses import replace

import numpy as np
import pytest
import torch

from dsgd.cli.train.old_jobs import old_job
from dsgd.models import ResNet20
from dsgd.models.evo_norm import evo_norm_class
from dsgd.study import Results
from dsgd.study.runner import find_study
from tests.helpers.quadratics import gradients, path, quadratic

STUDY = find_study("cifar10_ring")
STANDARD = STUDY.presets["standard"]
RUNS = {key["method"]: run for key, run in STUDY.runs(replace(STANDARD, lrs=(0.2,))).items()}


def test_only_the_authors_partition_is_compared_with_their_numbers():
    assert all(run.task.partition.equal_sizes for run in RUNS.values())
    former = replace(STANDARD, equal_sizes=False)
    assert not former.published
    assert not any(run.task.partition.equal_sizes for run in STUDY.runs(former).values())


@pytest.mark.parametrize("method", RUNS)
def test_steps_follow_the_authors_formulas(method):
    """Those of decentralized_sgd.py and decentralized_qg_sgd.py, during the warm-up of 488 steps from 0.1."""
    run, beta, buffer = RUNS[method], 0 if method == "D-SGD" else 0.9, 0
    w, *later = path(quadratic(algorithm=run.algorithm, optimizer=run.optimizer, learning_rate=run.learning_rate), 5)
    for step, found in enumerate(later):
        lr, g = 0.1 + 0.1 * step / 488, gradients(w) + 1e-4 * w
        heavy = beta * buffer + g
        moved = w - lr * (g + beta * heavy)
        new = (np.roll(moved, 1, 0) + moved + np.roll(moved, -1, 0)) / 3
        w, buffer = new, 0.9 * buffer + 0.1 * (w - new) / lr if method.startswith("QG") else heavy
        np.testing.assert_allclose(found, w, rtol=0, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("simplified", [False, True])
def test_evo_norm_is_its_formula(simplified):
    layer, x = evo_norm_class()(6, 3, simplified).double(), torch.randn(2, 6, 4, 5).double()
    weight, bias, v, *_ = *(leaf.data.normal_()[:, None, None] for leaf in layer.parameters()), 1
    variance = x.view(2, 3, -1).var(2, correction=int(simplified)).repeat_interleave(2, 1)[..., None, None]
    torch.testing.assert_close(layer(x), x * (v * x).sigmoid() / (variance + 1e-5).sqrt() * weight + bias)


@pytest.mark.parametrize(("norm", "more"), [("batch", 0), ("group", 0), ("evo", 352), ("evo_batch", 0)])
def test_resnet20_has_the_papers_size_and_mixes_examples_by_batch_norm_alone(norm, more):
    module, x = ResNet20(norm).build((3, 32, 32), 10), torch.randn(3, 3, 8, 8)
    assert sum(leaf.numel() for leaf in module.parameters()) == 272_474 + more
    assert torch.allclose(module(x)[:2], module(x[:2]), atol=1e-4) == ("batch" not in norm)


@pytest.mark.slow
def test_only_the_published_task_is_held_against_the_published_numbers():
    settings = replace(STANDARD, lrs=(0.2,))
    found = Results({key: [{"test_accuracy_replicas_mean": 0.8 + key["seed"] / 1e4}] for key in STUDY.runs(settings)})
    for epochs, claims in ((300, 3), (30, 0)):
        report = STUDY.report(replace(settings, epochs=epochs), found)
        assert sum("as published" in claim.name for claim in report.claims) == claims


def test_a_folder_of_an_earlier_release_resumes_with_its_partition(tmp_path):
    job, _ = old_job(["dsgd", "study", "cifar10_ring", "--preset", "standard", "--seed", "1"], tmp_path, None)
    assert job.settings.equal_sizes is False
