"""Means and intervals count seeds, pool no other setting, and drop no diverged run without being asked."""

import numpy as np
import pytest
from scipy import stats

from dsgd.analysis.panels import Look, panel
from dsgd.errors import InputError
from dsgd.study import Key, Results

ACCURACY = "test_accuracy_mean_model"
GRAPHS = ("ring", "star", "path", "torus")
OF_SEEDS = np.array([0.5, 0.7, 0.6, 0.9, 0.8])
ENDS = OF_SEEDS + 0.01 * np.arange(len(GRAPHS))[:, None]  # by graph and seed


def history(end):
    if end is None:
        return [{"step": 0, ACCURACY: 0.1}, {"step": 3, "diverged": 1.0}]
    values = {0: 0.1, 10: end - 0.2, 20: end}
    return [{"step": step, ACCURACY: value, "simulated_seconds": step / 10} for step, value in values.items()]


def results(diverged=(), **more):
    ends = {
        (graph, seed): float(end) for graph, some in zip(GRAPHS, ENDS, strict=True) for seed, end in enumerate(some)
    }
    ends |= dict.fromkeys(diverged)
    return Results({Key(graph=graph, **more, seed=seed): history(end) for (graph, seed), end in ends.items()})


def limits(values):
    return stats.ttest_1samp(values, 0).confidence_interval()


def test_a_table_averages_within_each_seed_first():
    table = results().tabulate(over="graph")
    entry, means = table.entries[0][-1], ENDS.mean(axis=0)
    assert (entry.mean - entry.half, entry.mean + entry.half) == pytest.approx(limits(means))
    assert results().tabulate(over="graph", spread="std").entries[0][-1].half == pytest.approx(means.std(ddof=1))
    assert "Each seed counts once, with its mean over graph." in table.notes


def test_a_seed_with_a_diverged_run_is_left_out_whole_and_counted():
    entry = results([("star", 3)]).tabulate(over="graph").entries[0][-1]
    assert (entry.mean, entry.remark) == (pytest.approx(np.delete(ENDS, 3, axis=1).mean()), "4 of 5")
    assert results([("star", seed) for seed in range(5)]).tabulate(over="graph").rows[0][-1] == "diverged"


def test_one_seed_has_no_interval_unless_another_seed_is_averaged():
    assert results().select(seed=0).tabulate(over="graph").entries[0][-1].half is None
    drawn = Results({Key(graph_seed=seed): history(end) for seed, end in enumerate(OF_SEEDS)})
    entry = drawn.tabulate(over="graph_seed").entries[0][-1]
    assert entry.mean + entry.half == pytest.approx(limits(OF_SEEDS).high)
    assert drawn.final(ACCURACY).mean == pytest.approx(OF_SEEDS.mean())


def test_a_seed_that_follows_from_the_runs_seed_is_no_other_setting():
    runs = Results({Key(**key, graph_seed=100 + key["seed"]): rows for key, rows in results().items()})
    assert runs.final(ACCURACY, graph="ring").mean == pytest.approx(OF_SEEDS.mean())
    assert runs.tabulate(against="ring").rows == results().tabulate(against="ring").rows
    assert len(panel(runs, ACCURACY).series) == len(GRAPHS)


@pytest.mark.parametrize("x", ["step", "seconds", "n"])
@pytest.mark.parametrize("lost", [[], [3]])
def test_a_band_counts_seeds(x, lost):
    runs = results([("star", seed) for seed in lost], n=4)
    (curve,) = panel(runs, ACCURACY, x, Look(over="graph", band="ci")).series
    means = np.delete(ENDS, lost, axis=1).mean(axis=0)
    assert (curve.lo[-1], curve.hi[-1]) == pytest.approx(limits(means))
    assert curve.label.endswith("(4 of 5)") == bool(lost)


def test_the_median_cost_of_a_target_counts_seeds():
    (cost,) = results().tabulate("steps", target=0.415, over="graph").costs
    steps = np.where(ENDS - 0.2 >= 0.415, 10, 20).mean(axis=0)
    assert [cost["step"][name] for name in ("median", "lo", "hi")] == [np.median(steps), steps.min(), steps.max()]
    assert cost["step"]["level"] == 1 - 2 / 2**5


