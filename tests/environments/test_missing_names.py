"""Private and deprecated names of libraries may be missing in other versions."""

import multiprocessing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch

import dsgd
from dsgd.ensemble.modules.counters import are_counters
from dsgd.errors import KnobError
from dsgd.introspection.digests import digest
from dsgd.parallel import use_gossip
from tests.helpers.process_state import Cnn, Noisy, train
from tests.helpers.waiting import DEADLINE


@pytest.mark.slow
def test_ordinary_modules_need_no_torchscript(monkeypatch):
    model = Cnn()
    model.calls = 0
    wanted = digest(model), train(model=model).history, are_counters(model, ["calls"], None)
    for name in ("ScriptModule", "ScriptFunction"):
        monkeypatch.delattr(torch.jit, name, raising=False)
    assert (digest(model), train(model=model).history, are_counters(model, ["calls"], None)) == wanted


@pytest.mark.slow
def test_a_loaders_workers_end_without_its_private_names(monkeypatch):
    usual, before, started = torch.utils.data.DataLoader, {*multiprocessing.active_children()}, set()
    loaders = []  # so that no collection ends the workers

    class Public:
        def __init__(self, *args, **kwargs):
            self.loader = usual(*args, **kwargs)
            loaders.append(self.loader)

        def __iter__(self):
            batches = iter(self.loader)
            started.update({*multiprocessing.active_children()} - before)
            return (batch for batch in batches)

    task = dsgd.data.from_torch(Noisy(), Noisy(), lazy=True, workers=1)
    monkeypatch.setattr(torch.utils.data, "DataLoader", Public)
    train(task=task)
    assert started
    for process in started:
        process.join(DEADLINE)
        assert process.exitcode == 0


@pytest.mark.parametrize("name", ["_load_scaler", "_get_output_dir"])
def test_a_trainer_of_another_version_is_refused_and_left_unchanged(name):
    accelerator = Mock(distributed_type=SimpleNamespace(value="NO"), parallelism_config=None)
    trainer = Mock(is_fsdp_enabled=False, is_deepspeed_enabled=False, args=Mock(fsdp=[]))
    vars(trainer).update(accelerator=accelerator, callback_handler=Mock())
    delattr(trainer, name)
    before = trainer.train, accelerator.prepare_model
    with pytest.raises(KnobError, match=f"trainer: got one without {name}; expected .*transformers 4"):
        use_gossip(trainer)
    assert (trainer.train, accelerator.prepare_model) == before
