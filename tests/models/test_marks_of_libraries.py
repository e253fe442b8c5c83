"""The marks that libraries leave on a module's tensors are no state of the module."""

import warnings

import pytest
from torch import nn

import dsgd


@pytest.mark.slow
@pytest.mark.parametrize(("mark", "warns"), [("_is_hf_initialized", False), ("count", True)])
def test_the_mark_of_from_pretrained_on_running_statistics_draws_no_warning(mark, warns, small):
    model = nn.Sequential(nn.Flatten(), nn.BatchNorm1d(64), nn.Linear(64, 10))
    for tensor in model.buffers():
        setattr(tensor, mark, True)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        dsgd.train(small(model=model, n=2, steps=2, fusion="never"))  # a fused pass keeps the marked tensors
    assert any(mark in str(one.message) for one in caught) == warns
