"""The newcomer's session fails where the tutorial promises what is not so, and takes what differs by the machine."""

import os
import sys

import pytest

from tests.helpers.documented import NEWCOMER

TEXT = NEWCOMER.PAGE.read_text(encoding="utf-8")
RUN = (
    "seconds                   0.8\nconsensus_distance        0.0933\nbytes_sent  123392000\nruns/sweep-digits-ccf49a76"
)


@pytest.mark.parametrize(
    "printed",
    [
        RUN,
        RUN.replace("0.8", "61.25"),
        RUN.replace("0.0933", "0.0939"),
        RUN.replace("        ", "  "),
        RUN.replace("ccf49a76", "0123abcd"),
    ],
)
def test_what_differs_by_the_machine_is_taken(printed):
    assert NEWCOMER.differences(RUN, printed) == []


@pytest.mark.parametrize(
    "printed",
    [
        RUN.replace("0.0933", "0.0990"),
        RUN.replace("0.0933", "-0.0933"),
        RUN.replace("0.0933", "nan"),
        RUN.replace("123392000", "246784000"),
        RUN.replace("consensus", "consent"),
        RUN.splitlines()[0],
        "",
    ],
)
def test_what_is_otherwise_is_told(printed):
    assert NEWCOMER.differences(RUN, printed)


def page(folder, text, monkeypatch):
    path = folder / "page.md"
    path.write_text(text)
    monkeypatch.setattr(NEWCOMER, "PAGE", path)
    monkeypatch.setattr(NEWCOMER, "BEGIN", "mkdir dsgd && cd dsgd")
    monkeypatch.setattr("sys.argv", ["newcomer"])


GOOD = "```sh\ntrue && true\n```\n```text\n```\n```yaml\n# a.yaml\nn: 1\n```\n```sh\ncat a.yaml\n```\n"


@pytest.mark.parametrize(
    ("rest", "said"),
    [
        ("```text\n# a.yaml\nn: 1\n```\n`a.yaml`", None),
        ("```text\n# a.yaml\nn: 2\n```\n", "2"),
        ("```text\n# a.yaml\nn: 1\n```\n`b.svg`", "no file b.svg"),
        ("```sh\necho one \\\n  two\n```\n```text\none two\n```\n", None),
        ("```sh\n" + "true\n" * 13 + "```\n", "16 commands; 15 at most"),
    ],
)
def test_a_page_is_held_to_what_it_promises(rest, said, tmp_path, monkeypatch, capsys):
    page(tmp_path, GOOD + rest, monkeypatch)
    assert NEWCOMER.main() == int(said is not None)
    assert (said or "") in capsys.readouterr().out


def test_a_command_that_fails_ends_the_session(tmp_path, monkeypatch):
    page(tmp_path, "```sh\nfalse && true\ntouch after\n```\n", monkeypatch)
    with pytest.raises(SystemExit, match="failed with status 1: false && true"):
        NEWCOMER.main()


@pytest.mark.parametrize(
    "program",
    ["import warnings; warnings.warn('a doubt')", "import sys; print('warning: a doubt', file=sys.stderr)"],
    ids=["Python's", "printed"],
)
def test_a_warning_of_dsgd_ends_the_session(program, tmp_path, monkeypatch):
    (tmp_path / "dsgd").write_text(f'#!/bin/sh\nexec "{sys.executable}" -S -c "{program}"\n')
    (tmp_path / "dsgd").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    page(tmp_path, "```sh\ndsgd run\n```\n", monkeypatch)
    with pytest.raises(SystemExit, match="failed with status 1: dsgd run"):
        NEWCOMER.main()


def test_what_is_printed_is_put_into_the_page(tmp_path, monkeypatch):
    page(tmp_path, "```sh\necho '1  two'\n```\n\n```text\nold\n```\nend\n", monkeypatch)
    monkeypatch.setattr("sys.argv", ["newcomer", "--write"])
    assert NEWCOMER.main() == 0
    assert (tmp_path / "page.md").read_text().endswith("```text\n1  two\n```\nend\n")
