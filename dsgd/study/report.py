"""Write the report of a study as a self-contained HTML page and as Markdown.

Both begin with the question, the first paragraph of the answer, the first figure, and the line that names the setting.
The counts of verdicts and all details come after these.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any

from dsgd.reports.figures import FOLDER, file_names
from dsgd.reports.formatting import duration, plain, without_controls, written
from dsgd.reports.pages import Cell, inline, number, prose, template
from dsgd.reports.pages import Table as Table
from dsgd.reports.pages import paragraphs as paragraphs
from dsgd.statistics import LEVEL, UNAVAILABLE_LIMIT

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from dsgd.reports.figures import Figure

Summary = dict[str, Any]

VERDICTS = {
    "supported": ("✓", f"the data show that the quantity is inside the criterion's bounds (adjusted p < {LEVEL:g})"),
    "refuted": ("✕", f"the data show that it is outside (adjusted p < {LEVEL:g})"),
    "inconclusive": (
        "?",
        "the data show neither, with all seeds that were run, "
        f"or more than {100 * UNAVAILABLE_LIMIT:.0f} % of the measurements are missing",
    ),
}
SMOKE = "The preset smoke only shows that the study runs. Its verdicts mean nothing."
CONTROLS = (
    "A control breaks an assumption of a claim on purpose, or checks a known fact. “Supported” means that the result "
    "is as expected, so the measurement can tell the difference."
)
INSTRUMENT = (
    "An instrument check is true by algebra for any runs. “Supported” means that the measurement and its code are "
    "right. It does not answer the study's question."
)
COUNTED = {
    "claim": ("claim", "supported"),
    "instrument": ("instrument check", "passed"),
    "control": ("control", "came out as expected"),
}
MEANINGS = (
    "A criterion has one or two bounds, and a one-sided t-test for each. Holm's method adjusts the p-values of all "
    f"claims of the study. The level {LEVEL:g} is Pocock's for two looks at the data, the second with twice as many "
    "seeds: a single claim gets a wrong verdict in 5 % of studies. Confidence intervals (95 %) use independent runs, "
    "by Student's t below 20 runs and by BCa bootstrap from 20 runs. They always have two sides, and Student's are "
    "symmetric. So they may cross the bound of a one-sided criterion, or a limit of the quantity itself. Quantities "
    "without variance, or from one run (n = 1), are compared with the bounds without a test. They count with p = 0 "
    "or 1 among the claims. Missing measurements (snapshots or fits without a number) are listed beside n. The margin "
    "is the distance from the estimate to the nearest bound."
)
CLAIM_COLUMNS = ("", "claim", "kind", "estimate", "95 % interval", "n", "criterion", "verdict")
STRIP_WIDTH = 160.0


def render_html(
    summary: Summary,
    tables: Sequence[Table] = (),
    figures: Sequence[Figure] = (),
    notes: Sequence[str] = (),
    definitions: Mapping[str, str] | None = None,
) -> str:
    """Return the HTML page. `summary` is what `dsgd.study.conduct` returns; `definitions` explain its symbols.

    Raise ValueError for a figure with active content.
    """
    page = template("report.html.j2", gaps=gaps, left_open=left_open, strip=strip, tested=tested).render(
        summary=summary,
        warnings=warnings_of(summary),
        answer=paragraphs(summary.get("answer", "")),
        headline=headline(summary["claims"], seeds=summary["seeds"]),
        calm=all(claim["verdict"] == "supported" for claim in summary["claims"]),
        listings=[listing for listing in _listings(summary) if listing[-1]],
        definitions=definitions or {},
        tables=tables,
        figures=inline(figures),
        notes=notes,
        facts=facts(summary),
        verdicts=VERDICTS,
        meanings=MEANINGS,
    )
    return without_controls(page)


def render_markdown(
    summary: Summary,
    tables: Sequence[Table] = (),
    figures: Sequence[Figure] = (),
    notes: Sequence[str] = (),
    definitions: Mapping[str, str] | None = None,
) -> str:
    """Return the report as GitHub Markdown, which shows the figures from the folder `figures` beside it."""
    answer = [prose(paragraph) for paragraph in paragraphs(summary.get("answer", ""))]
    drawn = [_markdown_figure(name, figure) for name, figure in zip(file_names(figures), figures, strict=True)]
    parts = [f"# {plain(summary['study'])}", *(f"**{prose(line)}**" for line in warnings_of(summary))]
    parts += [prose(summary["question"]), *(f"**{first}**" for first in answer[:1])]
    parts += [first.removeprefix("#") for first in drawn[:1]]  # a section of its own, not one of "More figures"
    parts += [plain(summary["setting"])] if summary.get("setting") else []
    parts += [
        "## Verdicts",
        *(prose(line) for line in headline(summary["claims"], seeds=summary["seeds"])),
        *answer[1:],
    ]
    parts += _listed("Symbols", definitions or {})
    for name, words, listed in _listings(summary):
        title, claims = _markdown_table(Table(name, CLAIM_COLUMNS, _rows(listed)))
        parts += [part for part in (title, prose(words), claims) if part]
    for table in tables:
        parts += _markdown_table(table)
    parts += ["## More figures", *drawn[1:]] if drawn[1:] else []
    if notes:
        parts += ["## Notes", "\n".join(f"- {prose(note)}" for note in notes)]
    parts += ["## How it was run", "\n".join(f"- **{name}**: {plain(text)}" for name, text in facts(summary))]
    parts += _listed("What the verdicts mean", {name: meaning for name, (_, meaning) in VERDICTS.items()})
    return "\n\n".join([*parts, prose(MEANINGS)]) + "\n"


def warnings_of(summary: Mapping[str, Any]) -> list[str]:
    """Return the warnings that stand above the answer."""
    return [SMOKE] if summary.get("preset") == "smoke" else []


def headline(claims: Sequence[Mapping[str, Any]], preset: str = "", seeds: int = 1) -> list[str]:
    """Summarise the verdicts in a few sentences, by kind.

    Claims with a single value, which were not tested, are counted too. The warning of a `preset` goes first.
    """
    sentences = warnings_of({"preset": preset})
    for kind, (noun, word) in COUNTED.items():
        counted = Counter(claim["verdict"] for claim in claims if claim["kind"] == kind)
        if total := counted.total():
            others = [f"{counted[verdict]} {verdict}" for verdict in ("refuted", "inconclusive") if counted[verdict]]
            ending = f" ({', '.join(others)})" if others else ""
            sentences.append(f"{counted['supported']} of {total} {noun}{'s' * (total > 1)} {word}{ending}.")
    if alone := sum(claim.get("n") == 1 for claim in claims):
        # Among several seeds, a single value is exact or pools them, and more seeds would not test it.
        advice = " Use more seeds to test them." if seeds == 1 else ""
        sentences.append(f"{alone} of these {len(claims)} verdicts rest on one value.{advice}")
    return sentences or ["This study makes no claims."]


def facts(summary: Summary) -> list[tuple[str, str]]:
    """Return the facts about the study's runs, as pairs of a name and a text."""
    machine = summary["machine"]
    versions = ", ".join(f"{name} {version or 'unknown'}" for name, version in summary["versions"].items())
    return [
        ("command", summary["command"]),
        ("preset", f"{summary['preset']}, {summary['seeds']} seeds from {summary['seed']}{_look(summary)}"),
        ("runs", f"{_runs(summary)}; training took {duration(summary['run_seconds'])} in total"),
        ("time", f"{duration(summary['seconds'])}: {_trained(summary['trained'], summary['runs'])}"),
        ("versions", versions),
        ("project commit", summary.get("project", "not recorded")),
        ("dsgd commit", summary["git"] or "unknown, not run from a checkout"),
        ("machine", f"{machine['platform']}, {machine['cpus']} CPUs, device {machine['device']}"),
    ]


