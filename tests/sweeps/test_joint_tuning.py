"""Each method is tuned on those of several settings that it has, and the output says what was tried."""

import json
import shlex
from inspect import getmodule, getsource
from pathlib import Path

import pytest
import torch
from torch.utils.data import TensorDataset

import dsgd
from dsgd.data import Digits
from dsgd.metrics import METRICS
from dsgd.result_columns import is_test_column
from dsgd.study import Results
from dsgd.sweeps.results.tuning_scores import tuning_table
from dsgd.sweeps.without_validation import TEST_METRICS
from tests.helpers.own_algorithms import Leaky
from tests.helpers.sweeps import TINY

pytestmark = pytest.mark.filterwarnings("ignore:.* is at an end of those tried")

ACCURACY = "test_accuracy_mean_model"
GRID = {"lr": [0.1, 0.2, 0.4], "algorithm.beta": [0.3, 0.6, 0.9], "algorithm.momentum": [0.5, 0.9]}
WORDS = ("task=digits", "model=linear", "n=4", "steps=2", "--widen", "0", "--out", "out")


def methods():
    run = dsgd.Run(**TINY, steps=4)
    algorithms = {"ours": Leaky(), "plain": "dsgd", "qg": "qg_dsgdm"}
    return {name: run.with_settings(algorithm=algorithm) for name, algorithm in algorithms.items()}


@pytest.fixture
def scored(monkeypatch):
    """Replace training, and list the runs. Each beta has another best learning rate, and (0.2, 0.6) is best."""
    trained = []

    def score(run):
        beta = getattr(run.scheme, "beta", 0.6)
        return 0.9 - abs(run.lr - beta / 3) / 10 - abs(beta - 0.6) / 10 + getattr(run.scheme, "momentum", 0) / 100

    def train(runs, trainer):
        trained.extend(runs.values())
        return Results(
            {key: [{"step": 0, ACCURACY: 0.1}, {"step": 2, ACCURACY: score(run)}] for key, run in runs.items()}
        )

    monkeypatch.setattr("dsgd.sweeps.tuning_job.train_runs", train)
    return trained


def from_function(run, seed, lr, **parameters):
    method = methods()[run]
    own = {name: value for name, value in parameters.items() if hasattr(method.scheme, name.partition(".")[2])}
    return method.with_settings(seed=seed, lr=lr, **own)


@pytest.mark.parametrize("form", ["dict", "named", "by", "function"])
def test_each_method_tries_the_combinations_that_it_has(scored, form):
    first, more = {
        "dict": (methods(), {}),
        "named": (dsgd.named(methods()), {}),
        "by": (methods(), {"by": []}),
        "function": (from_function, {"run": [*methods()], "by": ["run"]}),
    }[form]
    tuned = dsgd.tune(first, search=[*reversed(GRID)], **GRID, seed=[0, 1], widen=0, **more)
    assert [tuned.best(run=name) for name in methods()] == [
        {"lr": 0.2, "algorithm.beta": 0.6},
        {"lr": 0.2},
        {"lr": 0.2, "algorithm.momentum": 0.9},
    ]
    assert next(iter(tuned.values())) == methods()["ours"].with_settings(lr=0.2, algorithm=Leaky(0.6))
    assert len(scored) == len({*map(repr, scored)}) == 2 * (9 + 3 + 6)
    note = "Trials: 9 for run=ours; 3 for run=plain; 6 for run=qg. Each score is the mean over seed=0,1."
    assert repr(tuned).endswith(note)
    assert note in tuned._repr_html_()


def test_a_functions_setting_counts_if_any_value_of_another_uses_it(scored):
    def make(lr, momentum, clip):
        return dsgd.Run(**TINY, lr=lr, optimizer={"momentum": momentum}, clip_norm=clip if momentum else 0)

    grid = {"lr": [0.1, 0.2], "momentum": [0, 0.9], "clip": [1, 2]}
    assert "Trials: 8." in repr(dsgd.tune(make, search=[*grid], **grid, widen=0))


