"""README's examples run in order. tests/environments/check.py compares all their numbers, from an installed wheel."""

import runpy
from math import inf

import pytest

from tests.helpers import readme
from tests.helpers.page_warnings import warnings_as_errors


def shortened(command):
    command = readme.shortened(command)
    if command.startswith("dsgd equivalence"):
        return f"{command} n=4 task.train_size=128 task.test_size=20 --lr-factors 2"
    if "seed=" in command:
        return f"{command} steps=6 measure_every=6"
    if command.startswith("dsgd run"):
        return f"{command} measure_every=100"
    return command


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts", "undrawn")
def test_the_examples_print_the_rows_that_readme_shows(dsgd_command, capsys, monkeypatch):
    monkeypatch.setattr("dsgd.sam_equivalence.plan.MOST_LANCZOS_STEPS", 3)
    with warnings_as_errors("README.md", "short"):
        table, accuracy, verdict, equivalence = readme.follow_in_process(dsgd_command, capsys, shortened)
    shown, printed = table
    assert readme.missing_lines(shown.replace("(GB)", "(MB)"), printed, rel=inf) == []
    assert readme.missing_lines(*accuracy) == []

    # Fewer runs and steps give other numbers, and the equivalence another outcome.
    for (shown, printed), words in (verdict, 20), (equivalence, 4):
        assert printed.split()[:words] == shown.split()[:words]


def test_readme_has_at_most_900_words():
    assert len(readme.README.split()) <= 900


def test_other_words_and_numbers_are_noticed():
    printed = "ring  70.7 ± 8.3\ntorus 84.0"
    assert readme.missing_lines("ring 71 ± 8.2\n\ntorus 84.0", printed) == []
    assert readme.missing_lines("ring 80.7 ± 8.3\nstar 84.0", printed) == ["ring 80.7 ± 8.3", "star 84.0"]


def test_the_picture_has_the_settings_of_the_first_example():
    settings = runpy.run_path(str(readme.ROOT / "docs" / "pictures" / "opening.py"))["SETTINGS"]
    del settings["measure_every"]
    words = set()
    for name, value in settings.items():
        values = value if isinstance(value, list | range) else [value]
        words.add(f"{name}={','.join(map(str, values))}")

    command = readme.README.partition("dsgd run ")[2].partition(" --out")[0]
    assert set(command.replace("\\", "").split()) == words
