"""Every backend gives the local one's numbers: for each algorithm, schedule and gradient, in one to four places."""

import subprocess
import sys
from dataclasses import replace

import pytest
import torch

from dsgd.backends.processes import ProcessesBackend
from dsgd.gossip.strategies import Adaptive, Repeated, Until
from dsgd.gradients.plain import Plain
from dsgd.gradients.tram import Tram
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.metrics import Accuracy, Gauges
from dsgd.models import Mlp
from dsgd.optim.learning_rates import Cosine
from dsgd.optim.optimizers import AdamW, Lamb
from dsgd.training.loop import Stopped
from tests.algorithms.test_everywhere import NAMES, run_of
from tests.helpers.algorithms import ANYWHERE, PER_REPLICA
from tests.helpers.fleets import CPU, FAILING, SCHEDULES, Keeping, Seen, close, combined, compared, in_processes
from tests.helpers.matrices import in_turn
from tests.helpers.own_algorithms import Median, Weighed
from tests.helpers.tasks import in_task
from tests.helpers.waiting import DEADLINE
from tests.models.test_any_module import MODULES
from topologies import BaseK, EpidemicLocal, RandomPull, Static, Topology


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "schedule", "gradient", "count"), in_turn(ANYWHERE, SCHEDULES, PER_REPLICA, (4, 2, 3, 2, 2, 2))
)
def test_in_processes_the_numbers_are_the_local_ones(fleet, small, algorithm, schedule, gradient, count):
    compared(fleet, combined(small, algorithm, schedule, gradient), count)


def assert_local_parameters(fleet, run):
    found, expected = in_processes(fleet, run, 2), CPU.train(run)
    torch.testing.assert_close(dict(found.params), dict(expected.params), rtol=1e-10, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("name", [*NAMES, Median()], ids=str)
def test_every_algorithm_has_the_local_parameters(fleet, small, name):
    assert_local_parameters(fleet, run_of(small, name, local_steps=2, steps=10))


COMMON_MODULES = ["batch norm", "attention dropout", "tied", "batch norm behind zeros", "weight norm"]


@pytest.mark.slow
@pytest.mark.parametrize("name", COMMON_MODULES)
def test_common_modules_have_the_local_parameters(fleet, small, name):
    assert_local_parameters(fleet, small(model=MODULES[name], steps=3))


@pytest.mark.thorough
@pytest.mark.parametrize("name", [name for name in MODULES if name not in COMMON_MODULES])
def test_other_modules_have_the_local_parameters(fleet, small, name):
    assert_local_parameters(fleet, small(model=MODULES[name], steps=3))


MORE = {
    "twins": {"twins": (WeightDiversity(), Plain()), "fair_twins": False, "gradient_noise": 0.1},
    "fair twins": {"twins": ["centralized", "average_direction_sam", "rotated", "own_spread"], "fair_twins": True},
    "adamw": {"optimizer": AdamW()},
    "lamb": {"optimizer": Lamb()},
    "mixed moments": {"optimizer": AdamW(), "optimizer_state": "mix", "twins": ["sam"], "borrow_preconditioner": True},
    "gauges": {"gradient": Tram("input"), "metrics": (Gauges(),)},
    "batch normalisation": {"model": Mlp((8,), norm="batch"), "twins": (Plain(),), "metrics": (Accuracy(),)},
    "local steps": {"local_steps": 3},
    "reset": {"optimizer": AdamW(), "optimizer_state": "reset", "local_steps": 2, "twins": ["centralized"]},
    "adaptive": {"gossip": Adaptive(power=1.0), "learning_rate": Cosine(0.2)},
    "repeated": {"gossip": Repeated(3), "local_steps": 2},
    "until": {"gossip": Until(3e-4), "network": "mobile"},
    "until, in quarantine": {"gossip": Until(3e-4), "not_finite": "quarantine"},
    "quarantine": {"not_finite": "quarantine"},
    "full batches": {"batch_size": "full"},
    "own starts": {"starts": "own", "twins": (Plain(),)},
    "neighbours": {"algorithm": Median(), "topology": Static(Topology("star", 5))},
    "failing links": FAILING,
    "outer steps of some": {
        "algorithm": "diloco",
        "topology": SCHEDULES["complete"],
        "links": "participation",
        "network": "wan",
    },
    "gathered": {"algorithm": "sparse_loco", "topology": SCHEDULES["complete"], "not_finite": "quarantine"},
    "compressed diloco": {"algorithm": "compressed_diloco", "topology": SCHEDULES["complete"]},
    "compressed fragments": {
        "algorithm": {"name": "compressed_diloco", "fragments": 2, "delay": 1, "compressor": "quantized_top_k"},
        "topology": SCHEDULES["complete"],
        "local_steps": 4,
        "steps": 12,
        "not_finite": "quarantine",
    },
    "attackers": {"attack": {"name": "noise", "attackers": [0, 1], "deviation": 0.01, "centred": True}},
    "epidemic": {"topology": EpidemicLocal(7, 1), "network": "wan"},
    "rare pulls": {"topology": RandomPull(7, 0.2), "links": "lossy", "network": "wan"},
    "base_k": {"topology": BaseK(7), "local_steps": 2},
    "a rule": {
        "aggregation": "cs_plus",
        "topology": SCHEDULES["complete"],
        "links": "participation",
        "attack": "mimic",
    },
    "pushed one way": {
        "algorithm": "push_sum",
        "topology": Static(Topology("random_directed", 7)),
        "links": ["participation", {"name": "lossy", "probability": 0.3, "one_way": True}],
    },
    "asynchronous": {"algorithm": "ad_psgd", "network": "mobile", "optimizer": AdamW()},
    "a scalar": {"algorithm": Weighed()},
    "one replica each": {"topology": Static(Topology("ring", 3))},
}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "count"), [*in_turn(MORE, (2, 3)), ("one replica each", 3)])
def test_whatever_a_run_is_made_of_the_numbers_are_the_local_ones(fleet, small, name, count):
    compared(fleet, replace(combined(small, "consensus", "ring", "plain"), **MORE[name]), count)