def tested(claim: Mapping[str, Any]) -> str:
    """Describe the basis of a verdict that is not two one-sided tests; empty for all others."""
    lo, hi = claim["ci"]
    if claim["verdict"] != "inconclusive" and (claim["n"] == 1 or (lo is not None and lo == hi)):
        values = "the only value" if claim["n"] == 1 else "every value"
        return f"{values} is {number(claim['estimate'])}: compared, not tested"
    return "one-sided test" if None in (claim["low"], claim["high"]) else ""


def left_open(claim: Mapping[str, Any]) -> str:
    """Explain in numbers why a claim is inconclusive; empty if it is not, or if missing measurements explain it."""
    text = written(claim)
    if claim["verdict"] != "inconclusive" or not text["half_width"]:
        return ""
    p = min(claim.get("p_inside") or 1.0, claim.get("p_outside") or 1.0)
    if claim["margin"] <= claim["half_width"] or p == 1:
        return f"half-width {text['half_width']}, margin {text['margin']}"
    return f"adjusted p {p:.2g}, not below {LEVEL:g}, although the interval does not reach the bound"


def gaps(claim: Mapping[str, Any]) -> str:
    """Return how many of a claim's measurements gave no number; empty if all did."""
    return f"{claim['unavailable']} of {claim['measurements']} unavailable" if claim.get("unavailable") else ""