@pytest.mark.slow
def test_a_score_that_a_baseline_does_not_log_is_named():
    with pytest.raises(ValueError, match=r"^minimize: got correction, which run=plain does not measure"):
        dsgd.tune(methods(), lr=[0.1, 0.2], steps=2, minimize="correction")


def test_a_method_without_any_searched_setting_stays_as_it_is(scored):
    grid = {name: GRID[name] for name in ("algorithm.beta", "algorithm.momentum")}
    runs = {name: run.with_settings(lr=0.2) for name, run in methods().items()}
    tuned = dsgd.tune(runs, search=[*grid], **grid, widen=0)
    assert [tuned.best(run=name) for name in runs] == [{"algorithm.beta": 0.6}, {}, {"algorithm.momentum": 0.9}]
    assert [*tuned.values()][1] == runs["plain"]
    assert "Trials: 3 for run=ours; 0 for run=plain; 2 for run=qg." in repr(tuned)
    with pytest.raises(ValueError, match=r"run=plain, which has no algorithm\.beta"):
        tuned.rate(run="plain")


def test_only_the_learning_rates_grow_and_an_end_of_another_grid_is_warned_of(scored):
    grid = {"lr": [0.05, 0.1], "algorithm.beta": [0.3, 0.6]}
    with pytest.warns(UserWarning, match=r"algorithm\.beta: the value 0\.6 is at an end"):
        tuned = dsgd.tune(methods()["ours"], search=[*grid], **grid)
    assert (tuned.best(), tuned.rate()) == ({"lr": 0.2, "algorithm.beta": 0.6}, 0.2)
    assert {run.algorithm.beta for run in scored} == {0.3, 0.6}
    assert f"Trials: {len(scored)}." in repr(tuned)


def test_a_better_trial_beside_a_failure_is_warned_of_and_a_failed_line_is_no_error(monkeypatch):
    scores = {0.3: {0.1: 0.6, 0.2: 0.9}, 0.6: {0.1: 0.6, 0.2: 0.7, 0.4: 0.65}, 0.9: {}}

    def train(runs, trainer):
        ends = {key: scores[key["algorithm.beta"]].get(key["lr"]) for key in runs}
        last = {key: {ACCURACY: end} if end else {"diverged": 1.0} for key, end in ends.items()}
        return Results({key: [{"step": 0, ACCURACY: 0.1}, {"step": 2} | row] for key, row in last.items()})

    monkeypatch.setattr("dsgd.sweeps.tuning_job.train_runs", train)
    grid = {name: GRID[name] for name in ("lr", "algorithm.beta")}
    with pytest.warns(
        UserWarning, match=r"chose 0\.2 with algorithm\.beta=0\.6 .* with algorithm\.beta=0\.3 scores better"
    ):
        assert dsgd.tune(methods()["ours"], search=[*grid], **grid, widen=0).best()["algorithm.beta"] == 0.6


def test_a_function_pools_only_the_settings_that_by_leaves_out(scored):
    values = {"run": ["ours", "plain"], "seed": [0], "lr": GRID["lr"], "widen": 0}
    assert "mean over seed=0." in repr(dsgd.tune(from_function, **values))
    assert "mean over run=ours,plain seed=0." in repr(dsgd.tune(from_function, **values, by=[]))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"search": ["lr", "algorithm.bta"], "algorithm.bta": [1, 2]}, r"algorithm\.bta: unknown key"),
        ({"search": ["lr", "algorithm.beta"]}, r"search: got algorithm\.beta"),
        ({"search": ["lr", "optimizer.momentum"], "optimizer.momentum": [0, 1.5]}, r"optimizer\.momentum: got 1\.5"),
        ({"search": []}, r"search: got \[\]"),
        ({"validation": 0}, "validation: got 0 with the default score"),
        ({"validation": 0, "minimize": "test_loss"}, "validation: got 0 with the score 'test_loss'"),
        ({"validation": 0, "minimize": "perplexity"}, "validation: got 0 with the score"),
        ({"validation": 0, "minimize": "steps until test_accuracy >= 0.5"}, "validation: got 0 with the score"),
    ],
)
def test_a_wrong_search_or_score_is_refused_before_training(scored, options, message):
    with pytest.raises(ValueError, match=f"^{message}"):
        dsgd.tune(methods(), lr=[0.1, 0.2], **options)
    assert not scored


