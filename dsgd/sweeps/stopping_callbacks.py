"""Identify the callbacks that can stop a sweep's runs. They decide a result, but are no part of its `Run`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from dsgd.introspection.calls import once_per_call
from dsgd.introspection.digests import read
from dsgd.provenance.fingerprint import digest_of
from dsgd.recording.recorded import STOP_DIGEST
from dsgd.recording.stored.evidence import Evidence
from dsgd.storage.run_state import RESULTS, state_of
from dsgd.training.observers import Observer, stop_hooks


def stop_digest(observers: Iterable[Observer]) -> str:
    """Return the digest of the callbacks that have `stop_training`; empty if there are none."""
    digests = [_hook_digest(observer) for observer in observers if stop_hooks([observer])]
    return digest_of(digests) if digests else ""


@once_per_call  # many runs may share a callback
def _hook_digest(observer: Observer) -> str:
    return read(stop_hooks([observer]), logs=False).sha256


def has_other_callbacks(digests: Mapping[str, str], label: str, folder: Path) -> bool:
    """Return True if the run with a label has stopping callbacks, and a folder's run has ended without the same."""
    if not digests.get(label):
        return False
    summary = Evidence(folder).summary
    return state_of(summary) in RESULTS and summary.get(STOP_DIGEST) != digests[label]
