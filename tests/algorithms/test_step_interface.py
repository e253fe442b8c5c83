"""What a custom algorithm may ask: losses, the senders' numbers, n, and a budget of seconds."""

import warnings
from dataclasses import dataclass, field, replace

import pytest
import torch
from torch import nn

import dsgd
from dsgd.ensemble import as_rows
from dsgd.errors import KnobError
from dsgd.gossip import Local
from dsgd.training.simulation import Simulation
from tests.helpers.node_loops import CHURN, LOSSY, Problem, flat, gap, small_run
from tests.helpers.post import everywhere

BATCH_NORM = {"name": "mlp", "widths": [4], "norm": "batch"}


@dataclass(frozen=True)
class Asking:
    """Take the step of adapt_then_combine, and before it note what `ask(state, step)` returns."""

    ask: object
    answers: list = field(default_factory=list, repr=False)
    row_wise = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        self.answers.append(self.ask(state, step))
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        return state.at(step.mix(state.params + update))


def neighbours_losses(state, step):
    return step.loss(step.neighbours(state.params).vectors)


@pytest.mark.parametrize("batch_size", [4, "full"])
def test_the_loss_is_that_of_the_own_mini_batch_at_any_parameters(batch_size):
    algorithm = Asking(lambda state, step: (step.loss(state.params * 0.5), neighbours_losses(state, step)))
    run = small_run(algorithm=algorithm, batch_size=batch_size, steps=2)
    models, problem = flat(dsgd.train(replace(run, steps=1))), Problem(run)
    dsgd.train(run)
    own, of_neighbours = algorithm.answers[-1]
    for node in range(6):
        expected = [problem.loss(node, models[j], 1) for j in sorted([(node - 1) % 6, (node + 1) % 6])]
        assert gap(of_neighbours[:, node], torch.stack(expected)) < 1e-14
        assert gap(own[node], problem.loss(node, models[node] / 2, 1)) < 1e-14


def dropout_net(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 5), nn.BatchNorm1d(5), nn.Dropout(0.3), nn.Linear(5, classes))


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"model": BATCH_NORM, "local_parameters": ["output.*"]},
        {"model": dropout_net},
        {"model": dropout_net, "plain": True},
        {"twins": ["centralized"], "fair_twins": True},
        {"links": CHURN, "optimizer": torch.optim.Adam},
        {"network": {"name": "wan", "spread": 0.3}, "max_staleness": 8},
    ],
    ids=["local head", "dropout", "plain", "twins", "churn", "stale"],
)
def test_a_loss_changes_no_state_even_where_it_is_not_finite(settings):
    def losses(state, step):
        return step.loss(state.params), step.loss(state.params * float("nan"))

    same = {"batch_size": 4, "steps": 3, "metrics": ["running_loss"], **settings}
    asking, silent = Asking(losses), Asking(lambda state, step: None)
    asked, plain = (dsgd.train(small_run(algorithm=one, **same)) for one in (asking, silent))
    assert flat(asked).equal(flat(plain))
    assert asked.history == plain.history
    assert asking.answers[-1][0].isfinite().all()
    assert asking.answers[-1][1].isnan().all()


@pytest.mark.slow
def test_the_loss_at_the_own_parameters_is_the_running_loss():
    algorithm = Asking(lambda state, step: step.loss(state.params))
    result = dsgd.train(
        small_run(algorithm=algorithm, model=dropout_net, batch_size=4, steps=1, metrics=["running_loss"])
    )
    assert float(algorithm.answers[-1].mean()) == pytest.approx(result.history[-1]["running_loss"], rel=1e-12)


@pytest.mark.slow
def test_a_loss_is_refused_under_differential_privacy_and_for_other_shapes():
    private = {"task": {"name": "digits", "partition": "shards"}, "batch_size": 4}
    private["gradient"] = {"name": "dp_sgd", "noise_multiplier": 1.0}
    with pytest.raises(KnobError, match=r"step\.loss with differential privacy"):
        dsgd.train(small_run(algorithm=Asking(neighbours_losses), **private))
    with pytest.raises(KnobError, match=r"shape \(610,\) in step.loss"):
        dsgd.train(small_run(algorithm=Asking(lambda state, step: step.loss(state.params.matrix[0]))))


