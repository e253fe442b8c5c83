"""Masks, binary losses and a module's own loss give the numbers of a plain loop on a GPU too."""

import pytest

from tests.data.test_supervised_tasks import compared
from tests.helpers.labelled_modules import REVERSED, Translator, filled
from tests.helpers.supervised import beside_plain_loop

pytestmark = pytest.mark.gpu


@pytest.mark.parametrize("name", ["void pixels", "a weight per channel", "one logit", "multi-label"])
def test_weights_loss_and_accuracy_are_those_of_a_plain_loop(name):
    gap, accuracy, wanted = compared(name, device="cuda")
    assert gap < 1e-4
    assert accuracy == pytest.approx(wanted, abs=0.01)


def test_the_modules_own_loss_is_found():
    with pytest.warns(UserWarning, match="trains on the model's loss"):
        _, gap = beside_plain_loop(
            filled(Translator()), REVERSED, lambda one, batch: one(**batch)["loss"], device="cuda"
        )
    assert gap < 1e-4
