"""The division of the tests between `make test`, CI and `make thorough` loses no subject and no value."""

import re
from itertools import product
from pathlib import Path

from tests.helpers import machine, slow_list
from tests.helpers.tiers import covering

ROOT = Path(__file__).parents[1]


def test_slow_functions_keep_their_fastest_case_and_files_their_fastest_test(tmp_path):
    seconds = {
        "a.py::quick[1]": 0.01,
        "a.py::quick[2]": 0.02,
        "a.py::many[x]": 0.09,
        "a.py::many[y [z]]": 0.05,
        "a.py::long[1]": 0.2,
        "a.py::long[2]": 0.3,
        "b.py::long": 2.0,
        "b.py::longer": 3.0,
    }
    slow_list.write(slow_list.extended({"c.py::earlier": None}, seconds), tmp_path / "slow.txt")
    listed = slow_list.read(tmp_path / "slow.txt")
    quick = [test for test in (*seconds, "c.py::earlier[1]", "c.py::new") if not slow_list.is_slow(test, listed)]
    assert quick == ["a.py::quick[1]", "a.py::quick[2]", "a.py::many[y [z]]", "b.py::long", "c.py::new"]


def test_the_list_of_slow_tests_names_only_functions_that_exist():
    functions = {}
    gone = []
    for function in slow_list.read():
        file, *_, name = function.split("::")
        if file not in functions:
            source = (ROOT / file).read_text("utf-8") if (ROOT / file).exists() else ""
            functions[file] = re.findall(r"def (test_\w+)", source)
        if name not in functions[file]:
            gone.append(function)
    assert gone == [], "remove or rename these lines of tests/slow.txt"


def test_a_covering_has_every_value_in_as_many_cases_as_the_largest_factor():
    cases = [set(case) for case in product("abc", range(7), "xy")]
    chosen = [cases[place] for place in covering(cases)]
    assert len(chosen) == 7
    assert set().union(*chosen) == {*"abc", *range(7), *"xy"}
    assert min(sum(letter in case for case in chosen) for letter in "abc") == 2


def test_settings_and_home_folder_of_the_machine_are_hidden(tmp_path, monkeypatch):
    (tmp_path / ".ray").mkdir()
    (tmp_path / ".cache").mkdir()
    variables = {
        "HOME": str(tmp_path),
        "DSGD_DATA": "/data",
        "DSGD_MEMORY": "1MB",
        "RAY_ADDRESS": "x",
        "DSGD_FUZZ": "3",
    }
    monkeypatch.setattr("os.environ", variables)
    machine.hide()
    assert [path.name for path in Path(variables.pop("HOME")).iterdir()] == [".cache"]
    assert variables == {"DSGD_FUZZ": "3", machine.REAL_DATA: "/data", "TERM": "xterm"}