@dataclass(frozen=True)
class Tally:
    """Add up, for each sender, the vectors (1, its number) that it has sent."""

    row_wise = True

    def init(self, p, n):
        return {"table": p.matrix.new_zeros(p.rows, n, 2)}

    def advance(self, state, step):
        table = state.memory["algorithm"]["table"]
        heard = step.neighbours(as_rows(torch.stack([torch.ones_like(step.nodes), step.nodes], dim=1).to(table)))
        return state.remember("algorithm", {"table": heard.write(table, heard.read(table) + heard.vectors)})


def last_state(run, communicator):
    simulation = Simulation(run, communicator, torch.device("cpu"))
    world = simulation.start()
    while world.step < run.steps:
        world = simulation.advance(world, spend=True)
    return world.ensemble


def last_table(run, communicator):
    return last_state(run, communicator).memory["algorithm"]["table"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"topology": "one_peer_exponential"},
        {"topology": "random_matching", "links": CHURN},
        {"topology": "star", "links": [LOSSY, CHURN], "local_parameters": ["3.*"]},
        {"topology": "random_matching", "links": CHURN, "attack": "flipped_labels"},
        {"topology": "base_k", "links": [LOSSY, CHURN], "max_staleness": 0},
    ],
    ids=["time-varying", "churn", "unequal degrees", "screened", "stale"],
)
def test_state_per_neighbour_stays_with_that_neighbour(settings):
    run = small_run(algorithm=Tally(), n=8, steps=7, batch_size=2, **settings)
    heard = sum(torch.from_numpy(run.round(step).w.toarray() != 0).double() for step in range(7)).fill_diagonal_(0)
    expected = torch.stack([heard, heard * torch.arange(8)], dim=2)
    assert last_table(run, Local(8)).equal(expected)
    parts = everywhere([(0, 1, 2, 3, 4), (5, 6), (7,)], lambda place: last_table(run, place))
    assert torch.cat(parts).equal(expected)


@dataclass(frozen=True)
class Overlapping:
    """consensus, by hand from the neighbours' vectors."""

    mixes_first = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        vectors, weights = step.neighbours(state.params)
        own = state.params * (1 - weights.sum(dim=0))[:, None]
        return state.at(own.like(own.matrix + (vectors * weights[..., None]).sum(dim=0) + update.matrix))


@pytest.mark.slow
@pytest.mark.parametrize("links", [None, CHURN], ids=["reliable", "churn"])
def test_parameters_that_were_sent_ahead_can_be_read_one_by_one_on_workers(links):
    run = small_run(algorithm=Overlapping(), links=links, steps=4)

    def parameters(communicator):
        return last_state(run, communicator).params.matrix

    expected = last_state(replace(run, algorithm="consensus"), Local(6)).params.matrix
    assert gap(torch.cat(everywhere([(0, 1, 2), (3, 4), (5,)], parameters)), expected) < 1e-14


@pytest.mark.slow
def test_stacked_runs_number_their_own_nodes(tmp_path):
    def senders(state, step):
        return step.n, step.nodes, step.neighbours(state.params).senders

    algorithm = Asking(senders)
    runs = [small_run(algorithm=algorithm, n=3, steps=1, batch_size=4, seed=seed) for seed in (0, 1)]
    dsgd.sweep(runs, tmp_path)
    n, nodes, found = algorithm.answers[-1]
    assert (n, nodes.tolist(), found.tolist()) == (3, [0, 1, 2] * 2, [[1, 0, 0] * 2, [2, 2, 1] * 2])


