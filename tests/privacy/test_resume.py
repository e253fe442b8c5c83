"""Private runs resume to the same bits, and a longer run never inherits the noise of another target."""

import pytest

import dsgd
from dsgd.gossip import Local
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.fleets import Keeping
from tests.helpers.interrupted import assert_same_run
from tests.helpers.privacy import private_run
from tests.helpers.worlds import CPU

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
RUN = "run", "task=digits", "task.partition=dirichlet", "n=4", "model.widths=[4]", "measure_every=2", "optimizer=adamw"


@pytest.mark.parametrize(
    "settings",
    [
        "gradient=decor",
        "gradient=dp_sgd links=participation augment=[flip]",
        "gradient=dp_sgd algorithm=ad_psgd network=mobile",
    ],
)
def test_a_run_with_given_noise_continues_to_the_same_bits(dsgd_command, tmp_path, settings):
    assert dsgd_command(*RUN, *settings.split(), "steps=8", "--out", "whole")[0] == 0
    assert dsgd_command(*RUN, *settings.split(), "steps=4", "--out", "parts")[0] == 0
    assert dsgd_command("resume", "parts", "steps=8")[0] == 0
    assert_same_run(tmp_path / "whole", tmp_path / "parts")


def test_a_run_with_a_target_resumes_within_its_length():
    first, again = (private_run({"name": "dp_sgd", "epsilon": 3}) for _ in range(2))
    whole = simulate(Simulation(first, Local(4), CPU), keeper=(keeper := Keeping(2)))
    assert simulate(Simulation(again, Local(4), CPU), world=keeper.worlds[0]).history == whole.history[3:]


def test_a_run_with_a_target_is_not_lengthened(dsgd_command):
    assert dsgd_command(*RUN, "gradient=decor", "gradient.epsilon=50", "steps=4", "--out", "short")[0] == 0
    status, _, message = dsgd_command("resume", "short", "steps=8")
    assert status == 2
    assert "the noise for a target epsilon depends on the length" in message


def test_a_longer_sweep_with_a_target_starts_anew(dsgd_command):
    for steps, out in ((4, "grown"), (8, "grown"), (8, "whole")):
        assert dsgd_command(*RUN, "gradient=decor", "gradient.epsilon=20,50", f"steps={steps}", "--out", out)[0] == 0
    assert [*map(list, dsgd.load_runs("grown").values())] == [*map(list, dsgd.load_runs("whole").values())]
