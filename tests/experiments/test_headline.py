"""The preset `paper` of the study `headline` is the authors' protocol."""

from collections import defaultdict
from dataclasses import replace

import pytest

from dsgd.config_parsing import changes
from dsgd.data import Cifar10, Digits, Resized, Shards
from dsgd.models import ImagenetResNet
from dsgd.study import Key, Measured, Verdicts, conduct
from dsgd.training import Sgd, Task
from tests.helpers.committed import unframed
from tests.helpers.protocol import assert_equals_plain_loop, mixing_matrix, study
from tests.helpers.torch_resnet import narrow_weights

PUBLISHED = ("C-SGD", "ring", "grid", "exponential")


@pytest.mark.parametrize(("preset", "steps"), [("paper", 6000), ("paper_short", 1200)])
@pytest.mark.parametrize(("batch_size", "lr"), [(64, 0.1), (512, 0.8)])
def test_the_settings_are_the_authors(preset, steps, batch_size, lr):
    runs = study().runs(study().presets[preset])
    assert len(runs) == 3 * (2 * len(PUBLISHED) + 3)
    factors = {0: 0.1, 5: 0.1, 30: 0.5, 60: 1, 1199: 1, 2399: 1, 2400: 0.1, 4799: 0.1, 4800: 0.01, 5999: 0.01}
    for method in PUBLISHED:
        run = runs[Key(part="protocol", batch_size=batch_size, seed=100, method=method)]
        assert run.task == Task(Resized(Cifar10(50_000), 56, rgb=True), Shards())
        assert run.model == ImagenetResNet("timm/resnet18.tv_in1k", stem_stride=1)
        assert (run.n, run.batch_size, run.steps, run.optimizer, run.augment) == (16, batch_size, steps, Sgd(), ())
        for step in (step for step in factors if step < steps):
            assert run.when(step).lr == pytest.approx(lr * factors[step])


@pytest.mark.slow
@pytest.mark.parametrize(("method", "large"), [("C-SGD, slow head", True), ("exponential", False)])
def test_its_steps_equal_a_plain_loop_of_the_protocol(method, large, tmp_path, monkeypatch):
    assert_equals_plain_loop(method, *narrow_weights(tmp_path, monkeypatch), large=large)


def test_the_other_methods_differ_from_those_of_the_plain_loop_in_graph_or_optimizer_alone():
    paper = replace(study().presets["paper"], seeds=1)
    runs = {key["method"]: run for key, run in study().runs(paper).items() if key["batch_size"] == 512}
    slow_head, exponential = runs["C-SGD, slow head"], runs["exponential"]
    assert runs["C-SGD"] == replace(slow_head, optimizer=exponential.optimizer)
    assert runs["ring, slow head"] == replace(runs["ring"], optimizer=slow_head.optimizer, twins=())
    assert runs["grid"] == replace(exponential, topology=runs["grid"].topology)
    assert runs["ring"] == replace(exponential, topology=runs["ring"].topology, twins=runs["ring"].twins)
    for graph in ("grid", "ring"):
        assert runs[graph].schedule(0).sparse().toarray() == pytest.approx(mixing_matrix(graph).numpy(), rel=1e-7)


@pytest.mark.thorough
def test_the_preset_runs_to_a_report_on_stand_in_data(tmp_path, monkeypatch):
    weights = narrow_weights(tmp_path, monkeypatch)[0]
    small = {"data": Digits(test_size=20), "images": 64, "size": 4, "batch_size": 16, "n": 4, "steps": 61, "seeds": 1}
    summary = conduct(study(), "paper", out=tmp_path / "out", changes=small | {"weights": weights})
    assert len(summary["claims"]) == 7
    assert [*unframed(tmp_path / "out")] == []
    assert "88.2" not in (tmp_path / "out" / "report.md").read_text()


@pytest.mark.parametrize(
    ("word", "comparable"),
    [
        ("weights=r18.safetensors", True),
        ("steps=1200", True),
        ("weights=null", False),
        ("steps=100", False),
        ("n=8", False),
    ],
)
def test_an_override_keeps_the_network_and_may_hide_the_published_accuracies(word, comparable):
    paper = study().presets["paper"]
    settings = replace(paper, **changes(paper, [word]))
    assert settings.resnet().stem_stride == 1
    assert study()._is_the_papers(settings) == comparable


@pytest.mark.parametrize(
    ("verdicts", "said"),
    [
        ({}, "D-SGD is more accurate"),
        ({"protocol, grid: more accurate": "inconclusive"}, "on only some graphs"),
        ({"protocol: C-SGD loses accuracy": "refuted"}, "the control is not met: centralized SGD does not lose"),
        ({"C-SGD collapses": "refuted"}, "which is no collapse"),
        ({"the slow head restores it": "inconclusive"}, "is not shown to restore"),
        ({"training has converged": "inconclusive"}, "compare speed alone"),
        ({"ring: lower test loss": "inconclusive"}, "On the ring graph, no lower test loss is shown"),
        (
            {"ring: rotated reproduces it": "refuted"},
            "rotated changes the final test loss 1.00 times as much as D-SGD, and does not",
        ),
    ],
)
def test_the_answer_follows_the_verdicts(verdicts, said):
    found = Verdicts([])
    found._rows = defaultdict(lambda: {"verdict": "supported", "estimate": 1.0})
    found._rows.update({name: {"verdict": verdict, "estimate": 1.0} for name, verdict in verdicts.items()})
    settings = replace(study().presets["standard"], parts=("cause", "generalization", "protocol"))
    assert said in study()._answer(settings, found)
    assert study()._answer(replace(settings, seeds=1), found).startswith("On one seed, so without any test")


def test_a_fraction_is_the_ratio_of_means_although_one_seed_divides_by_zero():
    def measured(*values):
        return Measured({Key(seed=seed): value for seed, value in enumerate(values)})

    assert study()._fraction(measured(1.0, 2.0, 3.0), measured(0.0, 4.0, 8.0)).available == [0.75, 0.5, 0.25]