@pytest.mark.slow
@pytest.mark.parametrize(
    "gradient",
    [Plain(), pytest.param(WeightDiversity(samples=0), marks=pytest.mark.thorough)],
    ids=["plain", "cubature"],
)
def test_in_float32_the_numbers_agree_to_a_ten_thousandth(fleet, small, gradient):
    run = replace(combined(small, "consensus", "ring", "plain", dtype="float32", steps=15), gradient=gradient)
    compared(fleet, run, 3, 1e-4)


@pytest.mark.slow
def test_one_place_gives_the_local_bits(fleet, small):
    run = combined(small, "adapt_then_combine", "exponential", "weight_diversity")
    found, expected = in_processes(fleet, run, 1), CPU.train(run)
    assert all(torch.equal(found.params[name], leaf) for name, leaf in expected.params.items())
    assert found.history == expected.history


@pytest.mark.slow
def test_observers_hear_of_each_row_and_snapshot_once(fleet, small):
    seen, alone = Seen(), Seen()
    run = small(n=4, steps=30, snapshot_every=10)
    result = in_processes(fleet, run, 2, seen)
    CPU.train(run, (alone,))
    assert seen.rows == result.history
    assert [row["step"] for row in seen.rows] == [row["step"] for row in alone.rows]
    assert [step for step, _ in seen.snapshots] == [step for step, _ in alone.snapshots] == [0, 10, 20, 30]
    assert seen.steps == sorted(set(seen.steps))
    assert seen.steps[-1] == 30


