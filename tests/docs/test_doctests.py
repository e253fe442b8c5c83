"""The examples in docstrings give what they say."""

import doctest
from importlib import import_module
from pathlib import Path
from tempfile import mkdtemp

import pytest

from tests.helpers.api import MAIN_ENTRIES

ROOT = Path(__file__).parents[2]
FILES = [path for room in ("dsgd", "topologies") for path in sorted((ROOT / room).rglob("*.py"))]
WITH_EXAMPLES = [
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
    for path in FILES
    if ">>> " in path.read_text(encoding="utf-8")
]
MAIN = {f"{entry.definition.module}.{entry.definition.node.name}" for entry in MAIN_ENTRIES}


def test_there_are_examples():
    assert ">>> result = dsgd.train(" in import_module("dsgd").__doc__
    assert {"topologies.topology", "topologies.spectral", "dsgd.ensemble.params", "dsgd.metrics.equivalence"} <= {
        *WITH_EXAMPLES
    }


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts", "undrawn")
@pytest.mark.parametrize("module", WITH_EXAMPLES)
def test_the_examples_of_a_module(module, tmp_path, monkeypatch):
    runner = doctest.DocTestRunner(verbose=False, optionflags=doctest.ELLIPSIS)
    for docstring in doctest.DocTestFinder().find(import_module(module)):
        # Readers paste these examples, so the module's imports must not help.
        if module == "dsgd" or {docstring.name, docstring.name.rpartition(".")[0]} & MAIN:
            docstring.globs = {"__name__": "__main__"}
        monkeypatch.chdir(mkdtemp(dir=tmp_path))
        runner.run(docstring)
    assert runner.tries > 0
    assert runner.failures == 0
