"""Every method of a result works after a run on a GPU, with and without a folder."""

from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import dsgd
from tests.cli.test_plain_code import CODE, DATA, MODEL, write
from tests.helpers.host import outside_gpu
from tests.helpers.own_modules import ODD, TEST, around, run_of
from tests.helpers.sweeps import Signals, resumed_at, seeded

pytestmark = [pytest.mark.gpu, pytest.mark.filterwarnings("ignore:keep_best")]

LOSS = "test_loss_mean_model"
MODELS = {
    "built in": {"widths": [4]},
    "batch norm": lambda: around(nn.BatchNorm1d(16), nn.Dropout(0.1)),
    "plain way": ODD["keeps activations"][0],
}


class HoldsGpuTensor(nn.Module):
    def __init__(self):
        super().__init__()
        self.scale = torch.full((16,), 0.5, device="cuda")

    def forward(self, x):
        return x * self.scale


def device_of(module):
    (kind,) = {tensor.device.type for tensor in module.state_dict().values()}
    return kind


def loss_of(module):
    with torch.no_grad():
        return float(F.cross_entropy(module(TEST[0].to(device_of(module))).cpu(), TEST[1]))


def mine(module):
    return F.cross_entropy(module(TEST[0].cuda()), TEST[1].cuda())


def sharpness_and_share(result):
    sharpness = result.measure("stability_edge", examples=8, products=3, replicas=False)["edge_lambda_max"]
    return sharpness, result.probe(examples=8, own_shards=False)["share"]


@pytest.fixture(params=["in memory", "in a folder"])
def out(request, tmp_path):
    return tmp_path if request.param == "in a folder" else None


@pytest.mark.parametrize(
    ("model", "out"),
    [("built in", "in memory"), ("batch norm", "in a folder"), ("plain way", "in memory")],
    indirect=["out"],
)
def test_every_method_of_a_result(model, out):
    run = run_of(MODELS[model], steps=2, keep_best=LOSS, metrics=[mine])
    result = dsgd.train(run, device="cuda", out=out)
    for row in result.history:
        assert row["mine"] == pytest.approx(row[LOSS], rel=1e-5)
    last = result.history[-1]
    assert device_of(result.model()) == device_of(result.model(1)) == ("cpu" if out else "cuda")
    assert loss_of(result.model()) == pytest.approx(last[LOSS], rel=1e-5)
    assert loss_of(result.best.model()) == pytest.approx(result.best.row[LOSS], rel=1e-5)
    assert result.measure("accuracy")[LOSS] == pytest.approx(last[LOSS], rel=1e-5)

    on_cpu = replace(result, params={name: leaf.cpu() for name, leaf in result.params.items()})
    with outside_gpu():
        expected = sharpness_and_share(on_cpu)
    assert sharpness_and_share(result) == pytest.approx(expected, rel=1e-3)

    assert result.to_target(LOSS, 10.0).steps.value == 0
    assert not any(map(torch.is_tensor, last.values()))  # `table` hands these to pandas
    assert LOSS in repr(result)
    assert LOSS in result._repr_html_()


def test_metrics_are_added_to_a_sweep_on_the_gpu(tmp_path):
    run = run_of(MODELS["batch norm"], steps=2)
    results = dsgd.sweep(run, out=tmp_path, backend={"name": "local", "device": "cuda"})
    curvature = {"name": "curvature", "examples": 8, "probes": 0}
    results = results.with_metrics(mine, curvature, device="cuda")
    assert results.final("mine").mean == pytest.approx(results.final(LOSS).mean, rel=1e-5)
    with outside_gpu():
        expected = results.result().measure(curvature)["lambda_max"]
    assert dsgd.load_runs(tmp_path).final("lambda_max").mean == pytest.approx(expected, rel=1e-3)


def test_a_probe_fits_the_orders():
    result = dsgd.train(run_of(MODELS["built in"], steps=2), device="cuda")
    assert result.probe(examples=8, orders=True, pairs=8)["slopes"]


