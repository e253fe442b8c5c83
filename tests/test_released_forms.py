"""Subclasses, pickles and algorithms as programs for 0.2.0 may have them."""

import pickle
from dataclasses import astuple, dataclass, replace

import networkx as nx
import numpy as np
import pytest
from torch import nn

import dsgd
from dsgd.algorithms import AdaptThenCombine
from dsgd.backends import LocalBackend
from dsgd.data import ByLabel, DataSet, Digits, Dirichlet, Examples, GroupedDirichlet, Shards
from dsgd.data.columns import columns_of
from dsgd.data.files.table_examples import Rows
from dsgd.data.groups import column_of, groups_of
from dsgd.ensemble.params import Layout
from dsgd.errors import KnobError
from dsgd.gossip.attacks import SignFlip
from dsgd.parallel.own_algorithms import check_sends
from dsgd.study import Key
from dsgd.training.settings.registry import KINDS, PARTS
from dsgd.training.task import mini_batches
from topologies import OnePeerExponential, schedule_facts


@pytest.mark.parametrize(("base", "given"), [(Dirichlet, (0.5, 10)), (GroupedDirichlet, (0.5, 10)), (ByLabel, (2,))])
def test_a_subclass_of_a_partition_takes_its_own_parameter_next(base, given):
    @dataclass(frozen=True)
    class Mine(base):
        more: int = 0

    assert Mine(*given, 7).more == 7


@pytest.mark.parametrize("base", [Dirichlet, GroupedDirichlet, ByLabel])
def test_a_subclass_of_a_partition_keeps_its_own_by_and_the_labels_of_its_own_shards(base):
    @dataclass(frozen=True)
    class Scaled(base):
        by: float = 2.0

    class Rewritten(base):
        def shards(self, y, n, seed):
            return None

    digits, examples = Digits().load(), Examples(np.zeros((2, 3), np.float32), np.arange(6).reshape(2, 3))
    shares = [mini_batches(dsgd.Task(partition=kind()), digits, 2, 4, 0).shards for kind in (base, Scaled)]
    assert all(map(np.array_equal, *shares))
    assert groups_of(Rewritten(), DataSet(examples, examples, 6, ""))[0] is examples.y
    assert column_of(Rewritten(by="domain")) == "domain"


@pytest.mark.parametrize("kind", [Examples, Rows])
def test_examples_have_three_fields_and_carry_their_columns_along(kind):
    @dataclass(frozen=True, eq=False)
    class Weighted(Examples):
        weight: float = 1.0

        def __post_init__(self):
            assert self.weight > 0

    examples = kind(np.zeros((2, 1)), np.arange(2), columns=columns_of({"site": [7, 8]}))
    x, y, owners = astuple(examples)
    assert replace(examples, x=x + 1).subset(slice(1, 2)).columns["site"].tolist() == [8]
    assert replace(Weighted(x, y, owners, 2.0), y=y).weight == 2.0


def test_a_backend_of_ones_own_records_a_folder_that_opens(tmp_path):
    class Mine:
        def train(self, run, observers=(), world=None, keeper=None):
            return LocalBackend("cpu").train(run, observers, world, keeper)

    run = dsgd.Run(n=2, steps=1, metrics=[])
    for _ in range(2):
        dsgd.train(run, backend=Mine(), out=tmp_path / "run", resume=True)
    assert dsgd.load(tmp_path / "run").run == run


def test_an_algorithm_may_use_the_names_of_later_traits_for_something_else():
    class Mine(AdaptThenCombine):
        delay = gossips_in_round = streaming = common = diverges_by = needs = 2

    class Bare(AdaptThenCombine):
        pass

    mine, bare = (dsgd.Run(n=2, algorithm=kind(), local_steps=4, steps=4, metrics=[]) for kind in (Mine, Bare))
    assert replace(mine.algorithm_traits, check=None) == replace(bare.algorithm_traits, check=None)
    assert dsgd.train(mine).traffic == dsgd.train(bare).traffic


OWN = {"attack": "sign_flip", "aggregation": "median", "seconds": 3, "attackers": (0,), "asynchronous": True}


@pytest.mark.slow
@pytest.mark.parametrize("annotated", [True, False])
@pytest.mark.parametrize("made", [dataclass(frozen=True), dataclass(frozen=True, init=False), lambda kind: kind])
def test_a_subclass_of_run_may_use_the_names_of_later_settings_for_something_else(small, made, annotated):
    usual = small(steps=2)
    kind = made(type("Mine", (dsgd.Run,), OWN | {"__annotations__": dict.fromkeys(OWN if annotated else (), object)}))
    mine = replace(kind(**{name: one for name, one in usual.settings().items() if name not in OWN}), seed=0)
    assert {name: getattr(mine, name) for name in OWN} == OWN
    assert dsgd.train(mine).history == dsgd.train(usual).history


