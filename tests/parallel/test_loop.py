"""A loop on four ranks ends with the simulator's parameters, and ranks that are out of step say so."""

import re
import sys
import tempfile
from dataclasses import replace
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import pytest
import torch

import dsgd
from dsgd.declarations import declared
from dsgd.gossip.links import LinksTraits
from tests.helpers.documented import NEWCOMER
from tests.helpers.forks import run_ranks
from tests.helpers.hosts import PATIENT
from tests.helpers.offline import ROOT, succeed_offline, why_not
from tests.parallel.ranks import CASES, EXACT, STEPS, main, simulated

pytestmark = pytest.mark.cluster

TORCHRUN = (Path(sys.executable).with_name("torchrun"), "--master-port", "29511")
EXAMPLES = ROOT / "docs" / "examples"


def started(*command):
    # torchrun's store listens on all addresses, so it gets a network of its own.
    if why := why_not():
        pytest.skip(why)
    with tempfile.TemporaryDirectory(prefix="ray-", dir="/tmp", ignore_cleanup_errors=True) as home:
        env = {"HOME": home, "GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1", **PATIENT}
        return succeed_offline(*command, env=env, cwd=home)


def promised():
    return re.search(
        r"```text\n(epoch.*?)```", (ROOT / "docs" / "scale" / "torchrun.md").read_text("utf-8"), re.DOTALL
    )[1]


def page_says(beginning):
    return re.search(f"^{beginning}.*", (ROOT / "docs" / "scale" / "torchrun.md").read_text("utf-8"), re.MULTILINE)[0]


def needs(*packages):
    if not all(map(find_spec, packages)):  # importing them here would take seconds
        pytest.skip(f"needs {' and '.join(packages)}")


@pytest.fixture(scope="module")
def found(request, tmp_path_factory):
    """What the four ranks found, by case. They train only the cases of the selected tests."""
    tests = [item for item in request.session.items if item.path == request.path]
    cases = {test.callspec.params["case"] for test in tests if "case" in test.fixturenames}
    folder = tmp_path_factory.mktemp("ranks")
    dsgd.parallel.export(simulated("consensus"), folder)
    run_ranks(4, main, folder, sorted(cases))
    ranks = [torch.load(folder / f"found-{rank}.pt", weights_only=True) for rank in range(4)]
    return {case: [rank[case] for rank in ranks] for case in ranks[0]}


@cache
def verdicts():
    """Return the outcome of the module check. All cases have one module, and its check takes longer than their runs."""
    run = simulated("consensus")
    dsgd.train(run)
    assert run.checks.verdicts
    return run.checks.verdicts


@cache
def simulate(case, **changes):
    """Return the simulator's result."""
    run = replace(simulated(case), **changes)
    if case == "absent and lossy":  # its AdamW magnifies rounding errors, so the simulator must round as a rank does
        return dsgd.train(replace(run, fusion="never"))
    run.checks.verdicts.update(verdicts())
    return dsgd.train(run)


@pytest.mark.parametrize("case", sorted(CASES))
def test_the_loop_ends_where_the_simulator_ends(case, found):
    run, result = simulated(case), simulate(case)
    # Only the simulator mixes the counter of batches, in which absent replicas fall behind.
    left_out = {"2.num_batches_tracked": 0} if declared(LinksTraits, run.links).absences else {}
    expected_mean = result.model().state_dict() | left_out
    for rank, (_, own, distance, mean, _) in enumerate(found[case]):
        torch.testing.assert_close(mean | left_out, expected_mean, rtol=0, atol=1e-12)
        if run.algorithm == "combine_then_adapt":  # the model is where the next gradient is taken
            weights = torch.from_numpy(run.round(STEPS).w.toarray()[rank])
            expected = torch.tensordot(weights, result.params["1.weight"], 1)
            torch.testing.assert_close(own["1.weight"], expected, rtol=0, atol=1e-12)
        else:
            expected = result.model(replica=rank).state_dict() | left_out
            torch.testing.assert_close(own | left_out, expected, rtol=0, atol=1e-12)
            assert distance == pytest.approx(result.history[-1]["consensus_distance"], abs=1e-10)


