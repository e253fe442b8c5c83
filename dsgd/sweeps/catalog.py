"""Find the requests that concern a job's runs, without opening those of all other jobs.

    FOLDER/run_index/.catalog.jsonl

Each request appends a line with digests of its runs' settings. A line only allows a job to skip that request, so a
missing or damaged line costs time and changes no result.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from dsgd._version import __version__
from dsgd.provenance.fingerprint import digest_of
from dsgd.storage.files import append_line, rows_of
from dsgd.storage.first_defaults import FIRST_DEFAULTS
from dsgd.storage.run_index import INDEX, Request
from dsgd.sweeps.results.run_store import EXTENT, read_requests, settings_text

CATALOG = ".catalog.jsonl"
SHORT = 12  # characters of a digest
SPELLING = f"{__version__} with {len(FIRST_DEFAULTS)} defaults"  # a new setting changes the digests of settings


class Line(NamedTuple):
    """A request's folder and order, the digests of its runs' settings, and their names, both separated by slashes."""

    request: str = ""
    order: int = 0
    settings: str = ""
    names: str = ""
    dsgd: str = ""  # its `SPELLING`


def add_to_catalog(folder: Path, request: Request) -> None:
    """Let later jobs with other settings skip a request that has been written."""
    entries = [entry for entry in request.entries if entry.name]
    line = Line(
        request.place_in(folder).name,
        request.order,
        "/".join(_settings_digest(entry.config) for entry in entries),
        "/".join(entry.name for entry in entries),
        SPELLING,
    )
    with suppress(OSError):
        append_line(folder / INDEX / CATALOG, json.dumps(line))


def related_requests(folder: Path, configs: Iterable[Mapping[str, Any]]) -> tuple[list[Request], int]:
    """Return all requests whose runs these configurations may reuse, extend or replace, and the folder's last order."""
    lines = [*_lines(folder)]
    wanted = {*map(_settings_digest, configs)} if lines else set()
    unrelated = {one.request: one.names.split("/") for one in lines if wanted.isdisjoint(one.settings.split("/"))}
    requests, _ = read_requests(folder, unrelated)
    orders = [*(line.order for line in lines), *(request.order for request in requests)]
    return requests, max(orders, default=0)


def _lines(folder: Path) -> Iterator[Line]:
    try:
        texts = rows_of(folder / INDEX / CATALOG)
    except OSError, ValueError:
        return
    types = [*map(type, Line())]
    for text in texts:
        try:
            line = Line(*json.loads(text))
        except ValueError, TypeError, RecursionError:
            continue
        if [*map(type, line)] == types and line.dsgd == SPELLING:
            yield line


def _settings_digest(config: Mapping[str, Any]) -> str:
    return digest_of(settings_text(config, (*EXTENT, "twins")))[:SHORT]