def test_a_subclass_of_run_may_have_another_default_attack():
    @dataclass(frozen=True)
    class Attacked(dsgd.Run):
        attack: SignFlip = SignFlip(attackers=(3,))  # noqa: RUF009  # it is frozen

    assert (Attacked().attackers, Attacked().screened) == ((3,), True)


@pytest.mark.usefixtures("own_parts")
@pytest.mark.parametrize("name", ["push_sum", "ad_psgd"])
def test_an_algorithm_keeps_a_name_that_dsgd_took_later(small, name):
    @dsgd.register("algorithm", name)
    @dataclass(frozen=True)
    class Mine(AdaptThenCombine):
        sums: str = "columns"
        seconds: float = 2.0

    mine, usual = (dsgd.train(small(algorithm=one, steps=2)) for one in (name, "adapt_then_combine"))
    assert mine.history == usual.history


def test_a_schedule_may_use_the_names_of_later_traits_for_something_else():
    @dataclass(frozen=True)
    class Mine(OnePeerExponential):
        sums: int = 3
        spread_kept: float = 0.5

    assert schedule_facts(Mine(4)) == pytest.approx(schedule_facts(OnePeerExponential(4)))


def test_a_pickled_result_without_the_later_fields_is_whole():
    old, run = object.__new__(dsgd.Result), dsgd.Run()
    del vars(run)["links"]
    vars(old).update(params={}, history=[], seconds=1.0, data_sha256="", run=run)
    assert replace(pickle.loads(pickle.dumps(old)), seconds=2.0) == dsgd.Result({}, [], 2.0, "", run=dsgd.Run())


def test_a_pickled_key_with_the_settings_alone_is_whole():
    old = object.__new__(Key)
    vars(old)["settings"] = (("n", 4), ("seed", 0))
    key = pickle.loads(pickle.dumps(old))
    assert (key.without(["seed"]), key.shown) == (Key(n=4), key.settings)


@dataclass(frozen=True)
class Normalised:
    """Divides by the norm of all its rows, which on a rank is that of its replica."""

    period: int

    def init(self, params):
        return {}

    def advance(self, state, step):
        p = state.params.like(state.params.matrix / state.params.matrix.norm())
        return replace(state, params=p if (step.at.step + 1) % self.period else step.mix(p))


def test_gossip_takes_an_algorithm_that_sends_rarely():
    layout = Layout(("weight",), ((3,),))
    check_sends(dsgd.Run(n=2, algorithm=Normalised(100)), layout)
    with pytest.raises(KnobError, match="sends nothing"):
        check_sends(dsgd.Run(n=2, algorithm=Normalised(10**9)), layout)


def test_a_custom_schedule_keeps_the_name_of_a_later_graph(own_parts):
    @dsgd.register("schedule", "ladder")
    @dataclass(frozen=True)
    class Ladder(OnePeerExponential):
        pass

    assert dsgd.Run(topology="ladder").topology == Ladder(16)


def own_graph(n):
    return nx.star_graph(n - 1)


@dataclass(frozen=True)
class OwnPartition(Shards):
    pass


@dataclass(frozen=True)
class OwnSchedule(OnePeerExponential):
    pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "name", "component", "key"),
    [
        ("graph", "lollipop", own_graph, "topology"),
        ("schedule", "one_peer_ring", OwnSchedule, "topology"),
        ("partition", "balanced_dirichlet", OwnPartition, "task.partition"),
    ],
)
def test_a_folder_does_not_get_the_built_in_of_its_custom_name(dsgd_command, monkeypatch, kind, name, component, key):
    with monkeypatch.context() as registered:
        registered.setitem(getattr(KINDS[kind].table, "maps", [KINDS[kind].table])[0], name, component)
        registered.setitem(PARTS, component, name)
        trained = dsgd.train(task="digits", model="linear", n=4, steps=1, out="run", **{key: name})
        assert dsgd.load("run").run == trained.run
    loaded = dsgd.load("run")
    assert (loaded.run, loaded.history) == (None, trained.history)
    assert f"got the built-in {name}" in dsgd_command("resume", "run", "steps=2", "--other-version")[2]
    if key == "topology":
        with pytest.raises(ValueError, match="custom"):
            loaded.mixing_matrix()


@dsgd.models.from_torch
def mlp(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))


class OwnTask(dsgd.Task):
    pass


@pytest.mark.slow
def test_a_given_model_and_a_subclass_of_task_are_no_namesakes(tmp_path):
    dsgd.train(dsgd.Run(task=OwnTask(), model=mlp(), n=2, steps=1), out=tmp_path)
    assert dsgd.load(tmp_path, model=mlp()).run.model == mlp()
