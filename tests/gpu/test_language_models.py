"""On a GPU, a run on a text file has the numbers of the CPU."""

import pytest

import dsgd
from tests.helpers.host import train_on_cpu
from tests.helpers.language_models import LastPosition, LossOnly, text_task

pytestmark = pytest.mark.gpu


@pytest.mark.parametrize("model", [{"name": "gpt", "width": 8, "depth": 1}, LastPosition, LossOnly])
def test_losses_and_perplexities_are_those_of_the_cpu(gpu, model, tmp_path):
    model = model if isinstance(model, dict) else model()
    run = dsgd.Run(task=text_task(tmp_path), model=model, n=2, batch_size=4, tokens=128)
    on_gpu = dsgd.train(run, backend={"name": "local", "device": "cuda"}).history[-1]
    on_cpu = train_on_cpu(run).history[-1]
    for column in ("test_loss_mean_model", "perplexity_replicas_mean", "running_loss"):
        assert on_gpu[column] == pytest.approx(on_cpu[column], rel=1e-4)


def test_windows_that_stay_in_their_file_train_as_on_the_cpu(gpu, tmp_path, monkeypatch):
    monkeypatch.setattr("dsgd.data.builtin.text_files.LOADED_TOKENS", 0)
    task = text_task(tmp_path, context=130)
    run = dsgd.Run(task=task, model={"name": "gpt", "width": 4, "depth": 1}, n=2, batch_size=2, steps=3)
    assert not run.task.data.load().train.in_memory
    on_gpu = dsgd.train(run, backend={"name": "local", "device": "cuda"}).history[-1]
    assert on_gpu["test_loss_mean_model"] == pytest.approx(train_on_cpu(run).history[-1]["test_loss_mean_model"], 1e-4)
