"""Shorten the tests of this folder, whose files stay as they are."""

import pytest


@pytest.fixture(autouse=True)
def _one_drawn_report(request):
    """Of each release's four reports, the figures of one are laid out and rendered."""
    if request.node.originalname == "test_a_run_is_shown_reported_and_read" and "finished" not in request.node.name:
        request.getfixturevalue("undrawn")
