"""A run trains on all windows of its file, which stay there if they are many, and a warm start keeps the vocabulary."""

import hashlib
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.nn.functional import cross_entropy

import dsgd
from dsgd.checks.fit import check
from dsgd.data import HeldOut, Text, sampling
from dsgd.data.builtin import text_files
from dsgd.data.builtin.text_files import Windows
from dsgd.errors import InputError, KnobError
from dsgd.metrics import Accuracy
from tests.helpers.language_models import LastPosition

pytestmark = pytest.mark.filterwarnings("ignore:loss rose")

GPT = {"name": "gpt", "width": 8, "depth": 1, "heads": 1}
SMALL = {"model": GPT, "n": 2, "batch_size": 4, "steps": 2}
LOSS = "test_loss_mean_model"


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def keep_in_file(monkeypatch):
    def keep():
        monkeypatch.setattr(text_files, "LOADED_TOKENS", 0)
        text_files.read_windows.cache_clear()

    return keep


def tokens(file, size=600, below=20, context=4, **parameters):
    np.save(file, np.random.default_rng(0).integers(below, size=size, dtype=np.int32))
    return Text(file=file, context=context, **parameters)


def text(letters):
    Path(f"{letters}.txt").write_text("".join(np.random.default_rng(0).choice([*letters], 600)), encoding="utf-8")
    return Text(file=f"{letters}.txt", context=4)


def warm(task, **start):
    return dsgd.Run(task=task, pretraining={"name": "saved", "path": "first", **start}, **SMALL)


