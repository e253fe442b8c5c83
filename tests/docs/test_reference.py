"""The committed reference is what the code says, and plain Markdown."""

import re
from collections import Counter
from dataclasses import dataclass

import pytest

import dsgd
import dsgd.parallel
from docs.extension import api, configuration, gallery, parameters
from docs.extension.knobs import SECTIONS
from docs.extension.pages import COMMAND, PART, ROOT, filled, outdated
from docs.extension.prose import markdown
from dsgd.algorithms import AlgorithmTraits
from dsgd.cli.info.list import TABLES, entries
from dsgd.settings.registry import KINDS, OURS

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


def listed_parameters():
    """Return the rows of the reference's tables of parameters, as (page, kind, component, parameter, meaning)."""
    kinds = {"descriptions": "graphs", "schedules": "schedules"}
    rows = []
    for page, text in PAGES.items():
        for part in PART.finditer(text):
            maker, *arguments = part[2].split()
            kind = arguments[0] if maker in ("parts", "docstrings", "component") else kinds.get(maker)
            component = arguments[1] if maker == "component" else None
            in_table = False
            for line in part[0].splitlines():
                if line.startswith("### "):
                    component = line.removeprefix("### ")
                in_table = line.startswith("| parameter |") or (in_table and line.startswith("|"))
                if in_table and line.startswith("| `"):
                    names, *_, meaning = re.split(r"(?<!\\)\|", line)[1:-1]
                    rows += [(page, kind, component, name, meaning.strip()) for name in re.findall(r"\w+", names)]
    return rows


PRESETS = {  # they have the parameters of another component, and list only the defaults that they change
    ("compressors", "quantized_top_k"): "top_k",
    **{("networks", name): "custom" for name in ("datacenter", "lan", "wan", "mobile")},
}


# A configuration gives weight rules no parameters.
@pytest.mark.parametrize("kind", [kind for kind in (*KINDS, "backend") if kind != "weights"])
def test_each_parameter_is_listed_once_with_a_meaning(kind):
    table = f"{kind}s" if f"{kind}s" in TABLES else KINDS[kind].plural
    rows = [row for row in listed_parameters() if row[1] == table]
    listed = Counter((component, name) for _, _, component, name, _ in rows)
    assert {row[0] for row in rows} == {f"docs/reference/{SECTIONS[kind].partition('#')[0]}"}
    assert [row for row in rows if not row[-1]] == []

    for entry in entries(table):
        if TABLES[table][entry.name].__module__.partition(".")[0] in OURS:
            component = PRESETS.get((table, entry.name), entry.name)
            counts = {name: listed[component, name] for name in (*entry.required, *entry.knobs)}
            assert counts == dict.fromkeys(counts, 1), entry.name


def test_parameters_are_listed_only_in_the_sections_of_their_components():
    assert {kind for _, kind, *_ in listed_parameters()} <= TABLES.keys()
    for page, text in PAGES.items():
        if page.startswith("docs/reference/"):
            assert not re.search(r"^\|(.*\|)? parameter \|", PART.sub("", text), re.MULTILINE), page


def test_a_preset_lists_the_defaults_that_it_changes():
    rows = parameters.parameter_table("compressors", "quantized_top_k").splitlines()[2:]
    assert "| `values` | `{name: quantized, block: 128}` |" in rows
    assert "`spread`" in parameters.parameter_table("networks", "mobile")
    assert "`spread`" not in parameters.parameter_table("networks", "lan")


def test_a_parameter_without_a_meaning_stops_the_generator(monkeypatch):
    @dataclass(frozen=True)
    class Vague:
        """A method.

        - `rho`: the radius
        """

        rho: float = 0.1
        beta: float = 0.9

    monkeypatch.setitem(TABLES["gradients"], "vague", Vague)
    with pytest.raises(LookupError, match=r"gradients vague: .*'beta'"):
        parameters.section("gradients", "vague")


def test_internal_traits_stand_only_in_the_internals():
    internal = api.read_entry("dsgd.algorithms.AlgorithmTraits").internal
    public = api.objects("dsgd.algorithms.AlgorithmTraits")
    assert {"spends_update", "updates_once"} <= internal.keys()
    assert not {"row_wise", "lr_by_row"} & internal.keys()
    for name in vars(AlgorithmTraits()):
        in_internals = f"| `{name}` |" in PAGES["docs/development/internals.md"]
        assert (bool(re.search(rf"\b{name}\b", public)), in_internals) == (name not in internal, name in internal), name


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
