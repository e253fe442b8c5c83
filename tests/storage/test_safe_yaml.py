"""Of YAML 1.2 a small, safe part: what is written is read back, and the rest is refused in a sentence."""

from contextlib import suppress

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from dsgd.config_parsing import ConfigError, load_config
from dsgd.storage.safe_yaml import MAX_BYTES, MAX_DEPTH, read_text, to_text


def test_yaml_is_that_of_1_2():
    text = "a: 1e-3\nb: no\nc: on\nd: true\ne: ~\nf: 2001-01-01\ng: 1_000\nh: '1'\n<<: {x: 1}\ni: .5\nj: 0x10"
    found = read_text(text, "f.yaml")
    assert found == {
        "a": 1e-3,
        "b": "no",
        "c": "on",
        "d": True,
        "e": None,
        "f": "2001-01-01",
        "g": "1_000",
        "h": "1",
    } | {"<<": {"x": 1}, "i": 0.5, "j": "0x10"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: 012", "got 012"),
        ("a: {b: [1, .inf]}", r"got \.inf"),
        ("a: 1e999", "got 1e999"),
        ("a: " + "9" * 5000, "got 9999999999999999999999999999999999999999"),
        ("a: 1\na: 2", "got it twice"),
        ("b: {a: 1, a: 2}", "got it twice"),
        ("a: &x [1]\nb: [*x, *x]", r"got an anchor or alias \(& or \*\), which are not"),
        ("a: !!python/object/apply:os.system [ls]", "got the tag"),
        ("? [a]\n: 1", "got a key that is a list or a mapping"),
        ("a: 1\n---\nb: 2", "got more than one YAML document"),
        ("a: b: c", "^f.yaml: not valid YAML .line 1, column 5"),
        ("a: \x07", "^f.yaml: not valid YAML"),
        ("a: K\udcf6ln.edgelist", r"got 'a: K\\udcf6ln\.edgelist'"),
        ("[" * (MAX_DEPTH + 2), "got more than 32 levels"),
        ("[" * 100_000, "got more than 32 levels|exceeded maximum nesting depth"),
        ("- " * 100_000, "got more than 32 levels"),
        ("[" + "1," * 200_000 + "]", "got more than 50000 values"),
    ],
    ids=lambda text: text[:20],
)
def test_hostile_yaml_is_refused_in_a_sentence(text, expected):
    with pytest.raises(ValueError, match=expected) as caught:
        read_text(text, "f.yaml")
    assert len(str(caught.value)) < 250


@pytest.mark.parametrize(
    "text",
    [
        "task: digits\nmodel:\n\tname: mlp\n",
        "task: digits\nmodel:\n  name: mlp\n\twidths: [4]\n",
        "task: digits\n#\n\tsteps: 5\n",
    ],
)
def test_a_tab_is_named_with_its_line(text):
    line = 1 + text[: text.index("\t")].count("\n")
    with pytest.raises(ValueError, match=f"^f.yaml: line {line} has a tab where YAML needs spaces; indent by spaces$"):
        read_text(text, "f.yaml")


@pytest.mark.parametrize(("space", "name"), [("\u00a0", "no-break space"), ("\u200b", "zero width space")])
@pytest.mark.parametrize(
    "text",
    [
        "task:_digits\nsteps: 5\n",
        "task: digits\nsteps:_5\n",
        "task: digits\nsteps:_5\nseed: 1\n",
        "task: digits\nmodel:\n__name: mlp\n",
        "lr: 0.1_\n",
        "lr: 0.1_# high\n",
        "widths:\n  -_5\n",
        "widths: [1,_2]\n",
    ],
)
def test_a_space_that_nobody_sees_is_named_with_its_line(text, space, name):
    line = 1 + text[: text.index("_")].count("\n")
    with pytest.raises(ValueError, match=f"^f.yaml: line {line} has a {name} where YAML needs an ordinary one; "):
        read_text(text.replace("_", space), "f.yaml")


def test_a_space_of_any_kind_within_a_name_or_quotes_is_one():
    found = read_text("a: my\u00a0graph.edgelist\nb: '\u00a0'\nc: 1 #\u00a0a comment", "f.yaml")
    assert found == {"a": "my\u00a0graph.edgelist", "b": "\u00a0", "c": 1}


# Those of UTF-8, as by default, for which hypothesis would first encode all characters for two seconds.
CHARACTERS = st.characters(exclude_categories=["Cs"])
VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(10**17), 10**17)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(CHARACTERS),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(CHARACTERS), inner, max_size=4),
    max_leaves=12,
)


@pytest.mark.slow
@settings(deadline=None, max_examples=40, suppress_health_check=[HealthCheck.too_slow])
@given(VALUES)
def test_what_is_written_is_read_back(value):
    assert read_text(to_text(value), "x") == value


@pytest.mark.parametrize("text", ["1e3", "012", "no", "null", "~", ".nan", "1_0", "+1", "<<", "1:30", "0o7", "- x", ""])
def test_strings_that_look_like_something_else_stay_strings(text):
    assert read_text(to_text({"run": text}), "x") == {"run": text}


@pytest.mark.slow
@given(st.text(CHARACTERS, max_size=200))
def test_any_text_is_read_or_refused(text):
    with suppress(ValueError):
        value = read_text(text, "x")
        assert read_text(to_text(value), "x") == value


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (b"", "got an empty file; expected a mapping"),
        (b"# nothing\n", "got an empty file"),
        (b"- task\n", "got a list at the top level"),
        (b"digits", "got 'digits' at the top level"),
        (b"\xff\xfe\x00", "got another encoding.*save it as UTF-8"),
        (b"#" * (MAX_BYTES + 1), "got more than 1048576 bytes"),
    ],
)
def test_a_file_that_is_no_configuration_is_refused(tmp_path, content, expected):
    path = tmp_path / "bad.yaml"
    path.write_bytes(content)
    with pytest.raises(ConfigError, match=f"bad.yaml: {expected}"):
        load_config(path)


def test_a_missing_file_and_a_folder_are_told_apart(tmp_path):
    with pytest.raises(ConfigError, match=r"none\.yaml: no such file"):
        load_config(tmp_path / "none.yaml")
    with pytest.raises(ConfigError, match="not a file"):
        load_config(tmp_path)
