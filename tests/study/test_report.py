"""A report shows what was found, loads and runs nothing, and shows hostile names as the text they are."""

import base64
import hashlib
import html
import html.parser
import re
from pathlib import Path

import pytest

from dsgd.cli.output import of_study
from dsgd.reports import pages
from dsgd.reports.figures import Figure
from dsgd.study import report
from dsgd.study.report import Table, render_html, render_markdown

HOSTILE = "<script>alert('x')</script><img src=x onerror=\"alert(1)\"> & {{ 7*7 }}"
SVG = '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1 1"><path d="M 0 0"/></svg>'
HARMLESS = {"meta", "line", "rect", "circle", "path"}


def a_claim(**changed):
    whole = {
        "name": "residual slope",
        "kind": "claim",
        "estimate": 3.01,
        "ci": [2.98, 3.04],
        "criterion": "3.0 ± 0.15",
        "verdict": "supported",
        "half_width": 0.03,
        "margin": 0.14,
        "n": 5,
        "low": 2.85,
        "high": 3.15,
    }
    return whole | changed


def a_summary(*claims, **changed):
    whole = {
        "study": "equivalence",
        "preset": "standard",
        "claims": list(claims) or [a_claim()],
        "command": "dsgd study equivalence --preset standard --seed 0",
        "seed": 0,
        "versions": {"python": "3.11", "torch": None},
        "git": None,
        "question": "Is D-SGD average-direction SAM?",
        "seeds": 5,
        "runs": 20,
        "trained": 12,
        "run_seconds": 200.0,
        "machine": {"python": "3.11", "platform": "Linux", "cpus": 2, "device": "cpu"},
        "seconds": 7.41,
    }
    return whole | changed


class Reader(html.parser.HTMLParser):
    """Collects every element with its attributes, and the text between."""

    def __init__(self, page):
        super().__init__()
        self.elements, self.text = [], ""
        self.feed(page)

    def handle_starttag(self, tag, attrs):
        self.elements.append((tag, dict(attrs)))

    def handle_data(self, data):
        self.text += data


def hostile_page():
    claim = a_claim(name=HOSTILE, criterion=HOSTILE)
    table = Table(HOSTILE, (HOSTILE, "b"), [(HOSTILE, 1.0)], HOSTILE)
    summary = a_summary(claim, **dict.fromkeys(("question", "study", "preset", "command", "git", "setting"), HOSTILE))
    return render_html(summary, [table], [Figure(HOSTILE, SVG, HOSTILE)], [HOSTILE])


def test_hostile_names_are_shown_as_text_everywhere():
    read = Reader(hostile_page())
    assert {tag for tag, _ in read.elements}.isdisjoint({"img", "iframe", "object", "link", "base", "a"})
    assert not [name for _, attrs in read.elements for name in attrs if name.startswith("on")]
    assert read.text.count(HOSTILE) >= 10
    assert "{{ 7*7 }}" in read.text
    labels = [attrs["aria-label"] for tag, attrs in read.elements if tag == "svg" and "aria-label" in attrs]
    assert labels[0].endswith(HOSTILE)


def test_the_page_loads_nothing_and_forbids_what_could():
    page = hostile_page()
    read = Reader(page)
    (policy,) = [attrs["content"] for _, attrs in read.elements if attrs.get("http-equiv") == "Content-Security-Policy"]
    assert policy.startswith("default-src 'none'; style-src 'unsafe-inline'; img-src data:")
    (script,) = re.findall(r"<script[^>]*>(.*?)</script>", page, re.DOTALL)
    assert script == (pages.TEMPLATES / "page.js").read_text()
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    assert f"script-src 'sha256-{digest}'; base-uri" in policy
    assert 'http-equiv="refresh"' not in page
    assert not [attrs for _, attrs in read.elements if {"src", "href", "srcset", "action"} & attrs.keys()]
    style = re.search(r"<style>(.*?)</style>", page, re.DOTALL).group(1)
    assert "url(" not in style
    assert "@import" not in style


@pytest.mark.parametrize(
    ("inside", "message"),
    [
        ("<script>alert(1)</script>", r"holds <script>; only plain drawing elements"),
        ("<style>*{display:none}</style>", r"holds <style>"),
        ("<foreignObject><p>x</p></foreignObject>", r"holds <foreignObject>"),
        ('<path onclick="alert(1)"/>', r"holds onclick='alert\(1\)'"),
        ('<use href="https://evil.example/x.svg#a"/>', r"holds href='https://evil"),
        ('<image href="data:text/html,x"/>', r"holds href='data:text/html"),
        ("<path>", r"cannot be read"),
        ('<!--><meta http-equiv="refresh" content="0;url=https://evil.example/">-->', r"holds '<!-->"),
        ('<?x ><img src="https://evil.example/">?>', r"holds '<\?x"),
        ("<desc><g><![CDATA[<script>alert(1)</script>]]></g></desc>", r"holds '<!\[CDATA"),
        ('<path fill="url(https://evil.example/x.svg#a)"/>', r"holds 'url\(https"),
        ('<path style="fill: URL( //evil.example)"/>', r"holds 'URL\( //evil"),
    ],
)
def test_a_figure_that_does_more_than_draw_is_refused(inside, message):
    svg = f'<svg xmlns="http://www.w3.org/2000/svg">{inside}</svg>'
    with pytest.raises(ValueError, match=message):
        render_html(a_summary(), figures=[Figure("f", svg)])


