"""The committed reference is what the code says, and plain Markdown."""

import re

import pytest

import dsgd
import dsgd.parallel
from docs.extension import configuration, gallery
from docs.extension.pages import COMMAND, PART, ROOT, filled, outdated
from docs.extension.prose import markdown
from dsgd.training.settings.registry import KINDS, OURS

PAGES = {page.relative_to(ROOT).as_posix(): page.read_text("utf-8") for page in (ROOT / "docs").rglob("*.md")}


@pytest.mark.slow
def test_the_reference_is_current(monkeypatch):
    for kind in KINDS.values():  # the scripts of the pages register parts
        for name in [name for name, part in kind.table.items() if part.__module__.partition(".")[0] not in OURS]:
            monkeypatch.delitem(kind.table, name)
    stale = [path.name for path in outdated(solve=False)]
    assert not stale, f"run `{COMMAND}` (make reference), and commit what it writes"


@pytest.mark.thorough
def test_the_solved_gaps_are_current():
    pytest.importorskip("cvxpy")
    (part,) = (found[0] for found in PART.finditer(PAGES["docs/reference/topologies.md"]) if found[2] == "solved")
    there, now = ([*map(float, re.findall(r"\d\.\d+", text))] for text in (part, gallery.solved()))
    assert there == pytest.approx(now, abs=0.0015), f"run `{COMMAND}`"


def test_the_wildcard_of_local_parameters_is_an_asterisk():
    (row,) = (line for line in configuration.keys().splitlines() if line.startswith("| `local_parameters` |"))
    assert "`*` stands for any text" in row


def test_only_the_marked_part_is_written():
    page = "before\n<!-- made: objects dsgd.load -->\nstale\n<!-- end of made -->\nafter\n"
    new = filled(page)
    assert re.fullmatch(r"before\n<!-- made: .*\ndef load\(\s*folder: .* made -->\nafter\n", new, re.DOTALL)
    assert ("stale" in new, filled(new)) == (False, new)


def test_no_page_needs_the_site_to_be_read():
    for name, text in PAGES.items():
        directives = set(re.findall(r"^```\{([\w-]+)\}", text, re.MULTILINE))
        assert directives <= ({"toctree"} if name == "docs/index.md" else set()), name
        assert text.count("<!-- made:") == len(PART.findall(text)), name


@pytest.mark.parametrize("package", [dsgd, dsgd.parallel])
def test_every_public_name_has_a_section(package):
    text = "".join(PAGES.values())
    assert [name for name in package.__all__ if f"### `{package.__name__}.{name}`" not in text] == []


@pytest.mark.parametrize(
    ("plain", "marked"),
    [
        ('lr^2 rho, in {"rho": 1} and `rho*`', 'lr² ρ, in {"rho": 1} and `rho*`'),
        ("a*b in local_steps of w_{i} <T> ~ $", r"a\*b in local_steps of w\_{i} \<T> \~ \$"),
        ("n * degree; * stands for any text", "n · degree; `*` stands for any text"),
        ("Do.\n\nArgs:\n    rho: The long\n        radius.", "Do.\n\n**Parameters:**\n\n- `rho`: The long radius."),
    ],
)
def test_a_docstring_shows_as_it_is_meant(plain, marked):
    assert markdown(plain) == marked
