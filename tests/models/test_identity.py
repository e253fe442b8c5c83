"""Functions and modules of one's own are told apart by all that decides what they compute."""

import copy
import enum
import functools
import logging
import os
import pickle
import subprocess
import sys
import threading
import warnings
import weakref
from argparse import Namespace
from collections import deque
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import random

import numpy as np
import pytest
import torch
from torch import nn

import dsgd
from dsgd.introspection.digests import digest, read

WIDTH = 8


def net(shape, classes, width=4):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, width), nn.Linear(width, classes))


def by_global(shape, classes):
    return net(shape, classes, WIDTH)


def enclosing(width):
    def inside(shape, classes):
        return net(shape, classes, width)

    return inside


class Slope(nn.Module):
    def __init__(self, slope):
        super().__init__()
        self.slope, self.head = slope, nn.Linear(64, 10)
        nn.init.zeros_(self.head.weight)
        nn.init.zeros_(self.head.bias)

    def forward(self, x):
        return self.slope * self.head(x.flatten(1))


def hooked():
    module = Slope(1.0)
    module.head.register_forward_hook(lambda layer, given, out: 2 * out)
    return module


ALIKE = [
    (enclosing(4), enclosing(4)),
    (partial(net, width=4), partial(net, width=4)),
    (Slope(1.0), Slope(1.0)),
    (Slope, Slope),
]
APART = [
    (enclosing(4), enclosing(8)),
    (partial(net, width=4), partial(net, width=8)),
    (lambda: Slope(1.0), lambda: Slope(2.0)),
    (Slope(1.0), Slope(2.0)),
    (Slope(1.0), hooked()),
    (Slope(1.0), Slope),
    (nn.Linear(64, 10), nn.Linear(64, 10)),
]


@pytest.mark.parametrize(("one", "other"), ALIKE)
def test_equal_ones_are_one_run(one, other):
    assert digest(one) == digest(other)
    assert len(digest(one)) == 64


@pytest.mark.parametrize(("one", "other"), APART)
def test_others_are_other_runs(one, other):
    assert digest(one) != digest(other)


def test_a_global_value_counts(monkeypatch):
    before = digest(by_global)
    monkeypatch.setitem(globals(), "WIDTH", 16)
    assert digest(by_global) != before


@pytest.mark.slow
def test_a_sweep_trains_each_function(tmp_path):
    def make(width):
        return dsgd.Run(model=enclosing(width), n=2, steps=2, batch_size=4, dtype="float64")

    found = dsgd.sweep(dsgd.grid(make, width=[2, 8]), tmp_path / "s")
    for width in (2, 8):
        alone = dsgd.train(make(width)).history[-1]["train_loss_mean_model"]
        assert found.final("train_loss_mean_model", width=width).sample.values == pytest.approx((alone,), rel=1e-12)


def test_lazy_layers_and_buffers_have_a_digest():
    module = nn.Sequential(nn.Flatten(), nn.LazyLinear(3), nn.BatchNorm1d(3))
    before = digest(module)
    module[2].running_mean += 1
    assert digest(module) != before
    assert torch.equal(module[2].running_mean, torch.ones(3))


def test_the_classes_of_tensors_are_no_tensors():
    def using(kind):
        return lambda x: isinstance(x, kind)

    assert digest(using(torch.Tensor)) != digest(using(nn.Parameter))


@pytest.mark.parametrize(
    "form",
    [
        lambda k: (k * torch.eye(3)).to_sparse(),
        lambda k: torch.tensor([k * 1j, 1]).conj(),
        lambda k: torch.empty(k, device="meta"),
    ],
    ids=["sparse", "conjugate", "meta"],
)
def test_tensors_of_other_forms_have_a_digest(form):
    assert digest(form(1)) == digest(form(1)) != digest(form(2))


class Bend(enum.Enum):
    SOFT, HARD = 0, 1


class Slotted:
    __slots__ = ("__hidden", "unset")

    def __init__(self, hidden):
        self.__hidden = hidden


@dataclass
class Settings:
    widths: list


def layer(**attributes):
    made = nn.Linear(2, 2)
    nn.init.ones_(made.weight), nn.init.ones_(made.bias)
    vars(made).update(attributes)
    return made


def with_hook(k, **how):
    made = layer()
    made.handle = made.register_forward_hook(lambda *given: k * given[-1], **how)
    return made


def with_gradient_hook(k):
    made = layer()
    made.weight.register_hook(lambda gradient: k * gradient)
    return made


