"""State in a component's attributes would pass from run to run, and be lost on resume. It is refused."""

from dataclasses import dataclass, field
from functools import cached_property
from types import SimpleNamespace

import networkx as nx
import numpy as np
import pytest
import torch

import dsgd
from dsgd.algorithms import Consensus
from dsgd.backends.local import LocalBackend
from dsgd.errors import KnobError


class Plain:
    def init(self, p):
        return {}

    def factor(self, step):
        return 0.5

    def advance(self, state, step):
        state, gradient = step.estimate(state)
        state, update = step.update(state, gradient)
        return state.at(step.mix(state.params + self.factor(step.at.step) * update))


class Counting(Plain):
    t = 0

    def factor(self, step):
        self.t += 1
        return 1 / self.t


class Shrinking(Plain):
    def __init__(self):
        self.t = torch.ones(())

    def factor(self, step):
        return float(self.t.mul_(0.9))


class Drawing(Plain):
    def __init__(self):
        self.t = np.random.default_rng(0)

    def factor(self, step):
        return self.t.random()


class Late(Plain):
    t = 1.0

    def factor(self, step):
        if step == 7:
            self.t = self.t / 2
        return self.t


@dataclass
class WithDict(Plain):
    t: dict = field(default_factory=dict)

    def factor(self, step):
        self.t["steps"] = self.t.get("steps", 0) + 1
        return 1 / self.t["steps"]


class InClassBody(Plain):
    t = {"steps": 0}  # noqa: RUF012

    def factor(self, step):
        self.t["steps"] += 1
        return 1 / self.t["steps"]


class OfBuiltIn(Counting, Consensus):
    """Inherits from a frozen dataclass, and is none."""


class Sized(Plain):
    """A resumed run would lack the attribute."""

    def init(self, p):
        self.t = p.matrix.shape[1]
        return {}

    def factor(self, step):
        return 1 / self.t


class Caching(Plain):
    def __init__(self):
        self.cache, self.unreadable, self.same = {}, (k for k in ()), 1
        self.graph = nx.cycle_graph(4)

    @cached_property
    def half(self):
        return 0.5

    def factor(self, step):
        self.same = self.graph.degree(0) - 1
        return self.cache.setdefault(step, self.half)


def run_of(algorithm=None, **settings):
    settings = {"task": "least_squares", "n": 4, "steps": 10, "lr": 0.05, "measure_every": 2} | settings
    return dsgd.Run(**settings, **({"algorithm": algorithm} if algorithm else {}))


@pytest.mark.parametrize("kind", [Counting, Shrinking, Drawing, Late, WithDict, InClassBody, OfBuiltIn, Sized])
def test_an_algorithm_with_state_in_an_attribute_is_refused(kind):
    with pytest.raises(KnobError, match=rf"^algorithm: got a {kind.__name__} whose attribute t changes.*state\.keep"):
        dsgd.train(run_of(kind()))


def test_a_long_run_is_refused_at_its_first_evaluation():
    with pytest.raises(KnobError):
        dsgd.train(run_of(algorithm := Counting(), steps=1000))
    assert algorithm.t == 2


def test_no_checkpoint_is_saved_after_a_change():
    saved = []
    keeper = SimpleNamespace(every=3, stopping=lambda: False, keep=lambda world: saved.append(world.step))
    with pytest.raises(KnobError):
        LocalBackend("cpu").train(run_of(Late()), keeper=keeper)
    assert saved == [3, 6]


def test_another_component_is_refused_by_its_setting():
    class Halving:
        lr = 0.1

        def at(self, step, steps):
            self.lr /= 2
            return self.lr

    with pytest.raises(KnobError, match=r"^learning_rate: got a Halving whose attribute lr changes"):
        dsgd.train(task="least_squares", n=4, steps=10, learning_rate=Halving())


def test_a_partition_with_its_own_generator_is_refused():
    class Shuffling:
        def __init__(self):
            self.rng = np.random.default_rng(0)

        def shards(self, y, n, seed):
            return tuple(np.sort(rows) for rows in np.array_split(self.rng.permutation(len(y)), n))

    with pytest.raises(KnobError, match=r"^task\.partition: got a Shuffling whose attribute rng .*given seed"):
        dsgd.train(run_of(task=dsgd.Task(dsgd.data.Digits(), Shuffling())))


def test_a_metric_must_not_keep_the_first_step_for_the_next_run():
    class Moved:
        every = first = None

        def __call__(self, snapshot):
            if self.first is None:
                self.first = snapshot.params.matrix.clone()
            return {"moved": float((snapshot.params.matrix - self.first).norm())}

    with pytest.raises(KnobError, match=r"^metrics\[0\]: got a Moved whose attribute first"):
        dsgd.train(run_of(metrics=[Moved()]))


def test_caches_and_unreadable_attributes_train():
    assert dsgd.train(run_of(Caching())).history == dsgd.train(run_of(Plain())).history


@pytest.mark.slow
def test_a_benchmark_gives_no_verdict_on_runs_that_inherit_state(tmp_path):
    with pytest.raises(dsgd.UserError, match="attribute t changes"):
        dsgd.benchmark(run_of(Counting()), out=tmp_path / "verdict")
