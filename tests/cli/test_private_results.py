"""Figures, tables and reports tell the spent epsilon from the target, and never show an infinite one as finite."""

import pytest

import dsgd
from dsgd.reports.comparison import comparison
from dsgd.reports.run import cards
from dsgd.storage.run_record import read_record

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    pytest.importorskip("opacus")
    folder = tmp_path_factory.mktemp("private")
    small = {"task": {"name": "digits", "partition": "shards"}, "model": "linear", "n": 2, "batch_size": "full"}
    for name, noise in {"two": {"epsilon": 2}, "eight": {"epsilon": 8}, "none": {"noise_multiplier": 0}}.items():
        dsgd.train(**small, steps=4, measure_every=1, gradient={"name": "dp_sgd", **noise}, out=folder / name)
    return folder


def test_the_target_does_not_hide_the_spent_epsilon(folder):
    runs = dsgd.load_runs(folder / "two", folder / "eight")
    curves = sorted([*line.get_xdata()] for line in runs.plot(x="epsilon").axes[0].lines)
    assert curves == [[row["epsilon"] for row in read_record(folder / name).rows] for name in ("two", "eight")]
    assert [*runs.plot(x="gradient.epsilon").axes[0].lines[0].get_xdata()] == [2, 8]
    assert len(runs.select(epsilon=2)) == 1


def test_an_infinite_epsilon_is_not_reported_as_zero(folder):
    records = [read_record(folder / name) for name in ("two", "none")]
    assert comparison(records).metrics["epsilon"] == [pytest.approx(2, abs=0.01), None]
    assert [any(card[0] == "epsilon" for card in cards(record)) for record in records] == [True, False]


@pytest.mark.parametrize("x", ["epsilon", "gradient.epsilon"])
def test_a_plot_warns_of_runs_without_a_finite_epsilon(dsgd_command, folder, tmp_path, x):
    with pytest.warns(UserWarning, match="1 of 3 runs lack"):
        assert dsgd_command("plot", *map(str, folder.iterdir()), "--x", x, "--out", str(tmp_path / "a.svg"))[0] == 0


def test_a_custom_column_epsilon_hides_no_other(small):
    result = dsgd.train(small(metrics=[Custom()], steps=1))
    assert "epsilon 1, margin 2" in repr(result)


class Custom:
    every = 0

    def __call__(self, probe):
        return {"epsilon": 1.0, "margin": 2.0}
