"""Tuning and the equivalence judge next-token tasks by their loss."""

import json

import pytest

import dsgd
from dsgd.data import from_torch
from dsgd.sam_equivalence.curves import panels_of
from tests.helpers.language_models import TOKENS

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:lr. the learning rate")]

ACCURACY, LOSS = "test_accuracy_mean_model", "test_loss_mean_model"
DOMAIN = {"name": "text", "context": 4, "train_size": 40, "test_size": 8}
GPT = {"name": "gpt", "width": 4, "heads": 1, "depth": 1}
ROWS = TOKENS[:200].view(40, 5)
SHORT = {"n": 2, "batch_size": 4, "steps": 2}
TUNING = {"lr": [0.1, 0.2], "widen": 0, **SHORT}


def pairs(x, y):
    return (x[:30], y[:30]), (x[30:], y[30:])


@pytest.mark.parametrize(
    ("settings", "column"),
    [
        ({"task": DOMAIN, "model": "neural_lm"}, LOSS),
        ({"task": DOMAIN | {"labels": "each"}, "model": GPT}, LOSS),
        ({"task": from_torch(ROWS[:30], ROWS[30:], labels="next_token"), "model": GPT}, LOSS),
        ({"task": pairs(ROWS[:, :-1], ROWS[:, 1:]), "model": GPT}, LOSS),
        ({"task": pairs(ROWS, ROWS.flip(1)), "model": GPT}, ACCURACY),
        ({"task": DOMAIN, "model": "neural_lm", "maximize": "test_accuracy"}, ACCURACY),
    ],
)
def test_next_tokens_are_tuned_by_loss_unless_a_score_is_named(settings, column):
    assert dsgd.tune(**settings, **TUNING).column == column


def test_a_tuning_of_an_earlier_release_keeps_its_accuracy(tmp_path):
    settings = {"task": DOMAIN, "model": "neural_lm", "out": tmp_path, **TUNING}
    dsgd.tune(**settings)
    file, _ = tmp_path.glob("tuning/runs/*/env.json")
    environment = json.loads(file.read_text())
    environment["versions"]["dsgd"] = "0.7.0"
    file.write_text(json.dumps(environment))
    assert dsgd.tune(**settings).column == ACCURACY


def test_the_equivalence_of_next_tokens_leads_with_the_loss():
    options = {"seeds": 2, "points": 1, "examples": 4, "lr_factors": [], "baseline": False, "progress": False}
    found = dsgd.equivalence(task=DOMAIN, model="neural_lm", lr=0.5, **SHORT, **options)
    assert "test loss" in found.answer
    assert "accuracy" not in found.answer + found.summary()["overview"]

    tested = [label for label, _ in found.table.rows if label.startswith(("test loss", "test accuracy"))]
    assert tested[0] == "test loss: D-SGD"
    assert "test accuracy: D-SGD" in tested
    assert [panel.group for panel in panels_of([*found.arms.values()])] == ["loss", "accuracy"]
    assert found.plot_comparison().axes[0].get_ylabel() == "test loss"
