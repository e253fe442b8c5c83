"""Odd modules after patterns in public code, written without a look at how dsgd runs them. None is silently wrong."""

import copy
import warnings
from functools import partial

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import dsgd
from dsgd.errors import KnobError
from tests.helpers.matrices import in_turn
from tests.helpers.own_modules import TEST, around, built, by_hand, outputs_of, run_of

pytestmark = pytest.mark.slow
NEAR = {"rtol": 1e-4, "atol": 1e-5}


class Codebook(nn.Module):
    """VQ-VAE: codes that start by k-means on the first batch, and then follow moving averages."""

    def __init__(self):
        super().__init__()
        self.register_buffer("codes", torch.zeros(4, 16))
        self.register_buffer("started", torch.tensor(False))

    def follow(self, x, rate):
        members = F.one_hot(torch.cdist(x, self.codes).argmin(1), 4).to(x.dtype)
        self.codes.data.lerp_((members.T @ x + self.codes) / (members.sum(0)[:, None] + 1), rate)

    def forward(self, x):
        if self.training:
            if not self.started:
                self.codes.data.copy_(x.detach()[torch.randint(len(x), (4,))])
                for _ in range(3):
                    self.follow(x.detach(), 1.0)
                self.started.data.fill_(True)
            self.follow(x.detach(), 0.2)
        return x + (self.codes[torch.cdist(x, self.codes).argmin(1)] - x).detach()


class WeightDrop(nn.Module):
    """AWD-LSTM: the recurrent weight is no parameter any more, and is set in each pass."""

    def __init__(self):
        super().__init__()
        self.lstm = nn.LSTM(4, 4, batch_first=True)
        self.raw = nn.Parameter(self.lstm._parameters.pop("weight_hh_l0").data)
        self.lstm.weight_hh_l0 = self.raw.data.clone()

    def forward(self, x):
        self.lstm.weight_hh_l0 = F.dropout(self.raw, 0.3, self.training).clone()
        return self.lstm(x.reshape(-1, 4, 4))[0].flatten(1)


class Stateful(nn.Module):
    """A recurrent cell that goes on from the state of the last batch."""

    def __init__(self):
        super().__init__()
        self.cell, self.hidden = nn.GRUCell(16, 16), None

    def forward(self, x):
        out = self.cell(x, None if self.hidden is None else self.hidden.expand(len(x), -1))
        if self.training:
            self.hidden = out.detach().mean(0)
        return out


class ScheduledDrop(nn.Module):
    """DropBlock's scheduler: a NumPy table of rates, of which the first are 0."""

    def __init__(self):
        super().__init__()
        self.drop, self.i, self.rates = nn.Dropout(0.0), 0, np.r_[np.zeros(4), np.linspace(0.1, 0.5, 3)]

    def forward(self, x):
        if self.training and self.i < len(self.rates):
            self.drop.p = self.rates[self.i]
            self.i += 1
        return self.drop(x)


class Binary(nn.Linear):
    """BinaryConnect: the real numbers are an attribute of the parameter."""

    def forward(self, x):
        if not hasattr(self.weight, "org"):
            self.weight.org = self.weight.data.clone()
        elif self.training:  # they take over the optimizer's last step
            self.weight.org += self.weight.data - self.weight.org.sign() / 4
        self.weight.data = self.weight.org.sign() / 4
        return super().forward(x)


class Reversal(nn.Module):
    """DANN: the gradient is reversed more and more, by a counter of the class."""

    calls = 0

    def forward(self, x):
        if self.training:
            Reversal.calls += 1
        strength = min(1.0, Reversal.calls / 20)
        return (1 + strength) * x.detach() - strength * x


SCHEDULE = {"calls": 0}


class GlobalReversal(nn.Module):
    """The same by a global counter, after a warm-up."""

    def forward(self, x):
        SCHEDULE["calls"] += self.training
        strength = max(0, SCHEDULE["calls"] - 10) / 10
        return (1 + strength) * x.detach() - strength * x


def closure_reversal():
    """The same by a counter in the closure of a hook."""
    module, calls = around(), 0

    def reverse(layer, given, out):
        nonlocal calls
        calls += layer.training
        strength = max(0, calls - 4) / 4
        return (1 + strength) * out.detach() - strength * out

    module[0].register_forward_hook(reverse)
    return module


def quantized():
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        quantization = pytest.importorskip("torch.ao.quantization")
        module = nn.Sequential(quantization.QuantStub(), *around(), quantization.DeQuantStub())
        module.qconfig = quantization.get_default_qat_qconfig("fbgemm")
        return quantization.prepare_qat(module)


