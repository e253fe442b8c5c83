"""A counter that changes no number works everywhere. One that the code computes with is refused where it is lost."""

import logging
from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import dsgd
from dsgd.errors import KnobError
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.own_modules import CPU, around, outputs_of, run_of
from tests.helpers.post import everywhere

pytestmark = pytest.mark.slow

LOG = logging.getLogger(__name__)


class Counts(nn.Module):
    def __init__(self):
        super().__init__()
        self.calls = 0

    def forward(self, x):
        self.calls += 1
        return self.use(x)

    def use(self, x):
        return x

    def progress(self):
        return self.calls // 1000

    def extra_repr(self):
        return f"calls={self.calls}"


class Logs(Counts):
    def use(self, x):
        if self.training and self.calls % 100 == 0:
            print(f"{self.calls}: {x.mean().item():.2f}")
            LOG.info("call %d", self.calls)
        return x


class Tallies(Counts):
    def __init__(self):
        super().__init__()
        self.seen, self.totals, self.clock, self.ticks = 0, {"rows": 0}, SimpleNamespace(count=0), torch.zeros(())

    def use(self, x):
        self.seen = self.seen + len(x)
        self.totals["rows"] += x.size(0)
        self.totals["rows"] = self.totals.get("rows", 0) + 1
        self.clock.count += 1
        self.ticks += 1
        return x


class Appends(Counts):
    def __init__(self):
        super().__init__()
        self.means = []

    def use(self, x):
        self.means.append(x.mean().item())
        return x


def without_source(result):
    names = {"Counts": Counts, "__name__": "__main__"}
    exec(f"class Typed(Counts):\n def forward(self, x):\n  self.calls += 1\n  return {result}", names)
    return names["Typed"]


class WarmsUp(Counts):
    def use(self, x):
        if self.calls > 1000:
            x = 2 * x
        return x


class ByMethod(Counts):
    def use(self, x):
        return x + self.progress()


def is_due(layer):
    return layer.calls % 37 == 36


class ByFunction(Counts):
    def use(self, x):
        return x + is_due(self)


class ByName(Counts):
    key = "calls"

    def use(self, x):
        return x + getattr(self, self.key) // 1000


class ByHook(Counts):
    def __init__(self):
        super().__init__()
        self.register_forward_hook(lambda layer, _, y: y + layer.calls // 1000)


class ByBuiltName(Counts):
    def use(self, x, ending="s"):
        return x + getattr(self, f"call{ending}") // 1000


class ByBuiltMethod(Counts):
    def use(self, x, kind="step"):
        return x * getattr(self, f"schedule_{kind}")()

    def schedule_step(self):
        return 2 if self.calls > 1000 else 1


def by_gradient_hook():
    counts, linear = Counts(), nn.Linear(16, 16)
    linear.weight.register_hook(lambda grad: grad * (counts.calls < 1000))
    return nn.Sequential(counts, linear)


class ByAlias(Tallies):
    def __init__(self):
        super().__init__()
        self.shared = self.totals

    def use(self, x):
        return super().use(x) + sum(self.shared.values()) // 1000


class ByTorch(nn.Dropout):
    def forward(self, x):
        self.p += 1e-9
        return super().forward(x)


class LogsALayer(Counts):
    def __init__(self):
        super().__init__()
        self.norm = nn.BatchNorm1d(16)

    def use(self, x):
        if self.calls % 100 == 99:
            print(self.norm(x))
        return self.norm(x)


@pytest.mark.parametrize("layer", [Logs, without_source("x")])
@pytest.mark.filterwarnings("error:model")
def test_a_counter_allows_checkpoints(layer, tmp_path):
    result = dsgd.train(run_of(lambda: around(layer()), steps=3), out=tmp_path, checkpoint_every=2)
    assert result.model()[1].calls == 3


def test_a_counter_resumes_to_the_same_bits_and_its_folder_gives_the_model(tmp_path):
    run = run_of(lambda: around(Tallies(), Appends()), steps=4, keep_best="train_loss_mean_model")
    whole = dsgd.train(run)
    assert whole.model()[1].calls == run.steps
    dsgd.train(replace(run, steps=2), out=tmp_path, checkpoint_every=2)
    resumed = dsgd.train(replace(run), out=tmp_path, checkpoint_every=2, resume=True)
    torch.testing.assert_close(resumed.params, whole.params, rtol=0, atol=0)
    loaded = dsgd.load(tmp_path, replace(run))
    assert outputs_of(loaded.model()).equal(outputs_of(whole.model()))
    assert outputs_of(loaded.best.model()).equal(outputs_of(whole.best.model()))


def test_a_counter_trains_on_several_workers():
    run = run_of(lambda: around(Logs()), steps=2, metrics=[])
    alone = dsgd.train(run)
    divided = everywhere(((0,), (1,)), lambda place: simulate(Simulation(replace(run), place, CPU)))[0]
    torch.testing.assert_close(divided.params, alone.params)
    torch.testing.assert_close(outputs_of(divided.model()), outputs_of(alone.model()))


LATE = [WarmsUp, ByMethod, ByFunction, ByName, ByBuiltName, ByHook, by_gradient_hook, ByAlias, ByTorch, LogsALayer]


@pytest.mark.parametrize("layer", [*LATE, ByBuiltMethod, without_source("x + self.calls // 1000")])
def test_a_counter_that_matters_only_after_many_steps_is_refused(layer, tmp_path):
    with pytest.raises(KnobError, match=r"^model: got state in Python .* a checkpoint"):
        dsgd.train(run_of(around(layer())), out=tmp_path, checkpoint_every=2)


def test_a_counter_that_the_loss_reads_is_refused(tmp_path):
    layer = Counts()

    def loss(outputs, y):
        return F.cross_entropy(outputs, y, reduction="none") * (1 + layer.calls // 1000)

    with pytest.raises(KnobError, match=r"^model: got state in Python \(1.calls\)"):
        dsgd.train(run_of(around(layer), loss=loss), out=tmp_path, checkpoint_every=2)
