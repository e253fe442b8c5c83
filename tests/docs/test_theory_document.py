"""What docs/background/theory.md names as the code and the tests of an equation is there."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TEXT = (ROOT / "docs" / "background" / "theory.md").read_text(encoding="utf-8")
NAMED = re.findall(r"`((?:dsgd|topologies|tests)/[\w/]+\.py): (\w+)`", TEXT)


@cache
def defined(path):
    """The functions and classes at the top of a file."""
    tree = ast.parse((ROOT / path).read_text(encoding="utf-8"))
    return frozenset(node.name for node in tree.body if isinstance(node, ast.FunctionDef | ast.ClassDef))


@pytest.mark.slow
@pytest.mark.parametrize(("path", "name"), NAMED)
def test_what_is_named_exists(path, name):
    assert name in defined(path)