def test_a_run_that_stops_early_has_the_models_state_in_python(out):
    rule = {"monitor": LOSS, "target": 100}
    run = run_of(ODD["running maximum"][0], steps=9, measure_every=2, early_stopping=rule)
    result = dsgd.train(run, device="cuda", out=out)
    assert result.history[-1]["step"] == 2
    assert device_of(result.model()) == ("cpu" if out else "cuda")
    assert loss_of(result.model()) == pytest.approx(result.history[-1][LOSS], rel=1e-5)


def test_a_module_that_holds_a_tensor_on_the_gpu(tmp_path):
    result = dsgd.train(run_of(around(HoldsGpuTensor()), steps=2, keep_best=LOSS), device="cuda", out=tmp_path)
    assert loss_of(result.best.model()) == pytest.approx(result.best.row[LOSS], rel=1e-5)
    expected = pytest.approx(result.history[-1][LOSS], rel=1e-5)
    assert loss_of(result.model()) == expected
    assert result.measure("accuracy")[LOSS] == expected


def test_stacked_runs_continue_after_a_signal_and_for_more_steps(tmp_path):
    on_gpu, settings = {"name": "local", "device": "cuda"}, {"optimizer": {"momentum": 0.9}, "keep_best": LOSS}
    with pytest.raises(KeyboardInterrupt):
        dsgd.sweep(seeded(**settings, steps=4), tmp_path / "cut", backend=on_gpu, observers=[Signals(2)])
    for steps in (4, 6):
        found = dsgd.sweep(runs := seeded(**settings, steps=steps), tmp_path / "cut", backend=on_gpu)
    assert resumed_at(tmp_path / "cut") == [[2, 4]] * 2
    assert found.final(LOSS).available == pytest.approx(
        dsgd.sweep(runs, tmp_path, backend=on_gpu).final(LOSS).available
    )


@pytest.mark.usefixtures("own_parts")
def test_plain_files_may_move_their_model_and_data_to_the_gpu(dsgd_command):
    losses = []
    for device in ("cpu", "cuda"):
        model = MODEL.replace("    def forward", f"        self.to({device!r})\n    def forward")
        write(model=model, data=DATA.replace("size, 6)", f"size, 6).to({device!r})"))
        status, _, err = dsgd_command("run", *CODE, "n=4", "steps=2", "--device", device, "--out", device)
        assert status == 0, err
        losses.append(dsgd.load_runs(device).final(LOSS).mean)
    assert losses[1] == pytest.approx(losses[0], rel=1e-5)


def test_a_warm_start_equals_the_model_of_a_run_with_frozen_and_local_parameters(tmp_path):
    def model():
        return around(nn.Linear(16, 16).requires_grad_(False), nn.BatchNorm1d(16))

    run = run_of(model, steps=2, local_parameters=["0.bias"], running_statistics="recalibrate")
    first = dsgd.train(run, device="cuda", out=tmp_path / "first")
    start = {"name": "saved", "path": str(tmp_path / "first")}
    second = dsgd.train(replace(run, pretraining=start), device="cuda")
    (tmp_path / "first/ensemble.safetensors").unlink()
    assert second.history[0][LOSS] == pytest.approx(first.history[-1][LOSS], rel=1e-4)
    assert loss_of(second.model()) == pytest.approx(second.history[-1][LOSS], rel=1e-4)


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:.*at an end of those tried")
def test_a_benchmark_on_the_gpu_has_the_numbers_of_the_cpu(tmp_path):
    run = dsgd.Run(task={"name": "least_squares", "zeta": 1}, algorithm="exact_diffusion", n=4, steps=10, lr=0.2)
    options = {"baselines": ["consensus"], "search": {"momentum": [0, 0.3]}, "widen": 0, "seeds": 3}
    found = dsgd.benchmark(run, out=tmp_path / "gpu", backend={"name": "local", "device": "cuda"}, **options)
    with outside_gpu():
        expected = dsgd.benchmark(run, out=tmp_path / "cpu", backend={"name": "local", "device": "cpu"}, **options)
    assert str(found) == str(expected)