def strip(claim: Mapping[str, Any]) -> dict[str, float]:
    """Return positions on a strip of 160 units for a claim's estimate, interval and bounds.

    They are x of dot, lo, hi, low, high.
    """
    lo, hi = claim["ci"]
    marks = {"dot": claim["estimate"], "lo": lo, "hi": hi, "low": claim["low"], "high": claim["high"]}
    shown = [value for value in marks.values() if value is not None]
    room = (max(shown) - min(shown)) * 0.15 or abs(shown[0]) * 0.15 or 1.0
    left, width = min(shown) - room, max(shown) - min(shown) + 2 * room
    dot = left if claim["estimate"] is None else claim["estimate"]
    ends = {"dot": dot, "lo": dot, "hi": dot, "low": left, "high": left + width}
    placed = {name: ends[name] if value is None else value for name, value in marks.items()}
    return {name: round(STRIP_WIDTH * (value - left) / width, 2) for name, value in placed.items()}


def _look(summary: Summary) -> str:
    return ", doubled because some claims were inconclusive" if summary.get("looks", 1) > 1 else ""


def _runs(summary: Summary) -> str:
    diverged = summary.get("diverged", 0)
    return f"{summary['runs']}, of which {diverged} diverged" if diverged else str(summary["runs"])


def _trained(trained: int, runs: int) -> str:
    """Describe how many of the runs were trained just now."""
    counts = [f"{trained} trained"] * (trained > 0) + [f"{runs - trained} reused"] * (trained < runs)
    return ", ".join(counts) or "no runs"


def _listings(summary: Summary) -> list[tuple[str, str, list[dict[str, Any]]]]:
    """Return two lists, claims with controls and instrument checks: a title, a note below it, and the rows."""
    checks = [claim for claim in summary["claims"] if claim["kind"] == "instrument"]
    others = [claim for claim in summary["claims"] if claim["kind"] != "instrument"]
    controls = CONTROLS if any(claim["kind"] == "control" for claim in others) else ""
    return [("Claims and controls", controls, others), *[("Instrument checks", INSTRUMENT, checks)] * bool(checks)]


def _rows(claims: Sequence[Mapping[str, Any]]) -> list[list[Cell]]:
    rows: list[list[Cell]] = []
    for claim in claims:
        text, why = written(claim), left_open(claim)
        criterion = "; ".join(part for part in (claim["criterion"], tested(claim)) if part)
        sign, number_of = VERDICTS[claim["verdict"]][0], f"{claim['n']} ({gaps(claim)})" if gaps(claim) else claim["n"]
        measured = (text["estimate"], text["interval"], number_of)
        rows.append(
            [sign, claim["name"], claim["kind"], *measured, criterion, claim["verdict"] + (f" ({why})" if why else "")]
        )
    return rows


def _markdown_figure(name: str, figure: Figure) -> str:
    title = prose(figure.title)
    return "\n\n".join(filter(None, [f"### {title}", f"![{title}]({FOLDER}/{name})", prose(figure.caption)]))


def _markdown_table(table: Table) -> list[str]:
    lines = [table.columns, ["---"] * len(table.columns), *table.rows]
    cells = [[prose(number(cell)) for cell in line] for line in lines]
    drawn = "\n".join(f"| {' | '.join(line)} |" for line in cells)
    return [f"## {prose(table.title)}", drawn, *([prose(table.caption)] if table.caption else [])]


def _listed(title: str, meanings: Mapping[str, str]) -> list[str]:
    """Return a section that explains names; empty if there are none."""
    lines = [f"- **{prose(name)}**: {prose(meaning)}".removesuffix(": ") for name, meaning in meanings.items()]
    return [f"## {title}", "\n".join(lines)] if lines else []
