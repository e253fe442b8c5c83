"""Refuse to train on data that may not be what the user meant. Opening a stored run never comes here."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.errors import InputError
from dsgd.training.provenance.fingerprint import data_sources

if TYPE_CHECKING:
    from dsgd.training.run import Run


def refuse_doubts(run: Run) -> None:
    """Raise InputError if the reader of one of a run's data sets has doubts."""
    for source in data_sources(run):
        if doubts := source.load().description.doubts:
            raise InputError("; ".join(dict.fromkeys(doubts)))