def tied(k):
    made = nn.Sequential(layer(), layer())
    made[1].weight = made[k].weight
    return made


def pointing(k, how):
    made = nn.Sequential(layer(), layer())
    vars(made)["chosen"] = how(made[k])
    return made


def of_class(k, wrap):
    class Made(nn.Module):
        scale = wrap(lambda *_: k)

    return Made()


def decorated(k, decorator):
    @decorator
    def scaled(x):
        return k * x

    return scaled


def quietly(make, *given):
    with warnings.catch_warnings(action="ignore"):  # TorchScript is deprecated, and so are quantized tensors
        return make(*given)


def recurrent(k):
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return nn.utils.parametrizations.weight_norm(nn.RNN(2, 2, nonlinearity=("tanh", "relu")[k]), "weight_hh_l0")


VARIANTS = {  # functions of 0 or 1, with a part that tells the two apart
    "frozen": (lambda k: layer().requires_grad_(not k), "weight.requires_grad"),
    "shape": (lambda k: layer(t=torch.zeros(6).view((2, 3)[k], -1)), "t.shape"),
    "strided": (lambda k: layer(t=torch.arange(4.0)[k::4]), "t"),
    "bfloat16": (lambda k: layer(t=torch.tensor(k, dtype=torch.bfloat16)), "t"),
    "mode": (lambda k: nn.Sequential(nn.Dropout().train(bool(k))), "0.training"),
    "builtin": (lambda k: layer(f=(torch.relu, torch.sigmoid)[k]), "f"),
    "functional": (lambda k: layer(f=(nn.functional.gelu, nn.functional.max_pool2d)[k]), "f"),
    "method of C": (lambda k: layer(f=(torch.Tensor.abs, torch.Tensor.exp)[k]), "f.state[1][1]"),
    "bound builtin": (lambda k: layer(f=torch.tensor(k).mul), "f.__self__"),
    "operator": (lambda k: layer(f=(torch.ops.aten.relu, torch.ops.aten.tanh.default)[k]), "f"),
    "ufunc": (lambda k: layer(f=(np.sin, np.cos)[k]), "f.state"),
    "numpy scalar": (lambda k: enclosing(np.int64(k)), "inside().width"),
    "numpy dtype": (lambda k: layer(t=np.dtype(("f4", "f8")[k])), "t"),
    "array of objects": (lambda k: layer(t=np.array([[k], None], dtype=object)), "t.state[2][4][0][0]"),
    "path": (lambda k: enclosing(Path(str(k))), "inside().width"),
    "enum": (lambda k: layer(e=Bend(k)), "e.name"),
    "dtype": (lambda k: layer(t=(torch.half, torch.bfloat16)[k]), "t"),
    "slots": (lambda k: layer(s=Slotted(k)), "s._Slotted__hidden"),
    "class": (lambda k: layer(c=(nn.ReLU, nn.ReLU6)[k]), "c"),
    "namespace": (lambda k: layer(args=Namespace(widths=[k])), "args.widths[0]"),
    "dataclass": (lambda k: layer(args=Settings([k])), "args.widths[0]"),
    "limits": (lambda k: layer(t=torch.finfo((torch.half, torch.float)[k])), "t"),
    "view": (lambda k: layer(names={k: 0}.keys()), "names[0]"),
    "enum of C++": (lambda k: layer(e=nn.attention.SDPBackend(k)), None),
    "range": (lambda k: layer(r=range(k)), "r.state[1]"),
    "deque": (lambda k: layer(d=deque([k])), "d.state[3][0]"),
    "long list": (lambda k: layer(rows=[*[0] * 99, k]), "rows"),
    "nesting": (lambda k: layer(rows=([[1], 2], [[1, 2]])[k]), "rows[1]"),
    "keys": (lambda k: layer(table={(1, "1")[k]: 0}), "table.keys[0]"),
    "set of objects": (lambda k: layer(s={Slotted(k), Slotted(5), Slotted(6)}), None),
    "generator": (lambda k: layer(g=torch.Generator().manual_seed(k)), None),
    "numpy generator": (lambda k: layer(g=np.random.default_rng(k)), None),
    "tied": (tied, "1.weight"),
    "same layer": (lambda k: pointing(k, lambda one: one), "chosen"),
    "weak reference": (lambda k: pointing(k, weakref.ref), "chosen.referent"),
    "weak proxy": (lambda k: pointing(k, weakref.proxy), "chosen.referent"),
    "hook": (with_hook, "<lambda>().k"),
    "hook's arguments": (lambda k: with_hook(1, with_kwargs=bool(k)), "_forward_hooks_with_kwargs[0]"),
    "gradient hook": (with_gradient_hook, None),
    "static method": (lambda k: of_class(k, staticmethod), None),
    "property": (lambda k: of_class(k, property), None),
    "cached property": (lambda k: of_class(k, functools.cached_property), None),
    "no_grad": (lambda k: decorated(k, torch.no_grad()), "scaled().k"),
    "cache": (lambda k: decorated(k, functools.cache), "scaled().k"),
    "parametrized": (recurrent, "nonlinearity"),
    "traced by fx": (lambda k: torch.fx.symbolic_trace(lambda x: x + k), "_code"),
    "quantized": (lambda k: quietly(torch.quantize_per_tensor, torch.ones(2) * k, 0.5, 0, torch.qint8), ""),
    "scripted": (lambda k: quietly(torch.jit._script.script, nn.Sequential(nn.LeakyReLU(k / 2))), "forward[0]"),
}


