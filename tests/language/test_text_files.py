"""The task text reads a file of characters or tokens into windows that do not overlap."""

import pickle
from dataclasses import dataclass

import numpy as np
import pytest
import torch

import dsgd
from dsgd.data import HeldOut, Text
from dsgd.data.builtin import text_files
from dsgd.errors import InputError, KnobError
from tests.helpers.language_models import CHARACTERS, CONTEXT, TEXT, TOKENS, text_task

IDS = TOKENS.numpy()
CUT = len(IDS) * 9 // 10
SHARD_HEADER = np.array([20240520, 1, len(IDS), *[0] * 253], "<i4").tobytes()


def load(folder, content, name="input.txt", **parameters):
    (folder / name).write_bytes(content)
    return Text(file=folder / name, **{"context": CONTEXT} | parameters).load()


def assert_windows(examples, tokens):
    count = (len(tokens) - 1) // CONTEXT
    assert np.array_equal(examples.x, tokens[: count * CONTEXT].reshape(count, CONTEXT))
    assert np.array_equal(examples.y, tokens[1 : count * CONTEXT + 1].reshape(count, CONTEXT))


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("plain.txt", TEXT.encode()),
        ("marked.txt", TEXT.encode("utf-8-sig")),
        ("windows.txt", TEXT.replace("\n", "\r\n").encode()),
        ("tokens.bin", IDS.astype("<u2").tobytes()),
        ("shard.BIN", SHARD_HEADER + IDS.astype("<u2").tobytes()),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_each_format_gives_the_texts_windows(name, content, tmp_path, monkeypatch):
    monkeypatch.setattr(text_files, "CHUNK", 501)
    data = load(tmp_path, content, name)
    assert_windows(data.train, IDS[:CUT])
    assert_windows(data.test, IDS[CUT:])
    assert data.classes == len(CHARACTERS)
    if name.endswith(".txt"):
        assert data.sha256 == load(tmp_path, TEXT.encode()).sha256


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("a.txt.gz", b"\x1f\x8b\x08", "a .gz file.*unpack it"),
        ("latin.txt", TEXT.encode("latin-1"), "another encoding.*UTF-8"),
        ("unmarked.txt", b"a\0b\0" * 100, "NUL characters"),
        ("short.txt", TEXT[:80].encode(), "80 characters; expected more than 80"),
        ("empty.txt", b"", "0 characters"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_file_that_cannot_be_read_names_the_cause(name, content, cause, tmp_path):
    with pytest.raises(KnobError, match=f"^file: got .*{name}.*{cause}"):
        load(tmp_path, content, name)


@pytest.mark.parametrize(
    ("parameters", "key"),
    [
        ({"file": "absent.txt"}, "file"),
        ({"file": None, "test_file": "input.txt"}, "test_file"),
        ({"test_file": "tokens.bin"}, "test_file"),
        ({"test_file": "short.txt"}, "test_file"),
        ({"domain": "code"}, "domain"),
        ({"labels": "all"}, "labels"),
        ({"context": 0}, "context"),
    ],
)
def test_parameters_that_do_not_fit_are_refused(parameters, key, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in {"input.txt": TEXT, "tokens.bin": "ab" * 50, "short.txt": "ring"}.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    with pytest.raises(KnobError, match=f"^{key}: "):
        Text(**{"file": "input.txt"} | parameters).load()


def test_a_test_file_shares_the_vocabulary_and_leaves_the_whole_file_to_training(tmp_path):
    (tmp_path / "test.txt").write_text("€ the ring", encoding="utf-8")
    data = load(tmp_path, TEXT.encode(), test_file=tmp_path / "test.txt")
    characters = [*CHARACTERS, "€"]
    assert [*data.description.classes] == characters
    assert_windows(data.train, IDS)
    assert_windows(data.test, np.array([characters.index(character) for character in "€ the ring"]))


@pytest.mark.parametrize(
    ("name", "content"), [("a.txt", TEXT.encode()), ("a.bin", IDS.astype("<u2").tobytes())], ids="ab"
)
def test_sizes_are_upper_limits_that_take_evenly_spaced_windows(name, content, tmp_path, monkeypatch):
    monkeypatch.setattr(text_files, "CHUNK", 97)
    whole, some = load(tmp_path, content, name), load(tmp_path, content, name, train_size=5)
    assert np.array_equal(some.train.y, whole.train.y[np.arange(5) * len(whole.train) // 5])
    assert f"5 of the file's {len(whole.train)} training windows" in some.description.notes
    assert some.sha256 != whole.sha256


def test_a_mapping_takes_a_path(tmp_path):
    task = text_task(tmp_path)
    assert dsgd.Run(task=task | {"file": tmp_path / "input.txt"}) == dsgd.Run(task=task)


def test_a_changed_file_is_read_again(tmp_path):
    assert load(tmp_path, TEXT.encode()).sha256 != load(tmp_path, (TEXT + "ring ring ring ").encode()).sha256


def test_the_last_training_windows_are_held_out(tmp_path):
    text = dsgd.Run(task=text_task(tmp_path)).task.data
    assert np.array_equal(HeldOut(text, 10).load().test.y, text.load().train.y[-10:])


def test_a_subclass_reads_its_default_file_and_an_old_pickle_has_none(tmp_path):
    task = text_task(tmp_path)

    @dataclass(frozen=True)
    class Corpus(Text):
        file: str = task["file"]

    assert Corpus().load().sha256 == Text(file=task["file"]).load().sha256
    old = Text(train_size=8, test_size=4)
    del vars(old)["file"], vars(old)["test_file"]
    assert pickle.loads(pickle.dumps(old)).load().sha256 == Text(train_size=8, test_size=4).load().sha256


@pytest.mark.slow
def test_a_loaded_run_continues_a_prompt_without_its_file(tmp_path):
    task = text_task(tmp_path)
    dsgd.train(task=task, n=2, batch_size=8, tokens=5120, optimizer="adamw", lr=0.01, out=tmp_path / "run")
    (tmp_path / "input.txt").unlink()
    result = dsgd.load(tmp_path / "run")
    preprocessing = result.preprocessing
    assert preprocessing.classes == CHARACTERS
    x = preprocessing.inputs("gossi")
    assert x.dtype == torch.int64
    assert "".join(preprocessing.labels(x[0])) == "gossi"
    assert preprocessing.labels(result.model()(x)[:, -1]).tolist() == ["p"]
    with pytest.raises(InputError, match="the character '€'"):
        preprocessing.inputs("ring €")