class Balanced(nn.Module):
    """Experts without a balancing loss: a backward hook moves the router's bias."""

    def __init__(self):
        super().__init__()
        self.router, self.experts = nn.Linear(16, 3), nn.Parameter(torch.randn(3, 16))
        self.register_buffer("bias", torch.zeros(3))

    def forward(self, x):
        gates = (self.router(x) + self.bias).softmax(1)
        if self.training and gates.requires_grad:
            load = gates.detach().mean(0)

            def balance(_):
                self.bias.add_(1 / 3 - load)

            gates.register_hook(balance)
        return x * (gates @ self.experts)


class HiddenTeacher(nn.Module):
    """Its moving average is in a list, and so is no submodule."""

    def __init__(self):
        super().__init__()
        self.student = nn.Linear(16, 16)
        self.hidden = [copy.deepcopy(self.student).requires_grad_(False)]

    def forward(self, x):
        if self.training:
            for slow, fast in zip(self.hidden[0].parameters(), self.student.parameters(), strict=True):
                slow.data.lerp_(fast.data, 0.5)
        return self.student(x) + self.hidden[0](x)


class Projects(nn.Linear):
    """Every fourth step, by a buffer, it normalizes its weight."""

    def __init__(self):
        super().__init__(16, 16)
        self.register_buffer("steps", torch.tensor(0))

    def forward(self, x):
        if self.training:
            self.steps += 1
            if self.steps % 4 == 0:
                self.weight.data = F.normalize(self.weight.data)
        return super().forward(x)


class Unfreezes(nn.Module):
    """Gradual unfreezing: its first layer trains from the fourth step on, by a buffer."""

    def __init__(self):
        super().__init__()
        self.inner = nn.Linear(16, 16).requires_grad_(False)
        self.register_buffer("steps", torch.tensor(0))

    def forward(self, x):
        if self.training:
            self.steps += 1
            if self.steps == 4:
                self.inner.requires_grad_(True)
        return self.inner(x)


def unfreezes_as_advised():
    """It does what the warning about it asks for."""
    module = around(Unfreezes())
    module.changes_later = "1.inner.weight.requires_grad", "1.inner.bias.requires_grad"
    return module


# By name: the function that builds it, and its outcome: "right", or "warns" or "refused" with the words for it
PATTERNS = {
    "codebook": (lambda: around(Codebook()), "right", ""),
    "weight drop": (lambda: around(WeightDrop()), "right", ""),
    "stateful cell": (lambda: around(Stateful()), "right", ""),
    "scheduled dropout": (lambda: around(ScheduledDrop()), "right", ""),
    "binary weights": (lambda: around(Binary(16, 16)), "right", ""),
    "counter of the class": (lambda: around(Reversal()), "warns", "passes that change"),
    "global counter": (lambda: around(GlobalReversal()), "warns", "passes that change"),
    "counter in a closure": (closure_reversal, "warns", "passes that change"),
    "quantization": (quantized, "right", ""),
    "bias in a backward hook": (lambda: around(Balanced()), "right", ""),
    "teacher in a list": (lambda: around(HiddenTeacher()), "right", ""),
    "lazy": (lambda: around(nn.LazyLinear(16)), "right", ""),
    "late projection": (lambda: around(Projects()), "refused", r"1\.weight, .* expected plain=True"),
    "late unfreezing": (lambda: around(Unfreezes()), "refused", "1.inner.weight, which a pass has unfrozen"),
    "late unfreezing, declared": (unfreezes_as_advised, "refused", "a pass has unfrozen"),
}


def with_lazy_weights(make, as_module):
    """Both replicas start from one draw of the lazy weights, by the run's seed."""
    module = built(make) if as_module else make()
    module(TEST[0])
    return module


def reset_counters():
    Reversal.calls = SCHEDULE["calls"] = 0


@pytest.mark.parametrize(("name", "as_module"), [*in_turn(PATTERNS, [True, False]), ("lazy", True)])
def test_it_is_right_or_warns_or_is_refused_by_name(name, as_module):
    make, outcome, words = PATTERNS[name]
    reset_counters()

    def train():
        run = run_of(built(make) if as_module else make, steps=8, measure_every=4)
        return run, dsgd.train(run)

    if outcome != "right":
        with pytest.raises(KnobError, match=words) if outcome == "refused" else pytest.warns(Warning, match=words):
            train()
        return
    run, result = train()
    got = outputs_of(result.model()), outputs_of(result.model(1))
    judged = partial(with_lazy_weights, make, as_module) if name == "lazy" else make
    expected = tuple(outputs_of(module) for module in by_hand(judged, run))
    torch.testing.assert_close(got[1], expected[1], **NEAR)
    torch.testing.assert_close(got[0], expected[0], **NEAR)
    loss = F.cross_entropy(expected[0], TEST[1])
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(float(loss), rel=1e-4)


def test_no_attribute_is_left_on_a_parameter_of_the_user():
    module = built(PATTERNS["binary weights"][0])
    dsgd.train(run_of(module, steps=8))
    assert not hasattr(module[1].weight, "org")
