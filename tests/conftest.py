"""The options and tiers of the tests. Their common fixtures are in `tests/helpers/fixtures.py`."""

import gc
import os
import signal
from collections import defaultdict
from contextlib import suppress

import pytest
from hypothesis import HealthCheck, settings

from tests.helpers import machine, slow_list
from tests.helpers.tiers import covering

machine.hide()

# Ray lowers its workers' priority. Beside other tests they would starve, and take minutes to import torch.
os.environ["RAY_worker_niceness"] = "0"  # noqa: SIM112  # Ray's spelling

# With more workers than cores, gloo's thread interrupts the holder of a lock, and then spins until that runs again.
# Under this policy of Linux, which child processes inherit, a thread that wakes interrupts no other.
with suppress(AttributeError, OSError):
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # as a shell sets it behind `&`, and commands would inherit it
    signal.signal(signal.SIGINT, signal.default_int_handler)

# For other examples: pytest -m hypothesis --hypothesis-profile=default
settings.register_profile("seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("seeded")

# With its default of 700 new objects, the garbage collector takes a tenth of the tests' time.
gc.set_threshold(50_000)


def pytest_addoption(parser):
    parser.addoption("--simulated-gpu", action="store_true", help="run the tests marked gpu without a card")
    parser.addoption("--list-slow", action="store_true", help="add the tests that take too long to tests/slow.txt")


def pytest_configure(config):
    if config.getoption("--list-slow") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(slow_list.Recorder())
    # With -n this process only hands out tests, and the workers would wait for its import of torch.
    if config.getoption("numprocesses", None) and not config.getoption("collectonly"):
        return
    gc.disable()  # until the tests are collected: nearly all that is made meanwhile stays
    config.pluginmanager.import_plugin("tests.helpers.fixtures")
    if config.getoption("--simulated-gpu"):
        from benchmarks.simulated_gpu import install

        install()


@pytest.hookimpl(tryfirst=True)  # before tests are chosen by their marks
def pytest_collection_modifyitems(items):
    """Mark the tests of tests/slow.txt as slow, and the cases that `covering` or `thorough_cases` defer as thorough."""
    listed, covered = slow_list.read(), defaultdict(list)
    for item in items:
        if slow_list.is_slow(item.nodeid, listed):
            item.add_marker("slow")
        if (long := item.get_closest_marker("thorough_cases")) and item.callspec.id.startswith(long.args):
            item.add_marker("thorough")
        if item.get_closest_marker("covering") and not item.get_closest_marker("thorough"):
            covered[slow_list.function_of(item.nodeid)].append(item)
    for cases in covered.values():
        defer_all_but_a_covering(cases)


def defer_all_but_a_covering(cases):
    """Leave each value of the named parameters to CI, so that a new part of a registry meets the test."""
    marker = cases[0].get_closest_marker("covering")
    kept = covering([{(name, repr(case.callspec.params[name])) for name in marker.args} for case in cases])
    if "every" in marker.kwargs:
        kept.update(range(0, len(cases), marker.kwargs["every"]))
    for place, case in enumerate(cases):
        if place not in kept:
            case.add_marker("thorough")


def pytest_collection_finish():
    """Spare the garbage collector the modules and tests, which live until the end: a pass over them takes 0.5 s."""
    gc.freeze()
    gc.enable()


def pytest_runtest_logfinish():
    """Freeze what a test has imported or cached, because each capture of a CUDA graph collects garbage."""
    gc.collect()
    gc.freeze()
