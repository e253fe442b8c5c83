"""`against` adds paired differences, whose intervals and p-values are SciPy's."""

import csv
import json

import numpy as np
import pytest
from scipy import stats

import dsgd
from dsgd.errors import InputError
from dsgd.statistics import two_sided_p
from dsgd.study import Key, Results

ACCURACY = "test_accuracy_mean_model"
DRAW = np.random.default_rng(0)
OF_SEEDS = DRAW.uniform(0.5, 0.7, 6)  # the seed picks the partition, so unpaired intervals overlap
ENDS = {name: OF_SEEDS + gain + DRAW.normal(0, 0.01, 6) for name, gain in {"dsgd": 0, "a": -0.04, "b": 0.01}.items()}


def results(ends=ENDS, **more):
    histories = {}
    for name, values in ends.items():
        for seed, end in values.items() if isinstance(values, dict) else enumerate(values):
            last = {"step": 3, "diverged": 1.0} if end is None else {"step": 9, ACCURACY: end, "bytes_sent": 2e6}
            histories[Key(**more, run=name, seed=seed)] = [last]
    return Results(histories)


def cells(table, row):
    line = next(line for line in table.entries if row in [entry.text for entry in line])
    return {head[-1]: entry for head, entry in zip(table.heads, line, strict=True)}


def test_differences_intervals_and_p_values_are_scipys():
    table = results().tabulate(rows="run", against="dsgd", percent=True)
    tests = {name: stats.ttest_rel(100 * ENDS[name], 100 * ENDS["dsgd"]) for name in "ab"}
    holm = {"a": 2 * tests["a"].pvalue, "b": max(2 * tests["a"].pvalue, tests["b"].pvalue)}
    for name, test in tests.items():
        row = cells(table, name)
        assert row["difference"].mean == pytest.approx(100 * (ENDS[name] - ENDS["dsgd"]).mean(), rel=1e-12)
        assert row["difference"].ends == pytest.approx(test.confidence_interval(), rel=1e-12)
        assert row["p"].mean == pytest.approx(holm[name], rel=1e-12)
    assert cells(table, "a")["mean"].half > 4 > 1000 * cells(table, "a")["p"].mean  # the means look like a tie
    assert [cells(table, "dsgd")[head].text for head in ("difference", "p")] == ["", ""]


@pytest.mark.parametrize("scale", [1e-200, 1, 1e200])
@pytest.mark.parametrize("count", [2, 3, 10, 100])
def test_the_p_value_is_scipys_at_any_scale(scale, count):
    values = np.random.default_rng(count).normal(0.3, 1, count)
    assert two_sided_p([*(scale * values)]) == pytest.approx(stats.ttest_1samp(values, 0).pvalue, rel=1e-10)


def test_every_format_has_the_comparison():
    table = results().tabulate(ACCURACY, "bytes_sent", rows="run", against="dsgd", percent=True)
    row = cells(table, "a")
    assert row["difference"].text == "{:+.1f} [{:.1f}, {:.1f}]".format(row["difference"].mean, *row["difference"].ends)
    for text in (str(table), table.markdown().replace("\\", ""), table._html()):
        assert row["difference"].text in text
    assert row["difference"].text.replace("-", "$-$") + r" & \textless{} 0.001" in table.latex()
    assert r"\multicolumn{3}{c}{test accuracy (\%)}" in table.latex()
    exported = [*csv.DictReader(table.csv().splitlines())][1]
    numbers = [float(exported[f"test accuracy (%), {head}"]) for head in ("difference, low", "difference, high", "p")]
    assert numbers == pytest.approx([*row["difference"].ends, row["p"].mean])
    assert table.columns[-1] == "bytes sent (MB)"


@pytest.mark.parametrize("layout", [{}, {"rows": ["n", "run"]}, {"rows": "run", "columns": "n"}, {"columns": "run"}])
def test_a_cell_is_compared_with_the_reference_that_has_its_other_settings(layout):
    shifted = {"dsgd": ENDS["dsgd"] + 0.2, "a": ENDS["a"] + 0.1}
    runs = Results({**results({name: ENDS[name] for name in shifted}, n=4), **results(shifted, n=8)})
    table = runs.tabulate(**layout, against="dsgd")
    columns = [i for i, head in enumerate(table.heads) if head[-1] == "difference"]
    found = [row[i].mean for row in table.entries for i in columns if row[i].mean is not None]
    gap = (ENDS["a"] - ENDS["dsgd"]).mean()
    assert found == pytest.approx([gap, gap - 0.1])
    assert runs.tabulate(**layout, against={"n": 4}).rows == runs.tabulate(**layout, against="n=4").rows


