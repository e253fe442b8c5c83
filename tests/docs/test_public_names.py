"""The documents show objects under their public paths."""

import ast
import pkgutil
import re
import subprocess
import sys
from importlib import import_module

import pytest

from docs.extension import api, source
from docs.extension.source import ROOT
from tests.helpers.api import MAIN_ENTRIES

REFERENCE = "".join(page.read_text("utf-8") for page in (ROOT / "docs" / "reference" / "api").rglob("*.md"))
PACKAGES = sorted(
    ".".join(file.parent.relative_to(ROOT).parts)
    for top in ("dsgd", "topologies")
    for file in (ROOT / top).rglob("__init__.py")
)
# Helpers that the manual shows under their module. Add no name here; export it from its package.
IN_MODULES = {"dsgd.ensemble.rng.normal_rows", "dsgd.metrics.metric.Judged"}
TAUGHT_IN_MODULES = {"topologies.events.Events", "topologies.networks.Custom"}


def exports(package):
    return getattr(import_module(package), "__all__", ()) if package in PACKAGES else ()


def unexported(text):
    shown = re.findall(r"^### `([\w.]+)\.(\w+)`", text, re.MULTILINE)
    return {f"{home}.{name}" for home, name in shown if name not in exports(home)}


def test_the_reference_shows_only_what_packages_export():
    assert unexported(REFERENCE) == IN_MODULES, "add a new object to the `__all__` of its package"


@pytest.mark.parametrize("name", ["dsgd.settings.spec.RunSpec", "dsgd.stepping.modifiers.Modifier"])
def test_an_internal_class_is_neither_exported_nor_shown(name):
    assert unexported(api.objects(name)) == {name}
    assert name.rpartition(".")[2] not in REFERENCE


def test_a_class_shows_only_the_selected_members():
    assert re.findall(r"^Run\..*", api.objects("dsgd.Run:n"), re.MULTILINE) == ["Run.n: int"]  # an inherited one
    assert not re.search(r"\bRun\.(stepping|screened|scheme|loss_readers)\b", REFERENCE)
    with pytest.raises(LookupError, match="with_setings"):
        api.objects("dsgd.Run:with_setings")


def undocumented(parameters, docstring):
    names = {parameter.partition(":")[0].strip("*/") for parameter in parameters} - {""}
    return names - set(re.findall(r"^    \**(\w+): ", docstring, re.MULTILINE))


@pytest.mark.parametrize("entry", MAIN_ENTRIES, ids=lambda entry: entry.name)
def test_a_main_name_has_its_arguments_its_result_and_an_example(entry):
    assert re.search(r"^(>>> |Example)", entry.docstring, re.MULTILINE)
    functions = [member for member in entry.members if not api.is_property(member)]
    if isinstance(entry.definition.node, ast.FunctionDef):
        functions.append(entry.definition.node)
    elif not entry.is_result:
        assert undocumented(source.constructor(entry.definition) or [], entry.docstring) == set()

    for function in functions:
        docstring = ast.get_docstring(function)
        parameters = source.parameters(function, method=function in entry.members)
        assert undocumented(parameters, docstring) == set(), function.name
        if ast.unparse(function.returns) != "None":
            assert re.search(r"^(Return|Yield)", docstring, re.MULTILINE), function.name


def test_the_reference_opens_with_few_names():
    assert 40 <= len(MAIN_ENTRIES) <= 70


def test_the_manual_teaches_only_names_that_the_reference_shows_or_a_package_exports():
    shown = set(re.findall(r"^### `([\w.]+)`", REFERENCE, re.MULTILINE))
    for package in PACKAGES:
        shown.update(f"{package}.{name}" for name in exports(package))

    taught = set()
    for folder in ("start", "guides", "networks", "scale", "reference"):
        text = "".join(page.read_text("utf-8") for page in (ROOT / "docs" / folder).glob("*.md"))
        taught.update(re.findall(r"\b((?:dsgd|topologies)(?:\.\w+)+)\(", text))
        for module, names in re.findall(r"from ((?:dsgd|topologies)[\w.]*) import ([\w, ]+)", text):
            taught.update(f"{module}.{name}" for name in names.split(", "))
    assert "dsgd.train" in taught
    assert taught - shown - TAUGHT_IN_MODULES == set()


@pytest.mark.slow
def test_the_results_of_an_equivalence_are_attributes_of_dsgd():
    code = "import dsgd; print(dsgd.study.equivalence.Found.__name__, dsgd.study.equivalence.Arm.__name__)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == ["Found", "Arm"]


def test_every_export_exists_and_hides_no_module():
    for package in map(import_module, PACKAGES):
        names = set(exports(package.__name__)) - {"GossipStrategy", "use_gossip"}  # these need optional libraries
        assert [name for name in names if not hasattr(package, name)] == []
        assert not names & {module.name for module in pkgutil.iter_modules(package.__path__)}