def test_the_page_shows_claims_tables_figures_notes_and_how_it_was_run():
    table = Table("Runs", ("graph", "lr"), [("ring", 0.1), ("grid", None)], "All runs.")
    page = render_html(a_summary(), [table], [Figure("Drawn", SVG, "A caption.")], ["A note."])
    text = " ".join(Reader(page).text.split())
    for shown in (
        "1 of 1 claim supported.",
        "[2.980, 3.040]",
        "n = 5",
        "3.0 ± 0.15",
        "All runs.",
        "A caption.",
        "A note.",
    ):
        assert shown in text
    assert "dsgd study equivalence --preset standard --seed 0" in text
    assert "python 3.11, torch unknown" in text
    assert "20; training took 3 min 20 s in total" in text
    assert "7.4 s: 12 trained, 8 reused" in text
    assert SVG in page


def test_markdown_shows_figures_by_their_files():
    figures = [Figure("|G_A - g| and s^2", SVG, "A [caption]."), Figure("Bare", SVG), Figure(HOSTILE, SVG)]
    text = render_markdown(a_summary(), figures=figures)
    shown = "\n## \\|G_A − g\\| and s²\n\n![\\|G_A − g\\| and s²](figures/g-a-g-and-s-2.svg)\n\nA \\[caption\\]."
    assert f"{shown}\n\n## Verdicts" in text
    assert "## More figures\n\n### Bare\n\n![Bare](figures/bare.svg)\n\n### " in text
    assert re.findall(r"\]\(figures/([^)]*)\)", text)[2] == "script-alert-x-script-img-src-x-onerror-alert-1-7-7.svg"
    assert "<" not in text.replace("\\<", "")
    assert "## More figures" not in render_markdown(a_summary(), figures=figures[:1])


@pytest.mark.parametrize("form", ["html", "markdown", "terminal"])
def test_a_report_begins_with_its_answer_a_figure_and_its_setting(form):
    summary = a_summary(preset="smoke", answer="Yes. It is.\n\nDetails.", setting="Data: eta x-1.")
    shown = (summary, [Table("Rows", "a", [(1,)])], [Figure("First", SVG), Figure("Second", SVG)])
    order = [report.SMOKE, summary["question"], "Yes. It is.", "First", "Data: eta x-1.", "1 of 1 claim", "Details."]
    order += ["residual slope", "Second"]
    if form == "terminal":
        text, order = of_study(summary, Path()), [part for part in order if part not in ("First", "Second")]
    else:
        text = Reader(render_html(*shown)).text if form == "html" else render_markdown(*shown)
    assert sorted(order, key=text.index) == order


@pytest.mark.parametrize("render", [render_html, render_markdown])
def test_a_title_may_hold_what_no_page_can(render):
    odd, spelled = "a\x01\x1b\udcf6", r"a\x01\x1b\udcf6"
    drawn = Figure(odd, SVG, odd)
    page = render(a_summary(a_claim(name=odd)), [Table(odd, (odd,), [(odd,)], odd)], [drawn], [odd])
    assert page.encode().decode().replace("\\\\", "\\").count(spelled) >= 8
    assert not {"\x01", "\x1b"} & {*page}


def test_a_page_reads_a_table_as_often_however_many_rows_it_has():
    class Rows(list):
        read = 0

        def __iter__(self):
            self.read += 1
            return super().__iter__()

    few, many = (Rows([(i, 0.5, "a") for i in range(count)]) for count in (3, 300))
    render_html(a_summary(), [Table("few", "abc", few), Table("many", "abc", many)])
    assert few.read == many.read < 10


def test_columns_of_numbers_are_known_by_their_cells():
    table = Table("t", "abcde", [(1, "0.5", "ring", None, "1 to 2"), (2.5, "-1e-5", "3", 4, "2")])
    assert table.numeric == {0, 1, 3}