@pytest.mark.parametrize(
    "pool",
    [
        lambda runs: runs.final(ACCURACY).mean,
        lambda runs: runs.final(ACCURACY).median,
        lambda runs: runs.final(ACCURACY).sample,
        lambda runs: runs.final(ACCURACY).cell(),
        lambda runs: runs.means(ACCURACY),
        lambda runs: runs.summary("Title", "n", [ACCURACY]),
        lambda runs: runs.curves("Title", "n", ACCURACY),
        lambda runs: runs.to_target(ACCURACY, 0.4).median(),
    ],
)
def test_no_mean_pools_runs_that_differ_in_more_than_the_seed(pool):
    with pytest.raises(InputError, match=r"got runs that differ in graph; .* select one value of graph"):
        pool(results(n=4))
    assert pool(results(n=4).select(graph="ring")) is not None


def test_printed_values_have_a_line_for_each_setting():
    final = results().final(ACCURACY)
    assert [line.split()[0] for line in str(final).splitlines()] == ["graph", *GRAPHS]
    low, high = limits(ENDS.mean(axis=0))
    assert str(final.reduce("graph")) == f"{ENDS.mean():.3f} [{low:.3f}, {high:.3f}]"


def test_final_refuses_a_diverged_run_and_final_or_counts_it():
    runs = results([("star", 3)])
    with pytest.raises(InputError, match=r"1 of 5 runs that diverged, first graph=star seed=3.*final_or"):
        runs.final(ACCURACY, graph="star")
    assert runs.final(ACCURACY, graph="ring").mean == pytest.approx(OF_SEEDS.mean())
    assert str(runs.final_or(None, ACCURACY, graph="star")).endswith("(4 of 5)")
    assert runs.final_or(0.0, ACCURACY, graph="star").mean == pytest.approx(np.delete(ENDS[1], 3).sum() / 5)


def test_a_column_that_no_selected_run_has_is_an_error():
    runs = Results(
        {Key(run="ours"): [{"step": 1, "loss": 1.0, "mine": 2.0}], Key(run="other"): [{"step": 1, "loss": 3}]}
    )
    for ask in (runs.final, lambda column: runs.final_or(0.0, column)):
        with pytest.raises(InputError, match="'lambda_max', which no run has measured; expected one of loss, mine"):
            ask("lambda_max")
    with pytest.raises(InputError, match="'mine', which no run has measured"):
        runs.final("mine", run="other")


def test_a_column_of_texts_prints_but_has_no_table():
    runs = Results({Key(seed=0): [{"step": 1, "scale": "fixed"}]})
    assert str(runs.final("scale")) == "seed=0: fixed"
    with pytest.raises(InputError, match="'scale', which holds texts"):
        runs.tabulate("scale")


def test_final_gives_the_cost_of_a_target_as_a_table_does():
    target, ring = "steps until test_accuracy >= 0.55", results().select(graph="ring")
    with pytest.warns(UserWarning, match="left out 1 of 5 runs"):
        steps = ring.final(target)
    assert [*steps.values.values()] == [None, 20, 20, 10, 10]
    assert steps.mean == ring.tabulate(target).entries[0][-1].mean


def test_a_label_of_nothing_is_an_error_and_one_mapping_serves_all_outputs():
    for output in (results().tabulate, results().plot):
        with pytest.raises(InputError, match=r"labels: got 'rnig' \(did you mean ring\?\)"):
            output(labels={"rnig": "Ring"})
    labels = {"ring": "Ring", "star": "Star", "graph": "Graph", "step": "t", "test_accuracy": "A", "runs": "Seeds"}
    ring = results().select(graph="ring")
    assert ring.tabulate(labels=labels).columns == ["Graph", "Seeds", "A"]
    assert ring.plot(labels=labels).axes[0].get_xlabel() == "t"
