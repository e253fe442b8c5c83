"""In a notebook a run draws a bar, and a result is a table."""

import pytest

import dsgd
from dsgd.recording.display import notebook


class ZMQInteractiveShell:
    """What a Jupyter kernel runs in."""


@pytest.fixture
def cell(monkeypatch):
    """What a cell shows, each time that it changes."""
    display = pytest.importorskip("IPython.display")
    monkeypatch.setattr("IPython.get_ipython", ZMQInteractiveShell)
    shown = []

    class Handle:
        def update(self, html):
            shown.append(html.data)

    monkeypatch.setattr(display, "display", lambda html, display_id: Handle())
    return shown


def test_a_run_draws_a_bar(small, cell, capsys):
    result = dsgd.train(small(steps=30), progress=True)
    assert '<progress value="30" max="30"></progress> step 30/30' in cell[-1]
    assert capsys.readouterr().err == ""
    assert "<th>consensus_distance</th>" in result._repr_html_()


def test_a_terminal_is_no_notebook(monkeypatch):
    assert not notebook.in_notebook()
    monkeypatch.setattr("IPython.get_ipython", lambda: object())
    assert not notebook.in_notebook()
