"""A finished run is found again by its key as long as its numbers would be the same."""

from pathlib import Path

import pytest

import dsgd
from dsgd.provenance import fingerprint
from dsgd.provenance.fingerprint import key


def test_the_numerics_version_changes_the_key_and_an_edit_of_dsgd_does_not(monkeypatch):
    before = key(dsgd.Run())
    monkeypatch.setattr(fingerprint, "source_digest", lambda: "edited")
    assert key(dsgd.Run()) == before
    monkeypatch.setattr(fingerprint, "NUMERICS", "numerics 0")
    assert key(dsgd.Run()) != before


def test_equal_numbers_give_one_key():
    assert key(dsgd.Run(gradient_noise=0)) == key(dsgd.Run()) != key(dsgd.Run(gradient_noise=0.1))


@pytest.mark.parametrize("file", ["dsgd/errors.py", "dsgd/gossip/mixing.py", "topologies/formats/files.py"])
def test_an_edit_of_any_package_changes_the_digest_of_the_sources(monkeypatch, file):
    edited, read = Path(dsgd.__file__).parents[1] / file, Path.read_bytes
    before = fingerprint.source_digest()
    monkeypatch.setattr(Path, "read_bytes", lambda path: read(path) + b"#" * (path == edited))
    assert fingerprint.source_digest.__wrapped__() != before