@pytest.mark.slow
@pytest.mark.parametrize(("make", "part"), VARIANTS.values(), ids=VARIANTS)
def test_a_variant_differs_in_a_named_part_and_equals_itself(make, part):
    one, again, other = (read(make(k)) for k in (0, 0, 1))
    assert one.sha256 == again.sha256 != other.sha256
    assert part is None or one.parts.get(part) != other.parts.get(part)


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [lambda k: nn.LeakyReLU(k), lambda k: decorated(k, lambda f: f)])
def test_compiled_layers_count_by_what_they_compile(wrap):
    one, again, other = (digest(torch.compile(wrap(k), backend="eager")) for k in (0, 0, 1))
    assert one == again != other


def test_an_unreadable_value_equals_nothing():
    module = layer(rates=(k for k in range(3)))
    assert digest(module) != digest(module)
    assert read(module).parts["rates"].startswith("unreadable generator")
    assert next(module.rates) == 0


def test_what_decides_nothing_does_not_count(tmp_path):
    def make(k):
        with (tmp_path / str(k)).open("w") as log:
            made = layer(log=log, lock=threading.Lock(), logger=logging.getLogger(str(k)), draw=random)
        made.config = Namespace(_original_object_hash=k, text=repr(made.lock))
        made.by_id = {id(made.weight): 1}
        random()
        return made

    one, other = make(0), make(1)
    assert digest(one) == digest(other)


def test_an_attribute_is_not_the_global_of_its_name(monkeypatch):
    before = digest(Slope)
    monkeypatch.setitem(globals(), "head", 1)
    assert digest(Slope) == before


def test_a_copy_has_the_digest_of_its_original():
    module = layer(args=Settings([1]), s=Slotted(1), e=Bend.SOFT)
    before = digest(module)
    assert digest(copy.deepcopy(module)) == digest(pickle.loads(pickle.dumps(module))) == digest(module) == before


def test_strings_are_never_spelled():
    assert "secret" not in str(read(layer(token="secret", both=("secret", 1), where=Path("secret"))).found)


@pytest.mark.slow
@pytest.mark.parametrize(
    "uses", ["import {0}\ndef build():\n  return {0}.net()", "def build():\n  from {0} import net"]
)
def test_code_in_another_file_counts(tmp_path, monkeypatch, uses):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def built(text):
        (tmp_path / "own_nets.py").write_text(f"def net():\n  return {text}\n")
        script = {"__name__": "__main__"}
        exec(uses.format("own_nets"), script)
        found = digest(script["build"])
        sys.modules.pop("own_nets", None)
        return found

    assert built("1") == built("1") != built("22")


@pytest.mark.slow
def test_every_variant_has_its_digest_under_another_salt():
    script = f"import {__name__} as t; print(*(t.digest(make(0)) for make, _ in t.VARIANTS.values()))"
    salted = os.environ | {"PYTHONHASHSEED": "7"}
    root = Path(__file__).parents[2]
    script = f"import sys; sys.path[:0] = [{str(root)!r}, {str(Path(__file__).parent)!r}]; {script}"
    there = subprocess.run([sys.executable, "-c", script], env=salted, capture_output=True, text=True, check=True)
    here = {name: digest(make(0)) for name, (make, _) in VARIANTS.items()}
    assert dict(zip(VARIANTS, there.stdout.split(), strict=True)) == here
