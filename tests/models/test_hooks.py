"""Hooks, prints and breakpoints see the plain tensors of one replica, as in PyTorch."""

import sys
from bdb import BdbQuit
from collections import defaultdict
from functools import partial

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy, linear
from torch.nn.utils import parametrizations, prune

import dsgd
from dsgd.ensemble.kernels.check import why_watched
from dsgd.introspection import digests
from dsgd.training.memory.footprint import footprint_of

RUN = {"task": dsgd.data.Digits(40, 20), "n": 3, "steps": 2, "batch_size": 9}
SEEN = []


def net(lazy=False):
    return nn.Sequential(nn.Flatten(), nn.LazyLinear(4) if lazy else nn.Linear(64, 4), nn.Tanh(), nn.Linear(4, 10))


def hooked(hook, lazy=False):
    module = net(lazy)
    module[1].register_forward_hook(hook)
    return module


def record(layer, inputs, outputs):
    return layer.training, inputs[0].detach(), layer.weight.detach(), layer.bias.detach(), outputs.detach()


def is_plain(tensor):
    return not (tensor.is_meta or torch._C._functorch.is_functorch_wrapped_tensor(tensor))


class Recorder:
    def __init__(self, seen):
        self.seen = seen

    def __call__(self, *given):
        self.seen.append(record(*given))

    def last(self):
        return self.seen[-1]


def store(seen, *given):
    seen.append(record(*given))


