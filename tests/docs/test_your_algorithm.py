"""The script of "A paper on your algorithm" is short, prints what the guide shows, and gives a table that compiles."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

import dsgd
from tests.docs.test_document_examples import blocks

GUIDE = "docs/guides/your-algorithm.md"
DOCUMENT = r"""\documentclass{article}
%s
\begin{document}
%s
\begin{thebibliography}{9} \bibitem{lian} One. \bibitem{next} Two. \end{thebibliography}
\end{document}
"""


def test_the_script_has_at_most_40_lines():
    (script,) = blocks(GUIDE, "python")
    assert len(script.splitlines()) <= 40


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:.*oscillat")
def test_the_guide_shows_the_scripts_output_and_its_table_compiles(tmp_path, monkeypatch, capsys, own_parts):
    monkeypatch.chdir(tmp_path)
    names = {"__name__": "script"}
    exec(blocks(GUIDE, "python")[0], names)
    for shown, printed in zip(blocks(GUIDE, "text"), (capsys.readouterr().out, str(names["table"])), strict=True):
        # Other machines round differently.
        assert re.sub(r"[\d. ]+", "", printed).startswith(re.sub(r"[\d. ]+", "", shown))
    assert names["tuned"].best(run="ours") == {"lr": 0.4, "algorithm.beta": 0.6}
    options = {"rows": "run", "labels": names["labels"], "math": True}
    assert dsgd.load_runs("runs/paper").latex(percent=True, **options) == Path("table.tex").read_text(encoding="utf-8")

    if not shutil.which("pdflatex"):
        pytest.skip("needs pdflatex")
    preamble, _, body = blocks(GUIDE, "latex")[0].partition("\n")
    Path("main.tex").write_text(DOCUMENT % (preamble, body))
    compiled = subprocess.run(["pdflatex", "-halt-on-error", "main.tex"], capture_output=True, text=True, check=False)
    assert compiled.returncode == 0, compiled.stdout
