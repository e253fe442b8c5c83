"""The equivalence's figures: test accuracy and loss, single runs for few seeds, and folders without curves."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from matplotlib.collections import LineCollection, PathCollection
from matplotlib.text import Text

import dsgd
from dsgd.metrics import Accuracy
from dsgd.reports.figures import COLOURS, INK
from dsgd.reports.paper import drawn
from dsgd.sam_equivalence import comparison_figure, curves, figure
from dsgd.sam_equivalence.curves import panels_of
from dsgd.sam_equivalence.plan import Plan
from tests.helpers.planted_arms import arm, history, in_sweep

QUICK = {"seeds": 1, "points": 1, "examples": 16, "progress": False, "lr_factors": []}


def scattered(seeds, **planted):
    return arm([history(seed, gain=0.15 * (-1) ** seed, scatter=40, **planted) for seed in range(seeds)])


def test_each_batch_size_has_a_column_with_shared_axes():
    panels = panels_of(in_sweep([scattered(2)] * 4, [{"n": 4}, {"n": 8}], [64, 512]))
    by_place = {panel.place: (panel.ylabel, panel.group, panel.title) for panel in panels}
    assert by_place[0, 1] == ("test accuracy", "accuracy", "n=4, total batch size 512, lr 0.5")
    assert by_place[3, 0] == ("test loss", "loss", "n=8, total batch size 64, lr 0.5")
    assert [one.label for one in panels[0].series] == ["D-SGD", "centralized", "SAM twin"]
    assert [run[-1] for run in panels[0].series[0].runs] == pytest.approx([0.95, 0.65])
    assert [panel.ylabel for panel in panels_of([scattered(2, classes=False)])] == ["test loss"]


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize(("seeds", "batches"), [(2, [64]), (4, [64, 512]), (5, [64, 512])])
def test_few_seeds_are_drawn_singly_and_no_interval_leaves_the_axes(monkeypatch, seeds, batches):
    arms = in_sweep([scattered(seeds, terms=(0.2, 1.0, 0.1))] * len(batches), [{}], batches)
    drawings = [drawn(panels_of(arms))]
    monkeypatch.setattr(figure, "rendered", lambda drawing, *_: drawings.append(drawing))
    figure.figure_of(arms)
    for axes in (axes for drawing in drawings for axes in drawing.axes if axes.lines):
        singles, intervals = [], []
        for one in axes.collections:
            is_single = isinstance(one, PathCollection) or (isinstance(one, LineCollection) and one.get_alpha())
            points = [one.get_offsets()] if isinstance(one, PathCollection) else [p.vertices for p in one.get_paths()]
            heights = [y for some in points for _, y in some if np.isfinite(y)]
            (singles if is_single else intervals).extend(heights)
        bottom, top = axes.get_ylim()
        assert all(bottom <= y <= top for y in singles + intervals), axes.get_ylabel()
        if axes.get_yscale() != "log":  # there the seeds also stand in for an interval that reaches 0
            assert (bool(singles), bool(intervals)) == (seeds < 5, seeds >= 5), axes.get_ylabel()


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_curves_are_those_of_plain_pytorch_and_change_no_other_number(small, tmp_path, monkeypatch):
    monkeypatch.setattr("dsgd.sam_equivalence.plan.CURVE_EXAMPLES", 50)
    run = small(n=2, lr=0.5)
    found = dsgd.equivalence(run, **QUICK, out=tmp_path)
    course = found.arms[8].course
    assert [*course["curve_accuracy_average_direction_sam"]] == [*range(0, 21, 2)]
    assert "a fixed sample" in found.curves.caption
    labelled = [" ".join(axes.get_ylabel().split()) for axes in found.plot_curves().axes]
    assert labelled == ["accuracy on a test sample (%)", "loss on a test sample"]

    test = run.task.data.load().test
    labels = torch.from_numpy(test.y[:50])
    for model, settings in (("dsgd", {}), ("fair_twin", {"algorithm": "centralized"})):
        logits = dsgd.train(replace(run, steps=6, **settings)).model()(torch.from_numpy(test.x[:50]).double()).detach()
        loss = torch.nn.functional.cross_entropy(logits, labels)
        assert course[f"curve_loss_{model}"][6].estimate == pytest.approx(float(loss))
        assert course[f"curve_accuracy_{model}"][6].estimate == pytest.approx(
            np.mean(logits.argmax(1).numpy() == test.y[:50])
        )

    (rows,) = dsgd.load_runs(tmp_path).values()
    assert {name.partition("test_sample")[0] for name in rows[1] if "test" in name} == {
        "",
        "centralized_",
        "average_direction_sam_",
    }
    planned = Plan(run, 1, points=1, examples=16, baseline=True).first
    without = dsgd.train(replace(planned, metrics=(Accuracy(every=0, replicas=False),))).history[-1]
    assert {name: rows[-1][name] for name in without} == without

    found.save_curves(tmp_path / "mine.svg")
    with pytest.raises(ValueError, match="ends in"):
        found.save_curves(tmp_path / "mine.tex")


@pytest.mark.slow
def test_each_colour_is_one_model_and_exported_figures_have_no_sentences(monkeypatch):
    own = [history(seed, terms=(0.2, 1.0, 0.1)) for seed in range(2)]
    rivals = {factor: [history(1, gain=factor / 20, sharp=1 / factor)] * 2 for factor in (0.5, 1.0, 2.0)}
    arms, drawings = [arm(own, rivals=rivals, twin_is_centralized=False, test_examples=360)], []
    for module in (comparison_figure, curves, figure):
        monkeypatch.setattr(module, "save", lambda drawing, _: drawings.append(drawing))
        monkeypatch.setattr(module, "rendered", lambda *_: None, raising=False)
    for export in (comparison_figure.comparison_of, curves.save_curves, figure.figure_of):
        export(arms, Path("figure.pdf"))

    lines = [line for drawing in drawings for axes in drawing.axes for line in axes.lines]
    meanings = {(line.get_color(), line.get_label().partition(" (")[0]) for line in lines if line.get_color() != INK}
    assert meanings == set(zip(COLOURS, ["D-SGD", "centralized", "SAM twin", "fair twin"], strict=False))
    assert lines[1].get_xydata() == pytest.approx(np.array([[4, 82.5], [2, 85], [1, 90]]))
    assert not [text for drawing in drawings for text in drawing.findobj(Text) if text.get_text().endswith(".")]
