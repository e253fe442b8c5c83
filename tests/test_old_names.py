"""The import paths of earlier releases lead to today's modules and names."""

from importlib import import_module

import pytest

from dsgd._imports import MOVED, MOVED_NAMES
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
        if package != "dsgd" and package not in MOVED:
            # `getattr` would also find what another test has imported.
            assert import_module(package).__getattr__(name).__name__ == new
