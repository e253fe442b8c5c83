"""The scripts of "A paper on your algorithm" give the verdict that the guide shows, and a table that compiles."""

import shutil
import subprocess
from pathlib import Path

import pytest

import dsgd
from tests.docs.test_document_examples import blocks
from tests.helpers.page_warnings import warnings_as_errors

GUIDE = "docs/guides/your-algorithm.md"
SHORTER = {
    "n=16, batch_size=8, steps=150": "n=4, batch_size=8, steps=5, model='linear'",
    "[0.3, 0.6, 0.9]}": "[0.3, 0.6], 'momentum': [0, 0.6], 'lr': [0.1, 0.2]}",
    'out="runs/paper")': 'out="runs/paper", baselines=["consensus"], seeds=2, widen=0)',
    "[0, 0.6, 0.9]}": "[0, 0.6]}",
    "seed=[0, 1]": "seed=[0], widen=0",
    "range(2, 7)": "range(2, 4)",
}
DOCUMENT = r"""\documentclass{article}
%s
\begin{document}
%s
\begin{thebibliography}{9} \bibitem{lian} One. \end{thebibliography}
\end{document}
"""


@pytest.mark.slow
def test_the_scripts_run_and_their_table_compiles(size, tmp_path, monkeypatch, capsys, own_parts):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    module, *scripts = blocks(GUIDE, "python")
    Path("leaky.py").write_text(module, encoding="utf-8")
    script = "\n".join(scripts)
    if size == "short":
        for long, short in SHORTER.items():
            assert long in script
            script = script.replace(long, short)
    names = {"__name__": "script"}
    with warnings_as_errors(GUIDE, size):
        exec(script, names)

    found, printed = names["found"], capsys.readouterr().out
    assert printed.startswith(str(found))
    if size != "short":
        # Other machines round differently.
        assert found.winner != "Leaky"
        assert found.results.final("test_accuracy", run="consensus").mean == pytest.approx(0.92, abs=0.015)
        assert found.results.final("test_accuracy", run="Leaky").mean == pytest.approx(0.955, abs=0.015)
        (shown,) = blocks(GUIDE, "text")
        for line in shown.split("\n\n")[1].splitlines()[1:]:
            assert line.split()[0] in [printed.split()[0] for printed in str(found.table).splitlines() if printed]
    loaded = dsgd.load_runs("runs/paper")
    options = {"rows": "run", "percent": True, "bold": False, "against": "Leaky"}
    assert loaded.tabulate(**options).rows == found.tabulate("test_accuracy").rows
    table = loaded.latex("test_accuracy", "lambda_max", **options, show="lr", labels=names["labels"], math=True)
    assert table == Path("table.tex").read_text(encoding="utf-8")

    if shutil.which("pdflatex"):
        preamble, _, body = blocks(GUIDE, "latex")[0].partition("\n")
        Path("main.tex").write_text(DOCUMENT % (preamble, body))
        done = subprocess.run(["pdflatex", "-halt-on-error", "main.tex"], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout
