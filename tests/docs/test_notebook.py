"""docs/start/notebook.ipynb runs from top to bottom, and prints what it shows."""

from pathlib import Path
from unittest.mock import Mock

import nbformat
import pytest
from IPython.core.inputtransformer2 import TransformerManager
from nbclient import NotebookClient

from tests.helpers.documented import NEWCOMER

PAGE = Path(__file__).parents[2] / "docs" / "start" / "notebook.ipynb"
MOST_BYTES = 300_000


def printed(notebook):
    """What the cells print or display, in their order."""
    cells = [cell for cell in notebook.cells if cell.cell_type == "code"]
    return ["".join(one.get("text") or one.data["text/plain"] for one in cell.outputs) for cell in cells]


def figures(notebook):
    cells = [cell for cell in notebook.cells if cell.cell_type == "code"]
    shown = [one.get("data", {}) for cell in cells for one in cell.outputs]
    return sum(("image/png" in data) + data.get("text/html", "").count("<img ") for data in shown)


def test_it_is_kept_with_what_it_prints_and_is_small():
    notebook = nbformat.read(PAGE, as_version=4)
    nbformat.validate(notebook)
    assert PAGE.stat().st_size < MOST_BYTES
    assert figures(notebook) >= 3
    code = [line for cell in notebook.cells if cell.cell_type == "code" for line in cell.source.splitlines()]
    assert len([*filter(None, code)]) <= 30
    outputs = [one for cell in notebook.cells for one in cell.get("outputs", [])]
    assert {one.output_type for one in outputs} == {"execute_result"}  # no warning or error
    assert any("\nTrials: " in text for text in printed(notebook))
    assert [cell.execution_count for cell in notebook.cells if cell.cell_type == "code"] == [
        *range(1, len(printed(notebook)) + 1)
    ]


@pytest.mark.slow
@pytest.mark.thorough
def test_it_runs_and_prints_what_it_shows(tmp_path, monkeypatch):
    pytest.importorskip("pandas")
    for name in ("IPYTHONDIR", "JUPYTER_CONFIG_DIR", "JUPYTER_RUNTIME_DIR", "JUPYTER_DATA_DIR"):
        monkeypatch.setenv(name, str(tmp_path / name))
    kept, again = (nbformat.read(PAGE, as_version=4) for _ in range(2))
    for cell in again.cells:
        cell.pop("outputs", None) if cell.cell_type != "code" else cell.update(outputs=[], execution_count=None)
    NotebookClient(again, timeout=600, startup_timeout=600, resources={"metadata": {"path": str(tmp_path)}}).execute()
    assert figures(again) == figures(kept)
    assert (tmp_path / "graphs.pdf").read_bytes().startswith(b"%PDF")
    for promised, found in zip(printed(kept), printed(again), strict=True):
        assert NEWCOMER.differences(promised, found) == []


@pytest.mark.parametrize(("packages", "calls"), [(["dsgd"], []), ([], [("pip", "install --quiet ./dsgd.zip")])])
def test_its_first_cell_installs_only_a_missing_dsgd_and_pins_nothing(monkeypatch, packages, calls):
    cell, shell = nbformat.read(PAGE, as_version=4).cells[1], Mock()
    monkeypatch.setattr("importlib.metadata.distributions", lambda name: filter(name.__eq__, packages))
    exec(TransformerManager().transform_cell(cell.source), {"get_ipython": lambda: shell})
    assert [call.args for call in shell.run_line_magic.call_args_list] == calls
