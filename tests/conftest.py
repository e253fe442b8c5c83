"""The options of the tests. Their common fixtures are in `tests/helpers/fixtures.py`."""

import gc
import os
import signal
from contextlib import suppress
from pathlib import Path

from hypothesis import HealthCheck, settings

from tests.helpers import costs, machine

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
    parser.addoption("--costs", type=Path, metavar="FILE", help="append the CPU and elapsed seconds of each case")


def pytest_configure(config):
    if file := config.getoption("--costs"):
        config.pluginmanager.register(costs.Recorder(file))
    # With -n this process only hands out tests, and the workers would wait for its import of torch.
    if config.getoption("numprocesses", None) and not config.getoption("collectonly"):
        return
    gc.disable()  # until the tests are collected: nearly all that is made meanwhile stays
    config.pluginmanager.import_plugin("tests.helpers.fixtures")
    if config.getoption("--simulated-gpu"):
        from benchmarks.simulated_gpu import install

        install()


def pytest_collection_finish():
    """Spare the garbage collector the modules and tests, which live until the end: a pass over them takes 0.5 s."""
    gc.freeze()
    gc.enable()


def pytest_runtest_logfinish():
    """Freeze what a test has imported or cached, because each capture of a CUDA graph collects garbage."""
    gc.collect()
    gc.freeze()
