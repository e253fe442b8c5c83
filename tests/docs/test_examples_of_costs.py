"""The examples on bytes and seconds run, in short."""

import re
import runpy
from pathlib import Path

import pytest

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples"

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("undrawn")]


def main_of(name):
    return runpy.run_path(str(EXAMPLES / name))["main"]


@pytest.mark.filterwarnings("ignore:lr")
def test_methods_are_compared_over_bytes_epochs_and_seconds(tmp_path, monkeypatch, capsys):
    labels = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        "dsgd.study.analysis.figure.save", lambda drawing, _: labels.append(drawing.axes[0].get_xlabel())
    )
    main_of("compare_methods.py")(["qg_dsgdm"], ["ring"], rates=(0.1, 0.3), seeds=2, epochs=0.25)
    assert labels == ["bytes sent (MB)", "epoch", "simulated seconds on wan"]
    assert "0 of 2" in capsys.readouterr().out


def test_each_method_sends_its_bytes_alone_and_in_a_sweep(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    main_of("own_messages.py")(steps=4, seeds=2)
    lines = re.findall(r"(.+?) +(?:alone|in a sweep) +(.+ sent (\S+) MB)", capsys.readouterr().out)
    assert lines[::2] == lines[1::2]
    sent = {method: float(size) for method, _, size in lines}
    assert 0 < 50 * sent["choco"] < sent["adapt_then_combine"] == sent["trimmed"]
    assert 0 < sent["half absent"] < sent["adapt_then_combine"] / 2
    assert sent["rounded"] == pytest.approx(sent["trimmed"] / 4, abs=0.01)
