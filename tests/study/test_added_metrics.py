"""`Results.with_metrics` measures finished runs from their weights, and their folders keep the values."""

import csv
import errno
import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import dsgd
from dsgd.errors import InputError
from dsgd.metrics import Curvature
from dsgd.storage import files
from dsgd.storage.added_metrics import ADDED_METRICS
from dsgd.study import Key, Results
from dsgd.training.results.result import Result
from tests.helpers.commands import SMALL
from tests.helpers.own_modules import X, Y, around

TINY = {"task": {"name": "digits", "train_size": 64}, "model": {"widths": [4]}, "n": 4, "batch_size": 4, "steps": 2}
CURVATURE = {"name": "curvature", "examples": 16, "probes": 0}
FIXED_SCALE = {"fixed_scale": True, "replicas": False, "examples": 256, "products": 48, "tolerance": 0.002}
DATA = (X[:80], Y[:80]), (X[80:], Y[80:])


def sweep(out, **settings):
    return dsgd.sweep(out=out, **TINY | {"seed": [0, 1]} | settings)


def finals(results, column="lambda_max"):
    return [rows[-1].get(column) for rows in results.values()]


def run_folders(out):
    return sorted((Path(out) / "runs").iterdir())


def norm(model):
    return sum(p.square().sum() for p in model.parameters()).sqrt()


def normalized():
    return around(nn.BatchNorm1d(16))


@dataclass(frozen=True)
class Mine:
    def init(self, p):
        return {}

    def advance(self, state, step):
        state, g = step.estimate(state)
        state, u = step.update(state, g)
        return state.at(step.mix(state.params + u))


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    out = tmp_path_factory.mktemp("trained") / "sweep"
    sweep(out)
    return out


@pytest.fixture
def out(trained, tmp_path):
    return shutil.copytree(trained, tmp_path / "sweep")


@pytest.fixture
def measurements(monkeypatch):
    """The folders in which a metric has been evaluated, once per evaluation."""
    folders, measure = [], Result.measure

    def counted(result, *args, **options):
        folders.append(result.folder)
        return measure(result, *args, **options)

    monkeypatch.setattr(Result, "measure", counted)
    return folders


@pytest.mark.slow
def test_the_eigenvalue_is_that_of_the_dense_hessian_and_of_training_with_the_metric(tmp_path):
    run = dsgd.Run(task=DATA, model=lambda: around(), n=4, batch_size=4, steps=4, dtype="float64")
    results = dsgd.sweep(run, out=tmp_path / "later").with_metrics("curvature")
    model = results.result().model()
    shapes = {name: p.shape for name, p in model.named_parameters()}

    def loss(row):
        parts = row.split([shape.numel() for shape in shapes.values()])
        weights = {name: part.view(shapes[name]) for name, part in zip(shapes, parts, strict=True)}
        return F.cross_entropy(torch.func.functional_call(model, weights, X[:80].double()), Y[:80])

    hessian = torch.autograd.functional.hessian(loss, nn.utils.parameters_to_vector(model.parameters()))
    assert finals(results) == pytest.approx([float(torch.linalg.eigvalsh(hessian)[-1])], rel=1e-6)
    during = dsgd.train(run.with_settings(metrics=["curvature"])).history[-1]
    for column in ("lambda_max", "hessian_trace", "alignment"):
        assert finals(results, column) == pytest.approx([during[column]], rel=1e-10)


@pytest.mark.thorough
def test_the_sharpness_at_a_fixed_scale_is_that_of_the_equivalence(tmp_path):
    run = dsgd.Run(task=DATA, model=normalized, n=4, batch_size=4, steps=2)
    found = dsgd.equivalence(run, seeds=1, points=1, baseline=False, lr_factors=[], progress=False)
    (arm,) = found.arms.values()
    results = dsgd.sweep(run, out=tmp_path / "sweep").with_metrics("stability_edge", **FIXED_SCALE)
    assert finals(results, "edge_scale") == [arm.scale] == ["fixed"]
    expected = arm.by_seed[0]["compared_sharpness_dsgd"]
    assert finals(results, "edge_fixed_lambda_max") == pytest.approx([expected], rel=1e-5)
    assert finals(results, "edge_lambda_max") != pytest.approx([expected], rel=0.01)


