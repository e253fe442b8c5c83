"""The preset `paper` of the study `headline` on a GPU."""

from dataclasses import replace

import pytest

from dsgd.training import Constant
from tests.helpers.host import train_on_both
from tests.helpers.protocol import assert_equals_plain_loop, preset_run
from tests.helpers.rows import near
from tests.helpers.torch_resnet import narrow_weights

pytestmark = pytest.mark.gpu


@pytest.mark.thorough
def test_its_steps_equal_a_plain_loop_of_the_protocol(tmp_path, monkeypatch):
    assert_equals_plain_loop("C-SGD, slow head", *narrow_weights(tmp_path, monkeypatch), device="cuda")


@pytest.mark.parametrize(("method", "n"), [("ring", 2), pytest.param("spectral_sam", 4, marks=pytest.mark.thorough)])
@pytest.mark.filterwarnings("ignore:task.partition", "ignore:loss rose")
def test_a_run_measures_what_it_does_on_a_cpu(method, n, tmp_path, monkeypatch):
    run = preset_run(method, narrow_weights(tmp_path, monkeypatch)[0])
    run = replace(run, topology={"graph": "ring", "n": n}, steps=2, learning_rate=Constant(0.08))
    on_gpu, on_cpu = (result.history for result in train_on_both(run))
    assert on_gpu[0] == near(on_cpu[0], rel=1e-6)
    assert on_gpu[-1]["test_loss_mean_model"] == pytest.approx(on_cpu[-1]["test_loss_mean_model"], rel=1e-6)