MODELS = {
    "closure": lambda seen: hooked(lambda *given: seen.append(record(*given))),
    "global": lambda _: hooked(lambda *given: SEEN.append(record(*given))),
    "partial": lambda seen: hooked(partial(store, seen)),
    "method": lambda seen: hooked(Recorder(seen).__call__),
    "object": lambda seen: hooked(Recorder(seen)),
    "lazy": lambda seen: hooked(Recorder(seen), lazy=True),
    "function": lambda seen: lambda: hooked(lambda *given: seen.append(record(*given)), lazy=True),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", MODELS)
def test_a_hook_keeps_the_plain_tensors_of_every_pass(case):
    SEEN.clear()
    model = MODELS[case](SEEN)
    run = dsgd.Run(model=model, **RUN)
    if case == "function":
        footprint_of(run)
    assert dsgd.train(run).execution.endswith("the module has hooks")
    assert sum(training and len(x) == 9 for training, x, *_ in SEEN) >= 6
    for _, x, weight, bias, outputs in SEEN:
        assert is_plain(outputs)
        torch.testing.assert_close(outputs, linear(x, weight, bias))
    assert dsgd.Run(model=model, **RUN).model == run.model


def test_a_global_hook_sees_the_nodes_of_a_built_in_model_in_order():
    weights = []

    def hook(layer, inputs):
        if isinstance(layer, nn.Linear) and layer.training and layer.out_features == 10:
            weights.append(layer.weight.detach())

    with nn.modules.module.register_module_forward_pre_hook(hook):
        dsgd.train(**RUN)
    *_, head, _ = dsgd.train(**RUN | {"steps": 1}).params.values()
    torch.testing.assert_close(torch.stack(weights[-3:]), head)


def by_key(log):
    def hook(layer, inputs, outputs):
        log["a"] = outputs

    return hook


@pytest.mark.parametrize(
    ("log", "hook_for", "is_log"),
    [
        ({}, by_key, True),
        ({}, lambda log: lambda *given: log.setdefault("a", []).append(given[2]), True),
        ({"a": []}, lambda log: lambda *given: log["a"].append(given[2]), True),
        (defaultdict(list), lambda log: lambda *given: log["a"].append(given[2]), True),
        ([], lambda log: lambda *given, into=log: into.append(given[2]), True),
        ([], lambda log: lambda *given: log.append(given[2]) or log[0], False),
        ({}, lambda log: lambda *given: log.setdefault("a", given[2]), False),
    ],
)
def test_a_container_changes_the_digest_only_if_the_model_reads_it(log, hook_for, is_log):
    module = hooked(hook_for(log))
    before = digests.digest(module)
    module(torch.ones(1, 64))
    assert (digests.digest(module) == before) == is_log


@pytest.mark.slow
def test_a_folder_that_counted_the_contents_of_a_log_goes_on(tmp_path, monkeypatch):
    seen = [1]
    module = MODELS["method"](seen)
    with monkeypatch.context() as released:
        released.setattr(digests, "hook_logs", lambda value: {})
        released.setattr("dsgd.recording.identity.SCHEME", 0)
        dsgd.train(model=module, out=tmp_path, **RUN)
    del seen[1:]
    assert dsgd.train(model=module, out=tmp_path, resume=True, **RUN).history[-1]["step"] == 2


def test_a_hook_object_that_changes_numbers_belongs_to_the_replica():
    class Annealing:
        def __init__(self, layer):
            self.layer, self.passes, self.slopes = layer, 0, []

        def __call__(self, layer, inputs):
            self.passes += layer.training
            self.layer.negative_slope = 1 / (1 + self.passes)
            self.slopes.append(self.layer.negative_slope)

    module = nn.Sequential(*net(), nn.LeakyReLU())
    module[0].register_forward_pre_hook(hook := Annealing(module[-1]))
    dsgd.train(model=module, metrics=[], **RUN)
    assert hook.slopes[-6:] == [1 / 2] * 3 + [1 / 3] * 3


def test_a_log_that_a_property_reads_counts_in_the_digest():
    class Scaled(nn.Identity):
        scale = property(lambda self: log["scale"])

        def forward(self, x):
            return x * self.scale

    log = {"scale": 1}
    module = nn.Sequential(hooked(by_key(log)), Scaled())
    before = digests.digest(module)
    log["scale"] = 5
    assert digests.digest(module) != before


class Quiet(nn.Linear):
    def __init__(self):
        super().__init__(64, 10)
        print("built")

    def show(self, x):
        print(is_plain(x))
        return x


class Printing(Quiet):
    def forward(self, x):
        return self.show(super().forward(x.flatten(1)))


@pytest.mark.filterwarnings("ignore:.*weight_norm:FutureWarning")
@pytest.mark.parametrize(
    ("change", "watched"),
    [
        (nn.utils.weight_norm, False),
        (nn.utils.spectral_norm, False),
        (parametrizations.weight_norm, False),
        (lambda layer: prune.l1_unstructured(layer, "weight", 0.5), False),
        (lambda layer: layer.add_module("lazy", nn.LazyLinear(2)), False),
        (lambda layer: layer.register_forward_pre_hook(print), True),
        (lambda layer: layer.register_full_backward_hook(lambda *_: None), True),
        (lambda layer: layer.weight.register_hook([].append), True),
        (lambda layer: layer.weight.register_post_accumulate_grad_hook(lambda _: None), True),
    ],
)
def test_only_a_users_hooks_force_the_loop(change, watched):
    change(layer := Quiet())
    assert bool(why_watched(layer)) == watched


def printing_loss(outputs, y):
    print(is_plain(outputs))
    return cross_entropy(outputs, y)


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"model": Printing}, {"loss": printing_loss, "plain": True}])
def test_a_print_shows_plain_tensors(settings, capsys):
    assert dsgd.train(**RUN, **settings).kernels == "plain"
    assert {*capsys.readouterr().out.split()} - {"built"} == {"True"}


def test_a_print_that_never_runs_costs_no_speed():
    class Verbose(Quiet):
        verbose = False

        def forward(self, x):
            return super().forward((self.show(x) if self.verbose else x).flatten(1))

    assert dsgd.train(model=Verbose, **RUN).kernels != "plain"


def test_fusion_always_overrules_a_print():
    assert not why_watched(Printing(), fusion="always")


def test_quitting_the_debugger_ends_the_run_at_once(monkeypatch):
    class Stopping(nn.Linear):
        def forward(self, x):
            if self.training and torch.is_grad_enabled():
                breakpoint()
            return super().forward(x.flatten(1))

    def quit_debugger():
        stops.append(1)
        raise BdbQuit

    stops = []
    monkeypatch.setattr(sys, "breakpointhook", quit_debugger)
    with pytest.raises(BdbQuit):
        dsgd.train(model=Stopping(64, 10), **RUN)
    assert stops == [1]
