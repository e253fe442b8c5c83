"""The import paths of earlier releases lead to today's modules and names."""

from importlib import import_module

import numpy as np
import pytest
from torch import nn

import dsgd
from dsgd._moved import MERGED, MOVED, MOVED_NAMES
from topologies._imports import MOVED as MOVED_FORMATS


def test_an_old_module_is_the_new_one():
    moved = MOVED | MOVED_FORMATS
    assert {old: import_module(old).__name__ for old in moved} == moved


@pytest.mark.parametrize(("old", "home"), MOVED_NAMES.items())
def test_a_name_that_left_its_module_is_still_found_there(old, home):
    module, _, name = old.rpartition(".")
    assert getattr(import_module(module), name) is getattr(import_module(home), name)


def test_an_old_module_is_an_attribute_of_its_package_without_an_import():
    for old, new in MOVED.items():
        package, _, name = old.rpartition(".")
        if package != "dsgd" and package not in MOVED and old not in MERGED:  # no release showed a merged module
            # `getattr` would also find what another test has imported.
            assert import_module(package).__getattr__(name).__name__ == new
    assert dsgd.training.__getattr__("optimizers").Sgd is dsgd.training.Sgd


@pytest.mark.parametrize("module", ["dsgd.tasks", "dsgd.training.task"])
def test_outputs_of_takes_the_arguments_of_each_release(module):
    outputs_of, layer, x = import_module(module).outputs_of, nn.BatchNorm1d(3), np.ones((2, 3))
    assert outputs_of(layer, x) == (2, 3)
    assert outputs_of(layer, x, call=lambda module, inputs: module(inputs)[0]) == (3,)
    assert layer.training
    assert layer.num_batches_tracked == 0


def test_twin_name_takes_the_keyword_of_each_release():
    twin_name, plain = import_module("dsgd.training.run").twin_name, import_module("dsgd.gradients.plain").Plain()
    assert twin_name(plain) == twin_name(gradient=plain) == twin_name(twin=plain) == "centralized"
    with pytest.raises(TypeError):
        twin_name()
