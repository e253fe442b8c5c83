"""A file of torch.save is refused with a conversion that works."""

from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

from dsgd.config_parsing import load
from dsgd.ensemble.torch_files import torch_file_problem
from dsgd.models.weights import load_weights
from dsgd.storage.snapshots import read_leaves


def tied_and_strided():
    module = nn.Sequential(nn.Conv2d(2, 3, 2), nn.BatchNorm2d(3), nn.Linear(3, 3), nn.Linear(3, 3))
    module[3].weight = module[2].weight
    return module.to(memory_format=torch.channels_last)


@pytest.mark.parametrize("archive", [True, False])
@pytest.mark.parametrize("read", [read_leaves, lambda path: load_weights(tied_and_strided(), path)])
def test_the_conversion_in_the_message_gives_the_same_weights(read, archive, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    saved, loaded = tied_and_strided(), tied_and_strided()
    torch.save(saved.state_dict(), "Bo's net.pt", _use_new_zipfile_serialization=archive)
    with pytest.raises(ValueError, match=r"got a file of torch\.save") as refusal:
        read(Path("Bo's net.pt"))
    advice, _, code = str(refusal.value).partition("in Python: ")
    assert ("weights_only=False" in advice, "weights_only=True" in code) == (not archive, True)
    exec(code if archive or torch.__version__ < "2.16" else code.replace("only=True", "only=False"), {})
    load_weights(loaded, Path("Bo's net.safetensors"))
    torch.testing.assert_close(loaded.state_dict(), saved.state_dict(), rtol=0, atol=0)


@pytest.mark.slow
def test_the_command_refuses_it_before_the_run_starts_and_takes_the_converted_file(dsgd_command):
    words = ["task=digits", "model=linear", "topology.n=2", "steps=1", "metrics=[]"]
    run = load(None, words).run
    torch.save(run.pretraining.start(run.model, run.task.data.load(), 7).state_dict(), "net.pt")
    status, _, err = dsgd_command("run", *words, "pretraining=saved", "pretraining.path=net.pt")
    assert (status, err.startswith("pretraining.path: got a file of torch.save")) == (2, True)
    assert not Path("runs").exists()
    exec(err.partition("in Python: ")[2], {})
    assert dsgd_command("run", *words, "pretraining=saved", "pretraining.path=net.safetensors")[0] == 0


def test_another_archive_is_not_taken_for_one_of_torch(tmp_path):
    np.savez(tmp_path / "weights.npz", w=np.ones(2))
    assert torch_file_problem(tmp_path / "weights.npz") is None
