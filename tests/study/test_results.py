"""Runs are selected by the settings in their keys, and compared with those of the same seed."""

import pickle

import pytest

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.errors import InputError
from dsgd.statistics import mean_interval
from dsgd.study import Key, Measured, Results, grid, parts
from dsgd.sweeps.trainer import StudyError
from tests.helpers.rows import near


def rows(method, seed):
    gain = {"sgd": 0.0, "sam": 1.0}[method]
    return [{"step": 0, "loss": 9.0}, {"step": 5, "loss": seed + gain, "sharpness": None if seed == 2 else gain}]


@pytest.fixture
def found():
    return Results(grid(rows, method=["sgd", "sam"], seed=[1, 2, 4]))


def test_a_grid_has_every_combination_and_its_key_says_which(found):
    assert [str(key) for key in found][:2] == ["method=sgd seed=1", "method=sgd seed=2"]
    assert len(found) == 6
    key = Key(method="sam", seed=4)
    assert found[key] == rows("sam", 4)
    assert pickle.loads(pickle.dumps(key)) == key
    assert (found.values_of("seed"), key["method"]) == ([1, 2, 4], "sam")


def test_final_values_are_paired_over_seeds(found):
    sam, sgd = (found.final("loss", method=method) for method in ("sam", "sgd"))
    assert sam.minus(sgd).sample.values == (1.0, 1.0, 1.0)
    assert sam.over(sgd).sample.values == (2.0, 1.5, 1.25)
    sharper = found.final("sharpness", method="sam").minus(found.final("sharpness", method="sgd")).sample
    assert (sharper.values, sharper.unavailable) == ((1.0, 1.0), 1)
    with pytest.raises(InputError, match="no partner"):
        sam.minus(found.final("loss", method="sgd", seed=1))
    with pytest.raises(InputError, match="method=adam"):
        found.final("loss", method="adam")


def test_numbers_are_subtracted_from_and_divide_every_value(found):
    loss = found.final("loss", method="sam")
    assert loss.minus(1).over(2).sample.values == (0.5, 1.0, 2.0)
    assert loss.over(0).available == []


def test_several_measurements_become_one_for_runs_with_the_same_settings(found):
    several = [found.final("loss", method="sgd"), found.final("sharpness", method="sam")]
    assert Measured.across(several, max).values == {Key(seed=1): 1.0, Key(seed=2): None, Key(seed=4): 4.0}
    with pytest.raises(InputError, match="no partner"):
        Measured.across([*several, found.final("loss")], max)


def test_a_result_needs_a_folder(found):
    with pytest.raises(InputError, match="without folders"):
        found.result(method="sgd", seed=1)


def test_parts_are_told_apart_by_their_names():
    runs = parts(tuning=grid(dict, lr=[0.1, 0.3]), verdict=grid(dict, lr=[0.1], seed=[7]))
    assert list(runs) == [Key(part="tuning", lr=0.1), Key(part="tuning", lr=0.3), Key(part="verdict", lr=0.1, seed=7)]
    assert runs[Key(part="verdict", lr=0.1, seed=7)] == {"lr": 0.1, "seed": 7}


def test_groups_keep_the_order_of_the_runs(found):
    groups = found.groups("method")
    assert list(groups) == [("sgd",), ("sam",)]
    assert dict(groups[("sam",)]) == dict(found.select(method="sam"))
    assert list(found.groups("seed", "method"))[:2] == [(1, "sgd"), (2, "sgd")]


def test_a_seed_with_several_runs_has_one_value_and_every_gap_is_counted(found):
    assert found.final("loss").by_seed().values == (1.5, 2.5, 4.5)
    assert found.final("loss").by_seed(max).values == (2.0, 3.0, 5.0)
    sharpness = found.final("sharpness").by_seed()
    assert (sharpness.values, sharpness.unavailable, sharpness.measurements) == ((0.5, 0.5), 2, 6)


def test_mean_and_median_are_those_of_the_available_values(found):
    loss, sharpness = found.final("loss", method="sgd"), found.final("sharpness", method="sam")
    assert (loss.mean, loss.median) == (pytest.approx(7 / 3), 2.0)
    assert (sharpness.available, sharpness.mean, sharpness.median) == ([1.0, 1.0], 1.0, 1.0)
    missing = found.final("sharpness", method="sam", seed=2)
    assert (missing.available, missing.mean, missing.median) == ([], None, None)


def test_shares_become_percent_and_gaps_stay_gaps():
    found = Measured({Key(seed=0): 0.25, Key(seed=1): None})
    assert found.percent.values == {Key(seed=0): 25.0, Key(seed=1): None}


def test_a_power_is_fitted_over_a_setting_for_each_value_of_the_others():
    cubes = {Key(seed=seed, lr=lr): seed * lr**3 for lr in (0.1, 0.2, 0.4) for seed in (1, 2)}
    powers = Measured(cubes).power("lr").values
    assert powers == {Key(seed=1): pytest.approx(3), Key(seed=2): pytest.approx(3)}
    assert Measured(cubes | {Key(seed=2, lr=0.4): None}).power("lr").values[Key(seed=2)] is None


