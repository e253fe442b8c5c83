"""What watches over the fuzzed commands sees what it is there for."""

import os

import pytest

from tests.fuzz.guarded import Answer, contents


@pytest.mark.parametrize("status", [0, 2])
def test_a_traceback_is_a_fault_at_any_status(status):
    said = "Traceback (most recent call last):"
    assert Answer(status, "", said).faults() == ["a traceback is printed"]
    assert Answer(status, "", "seed: -1 given").faults() == []


def test_a_folder_is_another_where_a_byte_is(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "zero").symlink_to("/dev/zero")
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder/a").write_text("one")
    before = contents(tmp_path)
    assert contents(tmp_path) == before
    (tmp_path / "folder/a").write_text("two")
    assert [name for name, facts in contents(tmp_path).items() if facts != before[name]] == ["folder/a"]
