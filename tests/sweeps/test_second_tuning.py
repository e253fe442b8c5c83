"""The runs of a second tuning replace those of the first, and only those."""

import pytest

import dsgd

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*at an end of those tried")]

RUN = dsgd.Run(task={"name": "least_squares", "zeta": 1}, n=4, steps=4)


def rates(results):
    return sorted({result.run.lr for result in (results.result(**key) for key in results)})


def test_a_loaded_mean_has_only_the_latest_choice(tmp_path):
    methods = dsgd.named(plain=RUN, tracking=RUN.with_settings(algorithm="diging"))
    for grid, seeds in (([0.01, 0.02], [1, 2, 3]), ([0.05, 0.1], [1, 2])):
        tuned = dsgd.tune(methods, lr=grid, widen=0, out=tmp_path)
        results = dsgd.sweep(tuned, seed=seeds, out=tmp_path)
    loaded = dsgd.load_runs(tmp_path)
    assert len(loaded) == 4
    assert loaded.final("suboptimality", run="tracking").mean == results.final("suboptimality", run="tracking").mean
    assert len(dsgd.load_runs(tmp_path, replaced=True)) == 10


def test_one_arm_may_be_tuned_again(tmp_path):
    for algorithm, grid in ((["consensus", "extra"], [0.01, 0.02]), ("extra", [0.05, 0.1])):
        dsgd.sweep(dsgd.tune(RUN, algorithm=algorithm, lr=grid, widen=0, out=tmp_path), seed=[1], out=tmp_path)
    loaded = dsgd.load_runs(tmp_path)
    assert [loaded.result(algorithm=name).run.lr for name in ("consensus", "extra")] == [0.02, 0.1]


def test_a_functions_argument_may_have_any_name(tmp_path):
    def make(strength, seed):
        return RUN.with_settings(seed=seed, **{"optimizer.weight_decay": strength})

    for grid in ([0.01, 0.02], [0.03, 0.04]):
        tuned = dsgd.tune(make, search="strength", strength=grid, seed=[0], widen=0, out=tmp_path)
        dsgd.sweep(tuned, seed=[1], out=tmp_path)
    assert dsgd.load_runs(tmp_path).result().run.optimizer.weight_decay == tuned.rate() >= 0.03


def test_tunings_of_other_problems_and_plain_sweeps_stay(tmp_path):
    dsgd.sweep(RUN, lr=[0.3], seed=[1], out=tmp_path)
    for zeta in (0.02, 0.1):  # the best learning rates too
        run = RUN.with_settings(**{"task.zeta": zeta})
        dsgd.sweep(dsgd.tune(run, lr=[zeta / 2, zeta], widen=0, out=tmp_path), seed=[1], out=tmp_path)
    assert rates(dsgd.load_runs(tmp_path)) == [0.02, 0.1, 0.3]
