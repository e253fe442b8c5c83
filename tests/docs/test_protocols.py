"""The command of docs/guides/protocols.md and the gallery's files train at toy size, on data from a local server."""

import shlex
from pathlib import Path

import pytest

import dsgd
from dsgd.storage.safe_yaml import read_text
from tests.docs.test_document_examples import ROOT, commands
from tests.helpers.page_warnings import check_printed, warnings_as_errors

pytestmark = pytest.mark.slow
FILES = ROOT / "docs" / "examples" / "protocols"
TINY = "model={name: cnn, channels: [2], norm: batch}"
SHORT = {
    "dfedsam": ["n=12", "rounds=2", "local_epochs=1"],
    "global_merging": ["task={name: cifar10, partition: balanced_dirichlet}", "n=4", "rounds=2", "local_steps=1"],
    "dsgd_ac": ["n=4", "steps=3", "learning_rate.warmup_epochs=0.01", "gossip.start=1"],
    "epidemic_learning": ["n=8", "task.partition.alpha=5", "rounds=2", "local_steps=1"],
    "gut_baseline": ["n=4", "steps=2"],
}


@pytest.mark.parametrize("model", [TINY, pytest.param("model=resnet18", marks=pytest.mark.thorough)])
def test_the_opening_command_starts_from_an_empty_data_folder(archive_server, dsgd_command, model):
    archive_server.publish_cifar(train=40, test=10)
    words = shlex.split(commands("docs/guides/protocols.md")[0])[1:]
    words += [model, "n=11", "batch_size=2", "rounds=2", "local_epochs=1", "--out", "run"]
    status, _, err = dsgd_command(*(word for word in words if word != "task.download=true"))
    assert status != 0
    assert "task.download=true" in err
    with warnings_as_errors("docs/guides/protocols.md", "short"):
        status, out, err = dsgd_command(*words)
    assert status == 0, err
    check_printed(out + err, "docs/guides/protocols.md", "short")
    history = dsgd.load(Path("run")).history
    assert [(row["step"], row["round"]) for row in history] == [(0, 0), (2, 1), (4, 2)]
    assert [row["lr"] for row in history] == pytest.approx([0.1, 0.0998, 0.0998])


@pytest.mark.parametrize("file", sorted(FILES.glob("*.yaml")), ids=lambda file: file.stem)
def test_an_example_file_trains(archive_server, file):
    archive_server.publish_cifar(train=160, test=100)
    assert "# Departures:" in file.read_text("utf-8")
    as_written = dsgd.Run(**read_text(file.read_text("utf-8"), file.name))
    run = dsgd.load_config(file, [*SHORT[file.stem], TINY, "batch_size=8", "task.download=true"])
    assert (run.algorithm, run.optimizer) == (as_written.algorithm, as_written.optimizer)
    first, *_, last = dsgd.train(run).history
    assert last["test_loss_mean_model"] != first["test_loss_mean_model"]
    if run.rounds:
        baseline = dsgd.train(run, algorithm="centralized").history[-1]
        assert (baseline["step"], baseline["lr"], baseline["consensus_distance"]) == (last["step"], last["lr"], 0)