@pytest.mark.parametrize(
    ("ask", "message"),
    [
        (
            lambda state, step: step.evaluate,
            "step has no attribute 'evaluate'; it has at, average, candidates, .* loss",
        ),
        (lambda state, step: step.neighbours(state.params).ids, "no attribute 'ids'; it has vectors, weights, senders"),
    ],
)
def test_a_wrong_guess_lists_what_exists(ask, message):
    with pytest.raises(AttributeError, match=message):
        dsgd.train(small_run(algorithm=Asking(ask)))


@dataclass(frozen=True)
class Sometimes:
    """Gossip, and average too in every fifth step, by a counter of its own; with `by_loss` if the loss is high."""

    by_loss: bool = False

    def init(self, p):
        return {"count": p.matrix.new_zeros(p.rows)}

    def advance(self, state, step):
        count = state.memory["algorithm"]["count"] + 1
        averages = step.loss(state.params).min() > 1.5 if self.by_loss else count[0] % 5 == 0
        state, grads = step.estimate(state.remember("algorithm", {"count": count}))
        state, update = step.update(state, grads)
        mixed = step.mix(state.params + update)
        return state.at(step.average(mixed) if averages else mixed)


@pytest.mark.slow
@pytest.mark.filterwarnings("error:seconds")
@pytest.mark.parametrize("settings", [{}, {"local_steps": 3, "links": CHURN}], ids=["plain", "local steps and churn"])
def test_a_custom_algorithm_takes_the_steps_that_fit_a_budget(settings):
    same = {"algorithm": Sometimes(), "network": "wan", "batch_size": 4, **settings}
    if settings:  # its counter would stand still in absent replicas
        same["algorithm"] = Asking(neighbours_losses)
    last = dsgd.train(small_run(**same, steps=None, seconds=2, learning_rate="cosine")).history[-1]
    one_more_round = last["step"] + settings.get("local_steps", 1)
    timeline = dsgd.clock(dsgd.train(small_run(**same, steps=one_more_round)))
    assert last["simulated_seconds"] == timeline.at(last["step"]) <= 2 < timeline.at(one_more_round)


def test_a_budget_that_the_training_breaks_gives_a_warning():
    with pytest.warns(UserWarning, match="seconds: got 0.3, but the 6 steps took 1.5.* depend on the training"):
        dsgd.train(small_run(algorithm=Sometimes(by_loss=True), network="wan", steps=None, seconds=0.3))


@pytest.mark.slow
def test_a_budget_follows_a_constant_learning_rate_and_warns_of_a_schedule_that_changes_the_messages():
    algorithm = Asking(lambda state, step: step.at.lr < 0.08 and step.average(state.params))
    same = {"algorithm": algorithm, "network": "wan", "steps": None, "seconds": 1}
    with warnings.catch_warnings(action="error"):
        assert 0.7 < dsgd.train(small_run(**same, lr=0.05)).history[-1]["simulated_seconds"] <= 1
    with pytest.warns(UserWarning, match="seconds: got 1, but"):
        dsgd.train(small_run(**same, learning_rate="cosine"))


def test_the_dry_run_leaves_the_algorithm_itself_alone():
    @dataclass(frozen=True)
    class Noting(Asking):
        def init(self, p):
            self.answers.append(p.rows)
            return {}

    algorithm = Noting(lambda state, step: state.params.rows)
    dsgd.train(small_run(algorithm=algorithm, network="wan", steps=None, seconds=0.1))
    assert {*algorithm.answers} == {6}


def test_replacing_a_field_keeps_the_senders():
    algorithm = Asking(lambda state, step: step.neighbours(state.params)._replace(weights=None))
    dsgd.train(small_run(algorithm=algorithm, steps=1))
    (_, weights), senders = algorithm.answers[0], algorithm.answers[0].senders
    assert (weights, senders[:, 0].tolist()) == (None, [1, 5])


def test_an_algorithm_that_fails_its_dry_run_is_named():
    algorithm = Asking(lambda state, step: state.params.matrix[3])
    with pytest.raises(KnobError, match=r"Asking, which fails in step 0 of a dry run \(IndexError"):
        dsgd.train(small_run(algorithm=algorithm, network="wan", steps=None, seconds=1))
