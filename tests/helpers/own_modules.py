"""Modules as people write them, for 8 inputs and 3 classes, and a plain PyTorch loop that judges a run of them."""

import dataclasses
import functools
import random
import threading
import types
import warnings
import weakref

import numpy as np
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parametrizations, prune
from torch.utils.checkpoint import checkpoint

import dsgd
from dsgd.checks.fit import check
from dsgd.data import per_replica
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.rng import stream_key
from dsgd.learning_task.feed import Feed

CPU, W, LR = torch.device("cpu"), np.array([[0.7, 0.3], [0.3, 0.7]]), 0.3
_numbers = np.random.default_rng(0)
X = torch.from_numpy(_numbers.standard_normal((112, 8), dtype=np.float32))
Y = (X @ torch.from_numpy(_numbers.standard_normal((8, 3), dtype=np.float32))).argmax(1)
TEST = X[80:], Y[80:]
TASK = per_replica(
    [[*zip(X[at : at + 40], Y[at : at + 40], strict=True)] for at in (0, 40)], [*zip(*TEST, strict=True)]
)


def run_of(model, **settings):
    usual = {
        "topology": W,
        "algorithm": "adapt_then_combine",
        "batch_size": 12,
        "steps": 6,
        "lr": LR,
        "measure_every": 2,
    }
    return dsgd.Run(task=TASK, model=model, **usual | settings)


def built(make, seed=0):
    """The module that a run with this seed builds."""
    with drawing(stream_key(seed, "start"), CPU):
        return make()


def by_hand(make, run):
    """Two modules with an optimizer each, then W over all that differs. Returns them and their mean, after eval()."""
    modules = [built(make, run.seed).train() for _ in W]
    optimizers = [torch.optim.SGD(module.parameters(), lr=LR) for module in modules]
    data, sampler = check(run)
    feed = Feed(None, torch.from_numpy(data.train.x), torch.from_numpy(data.train.y), sampler, (0, 1))

    def mix(weights):
        for pair in zip(*(dict.fromkeys(one.state_dict(keep_vars=True).values()) for one in modules), strict=True):
            if (pair[0].is_floating_point() or pair[0].is_complex()) and not pair[0].equal(pair[1]):
                mixed = [row[0] * pair[0].data + row[1] * pair[1].data for row in weights]
                for tensor, numbers in zip(pair, mixed, strict=False):
                    tensor.data.copy_(numbers)

    for step in range(run.steps):
        for i, (x, y) in enumerate(zip(*feed.examples(step), strict=True)):
            with drawing(stream_key(run.seed, "module", step, 0, i), CPU):
                optimizers[i].zero_grad()
                F.cross_entropy(modules[i](x), y).backward()
                optimizers[i].step()
        mix(W.tolist())
    mix([[0.5, 0.5]])
    return modules[0].eval(), modules[1].eval()


def outputs_of(module):
    with torch.no_grad(), drawing(0, CPU):
        return module(TEST[0].clone())


def around(*layers):
    return nn.Sequential(nn.Linear(8, 16), *layers, nn.Tanh(), nn.Linear(16, 3))


class Merging(nn.Linear):
    """A frozen layer with an update of low rank, which eval() adds to its weight. It is large."""

    def __init__(self, inputs, outputs):
        super().__init__(inputs, outputs)
        self.requires_grad_(False)
        self.a, self.b = nn.Parameter(torch.randn(2, inputs) / 3), nn.Parameter(torch.zeros(outputs, 2))
        self.merged = False

    def train(self, mode=True):
        if self.merged == mode:
            self.weight.data.addmm_(self.b.data, self.a.data, alpha=-1 if mode else 1)
        self.merged = not mode
        return super().train(mode)

    def forward(self, x):
        return super().forward(x) if self.merged else super().forward(x) + x @ self.a.T @ self.b.T


class Limited(nn.Linear):
    def forward(self, x):
        self.weight.data = self.weight.data.renorm(2, 0, 0.65)
        return super().forward(x)


class Clamped(nn.Linear):
    """Its limit is not reached in the first steps."""

    def forward(self, x):
        self.weight.data.clamp_(-0.3, 0.3)
        return super().forward(x)


class StartsFromData(nn.Module):
    def __init__(self):
        super().__init__()
        self.scale, self.ready = nn.Parameter(torch.ones(16)), False

    def forward(self, x):
        if self.training and not self.ready:
            self.scale.data.copy_(1 / x.std(0))
            self.ready = True
        return x * self.scale


class Teacher(nn.Module):
    """It is evaluated by the moving average of its weights, of which one is large."""

    def __init__(self):
        super().__init__()
        self.student, self.teacher = (nn.Sequential(nn.Linear(8, 600), nn.Linear(600, 3)) for _ in range(2))
        self.teacher.load_state_dict(self.student.state_dict())
        self.teacher.requires_grad_(False)

    def forward(self, x):
        if not self.training:
            return self.teacher(x)
        for slow, fast in zip(self.teacher.parameters(), self.student.parameters(), strict=True):
            slow.data.lerp_(fast.data, 0.5)
        return self.student(x) / 10


