"""The examples on bytes and seconds run, in short."""

import re
import runpy
from pathlib import Path

import pytest

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples"

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("undrawn")]


def main_of(name):
    return runpy.run_path(str(EXAMPLES / name))["main"]


def test_each_method_sends_its_bytes_alone_and_in_a_sweep(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    main_of("own_messages.py")(steps=4, seeds=2)
    lines = re.findall(r"(.+?) +(?:alone|in a sweep) +(.+ sent (\S+) MB)", capsys.readouterr().out)
    assert lines[::2] == lines[1::2]
    sent = {method: float(size) for method, _, size in lines}
    assert 0 < 50 * sent["choco"] < sent["adapt_then_combine"] == sent["trimmed"]
    assert 0 < sent["half absent"] < sent["adapt_then_combine"] / 2
    assert sent["rounded"] == pytest.approx(sent["trimmed"] / 4, abs=0.01)