@pytest.mark.parametrize(
    ("text", "formula", "name"),
    [
        ("mean_j L(w_j)", "mean<sub>j</sub> L(w<sub>j</sub>)", "mean_<wbr>j L(w_<wbr>j)"),
        ("|G_sym|", "|G<sub>sym</sub>|", "|G_<wbr>sym|"),
        ("eta", "η", "eta"),
        ("mean_model=0.5", "mean_<wbr>model=0.5", "mean_<wbr>model=0.5"),
    ],
)
def test_formulas_are_typeset_and_names_are_not(text, formula, name):
    assert (pages.typeset(text), pages.typeset(text, names=True)) == (formula, name)


def test_unavailable_measurements_are_told_and_a_claim_without_a_value_is_shown():
    lacking = a_claim(n=5, unavailable=2, measurements=20)
    nothing = a_claim(estimate=None, ci=[None, None], half_width=None, margin=None, n=0, verdict="inconclusive")
    summary = a_summary(lacking, nothing | {"unavailable": 5, "measurements": 5})
    for text in (Reader(render_html(summary)).text, render_markdown(summary)):
        assert "2 of 20 unavailable" in text
        assert "5 of 5 unavailable" in text
        assert "None" not in text


def test_markdown_cells_cannot_break_out():
    text = render_markdown(a_summary(a_claim(name="a | b\n# c <script> [x](y) `z`")), [Table("t", ("x",), [("p|q",)])])
    assert r"a \| b \# c &lt;script&gt; \[x\](y) \`z\`" in text
    assert r"p\|q" in text
    rows = [line for line in text.splitlines() if line.startswith("| ✓")]
    assert len(rows) == 1
    assert len(re.findall(r"(?<!\\)\|", rows[0])) == 9


@pytest.mark.parametrize(
    ("verdicts", "sentences"),
    [
        ([], ["This study makes no claims."]),
        ([("claim", "supported")], ["1 of 1 claim supported."]),
        (
            [("claim", "supported"), ("claim", "refuted"), ("claim", "inconclusive"), ("control", "supported")],
            ["1 of 3 claims supported (1 refuted, 1 inconclusive).", "1 of 1 control came out as expected."],
        ),
        (
            [("instrument", "supported"), ("claim", "supported"), ("instrument", "refuted")],
            ["1 of 1 claim supported.", "1 of 2 instrument checks passed (1 refuted)."],
        ),
    ],
)
def test_the_headline_counts(verdicts, sentences):
    assert report.headline([{"kind": kind, "verdict": verdict} for kind, verdict in verdicts]) == sentences


@pytest.mark.parametrize(("seeds", "advice"), [(1, " Use more seeds to test them."), (16, "")])
def test_only_a_study_of_one_seed_advises_more_for_single_values(seeds, advice):
    claims = [{"kind": "claim", "verdict": "supported", "n": 1}] * 2
    assert report.headline(claims, seeds=seeds)[-1] == f"2 of these 2 verdicts rest on one value.{advice}"


def test_the_strip_keeps_everything_in_sight_and_in_order():
    at = report.strip(a_claim())
    assert 0 < at["low"] < at["lo"] < at["dot"] < at["hi"] < at["high"] < report.STRIP_WIDTH
    one_sided = report.strip(a_claim(low=None))
    assert one_sided["low"] == 0
    exact = report.strip(a_claim(estimate=0.0, ci=[None, None], low=0.0, high=0.0))
    assert exact["dot"] == exact["lo"] == exact["hi"] == exact["low"]


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "–"), (float("nan"), "–"), (-0.123456, "−0.1235"), (1234567, "1234567"), ("-", "-"), (1e-12, "1e−12")],
)
def test_numbers_are_short(value, text):
    assert report.number(value) == text


@pytest.mark.parametrize(
    ("changed", "text"),
    [
        ({}, ""),
        ({"low": None}, "one-sided test"),
        ({"estimate": 3.0, "ci": [3.0, 3.0]}, "every value is 3: compared, not tested"),
        ({"estimate": 3.0, "n": 1, "ci": [None, None]}, "the only value is 3: compared, not tested"),
        ({"estimate": 3.0, "ci": [3.0, 3.0], "verdict": "inconclusive"}, ""),
        ({"n": 0, "estimate": None, "ci": [None, None], "verdict": "inconclusive"}, ""),
    ],
)
def test_a_verdict_says_when_it_rests_on_something_else_than_two_tests(changed, text):
    claim = a_claim(**changed)
    assert report.tested(claim) == text
    assert text in render_html(a_summary(claim))
    assert text in render_markdown(a_summary(claim))


def test_a_claim_that_only_its_adjusted_p_leaves_open_says_so():
    claim = a_claim(verdict="inconclusive", p_inside=0.08, p_outside=0.9)
    expected = "adjusted p 0.08, not below 0.0294, although the interval does not reach the bound"
    assert report.left_open(claim) == expected
