"""The preset `paper` of the study `headline` on a GPU."""

from dataclasses import replace

import pytest

import dsgd
from tests.helpers.protocol import assert_equals_plain_loop, preset_run
from tests.helpers.rows import near
from tests.helpers.torch_resnet import narrow_weights

pytestmark = pytest.mark.gpu


@pytest.mark.parametrize("method", ["C-SGD, slow head", "ring"])
@pytest.mark.thorough_cases("ring")
def test_its_steps_equal_a_plain_loop_of_the_protocol(method, tmp_path, monkeypatch):
    assert_equals_plain_loop(method, *narrow_weights(tmp_path, monkeypatch), device="cuda")


@pytest.mark.parametrize("method", ["ring", "spectral_sam"])
@pytest.mark.thorough_cases("spectral_sam")
@pytest.mark.filterwarnings("ignore:task.partition", "ignore:loss rose")
def test_a_run_measures_what_it_does_on_a_cpu(method, tmp_path, monkeypatch):
    run = preset_run(method, narrow_weights(tmp_path, monkeypatch)[0])
    run = replace(run, topology={"graph": "ring", "n": 4}, steps=2, learning_rate=0.08)
    on_gpu, on_cpu = (dsgd.train(run, device=device).history for device in ("cuda", "cpu"))
    assert on_gpu[0] == near(on_cpu[0], rel=1e-6)
    assert on_gpu[-1]["test_loss_mean_model"] == pytest.approx(on_cpu[-1]["test_loss_mean_model"], rel=1e-6)
