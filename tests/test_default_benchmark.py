"""The benchmark of default settings: its scripts do the work, and it notices other numbers."""

from contextlib import ExitStack

import numpy as np
import pytest
import torch

from benchmarks.defaults import __main__ as command
from benchmarks.defaults import models, noisy, table, torch_scripts
from benchmarks.defaults.contest import Contest, DifferentNumbers
from benchmarks.defaults.processes import check_same_numbers


def test_the_help_names_every_job():
    groups = table.groups_of_jobs(ExitStack())
    for group in ("core", "digits"):
        assert f"{group + ':':10}{', '.join(groups[group])}\n" in command.__doc__
    assert [*table.chosen_jobs(groups, ["grid", "digits"])] == ["grid", "graphs", "tune", "verdict", "equivalence"]
    assert len(table.chosen_jobs(groups, [])) == 20


def test_a_row_has_the_median_of_the_pairs_and_reports_other_numbers(capsys):
    def check():
        check_same_numbers("loss 0.25", "loss 0.26")

    seconds = iter([2.0, 1.0, 9.0, 1.0, 6.0, 2.0])
    job = table.Job("a job", "NumPy", "4", lambda: Contest(seconds.__next__, seconds.__next__, check=check))
    assert not table.print_table({"name": job}, pairs=3)
    row = "| `name`: a job | NumPy | 3.00 | 2.00 to 9.00 | 6 and 1 s | **the numbers differ** |"
    assert capsys.readouterr().out.splitlines()[-1] == row


def test_only_rounding_errors_count_as_the_same_numbers():
    check_same_numbers("[700, 0.12345678901, 4e-26]", "[700, 0.12345678902, 7e-27]")
    for other in ("[700, 0.12346]", "[700, null]", "[700, 0.12345]\n[700, 0.12345]"):
        with pytest.raises(DifferentNumbers):
            check_same_numbers("[700, 0.12345]", other)


def test_the_pytorch_script_gossips_on_a_ring():
    replicas = [models.digits_mlp() for _ in range(4)]
    before = torch.stack([replica[1].weight.detach().clone() for replica in replicas])
    torch_scripts.gossip(replicas, torch.tensor(torch_scripts.ring(4)).float())
    torch.testing.assert_close(replicas[0][1].weight, before[[3, 0, 1]].mean(dim=0))


@pytest.mark.parametrize("script", [noisy.numpy_dsgd, noisy.numpy_dadam])
def test_a_noisy_script_approaches_the_optimum(script, monkeypatch):
    monkeypatch.setattr(noisy, "STEPS", 500)
    curve = np.array(script())
    assert curve.shape == (10, 3)
    assert (curve[-1] < 0.02).all()
