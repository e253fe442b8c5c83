"""Links between the documents lead somewhere: to a file of the repository, and to a heading in it."""

import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = sorted(
    [
        *(ROOT / "docs").rglob("*.md"),
        *(ROOT / name for name in ("README.md", "CONTRIBUTING.md", "CHANGELOG.md", "docker/README.md")),
        *(ROOT / "experiments" / "results").rglob("*.md"),
        *(ROOT / "benchmarks" / "results").rglob("*.md"),
    ]
)
CODE = re.compile(r"^```.*?^```|`[^`\n]*`", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\(([^)\s]+)\)")


@cache
def prose(page):
    """A page without its code."""
    return CODE.sub("", page.read_text(encoding="utf-8"))


@cache
def headings(page):
    """The anchors that a forge and the site give the headings of a page."""
    text = re.sub(r"^```.*?^```", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)
    titles = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return frozenset(re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles)


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_link_leads_somewhere(page):
    lost = [link for link in LINK.findall(prose(page)) if not _leads(page, link)]
    assert lost == []


def _leads(page, link):
    if re.match(r"https?://|mailto:", link):
        return True
    path, _, anchor = link.partition("#")
    target = (page.parent / path).resolve() if path else page
    inside = target.is_relative_to(ROOT) and target.exists()
    return inside and (not anchor or anchor in headings(target))


def test_a_lost_link_is_seen(tmp_path):
    page = ROOT / "docs" / "reference" / "algorithms.md"
    assert _leads(page, "metrics.md")
    assert _leads(page, "topologies.md#weights")
    assert not _leads(page, "topologies.md#wights")
    assert not _leads(page, "metric.md")
    assert not _leads(page, "../../../etc")
