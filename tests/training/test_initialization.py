"""Replicas at one start or each at its own, wherever they are held; with no gossip their own are a deep ensemble."""

import pytest
import torch

from dsgd.backends.local import LocalBackend
from dsgd.data import Shards
from dsgd.ensemble.rng import stream_key
from dsgd.gossip import Local
from dsgd.gradients.plain import Plain
from dsgd.learning_task.task import Task
from dsgd.models import Mlp, ResNet18
from dsgd.parallel import Gossip
from dsgd.training.simulation import Simulation

CPU = torch.device("cpu")


class Some(Local):
    """A place that holds some of n replicas."""

    def __init__(self, n, rows):
        super().__init__(n)
        self.rows = rows


def start(run, rows=None):
    place = Local(run.n) if rows is None else Some(run.n, rows)
    return Simulation(run, place, CPU).start().ensemble.params.matrix


def final(run):
    return torch.cat([leaf.flatten(1) for leaf in LocalBackend("cpu").train(run).params.values()], dim=1)


def test_own_starts_are_the_model_drawn_with_the_replicas_key(small):
    run = small(n=5, starts="own", seed=3)
    rows = []
    for replica in range(5):
        torch.manual_seed(stream_key(3, "start", replica))
        module = run.model.build((1, 8, 8), 10)
        rows.append(torch.cat([leaf.detach().flatten() for leaf in module.parameters()]).double())
    assert torch.equal(start(run), torch.stack(rows))
    assert min(float((a - b).norm()) for i, a in enumerate(rows) for b in rows[:i]) > 0.1


def test_they_do_not_depend_on_where_the_replicas_are_held(small):
    run = small(n=6, starts="own")
    whole = start(run)
    for rows in ((0,), (4, 1), (2, 3, 5)):
        assert torch.equal(start(run, rows), whole[list(rows)])


def test_by_default_all_have_the_start_of_the_seed_and_twins_have_it_either_way(small):
    same = small(twins=(Plain(),), fair_twins=False)
    own = same.with_settings(starts="own")
    assert same.starts == "same"
    rows = start(same)
    assert torch.equal(rows, rows[:1].expand_as(rows))
    for run in (same, own):
        (twin,) = Simulation(run, Local(run.n), CPU).start().twins.values()
        assert torch.equal(twin.params.matrix, rows[:1])
    assert not any(torch.equal(row, rows[0]) for row in start(own))


def test_torchs_own_generator_is_left_as_it_was(small):
    torch.manual_seed(7)
    before = torch.get_rng_state()
    start(small(starts="own"))
    assert torch.equal(torch.get_rng_state(), before)


@pytest.mark.slow
def test_without_gossip_each_replica_is_trained_from_its_own_start_alone(small):
    """By hand, on its own mini-batches."""
    run = small(starts="own", steps=10, local_steps=11, task=Task(small().task.data, Shards()))
    simulation = Simulation(run, Local(run.n), CPU)
    w = start(run).clone()
    for step in range(10):
        _, grads = simulation.replicas.objective(step).loss_and_grad(simulation.start().ensemble.params.like(w))
        w -= 0.1 * grads.matrix
    torch.testing.assert_close(final(run), w, rtol=1e-10, atol=1e-12)


def test_with_gossip_the_first_step_starts_from_all_of_them(small):
    run = small(graph="complete", starts="own", steps=1, algorithm="adapt_then_combine")
    simulation = Simulation(run, Local(run.n), CPU)
    w = simulation.start().ensemble.params
    _, grads = simulation.replicas.objective(0).loss_and_grad(w)
    expected = (w.matrix - 0.1 * grads.matrix).mean(dim=0, keepdim=True)
    torch.testing.assert_close(final(run), expected.expand(4, -1), rtol=1e-12, atol=1e-14)


@pytest.mark.parametrize(
    ("wrong", "said"), [({"starts": "apart"}, "starts: "), ({"starts": "own", "algorithm": "centralized"}, "starts: ")]
)
def test_starts_that_make_no_sense_are_refused(small, wrong, said):
    with pytest.raises(ValueError, match=said):
        small(**wrong)


def test_a_start_from_a_file_is_no_start_of_ones_own(small, tmp_path):
    model = ResNet18(weights=str(tmp_path / "a.safetensors"))
    with pytest.raises(ValueError, match="starts: "):
        small(model=model, starts="own")
    assert small(model=Mlp((8,)), starts="own").starts == "own"


def test_mean_starts_are_the_mean_of_the_own_ones_in_every_worker(small):
    mean = start(small(n=5, starts="own")).mean(dim=0)
    torch.testing.assert_close(start(small(n=5, starts="mean", algorithm="centralized")), mean.expand(5, -1))
    torch.testing.assert_close(start(small(n=5, starts="mean"), rows=(3, 4)), mean.expand(2, -1))
    torch.testing.assert_close(start(small(n=5, starts="mean", gradient="spectral_sam")), mean[None])


def test_a_training_loop_of_the_users_refuses_mean_starts():
    model = torch.nn.Linear(1, 1)
    with pytest.raises(ValueError, match="starts: got 'mean'; expected one of same, own"):
        Gossip(model, torch.optim.SGD(model.parameters(), lr=0.1), starts="mean")
