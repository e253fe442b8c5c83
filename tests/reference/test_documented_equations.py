"""The equations in docs/reference/algorithms.md, executed as they stand there, train as the simulator and dsgd do."""

from dataclasses import fields, replace
from functools import cache, partial

import numpy as np
import pytest
import torch
from torch.nn.utils import parameters_to_vector

from dsgd.algorithms import ALGORITHMS, DSgd, Sparta
from dsgd.algorithms.traits import is_built_in
from dsgd.checks.fit import sampler_of
from tests.reference import equations as eq
from tests.reference import pseudocode, ways
from tests.reference.cases import FIRST, run_of
from tests.reference.rows import FEEDBACK, LARGEST, ROWS, given, row
from topologies.events import Events
from topologies.networks import Custom

pytestmark = pytest.mark.filterwarnings("ignore:steps. the run ends inside a communication round")

MOST_DEVIATION = 1e-10
STEPS = 14  # two of the longest rounds, and the start of a third
SEED = 3
EQUATIONS = pseudocode.documented_equations()
COMPRESSORS = {"top_k": pseudocode.top_k, "sign": pseudocode.sign}
EQUAL_SPEEDS = Custom(step_time="1 s")
UNEQUAL_SPEEDS = Custom(step_time=["10 ms", "3 ms", "25 ms", "7 ms"], spread=0.4)

# Most algorithms get a W that changes and is not symmetric, and SGD with momentum and weight decay.
# The learning rate starts at 0, and changes in every step.
USUAL = {"schedule": "one_peer_exponential", "optimizer": "sgd/momentum", "learning_rate": "cosine"}
EXCEPTIONS = {
    "centralized": {"schedule": "static/ring"},
    "extra": {"schedule": "static/path"},
    "exact_diffusion": {"schedule": "static/path"},
    "d2": {"schedule": "static/path"},
    "momentum_tracking": {"optimizer": "sgd/decay"},
    "qg_dsgdm": {"optimizer": "sgd/decay"},
    "decentlam": {"optimizer": "sgd/decay"},
    "sparse_loco": {"schedule": "static/complete"},
    "compressed_diloco": {"schedule": "static/complete"},
    "relay_sgd": {"schedule": "static/path"},
    "choco": {"schedule": "static/path"},
    "ad_psgd": {"schedule": "static/ring"},
    "push_sum": {"schedule": "static/irregular"},
}
DELAYED = {"fragments": 2, "delay": 1, "keep": 0.3}
SIMULATED = [
    *(one for one in ROWS["algorithm"] if one.part != "dsgd"),
    row("streaming_diloco/delayed halves", eq.streaming_diloco, **DELAYED, outer_lr=0.6, momentum=0.4),
    row("compressed_diloco/delayed halves", eq.streaming_diloco, **DELAYED, **FEEDBACK),
    row("choco/consensus", eq.choco, compressor=LARGEST, gamma=0.4, order="consensus", start="common"),
]
# The simulator has neither unequal speeds nor three fragments, and is given all parameters.
NOT_SIMULATED = [
    given("ad_psgd/unequal speeds", equal_weights=False),
    given("ad_psgd/unequal speeds, equal weights", equal_weights=True),
    given("streaming_diloco/thirds", fragments=3, delay=1, keep=0.3),
    *(given(f"{name}/defaults") for name in ("qg_dsgdm", "diloco", "noloco", "slowmo", "sparta", "choco", "push_sum")),
]
# The defaults that the page gives in words.
DEFAULTS = {
    "choco": {"compressor": partial(pseudocode.top_k, share=0.01), "gamma": 0.01**0.7},
    "push_sum": {"least_mass": 1e-20},
}


def name_of(algorithm):
    return algorithm.name


@cache
def case_and_run(algorithm, local):
    """Return a case and its run, with three steps from gossip to gossip if `local`, and else with the fewest."""
    names = USUAL | EXCEPTIONS.get(algorithm.part, {})
    rows = {setting: next(one for one in ROWS[setting] if one.name == name) for setting, name in names.items()}
    between = 3 if local else 1 + algorithm.knobs.get("delay", 0)
    local_steps = given(str(between * algorithm.knobs.get("fragments", 1)))
    case = FIRST | rows | {"algorithm": algorithm, "local_steps": local_steps}
    run = replace(run_of(case), steps=STEPS, seed=SEED)
    return case, replace(run, network=UNEQUAL_SPEEDS) if "unequal speeds" in algorithm.name else run