@pytest.mark.slow
def test_every_reader_sees_the_values_and_no_other_file_changes(out, dsgd_command):
    before = {file: file.read_bytes() for file in out.rglob("*") if file.is_file()}
    plain = dsgd.load_runs(out)
    values = finals(plain.with_metrics(CURVATURE))
    assert all(value > 0 for value in values)
    assert finals(plain) == [None, None]
    assert {file: file.read_bytes() for file in before} == before

    assert finals(dsgd.load_runs(out)) == finals(sweep(out)) == values
    assert dsgd.load(out, seed=1).history[-1]["lambda_max"] == values[1]
    status, table, _ = dsgd_command("table", str(out), "--y", "lambda_max")
    assert status == 0
    assert "largest Hessian eigenvalue" in table
    assert dsgd_command("report", str(run_folders(out)[0]), "--out", "run.html")[0] == 0
    assert "lambda_max" in Path("run.html").read_text().replace("<wbr>", "")


@pytest.mark.slow
def test_every_form_of_a_built_in_metric_is_measured_once(out, measurements):
    results = dsgd.load_runs(out)
    values = finals(results.with_metrics(CURVATURE))
    assert values[0] == results.result(seed=0).measure(CURVATURE)["lambda_max"]
    measurements.clear()
    for folder in run_folders(out):
        (folder / "ensemble.safetensors").unlink()
    assert finals(results.with_metrics("curvature", examples=16, probes=0)) == values
    assert finals(results.with_metrics(Curvature(16, probes=0, every=5), "accuracy")) == values
    assert not measurements


@pytest.mark.slow
def test_other_parameters_replace_all_columns_of_a_metric(out):
    first = dsgd.load_runs(out).with_metrics(CURVATURE | {"probes": 2}, norm)
    first.select(seed=0).with_metrics(CURVATURE | {"examples": 8})
    second = first.with_metrics(CURVATURE | {"examples": 8})
    assert not {*finals(first)} & {*finals(second)}
    assert finals(second, "norm") == finals(first, "norm")
    stored = dsgd.load_runs(out)
    assert finals(stored) == finals(second)
    assert finals(stored, "hessian_trace") == [None, None]
    assert finals(second, "hessian_trace")[1] is None


@pytest.mark.slow
def test_a_column_from_different_parameters_is_refused_until_all_runs_are_measured_again(out, dsgd_command):
    remedy = "call with_metrics on all these runs"
    refusal = f"lambda_max: got .* {remedy}"
    earlier = dsgd.load_runs(out).with_metrics(CURVATURE, norm)
    earlier.select(seed=0).with_metrics(CURVATURE | {"examples": 8})
    assert len(earlier.final("lambda_max").available) == 2  # these results still have the values that they read

    loaded = dsgd.load_runs(out)
    for mixed in (loaded, sweep(out)):
        for read in (mixed.final, mixed.course, mixed.tabulate, mixed.plot):
            with pytest.raises(InputError, match=refusal):
                read("lambda_max")
        assert len(mixed.final("norm").available) == 2
        assert len(mixed.final("lambda_max", seed=0).available) == 1
    for command in (["table"], ["plot", "--out", "curve.svg"]):
        status, _, err = dsgd_command(*command, str(out), "--y", "lambda_max")
        assert status != 0
        assert remedy in " ".join(err.split())
    assert dsgd_command("table", str(out))[0] == 0

    assert loaded.with_metrics(CURVATURE).final("lambda_max").mean == earlier.final("lambda_max").mean
    assert dsgd.load_runs(out).final("lambda_max").mean == earlier.final("lambda_max").mean
    with pytest.raises(InputError, match=refusal):
        loaded.final("lambda_max")


@pytest.mark.slow
def test_data_frames_leave_out_a_column_from_different_parameters(out):
    pytest.importorskip("pandas")
    dsgd.load_runs(out).with_metrics(CURVATURE, norm).select(seed=0).with_metrics(CURVATURE | {"examples": 8})
    mixed = dsgd.load_runs(out)
    for frame_of in (mixed.table, mixed.to_dataframe):
        with pytest.warns(UserWarning, match="left out .*lambda_max.* call with_metrics on all these runs"):
            assert {"norm", "lambda_max"} & {*frame_of()} == {"norm"}


