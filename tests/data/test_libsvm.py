import bz2
import gzip
import json
import lzma
import re
import shlex
from pathlib import Path

import numpy as np
import pytest

import dsgd
from dsgd.checks.fit import sampler_of
from dsgd.data import IndexLists, Libsvm
from dsgd.data.files import libsvm
from dsgd.data.overview import overview
from dsgd.errors import UserError

pytestmark = pytest.mark.slow  # importing scikit-learn's reader takes a second

TRAIN, TEST = "+1 1:0.5 4:2\n-1 2:1\n-1 3:-1 4:1e-1\n", "-1 2:3\n+1 1:1\n"
X = np.float32([[0.5, 0, 0, 2], [0, 1, 0, 0], [0, 0, -1, 0.1]])
A9A_GROUPS = (5, 8, 5, 16, 5, 7, 14, 6, 5, 2, 2, 2, 5, 41)  # 14 attributes, each one-hot: 123 inputs


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read(train=TRAIN, test=TEST, **settings):
        for name, text in (("a", train), ("a.t", test or "")):
            Path(name).write_bytes(text if isinstance(text, bytes) else text.encode())
        return Libsvm("a", test and "a.t", **settings).load()

    return read


@pytest.mark.parametrize(
    "saved",
    [
        TRAIN,
        "\ufeff# made up\r\n" + TRAIN.replace("\n", " \r\n\r\n"),
        TRAIN.replace("\n", "\r").replace(" ", "\t"),
        gzip.compress(TRAIN.encode(), mtime=0),
        bz2.compress(TRAIN.encode()),
        lzma.compress(TRAIN.encode()),
    ],
    ids=["plain", "windows", "tabs", "gz", "bz2", "xz"],
)
def test_signs_are_classes_and_the_test_file_may_lack_the_last_inputs(read, saved):
    data = read(saved)
    np.testing.assert_array_equal(data.train.x, X)
    assert data.test.x.tolist() == [[0, 3, 0, 0], [1, 0, 0, 0]]
    assert (data.train.y.tolist(), data.test.y.tolist()) == ([1, 0, 0], [0, 1])
    assert overview(data) == "3 training and 2 test rows; inputs: 4 numbers; 2 classes (-1, 1) of 33% to 67% each"


def test_both_files_count_their_inputs_alike(read):
    data = read("1 0:1\n0 1:2\n", "1 2:3\n")
    assert (data.train.x.tolist(), data.test.x.tolist()) == ([[1, 0, 0], [0, 2, 0]], [[0, 0, 3]])


def test_without_a_test_file_each_row_is_in_one_split(read):
    data = read("".join(f"{1 + i % 3} 1:{i + 1}\n" for i in range(30)), None)
    assert (len(data.test), data.classes) == (6, 3)
    assert sorted([*data.train.x[:, 0], *data.test.x[:, 0]]) == [*range(1, 31)]
    assert ((data.train.x[:, 0] - 1) % 3).tolist() == data.train.y.tolist()


def test_index_lists_mean_the_rows_of_the_file(read):
    data = read("".join(f"{i % 2} 1:{i}\n" for i in range(20)), None)
    Path("lists.json").write_text(json.dumps([[*range(10)], [*range(10, 20)]]))
    run = dsgd.Run(task=dsgd.Task(Libsvm("a"), IndexLists("lists.json")), n=2, batch_size=2)
    assert [{*(data.train.x[shard, 0] // 10)} for shard in sampler_of(run, data).shards] == [{0}, {1}]


def test_a_regression(read):
    train = "10.5 1:1 2:7\n20.5 1:2 2:7\n30.5 1:3 2:7\n"
    with pytest.warns(UserWarning, match="task.standardise_labels=true"):
        assert read(train, "3 1:2\n").train.y.tolist() == [[10.5], [20.5], [30.5]]
    data = read(train, "20.5 1:2 2:8\n", standardise=True, standardise_labels=True)
    assert data.criterion == "mean_squared_error"
    np.testing.assert_allclose(np.c_[data.train.x, data.train.y], np.outer([-1, 0, 1], [1, 0, 1]) * 1.5**0.5, rtol=1e-6)
    assert (data.test.x.tolist(), data.test.y.tolist()) == ([[0, 1]], [[0]])


@pytest.mark.parametrize(
    ("train", "message"),
    [
        ("1 1:1\n\n1 3:1 2:1\n", "^a, line 3: got '1 3:1 2:1'; expected a label, then index:value"),
        ("x,label\n1,0\n", "^a, line 1: .* task=table"),
        ("1,2 1:1\n", "one label, not several"),
        ("# a\n1 1:1\n0\n0 2:nan\n", "^a, line 4: got numbers that are not finite"),
        ("1 99999999999999999999:1\n", "^a, line 1: "),
        ("", "^a: got no inputs"),
        (TRAIN.encode("utf-16"), "^a: got another encoding.*save it as UTF-8"),
        (bz2.compress(TRAIN.encode())[:-9], "^a: got a file that cannot be read"),
        ("1999 1:1\n2001 1:2\n2007 1:3\n", "^labels: got auto for 3 different labels from 1999 to 2007"),
        ("1 1:1\n-1 1000000000:1\n", "^a: got 4 rows of 1,000,000,000 inputs, which take 16.0 GB .* at most 3.0 GB"),
    ],
    ids=range(10),
)
def test_refusals(read, monkeypatch, train, message):
    monkeypatch.setattr(libsvm, "host_memory", lambda: 9e9)
    with pytest.raises(UserError, match=message):
        read(train)


def write_like_a9a(rows=(4000, 2000)):
    """Made-up rows with labels from a logistic model. As in a9a.t, no test row has the input 123."""
    draw, starts = np.random.default_rng(0), np.cumsum((0, *A9A_GROUPS[:-1]))
    weights = draw.normal(0, 0.8, 123)
    for name, count in zip(("a9a", "a9a.t"), rows, strict=True):
        on = starts + draw.integers(A9A_GROUPS, size=(count, 14))
        on = on.clip(max=121) if name == "a9a.t" else on
        score = weights[on].sum(axis=1)
        signs = np.where(score - score.mean() - 2 + draw.logistic(size=count) > 0, "+1", "-1")
        lines = (f"{sign} {' '.join(f'{k + 1}:1' for k in row)} \n" for sign, row in zip(signs, on, strict=True))
        Path(name).write_text("".join(lines))


def test_the_documented_command_for_a9a_is_as_good_as_logistic_regression(dsgd_command):
    from sklearn.datasets import load_svmlight_files
    from sklearn.linear_model import LogisticRegression

    page = (Path(__file__).parents[2] / "docs" / "reference" / "file-formats.md").read_text(encoding="utf-8")
    (command,) = re.findall(r"^dsgd (run task=libsvm .*)$", page, re.MULTILINE)
    write_like_a9a()
    status, out, err = dsgd_command(*shlex.split(command), "--json")
    assert status == 0, err
    summary = json.loads(out)
    assert summary["data"].startswith("4,000 training and 2,000 test rows; inputs: 123 numbers; 2 classes (-1, 1)")
    x, y, test_x, test_y = load_svmlight_files(["a9a", "a9a.t"])
    plain = LogisticRegression().fit(x.toarray(), y).score(test_x.toarray(), test_y)
    assert plain > np.mean(test_y == -1) + 0.08
    assert summary["metrics"]["test_accuracy_mean_model"] == pytest.approx(plain, abs=0.01)
