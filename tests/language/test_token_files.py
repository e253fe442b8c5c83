"""A file of token ids is read in the type in which it was written, or refused."""

import io

import numpy as np
import pytest

import dsgd
from dsgd.data import Text
from dsgd.errors import KnobError

RNG = np.random.default_rng(0)
SMALL, GPT_2, LARGE = (RNG.integers(vocabulary, size=201) for vocabulary in (12, 50_257, 262_144))
MOSTLY_NARROW = np.r_[GPT_2, 128_000]


def saved(array):
    file = io.BytesIO()
    np.save(file, array)
    return file.getvalue()


def bare(tokens, dtype):
    return tokens.astype(dtype).tobytes()


def shard(magic, tokens, dtype):
    return np.array([magic, 1, len(tokens), *[0] * 253], "<i4").tobytes() + bare(tokens, dtype)


def load(folder, name, content, token_dtype=None):
    (folder / name).write_bytes(content)
    return Text(file=folder / name, context=4, token_dtype=token_dtype).load()


def name_of(value):
    return value if isinstance(value, str) else ""


@pytest.mark.parametrize(
    ("name", "content", "token_dtype", "tokens"),
    [
        ("int64.npy", saved(LARGE), None, LARGE),
        ("bytes.NPY", saved(SMALL.astype("uint8")), None, SMALL),
        ("batch_of_one.npy", saved(LARGE[None].astype("int32")), "int32", LARGE),
        ("big_endian.npy", saved(LARGE.astype(">u4")), None, LARGE),
        ("gpt_2.bin", shard(20240520, GPT_2, "<u2"), None, GPT_2),
        ("llama_3.bin", shard(20240801, LARGE, "<u4"), None, LARGE),
        ("nanogpt.bin", bare(GPT_2, "<u2"), None, GPT_2),
        ("few_tokens.bin", bare(SMALL, "<u2"), None, SMALL),
        ("uint32.bin", bare(LARGE, "<u4"), "uint32", LARGE),
        ("int64.bin", bare(LARGE, "<i8"), np.int64, LARGE),
        ("bytes.bin", bare(SMALL, "u1"), "u1", SMALL),
        ("looks_wide.bin", bare(LARGE, "<u4"), "uint16", LARGE.astype("<u4").view("<u2")),
    ],
    ids=name_of,
)
def test_tokens_are_read_as_they_were_written(name, content, token_dtype, tokens, tmp_path):
    train = load(tmp_path, name, content, token_dtype).train
    assert len(train) >= 44
    assert np.array_equal(train.x[:].ravel(), tokens[: 4 * len(train)])
    assert np.array_equal(train.y[:].ravel(), tokens[1 : 4 * len(train) + 1])


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("large.bin", bare(LARGE, "<u4"), "task.token_dtype=uint32"),
        ("mostly_narrow.bin", bare(MOSTLY_NARROW, "<u4"), "task.token_dtype=uint32"),
        ("small.bin", bare(SMALL, "<i4"), "task.token_dtype=uint32"),
        ("int64.bin", bare(LARGE, "<i8"), "task.token_dtype=int64"),
        ("odd.bin", bare(SMALL, "u1"), "201 bytes.*another task.token_dtype"),
        ("empty.bin", b"", "0 bytes"),
        ("cut.bin", shard(20240520, GPT_2, "<u2")[:-100], "1,326 bytes; expected 1,426.*201 tokens of uint16"),
        ("two_shards.bin", 2 * shard(20240801, LARGE, "<u4"), "201 tokens of uint32"),
        ("cut.npy", saved(LARGE)[:-8], "the whole file"),
        ("two_arrays.npy", 2 * saved(LARGE), "201 tokens of int64"),
        ("headless.npy", bare(GPT_2, "<u2"), "the ending .bin"),
        ("empty.npy", b"", "the whole file"),
        ("objects.npy", saved(np.array([[1], [2, 3]], object)), "Python objects"),
        ("floats.npy", saved(LARGE / 1), "float64.*one row of integers"),
        ("rows.npy", saved(LARGE.reshape(3, 67)), r"shape \(3, 67\); expected one row"),
    ],
    ids=name_of,
)
def test_a_doubtful_file_is_refused_without_advising_a_cast(name, content, cause, tmp_path):
    with pytest.raises(KnobError, match=f"^file: got .*{name}.*{cause}") as refusal:
        load(tmp_path, name, content)
    assert "astype" not in str(refusal.value)


@pytest.mark.parametrize(
    ("name", "content", "token_dtype"),
    [
        ("a.bin", bare(GPT_2, "<u2"), "float32"),
        ("a.bin", bare(GPT_2, "<u2"), "wide"),
        ("a.bin", shard(20240801, LARGE, "<u4"), "uint16"),
        ("a.npy", saved(LARGE), "uint32"),
        ("a.txt", b"a ring " * 20, "uint8"),
    ],
    ids=name_of,
)
def test_a_type_that_does_not_fit_is_refused(name, content, token_dtype, tmp_path):
    with pytest.raises(KnobError, match=f"^token_dtype: got '{token_dtype}'"):
        load(tmp_path, name, content, token_dtype)


def test_a_run_records_the_name_of_the_type():
    run = dsgd.Run(task={"name": "text", "file": "a.bin", "token_dtype": "u4"})
    assert run.describe()["task"]["token_dtype"] == "uint32"