def test_a_band_has_the_median_and_the_range_over_a_setting_or_the_steps(found):
    band = found.final("loss", method="sgd").band("sgd", "seed")
    assert (band.x, band.y) == ([1, 2, 4], [1.0, 2.0, 4.0])
    band = found.course("loss", method="sam").band("sam", "step")
    assert (band.label, band.x, band.y, band.lo, band.hi) == ("sam", [0, 5], [9.0, 3.0], [9.0, 2.0], [9.0, 5.0])
    assert found.course("sharpness", method="sam").band("sam", "step").x == [5]


def test_a_cloud_has_a_point_for_each_run_with_both_measurements(found):
    cloud = found.final("sharpness", method="sam").points("sam", found.final("loss", method="sam"))
    assert (cloud.label, cloud.x, cloud.y) == ("sam", [2.0, 5.0], [1.0, 1.0])


@pytest.mark.slow
def test_the_table_and_the_figure_have_means_and_intervals(found):
    table = found.summary("Loss", "method", ["loss"], digits=2)
    mean = mean_interval([1.0, 2.0, 4.0])
    assert table.rows[0] == ("sgd", f"{mean.estimate:.2f} [{mean.lo:.2f}, {mean.hi:.2f}]")
    assert [row[0] for row in table.rows] == ["sgd", "sam"]
    assert "<svg" in found.curves("Loss", "method", "loss").svg


@pytest.mark.slow
def test_a_sweep_trains_what_its_folder_lacks(small, tmp_path, monkeypatch):
    runs = grid(lambda lr, seed: small(steps=2, lr=lr, learning_rate="constant", seed=seed), lr=[0.1, 0.3], seed=[0, 1])
    found = dsgd.sweep(runs, tmp_path / "sweep")
    stacked = LocalBackend().train_pack([*runs.values()], [()] * len(runs))
    for (key, run), result in zip(runs.items(), stacked, strict=True):
        assert found[key] == result.history
        # On some CPUs, a stack's products differ from a lone run's in the last bit.
        assert found[key] == [near(row, rel=1e-13, abs=0) for row in dsgd.train(run).history]
    monkeypatch.setattr("dsgd.backends.local.LocalBackend.train", None)
    monkeypatch.setattr("dsgd.backends.local.LocalBackend.train_pack", None)
    assert dict(dsgd.sweep(runs, tmp_path / "sweep")) == dict(found)
    for again in (found, dsgd.load_runs(tmp_path / "sweep")):
        result = again.select(seed=1).result(lr=0.3)
        assert result.history == found[Key(lr=0.3, seed=1)]
        assert result.model() is not None
        with pytest.raises(InputError, match=r"got settings of 2 runs; expected those of one, such as .*lr=0\.1"):
            again.result(lr=0.1)
    with pytest.raises(StudyError):
        dsgd.sweep([small(steps=3)], tmp_path / "sweep")


def test_a_course_is_reduced_over_its_available_values(found):
    losses = found.course("loss", method="sgd")
    assert losses.reduce("step").values == {Key(seed=1): 5.0, Key(seed=2): 5.5, Key(seed=4): 6.5}
    assert losses.reduce("seed", max).values == {Key(step=0): 9.0, Key(step=5): 4.0}
    assert [*found.course("sharpness", method="sam").reduce("step").values.values()] == [1.0, None, 1.0]


def test_the_start_can_be_left_out(found):
    assert found.after_start().course("loss", method="sgd").available == [1.0, 2.0, 4.0]


def test_the_best_setting_is_the_first_with_the_highest_mean():
    scores = {0.8: (None, None), 0.4: (-1.0, -9.0), 0.2: (-3.0, None), 0.1: (-2.0, -4.0)}
    assert Measured(grid(lambda lr, seed: scores[lr][seed], lr=scores, seed=[0, 1])).best("lr") == 0.2
    with pytest.raises(InputError, match="lr: "):
        Measured({Key(lr=0.1): None}).best("lr")


def test_a_diverged_run_has_the_fixed_value_whatever_it_measured(found):
    diverged = {Key(method="sam", seed=2): [*rows("sam", 2), {"step": 6, "diverged": 1.0}]}
    assert Results({**found, **diverged}).final_or(99.0, "loss", method="sam").available == [2.0, 99.0, 5.0]


def test_means_and_medians_have_a_cell_for_each_column(found):
    runs = found.select(method="sam")
    assert runs.means("loss", "sharpness", "absent") == [pytest.approx(10 / 3), 1.0, None]
    assert runs.medians("loss", "absent") == [3.0, None]


def test_results_print_their_number_and_settings():
    assert repr(Results({Key(graph="ring", seed=seed): [] for seed in (0, 1)})) == "Results(2 runs by graph, seed)"
