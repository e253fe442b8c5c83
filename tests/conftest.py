"""The options and tiers of the tests. Their common fixtures are in `tests/helpers/fixtures.py`."""

import gc
import re
import signal
from collections import Counter

import pytest
from hypothesis import HealthCheck, settings

from tests.helpers import machine

machine.hide()

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # as a shell sets it behind `&`, and commands would inherit it
    signal.signal(signal.SIGINT, signal.default_int_handler)

# For other examples: pytest -m hypothesis --hypothesis-profile=default
settings.register_profile("seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("seeded")

# With its default of 700 new objects, the garbage collector takes a tenth of the tests' time.
gc.set_threshold(50_000)

# The slow tests of tests/released, whose files stay as they are. The last three have a quick twin for 0.2.0.
LONG = re.compile(
    r"test_a_program_prints_what_it_printed\[.*-(readme|figures)_1\]"
    r"|test_a_program_prints_what_it_printed\[0\.3\.0-(compare_methods|equivalence_1|own_messages|python_8|studies_1)"
    r"|test_a_program_prints_what_it_printed\[.*-(own_parts|own_module|own_algorithms|python_6|attacks)\]"
    r"|test_a_run_is_shown_reported_and_read\[(?!0\.1\.0-finished)"
    r"|test_a_documented_name_is_called_as_before\[0\.1\.0"
    r"|test_a_run_s_configuration_trains_it_again\[0\.1\.0"
    r"|test_an_ensemble_is_probed_at_the_end_and_at_a_snapshot\[0\.1\.0"
)


def pytest_addoption(parser):
    parser.addoption("--simulated-gpu", action="store_true", help="run the tests marked gpu without a card")


def pytest_configure(config):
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
    """Leave most cases of the tests that are marked `sampled(k)` to the slow tests: all but every k-th.

    Of those marked `halved`, leave every second case that `make test` does not run to the thorough ones. With
    `halved(*names)`, every value of these parameters keeps a case in CI, so a new part of a registry meets the test.
    """
    seen, covered = Counter(), set()
    for item in items:
        if sampled := item.get_closest_marker("sampled"):
            function = item.nodeid.partition("[")[0]
            if seen[function] % sampled.args[0]:
                item.add_marker("slow")
            seen[function] += 1
        if LONG.match(item.name):
            item.add_marker("slow")
        if halved := item.get_closest_marker("halved"):
            function = "slow", item.nodeid.partition("[")[0]
            values = {(function, name, item.callspec.params[name]) for name in halved.args}
            if any(map(item.get_closest_marker, ("slow", "cluster", "gpu"))):
                if seen[function] % 2 and values <= covered:
                    item.add_marker("thorough")
                seen[function] += 1
            if not item.get_closest_marker("thorough"):
                covered |= values


def pytest_collection_finish():
    """Spare the garbage collector the modules and tests, which live until the end: a pass over them takes 0.5 s."""
    gc.freeze()
    gc.enable()
