"""What the tests of backends share: a fleet that stays."""

import pytest

from tests.helpers.fleets import Forked, Kept


@pytest.fixture(scope="session")
def fleet():
    kept = Kept(Forked().places(4, 4))
    yield kept
    kept.end()
