"""What a terminal is told of names that anybody may have written: a line a row, and nothing that it obeys."""

import json

import pytest

from dsgd.cli import output
from dsgd.recording.display import progress
from tests.helpers.commands import SMALL

ODD = "a\x1b[31m\nb\x9b2J\udcf6"
SHOWN = "a\\x1b[31m\\nb\\x9b2J\\udcf6"
PLUGIN = """
from dataclasses import dataclass
import dsgd

@dsgd.register("metric", "odd")
@dataclass(frozen=True)
class Odd:
    "Red \\x1b[31m or not."
    every: int | None = None
    colour: str = "\\x1b[32m"

    def __call__(self, snapshot):
        return {"a\\x1b[31m\\nb": 1.0}
"""


def test_a_cell_stays_in_its_line():
    assert output.columns([(ODD, "1"), ("b", "2")]).splitlines() == [f"{SHOWN}  1", f"b{' ' * len(SHOWN)} 2"]
    assert output.pairs({ODD: ODD}) == f"{SHOWN}  {SHOWN}"


def test_nothing_printed_is_obeyed(capsys):
    output.show({ODD: ODD}, f"{ODD}\n", as_json=False)
    output.say(ODD)
    progress.count_lines(output.say)(1, 2, ODD, None)
    out, err = capsys.readouterr()
    assert out == "a\\x1b[31m\nb\\x9b2J\\udcf6\n\n"
    assert (out + err).isascii()
    assert "\x1b" not in out + err


def test_json_keeps_what_it_spells_out(capsys):
    output.show({ODD: ["größe", ODD]}, "", as_json=True)
    out = capsys.readouterr().out
    assert not {"\x1b", "\x9b", "\udcf6"} & {*out}
    assert "größe" in out
    assert json.loads(out) == {ODD: ["größe", ODD]}


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
def test_own_columns_docstrings_and_folders_are_spelled_out(dsgd_command, tmp_path):
    (tmp_path / "odd.py").write_text(PLUGIN)
    own = ["--plugin", "odd.py"]
    runs = [
        dsgd_command("run", *SMALL, "metrics=[odd]", *own, "--out", "runs/a\nb"),
        dsgd_command("list", "metrics", *own),
        dsgd_command("runs"),
        dsgd_command("show", "runs/a\nb"),
    ]
    assert [status for status, _, _ in runs] == [0] * 4
    assert not [out for _, out, err in runs if "\x1b" in out + err]
    assert "a\\x1b[31m\\nb" in runs[0][1]
    assert "Red \\x1b[31m or not." in runs[1][1]
    assert [line.split()[0] for line in runs[2][1].splitlines()] == ["folder", "a\\nb"]