def test_a_custom_metric_is_measured_in_every_call(out, tmp_path):
    file, results = tmp_path / "number.txt", dsgd.load_runs(out).select(seed=0)
    for number in (1.0, 2.0):
        file.write_text(str(number))
        assert finals(results.with_metrics(lambda model: {"read": float(file.read_text())}), "read") == [number]
    assert finals(dsgd.load_runs(out), "read") == [2.0, None]


@pytest.mark.slow
def test_an_extended_or_retrained_run_loses_its_values(tmp_path):
    folder = tmp_path / "run"
    dsgd.train(**TINY, measure_every=1, out=folder)
    short = dsgd.load_runs(folder).with_metrics(CURVATURE)
    dsgd.train(**TINY | {"steps": 4}, measure_every=1, out=folder, resume=True)
    assert not any("lambda_max" in row for row in dsgd.load(folder).history)
    with pytest.raises(InputError, match=r"extended or trained again.*dsgd\.load_runs"):
        short.with_metrics(CURVATURE)
    long = dsgd.load_runs(folder).with_metrics(CURVATURE)
    assert finals(long) == [dsgd.load(folder).measure(CURVATURE)["lambda_max"]] != finals(short)

    left_over = (folder / ADDED_METRICS).read_bytes()
    shutil.rmtree(folder)
    dsgd.train(**TINY | {"steps": 4}, lr=0.5, out=folder)
    (folder / ADDED_METRICS).write_bytes(left_over)
    assert finals(dsgd.load_runs(folder)) == [None]
    with pytest.raises(InputError, match="extended or trained again"):
        long.with_metrics(CURVATURE)


@pytest.mark.parametrize("column", ["test_loss_mean_model", "step", "diverged"])
def test_a_recorded_column_keeps_its_meaning(out, column):
    with pytest.raises(InputError, match=f"metric lambda: got the column {column}, which the training has recorded"):
        dsgd.load_runs(out).with_metrics(lambda model: {column: 7.0})
    assert not [*out.rglob(ADDED_METRICS)]


def test_a_metric_may_repeat_recorded_values_beside_new_ones(out):
    before = dsgd.load_runs(out).select(seed=0)
    after = before.with_metrics("accuracy", each_example=True)
    assert finals(after, "test_loss_mean_model") == finals(before, "test_loss_mean_model")
    assert len(finals(after, "test_example_losses_mean_model")[0]) == 360


@pytest.mark.slow
def test_a_diverged_run_stays_diverged(tmp_path):
    results = sweep(tmp_path / "sweep", seed=0, steps=4, lr=[0.1, 1e38], accepts_divergence=True)
    measured = results.with_metrics(norm)
    assert measured[Key(lr=1e38)] == results[Key(lr=1e38)]
    assert len(measured.final_or(None, "norm").available) == 1


@pytest.mark.slow
def test_a_run_without_metrics_gets_a_row(tmp_path):
    results = sweep(tmp_path / "sweep", metrics=[]).with_metrics(norm)
    assert [[row["step"] for row in rows] for rows in results.values()] == [[2], [2]]
    assert [*dsgd.load_runs(tmp_path / "sweep").values()] == [*results.with_metrics(norm).values()]
    assert "norm" in str(results.tabulate("norm"))


def test_an_interruption_loses_only_the_run_in_progress(out):
    models = []

    def calls(model):
        if models:
            raise KeyboardInterrupt
        models.append(model)
        return 1.0

    with pytest.raises(KeyboardInterrupt):
        dsgd.load_runs(out).with_metrics(calls)
    assert finals(dsgd.load_runs(out), "calls") == [1.0, None]


def test_a_read_only_folder_gives_the_values_with_a_warning(out, monkeypatch):
    def refuse(path):
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(files, "flush_file", refuse)  # permissions do not bind root
    with pytest.warns(UserWarning, match=r"Read-only file system.*2 of 2 runs are only in the returned results"):
        assert all(finals(dsgd.load_runs(out).with_metrics(norm), "norm"))
    assert finals(dsgd.load_runs(out), "norm") == [None, None]


