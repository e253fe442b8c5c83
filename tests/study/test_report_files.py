"""A study writes its definitions, figures and pilot into its folder, and leaves the files of others."""

import json
import re
from dataclasses import replace

import pytest

from dsgd.reports.figures import standalone
from dsgd.study.runner import Figure, StudyError
from tests.helpers.fake_study import a_study


def test_the_page_says_what_the_symbols_mean(run_study, tmp_path):
    study = a_study()
    report = study.report
    study.report = lambda *given: replace(report(*given), definitions={"Xi": "covariance of the replicas"})
    run_study(study)
    assert "<dt>Ξ</dt><dd>covariance of the replicas</dd>" in (tmp_path / "out" / "report.html").read_text()
    assert "- **Ξ**: covariance of the replicas" in (tmp_path / "out" / "report.md").read_text()


SVG = '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1 1"><path d="M 0 0"/></svg>'


def with_figures(*titles, svg=SVG, **bounds):
    study = a_study(**bounds)
    report = study.report
    study.report = lambda *given: replace(report(*given), figures=[Figure(title, svg, "Seen.") for title in titles])
    return study


def files(folder):
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file() and "runs" not in path.parts}


def test_figures_are_files_beside_the_report(run_study, tmp_path):
    run_study(with_figures("Loss", "Spread & more"))
    report = {"report.html", "report.md", "summary.json", "study.json"}
    assert report | {"figures/loss.svg", "figures/spread-more.svg"} <= files(tmp_path / "out")
    assert (tmp_path / "out" / "figures" / "loss.svg").read_text() == standalone(Figure("Loss", SVG, "Seen."))
    text = (tmp_path / "out" / "report.md").read_text()
    linked = re.findall(r"!\[[^]]*\]\(([^)]*)\)", text)
    assert set(linked) == {name for name in files(tmp_path / "out") if name.endswith(".svg")}


def test_figures_of_an_earlier_look_are_removed_and_others_files_are_left(run_study, tmp_path):
    figures = tmp_path / "out" / "figures"
    run_study(with_figures("Loss", "Spread"))
    (figures / "notes.txt").write_text("mine")
    (figures / ".loss.svg.tmp-999999999").write_text("<svg")
    run_study(with_figures("Loss"))
    assert {path.name for path in figures.iterdir()} == {"loss.svg", "notes.txt"}
    (figures / "notes.txt").unlink()
    run_study()
    assert not figures.exists()
    assert "figures/" not in (tmp_path / "out" / "report.md").read_text()


def test_a_figure_that_does_more_than_draw_leaves_the_report_as_it_was(run_study, tmp_path):
    run_study(with_figures("Loss"))
    before = {
        name: (tmp_path / "out" / name).read_bytes() for name in files(tmp_path / "out") if "run_index" not in name
    }
    with pytest.raises(StudyError, match="the report of fake cannot be made: InputError:"):
        run_study(with_figures("New", svg="<svg><script>alert(1)</script></svg>"))
    assert {
        name: (tmp_path / "out" / name).read_bytes() for name in files(tmp_path / "out") if "run_index" not in name
    } == before


@pytest.mark.slow
def test_the_report_names_the_pilot_beside_the_study_but_not_in_the_pilot_itself(run_study, tmp_path):
    study = a_study()
    study.__file__ = str(tmp_path / "fake.py")
    claims = [{"claim": name, "kind": "claim", "verdict": name} for name in ("supported", "refuted")]
    pilot = {
        "command": "dsgd study fake.py --preset standard --seed 5",
        "claims": claims,
        "note": "The noise was chosen.",
    }
    (tmp_path / "pilots").mkdir()
    file = tmp_path / "pilots" / "fake.json"
    file.write_text(json.dumps(pilot))
    run_study(study)
    judged = (tmp_path / "out" / "report.md").read_text()
    assert "1 of 2 claims were supported: dsgd study fake.py --preset standard --seed 5" in judged
    assert "The noise was chosen." in judged
    run_study(study, seed=5, out=tmp_path / "pilot")
    assert "The noise was chosen." not in (tmp_path / "pilot" / "report.md").read_text()
    file.write_text(json.dumps(pilot | {"claims": [claims[0] | {"verdict": "not tested"}]}))
    run_study(study)
    assert "in which no claim was tested for significance: " in (tmp_path / "out" / "report.md").read_text()
    file.write_text('{"command": ""}')
    with pytest.raises(StudyError, match=r"fake\.json: got a pilot without 'claims'"):
        run_study(study)
