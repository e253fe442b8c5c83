"""A finished run is found again by its key as long as its numbers would be the same."""

from dataclasses import make_dataclass
from pathlib import Path

import pytest

import dsgd
from dsgd.training.provenance import fingerprint
from dsgd.training.provenance.fingerprint import key


def test_a_field_that_a_later_release_adds_keeps_the_key():
    rho, alpha = ("rho", float, 0.1), ("alpha", float, 0.5)
    now, later = (make_dataclass("Part", given, frozen=True) for given in ([rho], [rho, alpha]))
    assert fingerprint._spelled(now(0.3)) == fingerprint._spelled(later(0.3)) != fingerprint._spelled(later(0.3, 0.7))


@pytest.mark.parametrize("change", [{"NUMERICS": 0}, {"source_digest": lambda: "edited"}])
def test_the_numerics_version_changes_the_key_and_an_edit_does_not(monkeypatch, change):
    run = dsgd.Run()
    before = key(run)
    for name, value in change.items():
        monkeypatch.setattr(fingerprint, name, value)
    assert (key(run) == before) == ("NUMERICS" not in change)


@pytest.mark.parametrize("file", ["dsgd/errors.py", "dsgd/gossip/mixing.py", "topologies/formats/files.py"])
def test_an_edit_of_any_package_changes_the_digest_of_the_sources(monkeypatch, file):
    edited, read = Path(dsgd.__file__).parents[1] / file, Path.read_bytes
    before = fingerprint.source_digest()
    monkeypatch.setattr(Path, "read_bytes", lambda path: read(path) + b"#" * (path == edited))
    assert fingerprint.source_digest.__wrapped__() != before