def test_averaged_settings_are_paired_by_seed():
    runs = Results({**results(n=4), **results({name: ends**2 for name, ends in ENDS.items()}, n=8)})
    means = {name: (ends + ends**2) / 2 for name, ends in ENDS.items()}
    row = cells(runs.tabulate(rows="run", over="n", against="dsgd"), "b")
    assert row["difference"].ends == pytest.approx(stats.ttest_rel(means["b"], means["dsgd"]).confidence_interval())


def test_pairs_that_are_missing_are_counted():
    ends = ENDS | {"a": [None, *ENDS["a"][1:]], "b": dict(enumerate(ENDS["b"][2:], 2)), "c": [None] * 6}
    table = results(ends | {"copy": ENDS["dsgd"]}).tabulate(rows="run", against="dsgd")
    for name, first, remark in (("a", 1, "5 of 6"), ("b", 2, "4 seeds")):
        difference = cells(table, name)["difference"]
        assert (difference.mean, difference.remark) == (
            pytest.approx((ENDS[name] - ENDS["dsgd"])[first:].mean()),
            remark,
        )
    assert [cells(table, "c")[head].text for head in ("mean", "difference", "p")] == ["diverged", "–", "–"]
    assert [cells(table, "copy")[head].text for head in ("difference", "p")] == ["0", "–"]


@pytest.mark.parametrize(
    ("ends", "options", "message"),
    [
        (ENDS | {"a": {7: 0.5, 8: 0.6}}, {}, "against: got no common seed of a and dsgd"),
        ({"dsgd": [0.5], "a": [0.6]}, {}, "against: got one common seed"),
        (ENDS, {"against": "dgsd"}, r"against: got 'dgsd' \(did you mean dsgd\?\); expected one of dsgd, a, b"),
        (ENDS, {"against": {"run": "c"}}, "against: got .*; expected settings that some cells"),
        (ENDS, {"against": {"n": 4}}, "against: got .*; expected settings of the table's rows or columns: run"),
        (ENDS, {"target": 0.5}, "target: got 0.5; expected none with against"),
    ],
)
def test_a_comparison_that_cannot_be_made_is_refused(ends, options, message):
    with pytest.raises(InputError, match=message):
        results(ends).tabulate(**{"rows": "run", "against": "dsgd"} | options)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_commands_compare_a_folders_runs_and_show_measured_seconds(dsgd_command, tmp_path):
    runs = dsgd.sweep(model="linear", n=4, steps=3, topology=["ring", "star"], seed=range(3), out="a")
    ring, star = ([*runs.final("consensus_distance", topology=one).available] for one in ("ring", "star"))
    test = stats.ttest_rel(star, ring)
    text = cells(runs.tabulate("consensus_distance", against="ring"), "star")["difference"].text
    assert float(text.split()[0]) == pytest.approx(np.mean(star) - np.mean(ring), rel=0.05)

    words = "table a --y consensus_distance --against topology=ring"
    assert text in json.loads(dsgd_command(*words.split(), "--json")[1])["rows"][1]
    dsgd_command(*words.split(), "--out", "a.csv")
    exported = [*csv.DictReader((tmp_path / "a.csv").read_text(encoding="utf-8").splitlines())]
    assert float(exported[1]["consensus distance, p"]) == pytest.approx(test.pvalue)
    assert dsgd_command("report", "a", "--against", "ring")[0] == 0
    assert text in (tmp_path / "a/report.html").read_text(encoding="utf-8")
    for command in ("table", "report"):
        status, _, error = dsgd_command(command, "a", "--against", "torus")
        assert status
        assert "--against: got 'torus'" in error

    seconds = [json.loads(file.read_text())["seconds"] for file in (tmp_path / "a").glob("runs/*/summary.json")]
    assert sorted(runs.final("training_seconds").available) == sorted(seconds)
    assert "training seconds" in dsgd_command("table", "a", "--y", "training_seconds")[1]
    assert "--against: got 'ring'" in dsgd_command("table", "a", "--y", "training_seconds", "--against", "ring")[2]
    assert "training_seconds for the measured time" in dsgd_command("table", "a", "--y", "seconds")[2]
