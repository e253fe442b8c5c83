"""Components that are written as in their papers train as a plain loop does, and what they return is checked."""

from dataclasses import dataclass, replace

import pytest
import torch

import dsgd
from dsgd.errors import InputError, KnobError
from dsgd.gradients import Estimate
from dsgd.optim.optimizers import Grouped, Sgd
from tests.algorithms.test_step_interface import Asking
from tests.helpers.large import as_if_large
from tests.helpers.node_loops import CHURN, UNEQUAL, Problem, example, flat, gap, small_run
from tests.helpers.own_algorithms import Damsgrad, Delayed
from tests.resume.test_begun_again import assert_goes_on

CNN = {"model": {"name": "cnn", "channels": [2], "norm": "batch"}}
LOCAL = {"local_parameters": ["3.*"]}
STALE = {"network": UNEQUAL, "max_staleness": 8}
TWINS = {"twins": ["centralized", "sam"], "fair_twins": True}


def thorough(*cases):
    return [pytest.param(case, marks=pytest.mark.thorough) for case in cases]


def short_run(**settings):
    return small_run(**{"steps": 4, "batch_size": 4, "lr": 0.02} | settings)


@dataclass(frozen=True)
class MajorityVote:
    """signSGD: Bernstein et al. 2018, arXiv 1802.04434. Rounding errors and ties have no sign."""

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, g = step.estimate(state)
        votes = step.average(torch.where(abs(g) > 1e-9, g.sign(), 0.0))
        return state.at(state.params - step.at.lr * torch.sign((step.n * votes).round()))


def plain_loop(f, name):
    """Return the models (n, d) of an algorithm. Local parameters take steps of SGD."""
    w, x = torch.from_numpy(f.run.topology(0).toarray()), f.start.repeat(f.n, 1)
    head = torch.cat([torch.full((leaf.numel(),), key.startswith("3.")) for key, leaf in f.leaves.items()])
    m = v = v_hat = torch.zeros_like(x)
    u = largest = torch.full_like(x, 1e-3)
    for t in range(f.run.steps):
        g = torch.stack([f.grad(i, x[i], t) for i in range(f.n)])
        m, v = 0.9 * m + 0.1 * g, 0.99 * v + 0.01 * g * g
        if name == "Damsgrad":
            new = w @ x - f.lr * m / (w @ u).clamp(min=1e-3).sqrt()
            u, largest = w @ u - largest + largest.maximum(v), largest.maximum(v)
        elif name == "Dadam":
            v_hat = 0.9 * v_hat + 0.1 * v_hat.maximum(v)
            new = w @ x - f.lr * m / (v_hat + 1e-8).sqrt()
        else:
            new = x - f.lr * (g.sign() * (g.abs() > 1e-9)).sum(dim=0).sign()
        x = torch.where(head, x - f.lr * g, new) if f.run.local_parameters else new
    return x


def assert_as_the_plain_loop(run, **how):
    problem, result = Problem(run), dsgd.train(run, **how)
    models = torch.cat([result.params[name].flatten(1) for name in problem.leaves], dim=1)
    assert gap(models, plain_loop(problem, type(run.algorithm).__name__)) < 1e-10


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{}, *thorough(CNN, LOCAL)])
def test_a_papers_algorithm_trains_as_a_plain_loop(settings):
    for algorithm in (Damsgrad(), MajorityVote(), example("dadam.py", "Dadam")()):
        assert_as_the_plain_loop(short_run(algorithm=algorithm, **settings))


@pytest.mark.thorough
@pytest.mark.cluster
def test_a_papers_algorithm_trains_on_processes():
    assert_as_the_plain_loop(short_run(algorithm=Damsgrad(), **CNN), backend={"name": "processes", "actors": 2})


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{}, *thorough(CNN, LOCAL, STALE, TWINS, {"links": CHURN}, {"local_steps": 2})])
def test_no_value_that_a_formula_holds_is_overwritten(settings):
    for optimizer in (Sgd(), Sgd(0.9), "adamw"):
        run = short_run(algorithm=Delayed(), optimizer=optimizer, clip_norm=1.0, **settings)
        with as_if_large(256):
            held = flat(dsgd.train(run))
        assert gap(held, flat(dsgd.train(replace(run, algorithm=Delayed(copies=True))))) < 1e-9


@dataclass(frozen=True)
class HeavyBall:
    """SGD with momentum, and a plain gradient method. Each keeps vectors as its memory."""

    def init(self, p):
        zero = torch.zeros_like(p)
        return {"m": zero, "g": zero, "start": p}

    def update(self, grads, memory, p, lr):
        m = 0.9 * memory["m"] + grads
        return -lr * m, {**memory, "m": m, "g": grads}

    def estimate(self, objective, p, noise, memory, at):
        loss, grads = objective.loss_and_grad(p)
        return Estimate(loss, grads, {**memory, "g": grads})


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{}, *thorough(LOCAL, STALE, TWINS, {"links": CHURN}, {"twins": ["plain"]})])
@pytest.mark.filterwarnings("ignore:twins")
def test_optimizers_and_gradient_methods_may_return_and_keep_vectors(settings):
    expected = flat(dsgd.train(short_run(optimizer=Sgd(0.9), **settings)))
    gradient = "plain" if "twins" in settings else HeavyBall()
    for optimizer in (HeavyBall(), Grouped(("3.*",), HeavyBall(), rest=Sgd(0.9))):
        with as_if_large(256):
            result = dsgd.train(short_run(optimizer=optimizer, gradient=gradient, **settings))
        assert gap(flat(result), expected) < 1e-12