@pytest.mark.parametrize("held_out", [0, 500])
def test_no_window_repeats_while_the_file_has_unread_ones(held_out, keep_in_file):
    keep_in_file()
    np.save("a.npy", np.arange(250_000))
    task = Text(file="a.npy", context=2)
    run = dsgd.Run(task=HeldOut(task, held_out) if held_out else task, model=GPT, n=3, batch_size=50)
    data, batches = check(run)
    assert len(data.train) == 112_499 - held_out
    drawn = np.concatenate([batches.indices(step).ravel() for step in range(len(data.train) // 150 + 1)])
    first_tokens = data.train.x[drawn[: len(data.train)]][:, 0]
    assert np.array_equal(np.sort(first_tokens), 2 * np.arange(len(data.train)))


def test_an_epoch_is_shuffled_once(monkeypatch):
    keys, generator = [], sampling.generator
    monkeypatch.setattr(sampling, "generator", lambda *key: keys.append(key) or generator(*key))
    batches = sampling.Sampler(5000, None, 2, 4, 0)
    for step in range(600):
        batches.indices(step)
    assert len(keys) == 2  # the last chunk of steps reaches into the second epoch


def test_a_domain_keeps_its_size_and_a_file_a_given_one():
    assert dsgd.Run(task="text").describe()["task"]["train_size"] == 100_000
    assert len(tokens("a.npy", 250_000, context=2, train_size=100_000).load().train) == 100_000


@pytest.mark.parametrize(
    "settings",
    [
        {"tokens": 64, "steps": None, "out": "run", "twins": ["centralized"], "metrics": [Accuracy(2000)]},
        {"model": LastPosition, "task.partition": "shards"},
        {"loss": torch.nn.CrossEntropyLoss(), "task": {"name": "validated", "size": 5}},
    ],
    ids=["recorded", "own_loss", "validated"],
)
def test_windows_in_the_file_train_as_those_in_memory_and_few_are_read(settings, keep_in_file, monkeypatch):
    task = tokens("a.npy", 500_000, test_size=8)
    out = settings.get("out")
    run = dsgd.Run(task=task, **SMALL).with_settings(**{key: settings[key] for key in settings.keys() - {"out"}})
    expected = dsgd.train(run)

    keep_in_file()
    read, getitem = [], Windows.__getitem__
    monkeypatch.setattr(Windows, "__getitem__", lambda *both: read.append(rows := getitem(*both)) or rows)
    result = dsgd.train(run, out=out)
    assert not result.run.task.data.load().train.labels_in_memory
    assert [row[LOSS] for row in result.history] == [row[LOSS] for row in expected.history]
    assert sum(map(len, read)) < len(task.load().train) / 2


@pytest.mark.parametrize("settings", [{"batch_size": "full"}, {"task.partition": "dirichlet"}], ids=["full", "topics"])
def test_what_needs_all_windows_reads_them(settings, keep_in_file):
    run = dsgd.Run(task=tokens("a.npy"), **SMALL).with_settings(**settings)
    expected = dsgd.train(run).history[-1][LOSS]
    keep_in_file()
    assert dsgd.train(run).history[-1][LOSS] == pytest.approx(expected, rel=1e-6)


def test_the_hash_is_that_of_the_windows_wherever_they_are(keep_in_file, monkeypatch):
    keep_in_file()
    monkeypatch.setattr(text_files, "CHUNK", 30)
    data = tokens("a.npy", train_size=50).load()
    expected = hashlib.sha256(b"(50, 14) 4 ")
    for split in (data.train, data.test):
        expected.update(split.x[:].tobytes() + split.y[:][:, -1].tobytes())
    assert data.sha256 == expected.hexdigest()


def test_one_changed_token_of_a_large_file_is_noticed(keep_in_file):
    keep_in_file()
    task = tokens("a.npy", 250_000, context=2)
    before = task.load()
    changed = np.load("a.npy")
    changed[123_456] ^= 1
    np.save("a.npy", changed)
    assert task.load().sha256 != before.sha256
    with pytest.raises(InputError, match="has changed"):
        before.train.y[:1]


def test_the_vocabulary_is_that_of_the_whole_files_unless_it_is_stated():
    ids = np.arange(600) % 7
    ids[9] = 70_001  # in no window that is taken
    np.save("a.npy", ids)
    assert Text(file="a.npy", context=4, train_size=2).load().classes == 70_002
    assert Text(file="a.npy", context=4).load().train.x[2, 1] == 70_001
    assert tokens("b.npy", test_file="a.npy", test_size=1).load().classes == 70_002
    assert dsgd.train(task=tokens("b.npy", vocabulary=32), **SMALL).model().embedding.num_embeddings == 32


@pytest.mark.parametrize(
    ("token", "parameters", "message"),
    [
        (32, {"vocabulary": 32}, "^vocabulary: got 32; expected more than 32, the largest token"),
        (40, {"vocabulary": 32, "train_size": 2}, "^vocabulary: .*more than 40"),
        (-1, {}, "^file: .*the token -1"),
        (2**24 + 1, {}, "^file: .*16777217.*task.token_dtype"),
    ],
)
def test_a_token_that_does_not_fit_is_named(token, parameters, message):
    np.save("a.npy", [1, token, *[2] * 100])
    with pytest.raises(ValueError, match=message):
        Text(file="a.npy", context=4, **parameters).load()


@pytest.mark.parametrize("file", [None, "a.txt"])
def test_characters_have_no_stated_vocabulary(file):
    with pytest.raises(KnobError, match=r"^vocabulary: .*its characters"):
        Text(file=file, vocabulary=100)


@pytest.mark.parametrize("link", [Path.symlink_to, Path.hardlink_to])
def test_the_training_file_is_no_test_file_but_a_copy_is(link):
    file = Path(text("abc").file)
    link(Path("link.txt"), file)
    run = dsgd.Run(task=Text(file=file, test_file="link.txt", context=4), **SMALL)
    assert len(run.task.data.load().test)  # so that a stored run opens
    with pytest.raises(InputError, match=r"^task.test_file: .*is the training file.*give a copy"):
        check(run)
    check(run.with_settings(**{"task.test_file": str(file.copy("copy.txt"))}))


@pytest.mark.parametrize("in_file", [False, True])
def test_a_warm_start_reads_a_text_by_the_saved_characters(in_file, keep_in_file):
    first = dsgd.train(task=text("abcdé"), out="first", **SMALL)
    if in_file:
        keep_in_file()
    second = dsgd.train(warm(text("bé")), out="second")
    assert second.preprocessing.classes == dsgd.load("second").preprocessing.classes == [*"abcdé"]

    ids = first.preprocessing.inputs(Path("bé.txt").read_text(encoding="utf-8"))[0]
    train = second.run.task.data.load().train
    assert np.array_equal([train.x[1], train.y[1]], [ids[4:8], ids[5:9]])
    logits = first.model()(ids[540:596].view(-1, 4))
    assert second.history[0][LOSS] == pytest.approx(cross_entropy(logits.flatten(0, 1), ids[541:597]).item(), rel=1e-6)

    with pytest.raises(InputError, match=r"character 'x', which the saved run lacks.*refit=true"):
        dsgd.train(warm(text("abcdx")))
    assert dsgd.train(warm(text("abcdx"), refit=True)).preprocessing.classes == [*"abcdx"]


def test_a_warm_start_keeps_the_size_of_the_saved_vocabulary():
    dsgd.train(task=tokens("a.npy", below=30), out="first", **SMALL)
    assert dsgd.train(warm(tokens("b.npy", below=9))).model().embedding.num_embeddings == 30
    assert warm(tokens("b.npy", below=9, vocabulary=12)).task.data.load().classes == 12
    assert warm(tokens("c.npy", below=40)).task.data.load().classes == 40  # a custom model may have room for them