@pytest.mark.parametrize(
    "case",
    [
        *("local statistics", "adapt_then_combine", "relay_sgd", "neighbours", "a scalar", "all-reduce"),
        *("mixed moments", "sparse_loco", "streaming_diloco", "absent and lossy", "mean of some", "leaving"),
    ],
)
def test_the_loop_counts_the_simulators_bytes(case, found):
    # The simulator also mixes the counter of batches, one number a message, beside the 12 running statistics.
    mixed = simulate(case).history[-1]["bytes_sent"]
    local = simulate(case, running_statistics="local").history[-1]["bytes_sent"]
    assert [sent for *_, sent in found[case]] == [local + (mixed - local) * 12 // 13] * 4


@pytest.mark.parametrize("case", EXACT)
def test_the_bytes_that_are_counted_are_those_handed_to_torch(case, found):
    handed, *_, counted = zip(*found[case], strict=True)
    assert counted == (sum(handed),) * 4
    assert counted[0] == simulate(case).history[-1]["bytes_sent"] > 0


def test_a_gradient_that_overflowed_on_one_rank_counts_as_zero(found):
    weights, scales, constants = zip(*found["overflow"], strict=True)
    assert weights == pytest.approx((-2, -2, -3, -2))
    assert (scales, all(constants)) == ((2**15, 2**16, 2**16, 2**16), True)


def test_tensors_of_ones_own_are_mixed_by_the_matrix_of_a_step(found):
    torch.testing.assert_close(torch.stack(found["mixed"]), torch.full((4, 2, 1), 1.5, dtype=torch.bfloat16))


def test_an_epoch_ends_with_the_shortest_loader(found):
    assert found["evened"] == [[[0, 1], [0, 1, 2]]] * 4


def test_ranks_mix_within_their_group(found):
    assert found["in_pairs"] == [-1, -2, -1, -2]


@pytest.mark.parametrize(
    ("scene", "sentence"),
    [
        ("short_loader", "OutOfStep: rank 1 mixes in step 1 .*, but rank 0 averages after 1 steps"),
        ("absent", "OutOfStep: rank 1 .* rank 0 has not come within timeout=0.5"),
        ("ended", "OutOfStep: rank 1 .* rank 0 has ended"),
        ("other_settings", "OutOfStep: .* same model and arguments"),
        ("other_rank", "InputError: got a state with rank 2; expected 1"),
        ("unstable", "KnobError: algorithm: "),
        ("absent_ahead", "KnobError: links: .* expected adapt_then_combine"),
        ("without_step", "KnobError: step: .* since W changes"),
        ("with_ddp", "KnobError: model: "),
    ],
)
def test_a_rank_that_cannot_go_on_says_why(scene, sentence, found):
    assert re.match(sentence, found[scene][1])
    assert all(isinstance(said, str) for said in found[scene][1:])


@pytest.mark.thorough
def test_the_example_prints_what_its_page_says():
    assert (
        NEWCOMER.differences(promised(), started(*TORCHRUN, "--nproc-per-node=4", EXAMPLES / "ring.py").ended.stdout)
        == []
    )


@pytest.mark.thorough
def test_the_example_with_ray_train_learns_the_same_and_asks_nobody_outside():
    pytest.importorskip("pyarrow", reason="needs the extra train")
    tried = started(sys.executable, EXAMPLES / "ray_train.py")
    assert NEWCOMER.differences(promised().splitlines()[-1], tried.ended.stdout.splitlines()[-1]) == []
    assert [name for name in tried.names if not name.endswith(".arpa")] == []
    assert tried.unroutable == 0


@pytest.mark.thorough
def test_the_example_with_fabric_finds_the_weights():
    needs("lightning")
    assert "mean weight 1.000" in started(sys.executable, EXAMPLES / "with_fabric.py").ended.stdout


@pytest.mark.thorough
def test_the_example_with_hugging_face_learns_to_count():
    needs("transformers", "accelerate")
    torchrun = (sys.executable, "-m", "torch.distributed.run", "--nproc-per-node", "2", "--master-port", "29511")
    assert page_says("loss of") in started(*torchrun, EXAMPLES / "with_hugging_face.py").ended.stdout


@pytest.mark.thorough
def test_the_example_with_lightning_learns_the_digits():
    needs("lightning")
    printed = started(sys.executable, EXAMPLES / "with_lightning.py").ended.stdout
    assert NEWCOMER.differences(page_says("best accuracy"), re.search("best accuracy.*", printed)[0]) == []


SPAWNED = """
import lightning, torch, dsgd

class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)

    def training_step(self, x, _):
        return (self.layer(x)[:, 0] - x.sum(1)).square().mean()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)

if __name__ == "__main__":
    torch.manual_seed(0)
    strategy = dsgd.parallel.GossipStrategy(local_steps=4, start_method="spawn")
    gossip, model = strategy.gossip, Line()
    trainer = lightning.Trainer(accelerator="cpu", devices=2, strategy=strategy, max_steps=50)
    trainer.fit(model, torch.utils.data.DataLoader(torch.randn(800, 4), 8))
    print(f"found {model.layer.weight.mean():.1f}", gossip.step, gossip.bytes_sent, gossip.consensus_distance() > 0)
"""


@pytest.mark.thorough
def test_an_example_with_spawned_ranks_returns_the_model_and_the_figures(tmp_path):
    needs("lightning")
    (script := tmp_path / "spawned.py").write_text(SPAWNED)
    assert f"found 1.0 50 {12 * 2 * 5 * 4} True" in started(sys.executable, script).ended.stdout
