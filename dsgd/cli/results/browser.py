"""Print HTML pages to PDF with an installed Chromium."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from dsgd.platforms import on_windows
from dsgd.settings.problems import refuse

NAMES = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
SECONDS = 180
QUIET = (
    "--headless",
    "--disable-gpu",
    "--disable-extensions",
    "--disable-default-apps",
    "--no-first-run",
    "--no-default-browser-check",
)
# Chromium looks for updates and downloads lists by itself; a page needs no other host.
OFFLINE = (
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-domain-reliability",
    "--disable-sync",
    "--no-pings",
    "--no-proxy-server",  # a proxy would resolve host names itself
    "--host-resolver-rules=MAP * ~NOTFOUND",
)


def chromium() -> str:
    """Return the path of Chromium. Raise ConfigError if it is not installed."""
    found = next(filter(None, map(shutil.which, NAMES)), None)
    if found is None:
        refuse(
            "--pdf",
            f"needs Chromium, and none of {', '.join(NAMES)} is on PATH; install one, or print the page yourself",
        )
    return found


def print_pdf(page: Path, path: Path) -> None:
    """Print a page to a PDF file, which is written whole or not at all. Raise ConfigError if Chromium fails."""
    from dsgd.storage.files import replacing

    with tempfile.TemporaryDirectory(prefix="dsgd-") as profile:
        try:
            with replacing(path) as temporary:
                told = _printed(page, temporary.resolve(), profile)
                if not temporary.is_file():
                    refuse("--pdf", f"Chromium printed nothing ({told}); the page itself is {page}")
        except subprocess.TimeoutExpired:
            refuse("--pdf", f"Chromium did not print within {SECONDS} s; the page itself is {page}")


def _printed(page: Path, path: Path, profile: str) -> str:
    """Run Chromium with a temporary profile and return the last line that it prints."""
    rootless = [] if on_windows() or os.geteuid() else ["--no-sandbox"]  # Chromium requires this as root
    options = [
        *QUIET,
        *OFFLINE,
        *rootless,
        f"--user-data-dir={profile}",
        "--no-pdf-header-footer",
        f"--print-to-pdf={path}",
    ]
    command = [chromium(), *options, page.resolve().as_uri()]
    done = subprocess.run(
        command, capture_output=True, encoding="utf-8", errors="replace", timeout=SECONDS, check=False
    )
    return (done.stderr.strip().splitlines() or ["no word"])[-1]