def mlp_gradient(x, y, w):
    """Return the gradient of the mean cross-entropy of `ways.first_module`."""
    first, first_bias, second, second_bias = np.split(w, [20, 24, 36])
    hidden = np.tanh(x @ first.reshape(4, 5).T + first_bias)
    odds = np.exp(hidden @ second.reshape(3, 4).T + second_bias)
    outer = (odds / odds.sum(axis=1, keepdims=True) - np.eye(3)[y]) / len(y)
    inner = outer @ second.reshape(3, 4) * (1 - hidden**2)
    return np.concatenate([(inner.T @ x).ravel(), inner.sum(axis=0), (outer.T @ hidden).ravel(), outer.sum(axis=0)])


def parameters_of(algorithm):
    parameters = {field.name: field.default for field in fields(ALGORITHMS[algorithm.part])}
    parameters |= DEFAULTS.get(algorithm.part, {}) | algorithm.knobs
    if compressor := algorithm.knobs.get("compressor"):
        parameters["compressor"] = partial(COMPRESSORS[compressor.part], **compressor.knobs)
    return parameters


def by_equations(equations, algorithm, local):
    """Return the last parameters (n, d). Initial weights, mini-batches, W, masks and events are dsgd's."""
    case, run = case_and_run(algorithm, local)
    data, module, parameters = run.task.data.load(), ways.first_module(run), parameters_of(algorithm)
    sampler, start = sampler_of(run, data), parameters_to_vector(module.parameters()).detach().numpy()
    events = Events((run.network or EQUAL_SPEEDS).speeds(run.n, run.seed), run.topology, 0, run.local_steps)

    def gradient(i, k, w):
        batch = sampler.indices_of(i, k)
        return mlp_gradient(data.train.x[batch].astype(np.float64), data.train.y[batch], w)

    return pseudocode.execute(
        equations,
        parameters,
        np.tile(start, (run.n, 1)),
        H=run.local_steps,
        rates=case["learning_rate"].reference(STEPS),
        matrices=[run.topology(k).toarray() for k in range(STEPS)],
        gradient=gradient,
        sgd=case["optimizer"].knobs,
        sizes=[tensor.numel() for tensor in module.parameters()],
        mask=lambda t: Sparta(parameters["share"]).mask(len(start), run.seed, t),
        events=lambda t: [(event.node, event.partner) for event in events.step(t)],
    )


def by_simulator(algorithm, local):
    return ways.by_reference(*case_and_run(algorithm, local)).numpy()


@cache
def by_dsgd(algorithm, local):
    params = ways.BACKEND.train(case_and_run(algorithm, local)[1]).params
    return torch.cat([params[name].flatten(1) for name in params], dim=1).numpy()


def deviation(equations, algorithm, local, expected):
    return np.abs(by_equations(equations, algorithm, local) - expected(algorithm, local)).max()


def mutations(equations):
    """Yield each equation, and the block in which its result is off, in each entry by another amount."""
    lines = equations.splitlines()
    for number, line in enumerate(lines):
        target, assigns, _ = line.partition(" = ")
        if assigns:
            name = target.strip()
            mistake = f"{target} = {name} + np.linspace(0.01, 0.02, np.size({name})).reshape(np.shape({name}))"
            yield line, "\n".join([*lines[: number + 1], mistake, *lines[number + 1 :]])


def is_noticed(equations, algorithm, local):
    try:
        return not deviation(equations, algorithm, local, by_dsgd) < 1e-6
    except IndexError:  # the coordinates of a fragment or a mask are no longer whole numbers
        return True


def test_every_built_in_algorithm_has_equations_and_a_case():
    names = {name for name, kind in ALGORITHMS.items() if is_built_in(kind) and kind is not DSgd}
    assert names == set(EQUATIONS), "write the equations into the class's docstring, and run make reference"
    assert names == {algorithm.part for algorithm in SIMULATED}


@pytest.mark.parametrize("local", [True, pytest.param(False, marks=pytest.mark.slow)], ids=["local steps", "fewest"])
@pytest.mark.parametrize("algorithm", SIMULATED, ids=name_of)
def test_the_equations_train_as_the_simulator(algorithm, local):
    assert deviation(EQUATIONS[algorithm.part], algorithm, local, by_simulator) < MOST_DEVIATION


@pytest.mark.slow
@pytest.mark.parametrize("local", [True, False], ids=["local steps", "fewest"])
@pytest.mark.parametrize("algorithm", SIMULATED + NOT_SIMULATED, ids=name_of)
def test_the_equations_train_as_dsgd(algorithm, local):
    assert deviation(EQUATIONS[algorithm.part], algorithm, local, by_dsgd) < MOST_DEVIATION


@pytest.mark.slow
@pytest.mark.parametrize("name", EQUATIONS)
def test_a_mistake_in_any_equation_is_noticed(name):
    cases = [(one, local) for one in SIMULATED + NOT_SIMULATED if one.part == name for local in (True, False)]
    unnoticed = [
        line for line, wrong in mutations(EQUATIONS[name]) if not any(is_noticed(wrong, *case) for case in cases)
    ]
    assert unnoticed == []