@pytest.mark.slow
@pytest.mark.parametrize(
    ("asked", "column"),
    [
        ("test_loss", "test_loss_mean_model"),
        ("validation_loss", "test_loss_mean_model"),
        ("best.train_loss", "best.train_loss_mean_model"),
        ("perplexity", "perplexity_mean_model"),
        ("correction", "correction"),
    ],
)
def test_scores_take_short_names_and_logged_columns(asked, column):
    run = methods()["ours"].with_settings(metrics=["accuracy", "perplexity"])
    assert dsgd.tune(run, lr=[0.1, 0.2], widen=0, minimize=asked).column == column


@pytest.mark.slow
def test_validation_0_trains_on_all_examples_and_hides_the_test_set(dsgd_command):
    run = dsgd.Run(task=Digits(train_size=4), n=4, batch_size="full", steps=3, model="linear")
    options = {"lr": [0.01, 0.02], "widen": 0, "validation": 0, "out": "out"}
    tuned = dsgd.tune(run, minimize="train_loss", **options)
    losses = {lr: dsgd.train(run, lr=lr).history[-1]["train_loss_mean_model"] for lr in options["lr"]}
    assert {lr: -score for lr, score in next(iter(tuned.choices.values())).means.items()} == losses
    with pytest.raises(ValueError, match=f"^validation: got 0 with the score '{ACCURACY}'"):
        dsgd.tune(run, maximize=lambda rows: rows[-1][ACCURACY], **options)
    with pytest.raises(ValueError, match=r"^minimize: got 'validation_loss'; expected one of (?!.*test)"):
        dsgd.tune(run, minimize="validation_loss", **options)
    assert "only tuning runs" in dsgd_command("report", "out")[2]
    dsgd.sweep(tuned, out="out")
    table = tuning_table(Path("out"))
    assert "held out no examples" in table.caption
    assert not any("test" in head or "validation" in head for head in table.columns)


def test_every_metric_that_reads_the_test_set_is_known():
    readers = {kind for kind in METRICS.values() if "snapshot.test" in getsource(getmodule(kind))}
    assert readers == {METRICS["accuracy"], METRICS["merging"], METRICS["token_loss"], *TEST_METRICS}
    x = torch.randn(24, 3, generator=torch.Generator().manual_seed(0))
    train, *tests = (TensorDataset(part, torch.arange(8) % 2) for part in x.split(8))
    run = dsgd.Run(model="linear", n=2, batch_size=2, steps=1, metrics=["accuracy", "merging"], twins=["centralized"])
    one, other = (dsgd.train(run, task=(train, test)).history[-1] for test in tests)
    assert {is_test_column(name) for name in one if one[name] != other[name]} == {True}


@pytest.mark.slow
@pytest.mark.parametrize(
    "search", [["--search", "lr,algorithm.momentum"], ["--search=algorithm.momentum", "--search=lr"]]
)
def test_the_command_searches_several_settings_and_resumes(dsgd_command, search):
    words = ["algorithm=dsgd,qg_dsgdm", "lr=0.1,0.2", "algorithm.momentum=0.5,0.9", *search, *WORDS]
    found = json.loads(dsgd_command("tune", *words, "--json")[1])
    plain, joint = found["table"]
    assert (plain["trials"], joint["trials"], found["pooled"]) == (2, 4, "seed=0")
    assert plain["best_values"] == {"lr": plain["best"], "algorithm.momentum": None}
    assert joint["best_values"] == max(joint["scores"], key=lambda trial: trial["score"])["values"]
    status, out, _ = dsgd_command("resume", "out")
    assert (status, "Trials: 2 for algorithm=dsgd; 4 for algorithm=qg_dsgdm." in out) == (0, True)
    for row in (plain, joint):
        assert dsgd_command(*shlex.split(row["command"])[1:])[0] == 0
    run = dsgd.load_runs("out").result(algorithm="qg_dsgdm").run
    assert {"lr": run.lr, "algorithm.momentum": run.scheme.momentum} == joint["best_values"]


