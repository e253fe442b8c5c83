"""Masks, binary losses and a module's own loss give the numbers of a plain loop on a GPU too."""

from functools import partial

import pytest

import dsgd
from tests.data.test_supervised_tasks import compared
from tests.helpers.host import train_on_cpu
from tests.helpers.labelled_modules import REVERSED, Translator, filled
from tests.helpers.outputs import CASES, LABELS, Ends, Focal, run_of
from tests.helpers.supervised import beside_plain_loop
from tests.models.test_default_own_loss import Bigram, bigram_loss, padded_rows

pytestmark = pytest.mark.gpu


@pytest.mark.parametrize("name", ["void pixels", "a weight per channel"])
def test_weights_loss_and_accuracy_are_those_of_a_plain_loop(name):
    gap, accuracy, wanted = compared(name, steps=2, device="cuda")
    assert gap < 1e-4
    assert accuracy == pytest.approx(wanted, abs=0.01)


def test_the_modules_own_loss_is_found():
    _, gap = beside_plain_loop(filled(Translator()), REVERSED, lambda one, batch: one(**batch)["loss"], device="cuda")
    assert gap < 1e-4


@pytest.mark.parametrize("padding", [-1, -100])
def test_a_module_gets_the_padding_that_it_ignores(padding):
    _, gap = beside_plain_loop(Bigram(-1), padded_rows(padding), bigram_loss, device="cuda")
    assert gap < 1e-4


@pytest.mark.parametrize(("name", "loss"), [("one probability", "of_task"), ("logits", Focal)])
def test_the_chosen_loss_gives_the_numbers_of_the_cpu(name, loss):
    labels, outputs, last, _ = CASES[name]
    create = partial(run_of, partial(Ends, outputs, last), LABELS[labels], loss=loss, steps=2)
    on_gpu, on_cpu = dsgd.train(create(), device="cuda").nodes.loss, train_on_cpu(create()).nodes.loss
    assert on_gpu == pytest.approx(on_cpu, rel=1e-4)
