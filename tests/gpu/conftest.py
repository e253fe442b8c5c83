"""These tests run on a card, or with --simulated-gpu on the simulated one, which alone can count."""

import pytest
import torch

from benchmarks.simulated_gpu import Gpu, install


@pytest.fixture(autouse=True)
def _card(request):
    if request.config.getoption("--simulated-gpu"):
        request.getfixturevalue("gpu")
    elif not torch.cuda.is_available():
        pytest.skip("torch sees no GPU here")


@pytest.fixture
def gpu(request):
    if not request.config.getoption("--simulated-gpu"):
        pytest.skip("needs --simulated-gpu")
    install()
    with Gpu() as simulated:
        yield simulated


@pytest.fixture
def short_lanczos(monkeypatch):
    """An equivalence takes two Lanczos steps: later ones repeat their operations."""
    monkeypatch.setattr("dsgd.sam_equivalence.plan.MOST_LANCZOS_STEPS", 2)


@pytest.fixture
def no_waiting():
    """A call from which on, for the rest of the test, whatever waits for the device is an error."""
    yield lambda: torch.cuda.set_sync_debug_mode("error")
    torch.cuda.set_sync_debug_mode("default")
