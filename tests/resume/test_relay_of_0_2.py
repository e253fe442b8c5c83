"""A checkpoint in which dsgd 0.2.0 kept RelaySGD's messages by groups of edges continues."""

import shutil
from pathlib import Path

import torch

import dsgd
from dsgd.storage.run_folder import read_events

STOPPED = Path(__file__).parent / "relay_0_2_0"  # after 4 of 8 steps on a binary tree of 5 nodes


def test_it_goes_on_to_the_parameters_of_an_uninterrupted_run(tmp_path, dsgd_command):
    folder = shutil.copytree(STOPPED, tmp_path / "relay")
    assert dsgd_command("resume", "relay", "--other-version")[0] == 0
    assert [event["step"] for event in read_events(folder) if event["event"] == "resumed"] == [4]
    whole = dsgd.train(dsgd.load_config(folder / "config.yaml"))
    torch.testing.assert_close(dict(dsgd.load(folder).params), dict(whole.params), rtol=0, atol=1e-12)
