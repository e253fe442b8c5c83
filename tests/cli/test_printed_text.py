"""Commands that dsgd prints can be pasted, and its tables show settings as they were typed."""

import json
import shlex
from pathlib import Path

import pytest

import dsgd
from dsgd.config_parsing.plugins import check_plugins


def unfinished(kind, command):
    Path("theirs").mkdir()
    Path(f"theirs/{kind}.json").write_text(json.dumps({"command": command, "finished": False, "study": "a"}))


@pytest.mark.parametrize(("kind", "verb"), [("sweep", "run"), ("equivalence", "equivalence")])
@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("echo not a dsgd command", None),
        ("dsgd bench", None),
        ("dsgd {} 'open", None),
        ("dsgd {} 'a\necho b\n'", None),
        (["dsgd"], None),
        ("dsgd {} seed=0,1; echo $(b)", "dsgd {} 'seed=0,1;' echo '$(b)'"),
        ("dsgd {} 'model.widths=[8],[9]' --out 'a b'", "dsgd {} 'model.widths=[8],[9]' --out theirs"),
    ],
)
def test_a_stored_command_is_shown_only_as_the_words_of_its_kind(dsgd_command, kind, verb, stored, shown):
    unfinished(kind, stored.format(verb) if isinstance(stored, str) else stored)
    status, out, _ = dsgd_command("show", "theirs")
    assert (status, out.partition("to continue:")[2].strip()) == (0, (shown or "").format(verb))


def test_the_command_in_the_summary_of_a_study_is_checked_too(dsgd_command):
    unfinished("study", "echo a")
    Path("theirs/summary.json").write_text(json.dumps({"runs": 1, "claims": [], "command": "echo b"}))
    assert json.loads(dsgd_command("show", "theirs", "--json")[1])["next"] == []


@pytest.mark.parametrize(
    ("kind", "command"),
    [
        ("sweep", "dsgd run --plugin 'a b.py'"),
        ("sweep", "dsgd run '--plugin=a b.py'"),
        ("study", "dsgd study 'a b.py'"),
    ],
)
def test_a_command_that_runs_a_file_says_to_read_it_first(dsgd_command, kind, command):
    unfinished(kind, command)
    assert "\na b.py runs as a program with your rights: read it first" in dsgd_command("show", "theirs")[1]


def test_a_missing_plugin_is_one_word_and_to_be_read_first():
    with pytest.raises(ValueError, match="read it first") as refusal:
        check_plugins({"plugins": ["my parts (1).py"]})
    assert shlex.split(str(refusal.value).partition(" add ")[2]) == ["--plugin", "my parts (1).py"]


def test_a_folder_is_one_word_and_no_option(dsgd_command):
    unfinished("sweep", "")
    Path("theirs").rename("-a b")
    err = dsgd_command("report", "./-a b", "--out", "a.html")[2]
    assert shlex.split(err.partition("its runs: ")[2]) == ["dsgd", "compare", "./-a b", "--out", "FILE.html"]


@pytest.mark.slow
def test_a_table_has_one_column_for_a_list_and_shows_it_as_typed(dsgd_command):
    swept = ["model.widths=[8],[8,4]", "augment=[],[flip]"]
    assert dsgd_command("run", "task=digits", "model=mlp", "topology.n=2", "steps=1", *swept, "--out", "a")[0] == 0
    table = json.loads(dsgd_command("table", "a", "--json")[1])
    assert table["columns"][:3] == ["widths", "augment", "runs"]
    assert [row[:2] for row in table["rows"]] == [[w, a] for w in ("[8]", "[8, 4]") for a in ("[]", "[flip]")]
    assert "widths=[8], augment=[flip]" in dsgd_command("compare", "a")[1]
    found = dsgd.load_runs("a")
    axes = found.plot(x="augment").axes[0]
    assert [tick.get_text() for tick in axes.get_xticklabels()] == ["[]", "[flip]"]
    assert axes.get_legend_handles_labels()[1] == ["widths = [8]", "widths = [8, 4]"]
    assert len(found.select(flip="flip", widths=(8,))) == 1  # as programs for 0.2.0 select