class WarmsUp(nn.Module):
    """Its counter changes nothing in the first three steps."""

    def __init__(self):
        super().__init__()
        self.clock = types.SimpleNamespace(calls=0)

    def forward(self, x):
        self.clock.calls += self.training
        return x * max(1, self.clock.calls - 2)


class Widest(nn.Module):
    def __init__(self):
        super().__init__()
        self.most = 0.1

    def forward(self, x):
        if self.training:
            self.most = max(self.most, float(x.detach().abs().max()))
        return x / self.most


class OwnNoise(nn.Module):
    def __init__(self):
        super().__init__()
        self.sources = torch.Generator().manual_seed(1), np.random.default_rng(2), random.Random(3)

    def forward(self, x):
        if not self.training:
            return x
        return x + torch.randn(x.shape, generator=self.sources[0]) * self.sources[1].random() * self.sources[2].random()


class Keeps(nn.Module):
    def forward(self, x):
        self.last = x.tanh()
        return self.last


class Caches(nn.Module):
    """It keeps its table for evaluations, and clears it for training."""

    def __init__(self):
        super().__init__()
        self.table, self.cache = nn.Parameter(torch.randn(16)), {}

    def train(self, mode=True):
        if mode:
            self.cache.clear()
        return super().train(mode)

    def forward(self, x):
        return x * (self.table.sin() if self.training else self.cache.setdefault(x.device, self.table.sin()))


