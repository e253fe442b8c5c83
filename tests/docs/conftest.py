"""Fixtures of the tests of the manual."""

import pytest


@pytest.fixture(params=["short", pytest.param("as written", marks=pytest.mark.thorough)])
def size(request, monkeypatch):
    """How an example is run. A short equivalence also takes few Lanczos steps, which have no option."""
    if request.param == "short":
        monkeypatch.setattr("dsgd.sam_equivalence.plan.MOST_LANCZOS_STEPS", 3)
    return request.param