@pytest.mark.slow
@pytest.mark.events
def test_a_run_stops_on_wish_and_goes_on_from_there(fleet, small):
    """Also in another number of places."""
    endless, seen = small(n=5, steps=10**9, measure_every=5), Seen()
    keeper = Keeping(0, until=lambda: seen.steps[-1] > 5)
    with pytest.raises(Stopped) as stopped:
        in_processes(fleet, endless, 2, seen, keeper=keeper)
    (world,) = keeper.worlds
    assert 5 < world.step == stopped.value.step
    run = replace(endless, steps=world.step + 12)
    close(in_processes(fleet, run, 3, world=world), CPU.train(run, world=world), 1e-7)


@pytest.mark.slow
def test_a_run_that_diverges_says_so_from_any_place(fleet, small):
    from dsgd.optim.learning_rates import Constant

    with pytest.raises(FloatingPointError, match="are not finite after"):
        in_processes(fleet, small(n=4, model=Mlp((8,), activation="relu"), learning_rate=Constant(1e100)), 2)


@pytest.mark.slow
def test_bytes_crossed_are_rows_times_receivers(fleet, small):
    """The ring of 8 in two halves: two rows each way a step."""
    run = small(topology=Static(Topology("ring", 8)), steps=10)
    result = in_processes(fleet, run, 2)
    d = sum(leaf[0].numel() for leaf in result.params.values())
    assert result.bytes_crossed == 10 * 4 * d * 8


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        ({"actors": -1}, "actors: "),
        ({"timeout": 0.0}, "timeout: "),
        ({"straggler_timeout": 40.0}, "straggler_timeout: "),
        ({"restarts": -1}, "restarts: "),
        ({"device": "tpu"}, "device: "),
    ],
)
def test_terms_that_nobody_could_keep_are_refused(wrong, said):
    with pytest.raises(ValueError, match=said):
        ProcessesBackend(**wrong)


def test_more_places_than_replicas_are_refused_before_any_starts(small):
    with pytest.raises(ValueError, match="actors: "):
        ProcessesBackend(actors=9).train(small(n=4))


@pytest.mark.slow
def test_what_travels_is_no_larger_than_what_it_holds(small):
    """Leaves are views of one matrix, of a pack's even: a view pickled is all of it."""
    runs = [small(seed=seed, model=Mlp((64, 32)), snapshot_every=20) for seed in range(6)]
    recordings, sent = in_task(runs)
    sizes = [leaf.nbytes for one in recordings for leaf in one.outcome.params.values()]  # type: ignore[union-attr]
    assert sent < 3.5 * sum(sizes)  # the end, and snapshots at steps 0 and 20


@pytest.mark.slow
def test_a_place_that_is_used_again_has_nothing_left_of_before(fleet, small):
    from dsgd.optim.learning_rates import Constant

    diverging = small(n=4, model=Mlp((8,), activation="relu"), learning_rate=Constant(1e100))
    for _ in range(8):
        with pytest.raises(FloatingPointError):
            in_processes(fleet, diverging, 2)
        assert len(in_processes(fleet, small(n=4, steps=2), 2).history) == 3


UNGUARDED = """
from dsgd.backends.processes import ProcessesBackend
from dsgd.data import Digits
from dsgd.models import Mlp
from dsgd.training.run import Run
from dsgd.learning_task.task import Task
from topologies import Static, Topology

run = Run(task=Task(Digits(train_size=64)), model=Mlp((4,)), topology=Static(Topology("ring", 4)), steps=1)
ProcessesBackend(2, "cpu").train(run)
"""


@pytest.mark.slow
@pytest.mark.thorough
def test_a_script_without_a_guard_is_told_so_and_not_tried_again(tmp_path):
    script = tmp_path / "script.py"
    script.write_text(UNGUARDED)
    done = subprocess.run([sys.executable, str(script)], capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert done.returncode == 1
    assert "ended as it started (exit status 1" in done.stderr.splitlines()[-1]
    assert "`if __name__ == '__main__':`" in done.stderr.splitlines()[-1]
    assert done.stderr.count("freeze_support") <= 2 * 2
