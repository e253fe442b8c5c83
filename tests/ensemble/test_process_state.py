"""Threads that filter warnings do not disturb each other."""

import warnings
from threading import Event, Thread

import pytest

from dsgd.ensemble.process_state import filtered_warnings


def test_a_thread_that_leaves_its_block_keeps_the_filter_of_another_and_none_stays_behind():
    """Such a filter decides which kernels a module gets."""
    before, first_inside, second_inside = list(warnings.filters), Event(), Event()

    def first():
        with filtered_warnings("ignore"):
            first_inside.set()
            second_inside.wait(0.2)

    thread = Thread(target=first)
    thread.start()
    first_inside.wait()
    with filtered_warnings("error", "slow"):
        second_inside.set()
        thread.join()
        with pytest.raises(UserWarning):
            warnings.warn("slow", stacklevel=1)
    assert warnings.filters == before