class GrowingTable(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("angles", torch.zeros(0), persistent=False)
        self.length = 0

    def forward(self, x):
        if x.shape[1] > self.length:
            self.length, self.angles = x.shape[1], torch.arange(x.shape[1]).cos()
        return x * self.angles


class LateMean(nn.Module):
    """Its buffer gets a shape in the first pass."""

    def __init__(self, first):
        super().__init__()
        self.register_buffer("mean", first)

    def forward(self, x):
        if self.training:
            new = x.detach().mean(0)
            self.mean = new if self.mean is None or not self.mean.numel() else self.mean.lerp(new, 0.3)
        return x if self.mean is None or not self.mean.numel() else x - self.mean


class FreezesItsNorm(nn.Sequential):
    def train(self, mode=True):
        super().train(mode)
        self[0].eval().requires_grad_(False)
        return self


class Fourier(nn.Module):
    def __init__(self):
        super().__init__()
        self.modes = nn.Parameter(torch.randn(9, dtype=torch.cfloat))

    def forward(self, x):
        return torch.fft.irfft(torch.fft.rfft(x) * self.modes)


class Recomputes(nn.Sequential):
    def __init__(self, reentrant):
        super().__init__(nn.Linear(16, 16), nn.BatchNorm1d(16), nn.Dropout(0.2))
        self.reentrant = reentrant

    def forward(self, x):
        return checkpoint(super().forward, x, use_reentrant=self.reentrant)


def behind_frozen(layer):
    module = around(layer)
    module[0].requires_grad_(False).register_forward_hook(lambda _, given, out: out.requires_grad_())
    return module


class Encloses(nn.Module):
    def __init__(self):
        super().__init__()
        self.inner, self.lock = nn.Linear(16, 16), threading.Lock()
        gain = self.gain = nn.Parameter(torch.ones(16))
        self.body = lambda x: F.dropout(self.inner(x), 0.3, self.training) * gain

    def forward(self, x):
        return self.body(x)


def adapter_in_hook():
    module = around()
    adapter = module[0].adapter = nn.Linear(16, 16)
    module[0].register_forward_hook(lambda _, given, out: out + adapter(out))
    return module


def weakly():
    module = around()
    module[0].forward = functools.partial(lambda own, x: nn.Linear.forward(own(), x), weakref.ref(module[0]))
    return module


def after_accumulating():
    module = around()

    def halve(leaf):
        leaf.grad.mul_(0.5)

    module[0].weight.register_post_accumulate_grad_hook(halve)
    return module


def compiled():
    module = around()
    module[0].forward = torch.compile(module[0].forward, backend="eager")
    return module


def quietly(change):
    def make():
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            return around(change(nn.Linear(16, 16)))

    return make


@dataclasses.dataclass(slots=True)
class Clock:
    calls: int = 0


def with_slots():
    module = around(WarmsUp())
    module[1].clock = Clock()
    return module


class CountsInScript(nn.Module):
    def __init__(self):
        super().__init__()
        self.calls = 0

    def forward(self, x):
        self.calls += int(self.training)
        return x * max(1, self.calls - 2)


class Shadows(nn.Linear):
    """It keeps an average of each parameter under the parameter itself."""

    def __init__(self):
        super().__init__(16, 16)
        self.shadow = {leaf: leaf.detach().clone() for leaf in self.parameters()}

    def forward(self, x):
        for leaf, average in self.shadow.items() if self.training else ():
            average.lerp_(leaf.detach(), 0.5)
        return super().forward(x) + F.linear(x, *self.shadow.values())


def in_script(module):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return torch.jit._script.script(module)  # public before torch 2.16


class LimitedTokens(nn.Embedding):
    def forward(self, x):
        return x + super().forward((x[:, 0] > 0).long())


# By name: the function that builds it, the way that it takes, and whether it has state in Python that matters
ODD = {
    "merges in eval": (lambda: nn.Sequential(Merging(8, 600), nn.Tanh(), Merging(600, 3)), "plain", False),
    "norm limit": (lambda: around(Limited(16, 16)), "plain", False),
    "late limit in place": (lambda: around(Clamped(16, 16)), "plain", False),
    "frozen average": (Teacher, "plain", False),
    "keeps activations": (lambda: around(Keeps()), "plain", False),
    "cache in evaluation": (lambda: around(Caches()), "plain", False),
    "growing table": (lambda: around(GrowingTable()), "plain", False),
    "buffer from None": (lambda: around(LateMean(None)), "plain", False),
    "buffer from empty": (lambda: around(LateMean(torch.zeros(0))), "plain", False),
    "complex": (lambda: around(Fourier()), "plain", False),
    "reentrant checkpoint": (lambda: behind_frozen(Recomputes(True)), "plain", False),
    "old spectral norm": (quietly(nn.utils.spectral_norm), "plain", False),
    "hook after accumulating": (after_accumulating, "plain", False),
    "counter": (lambda: around(WarmsUp()), "plain", True),
    "counter in slots": (with_slots, "plain", True),
    "counter in a script": (lambda: around(in_script(CountsInScript())), "plain", True),
    "averages by parameter": (lambda: around(Shadows()), "plain", True),
    "running maximum": (lambda: around(Widest()), "plain", True),
    "own generators": (lambda: around(OwnNoise()), "plain", True),
    "checkpoint": (lambda: around(Recomputes(False)), "in_turn", False),
    "train freezes": (lambda: around(FreezesItsNorm(nn.BatchNorm1d(16))), "vmapped", False),
    "lambda and lock": (lambda: around(Encloses()), "in_turn", False),
    "adapter in a hook": (adapter_in_hook, "plain", False),
    "weak reference": (weakly, "vmapped", False),
    "compiled": (compiled, None, False),
    "old weight norm": (quietly(nn.utils.weight_norm), "plain", False),
    "max_norm": (lambda: around(LimitedTokens(2, 16, max_norm=1.0)), "plain", False),
    "pruned": (quietly(lambda layer: prune.l1_unstructured(layer, "weight", 0.5)), "plain", False),
}


class AsSequence(nn.Module):
    """It hands a layer 4 positions of 4 numbers."""

    def __init__(self, layer):
        super().__init__()
        self.layer = layer

    def forward(self, x):
        out = self.layer(x.reshape(-1, 4, 4))
        return (out[0] if isinstance(out, tuple) else out).flatten(1)


def as_image(*layers):
    return around(nn.Unflatten(1, (1, 4, 4)), nn.Conv2d(1, 4, 3, padding=1), *layers, nn.MaxPool2d(2), nn.Flatten())


def tied():
    module = around(nn.Linear(16, 16), nn.ReLU(), nn.Linear(16, 16))
    module[3].weight = module[1].weight
    return module


class Residual(nn.Sequential):
    def forward(self, x):
        return x + super().forward(x)


class Experts(nn.ModuleList):
    def forward(self, x):
        out, chosen = torch.zeros_like(x), x[:, :3].argmax(1)
        for number, expert in enumerate(self):
            out[chosen == number] = expert(x[chosen == number])
        return out


def frozen_body():
    module = around(nn.Linear(16, 600), nn.GELU(), nn.Linear(600, 16))
    module[:3].requires_grad_(False)
    return module


def encoder():
    layer = nn.TransformerEncoderLayer(4, 2, 8, 0.1, batch_first=True)
    return around(AsSequence(nn.TransformerEncoder(layer, 1, enable_nested_tensor=False)))


HEALTHY = {
    "perceptron": around,
    "residual with layer norm": lambda: around(Residual(nn.LayerNorm(16), nn.Linear(16, 16), nn.ReLU())),
    "batch norm and dropout": lambda: around(nn.BatchNorm1d(16), nn.ReLU(inplace=True), nn.Dropout(0.3)),
    "convolution with batch norm": lambda: as_image(nn.BatchNorm2d(4), nn.ReLU(), nn.Dropout2d(0.2)),
    "convolution with group norm": lambda: as_image(nn.GroupNorm(2, 4), nn.PReLU()),
    "instance norm": lambda: as_image(nn.InstanceNorm2d(4, affine=True, track_running_stats=True)),
    "lstm": lambda: around(AsSequence(nn.LSTM(4, 4, 2, dropout=0.2, batch_first=True))),
    "gru": lambda: around(AsSequence(nn.GRU(4, 2, batch_first=True, bidirectional=True))),
    "encoder with dropout": encoder,
    "tied weights": tied,
    "weight norm": lambda: around(parametrizations.weight_norm(nn.Linear(16, 16))),
    "spectral norm": lambda: around(parametrizations.spectral_norm(nn.Linear(16, 16))),
    "experts": lambda: around(Experts(nn.Linear(16, 16) for _ in range(3))),
    "frozen body": frozen_body,
    "scripted": lambda: in_script(around(nn.BatchNorm1d(16), nn.Dropout(0.2))),
}
