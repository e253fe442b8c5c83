"""Chromium prints a page from a profile of its own, and is told to ask no other host."""

from pathlib import Path

import pytest

from dsgd.cli.results.browser import print_pdf
from dsgd.config_parsing import ConfigError

NOTES_ITS_ARGUMENTS = """#!/bin/sh
printf '%s\\n' "$@" > "$0.asked"
for word in "$@"; do
    case "$word" in --print-to-pdf=*) printf '%%PDF' > "${word#--print-to-pdf=}" ;; esac
done
"""
ASKS_NOBODY = {
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-sync",
    "--no-first-run",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND",
}


def browser(folder, script):
    path = folder / "bin" / "chromium"
    path.parent.mkdir()
    path.write_text(script)
    path.chmod(0o755)
    return path


def test_chromium_is_told_to_ask_no_other_host(tmp_path, monkeypatch):
    path = browser(tmp_path, NOTES_ITS_ARGUMENTS)
    monkeypatch.setenv("PATH", str(path.parent))
    page = tmp_path / "a page.html"
    page.write_text("<p>")
    print_pdf(page, tmp_path / "page.pdf")
    assert (tmp_path / "page.pdf").read_text() == "%PDF"
    *options, printed = path.with_name("chromium.asked").read_text().splitlines()
    assert set(options) >= ASKS_NOBODY
    assert printed == page.as_uri()
    (profile,) = (word.partition("=")[2] for word in options if word.startswith("--user-data-dir="))
    assert not Path(profile).exists()


def test_a_browser_that_prints_nothing_leaves_no_file(tmp_path, monkeypatch):
    path = browser(tmp_path, "#!/bin/sh\necho no display >&2\n")
    monkeypatch.setenv("PATH", str(path.parent))
    with pytest.raises(ConfigError, match=r"^--pdf: Chromium printed nothing \(no display\)"):
        print_pdf(tmp_path / "page.html", tmp_path / "page.pdf")
    assert not (tmp_path / "page.pdf").exists()