@pytest.mark.slow
def test_kept_vectors_are_in_checkpoints(tmp_path):
    assert_goes_on(short_run(algorithm=Delayed(), optimizer=HeavyBall(), gradient=HeavyBall()), tmp_path / "run", [2])


@dataclass(frozen=True)
class MixedMomentum:
    """It reads its vectors from the memory itself, as it could in 0.5, or else by `recall`."""

    recalls: bool = False

    def init(self, p):
        return {"m": p.matrix * 0 if self.recalls else p * 0}

    def advance(self, state, step):
        def momentum():
            return state.recall("m") if self.recalls else state.memory["algorithm"]["m"]

        state, g = step.estimate(state)
        state = state.remember("algorithm", {"m": step.mix(momentum()) * 0.9 + g})
        return state.at(step.mix(state.params) - g.like(momentum().matrix) * 0.1)


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{}, *thorough(LOCAL, TWINS, {"links": CHURN})])
def test_an_algorithm_gets_the_vectors_of_its_init_back(settings, tmp_path):
    run = short_run(algorithm=MixedMomentum(), **settings)
    assert gap(flat(dsgd.train(run)), flat(dsgd.train(run, algorithm=MixedMomentum(recalls=True)))) == 0
    assert_goes_on(run, tmp_path / "run", [2])


def test_an_optimizer_may_return_one_row_for_all():
    @dataclass(frozen=True)
    class Drift:
        def init(self, p):
            return {}

        def update(self, grads, memory, p, lr):
            return torch.ones_like(p.row(0)), memory

    first, second = (flat(dsgd.train(short_run(optimizer=Drift(), steps=steps))) for steps in (1, 2))
    assert gap(second, first + 1) < 1e-12


class AskingByEdges(Asking):
    by_edges = True


def test_every_operation_of_a_step_takes_an_update():
    def ask(state, step):
        def results(v):
            vectors = [step.mix(v), step.average(v), step.update(state, v)[1], *step.exchange([v] * step.groups)]
            return [step.neighbours(v).vectors, step.loss(v), *(vector.matrix for vector in vectors)]

        _, u = step.update(*step.estimate(state))
        return results(u), results(state.params.like(u.matrix))

    algorithm = AskingByEdges(ask)
    dsgd.train(short_run(algorithm=algorithm, steps=1))
    torch.testing.assert_close(*algorithm.answers[-1], rtol=0, atol=0)


@pytest.mark.parametrize("call", ["state.at(p.matrix)", "step.mix(p.matrix)", "step.exchange(p)"])
def test_a_step_says_what_it_takes(call):
    algorithm = AskingByEdges(lambda state, step: eval(call, {"state": state, "step": step, "p": state.params}))
    with pytest.raises(InputError, match=r"expected a .*vector"):
        dsgd.train(short_run(algorithm=algorithm))


@dataclass(frozen=True)
class Faulty:
    returns: str

    def init(self, p):
        return {}

    def advance(self, state, step):
        return eval(self.returns)

    def estimate(self, objective, p, noise, memory, at):
        return eval(self.returns)

    def update(self, grads, memory, p, lr):
        return eval(self.returns)


@pytest.mark.parametrize(
    ("key", "returns", "got", "settings"),
    [
        ("algorithm", "None", "None", {}),
        ("algorithm", "None", "None", LOCAL),
        ("algorithm", "None", "None", {"optimizer": "adamw", "optimizer_state": "mix"}),
        ("algorithm", "state.params", "a vector (6, 610)", {}),
        ("algorithm", "step.estimate(state)", "(State, a vector (6, 610))", {}),
        ("algorithm", "state.at(state.params.row(0))", "a vector (1, 610)", {}),
        ("gradient", "None", "None", {}),
        ("gradient", "objective.loss_and_grad(p)", "(Tensor, a vector (6, 610))", {}),
        ("gradient", "Estimate(objective.loss(p), p.matrix, memory)", "Tensor", {}),
        ("optimizer", "None", "None", {}),
        ("optimizer", "-lr * grads", "a vector (6, 610)", {}),
        ("optimizer", "memory, grads", "(dict, a vector (6, 610))", {}),
        ("optimizer", "grads.matrix, memory", "(Tensor, dict)", {}),
    ],
)
def test_a_wrong_return_names_the_users_method_and_line(key, returns, got, settings):
    code = {"algorithm": Faulty.advance, "gradient": Faulty.estimate, "optimizer": Faulty.update}[key].__code__
    with pytest.raises(KnobError) as caught:
        dsgd.train(short_run(**{key: Faulty(returns)}, **settings))
    assert f"{key}: got {got} from Faulty.{code.co_name} ({__file__}, line {code.co_firstlineno})" in str(caught.value)