@pytest.mark.slow
@pytest.mark.parametrize("form", [dict, dsgd.named])
def test_loaded_tables_show_the_tuned_values_as_the_sweep_did(scored, form, dsgd_command):
    tuned = dsgd.tune(form(methods()), search=[*GRID], **GRID, widen=0)
    swept = dsgd.sweep(tuned, seed=[1, 2], out="out")
    expected = [["ours", "0.2", "0.6", ""], ["plain", "0.2", "", ""], ["qg", "0.2", "", "0.9"]]  # 0.9 is the default
    for results in (swept, dsgd.load_runs("out")):
        for table in (results.tabulate(), results.tabulate(rows="run"), results.tabulate(rows="run", show=[*GRID])):
            assert (table.columns[:4], [row[:4] for row in table.rows]) == (["run", *GRID], expected)
        assert [text.get_text() for text in results.plot().legends[0].get_texts()] == [*methods()]
        (by_column,) = results.tabulate(columns="run").rows
        assert (len(by_column), by_column.count("")) == (6, 0)  # one learning rate, three scores, two other settings
    assert dsgd_command("table", "out", "--rows", "run", "--label", "algorithm.beta=B")[1].split()[:3] == [
        "run",
        "lr",
        "B",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("form", [dict, dsgd.named])
@pytest.mark.parametrize("merged", [True, False])
def test_the_values_of_separate_tunings_survive_reloading(scored, form, merged):
    tunings = []
    for name, setting in (("ours", "algorithm.beta"), ("plain", "optimizer.momentum"), ("qg", "algorithm.momentum")):
        grid = {"lr": GRID["lr"], setting: [0.6, 0.9]}
        tunings.append(dsgd.tune(form({name: methods()[name]}), search=[*grid], **grid, widen=0))
    for runs in [{key: run for tuned in tunings for key, run in tuned.items()}] if merged else tunings:
        dsgd.sweep(runs, seed=[1, 2], out="out")
    table = dsgd.load_runs("out").tabulate(rows="run")
    assert table.columns[-5:-1] == ["lr", "algorithm.beta", "optimizer.momentum", "algorithm.momentum"]
    assert [row[-4:-1] for row in table.rows] == [["0.6", "", ""], ["", "0.6", ""], ["", "", "0.9"]]

    # Another value of a tuned setting is another row.
    dsgd.sweep(form({"ours": methods()["ours"]}), lr=0.2, seed=[1, 2], out="out")
    loaded = dsgd.load_runs("out").tabulate()
    assert [row[loaded.columns.index("runs")] for row in loaded.rows] == [2] * 4


def test_a_method_that_refuses_a_setting_is_tuned_on_the_others(scored):
    grid = {"lr": GRID["lr"], "optimizer.momentum": [0, 0.9]}
    assert "6 for run=plain; 3 for run=qg." in repr(dsgd.tune(methods(), search=[*grid], **grid, widen=0))


@pytest.mark.slow
def test_a_loaded_parameter_at_its_default_is_not_blank():
    dsgd.sweep(**TINY, steps=1, algorithm="qg_dsgdm", **{"algorithm.momentum": [0.5, 0.9]}, out="out")
    assert dsgd.load_runs("out").values_of("momentum") == [0.5, 0.9]


def test_a_tuning_of_one_run_counts_its_trials(scored):
    tuned = dsgd.tune(methods()["plain"], lr=GRID["lr"], seed=[0, 1], widen=0)
    assert "Trials: 3. Each score is the mean over seed=0,1." in repr(tuned)


@pytest.mark.slow
def test_a_joint_tuning_from_python_resumes_by_the_command(dsgd_command):
    runs = {name: run for name, run in methods().items() if name != "ours"}
    grid = {name: GRID[name][:2] for name in ("lr", "algorithm.momentum")}
    tuned = dsgd.tune(dsgd.named(runs), search=[*grid], **grid, widen=1, out="out")
    status, out, err = dsgd_command("resume", "out", "--json")
    assert status == 0, err
    assert json.loads(out)["table"][1]["best_values"] == tuned.best(run="qg")