@pytest.mark.parametrize("content", ["{", "[]", "{}"])
def test_a_damaged_file_is_measured_again(out, content):
    folder = run_folders(out)[0]
    (folder / ADDED_METRICS).write_text(content)
    with pytest.warns(UserWarning, match=f"{ADDED_METRICS}: got an unreadable file"):
        results = dsgd.load_runs(folder).with_metrics(norm)
    assert finals(dsgd.load_runs(folder), "norm") == finals(results, "norm") != [None]


@pytest.mark.slow
def test_runs_on_networks_are_measured_once_and_keep_their_seconds(out, measurements):
    timed = dsgd.load_runs(out).on("wan", "datacenter")
    measured = timed.with_metrics(norm)
    assert len(measurements) == 2
    assert finals(measured, "simulated_seconds") == finals(timed, "simulated_seconds")
    assert measured.networks() == timed.networks()
    assert finals(measured, "norm") == finals(dsgd.load_runs(out).on("wan"), "norm") * 2

    # These runs are copies of the folders, whose logs are written anew.
    assert finals(sweep(out, network="wan"), "norm") == finals(measured, "norm")[:2]
    assert not any("norm" in (folder / "metrics.jsonl").read_text() for folder in run_folders(out))


@pytest.mark.slow
def test_loaded_runs_take_their_custom_code_or_say_how(tmp_path, measurements):
    results = dsgd.sweep(task=DATA, model=normalized, algorithm=Mine(), n=4, batch_size=4, steps=2, out=tmp_path / "s")
    loaded = dsgd.load_runs(tmp_path / "s")
    with pytest.raises(InputError, match=r"got a run with a custom model and task.*with_metrics as model=, task="):
        loaded.with_metrics(CURVATURE)
    with pytest.raises(InputError, match=r"got a run with a custom algorithm.*repeat the call of dsgd\.sweep"):
        loaded.with_metrics("stability_edge", model=normalized, task=DATA)

    values = finals(loaded.with_metrics(CURVATURE, model=normalized, task=DATA))
    assert finals(loaded.with_metrics(CURVATURE, model=normalized, task=DATA)) == values
    assert len(measurements) == 1
    # The values of passed code, which may not be that of the training, serve no call with other code.
    assert finals(results.with_metrics(CURVATURE)) == values
    assert len(measurements) == 2


@pytest.mark.slow
def test_a_repeated_command_writes_the_values_into_its_table(dsgd_command):
    command = "run", *SMALL, "seed=0,1", "--out", "here"
    assert dsgd_command(*command)[0] == 0
    values = finals(dsgd.load_runs("here").with_metrics(norm), "norm")
    assert dsgd_command(*command)[0] == 0
    assert [float(row["norm"]) for row in csv.DictReader(Path("here/runs.csv").read_text().splitlines())] == values


@pytest.mark.thorough
def test_runs_of_worker_processes_get_the_values_of_runs_in_one_process(tmp_path):
    alone, spread = (sweep(tmp_path / str(count), seed=range(32), workers=count) for count in (1, 2))
    assert finals(spread.with_metrics(CURVATURE)) == pytest.approx(finals(alone.with_metrics(CURVATURE)), rel=1e-4)


@pytest.mark.parametrize(
    ("metrics", "parameters", "message"),
    [
        ((), {}, "metrics: got none"),
        (("curvatur",), {}, "curvature"),
        (("curvature", "sharpness"), {"examples": 8}, "examples: got .* beside several metrics"),
        ((norm, norm), {}, "metrics: got two with the column norm"),
        (("gauges",), {}, "needs the gauges of the last step"),
    ],
)
def test_invalid_requests_are_refused(out, metrics, parameters, message):
    with pytest.raises(ValueError, match=message):
        dsgd.load_runs(out).with_metrics(*metrics, **parameters)


def test_runs_without_folders_are_refused():
    with pytest.raises(InputError, match="got runs without folders"):
        Results({Key(): [{"step": 1}]}).with_metrics("curvature")


@pytest.mark.parametrize("metric", ["curvature", CURVATURE, Curvature(), Curvature])
def test_measure_names_with_metrics_for_a_metric(metric):
    with pytest.raises(ValueError, match=r"of: got .*results\.with_metrics"):
        Results({Key(): [{"step": 1}]}).measure(metric)
