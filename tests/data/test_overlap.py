"""dsgd's own splits of sliding windows hold out the last rows, and train on no row that overlaps them."""

import json
from pathlib import Path

import numpy as np
import pytest
import torch
from numpy.lib.stride_tricks import sliding_window_view
from torch.utils.data import DataLoader, TensorDataset

import dsgd
from dsgd.data import HeldOut, InputNoise, Text, from_torch, per_replica, with_validation
from dsgd.data.derived.source_rows import user_rows
from dsgd.data.overlap import WITHOUT_OVERLAP, reach_of
from dsgd.storage import read_history


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def series(size=300, seed=0):
    """Numbers that are all different, so that a shared number is a shared position."""
    return np.random.default_rng(seed).permutation(size).astype(np.float32) / size + seed


def forecasts(length=8, horizon=2, stride=1, seed=0):
    windows = sliding_window_view(series(seed=seed), length + horizon)[::stride].copy()
    return torch.from_numpy(windows[:, :length]), torch.from_numpy(windows[:, length:])


def source(x, y, **options):
    return from_torch(TensorDataset(x, y), TensorDataset(x[:4], y[:4]), **options)


def check_apart(trained, tested):
    assert min(len(trained), len(tested)) > 0
    assert not np.intersect1d(trained.x[:], tested.x[:]).size
    assert not np.intersect1d(trained.y, tested.y).size


LAYOUTS = {
    "plain": lambda x: x,
    "newest first": lambda x: x.flip(1),
    "features last": lambda x: torch.stack([x, -x, x + 7], dim=2),
    "channels first": lambda x: torch.stack([x, -x, x + 7], dim=1),
}


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(("stride", "dropped"), [(1, 7), (3, 2), (4, 1)])
def test_a_validation_set_has_the_last_windows_and_no_more_are_dropped_than_overlap(layout, stride, dropped):
    x, y = forecasts(stride=stride)
    data = with_validation(source(LAYOUTS[layout](x), y), 10).load()
    np.testing.assert_array_equal(data.validation.y, y[-10:])
    np.testing.assert_array_equal(data.train.y, y[: -10 - dropped])
    check_apart(data.train, data.validation)


def test_labels_that_reach_further_than_the_inputs_decide_what_is_dropped():
    x, y = forecasts(length=4, horizon=20)
    data = HeldOut(source(x, y), 30).load()
    assert len(data.train) == len(x) - 30 - 19
    check_apart(data.train, data.test)


@pytest.mark.parametrize(
    "task",
    [
        lambda x, y: (x, y),
        TensorDataset,
        lambda x, y: DataLoader(TensorDataset(x, y), batch_size=7, shuffle=True),
        lambda x, y: HeldOut(source(x, y), 58),
        lambda x, y: HeldOut(source(x, y), 58, last=True),
        lambda x, y: HeldOut(source(x, y, lazy=True), 58),
    ],
)
def test_every_split_of_windows_tests_on_the_last(task):
    x, y = forecasts()
    data = dsgd.Run(task=task(x, y)).task.data.load()
    np.testing.assert_array_equal(data.test.y, y[-58:])
    np.testing.assert_array_equal(user_rows(data)[0], np.arange(len(x) - 58 - 7))
    assert WITHOUT_OVERLAP in data.description.notes


def test_a_validation_set_does_not_overlap_the_rows_that_a_first_split_has_left():
    data = with_validation(dsgd.Run(task=forecasts()).task.data, 20).load()
    check_apart(data.train, data.validation)
    check_apart(data.train, data.test)


def test_noise_on_the_inputs_does_not_hide_the_overlap():
    x, y = forecasts(horizon=1)
    np.testing.assert_array_equal(HeldOut(InputNoise(source(x, y), 0.1), 20).load().test.y, y[-20:])


def test_each_client_holds_out_its_own_last_windows():
    clients = [forecasts(seed=seed) for seed in range(3)]
    data = HeldOut(per_replica([TensorDataset(*one) for one in clients], TensorDataset(*clients[0])), 30).load()
    check_apart(data.train, data.test)
    for owner, (_, y) in enumerate(clients):
        np.testing.assert_array_equal(np.sort(data.test.y[data.test.owners == owner, 0]), np.sort(y[-10:, 0]))


def test_each_index_list_holds_out_its_own_last_windows():
    x, y = forecasts()
    Path("lists.json").write_text(json.dumps([[*range(start, start + 97)] for start in (0, 97, 194)]))
    task = dsgd.Task(with_validation(source(x, y), 30), dsgd.data.IndexLists("lists.json"))
    result = dsgd.train(task=task, model="linear", n=3, batch_size=4, steps=1)
    assert [(rows[0], rows[-1]) for rows in result.nodes.indices] == [(0, 79), (112, 176), (209, 273)]
    data = result.run.task.data.load()
    check_apart(data.train, data.validation)


def test_recordings_that_are_sorted_by_class_keep_every_class_in_both_splits():
    x = torch.cat([forecasts(seed=seed)[0] for seed in range(3)])
    data = HeldOut(source(x, torch.arange(3).repeat_interleave(len(x) // 3)), 60).load()
    assert np.bincount(data.test.y).tolist() == [20, 20, 20]
    assert not np.intersect1d(data.train.x, data.test.x).size


@pytest.mark.parametrize("task", [lambda x, y: (x, y), lambda x, y: HeldOut(source(x, y), 291)])
def test_each_of_several_series_holds_out_its_own_last_windows(task):
    series = [forecasts(seed=seed) for seed in range(5)]
    data = dsgd.Run(task=task(*map(torch.cat, zip(*series, strict=True)))).task.data.load()
    assert set(np.bincount(data.test.y[:, 0].astype(int))) == {58, 59}
    check_apart(data.train, data.test)


def test_held_out_labels_are_not_the_next_clients_inputs():
    x, y = forecasts(length=12, horizon=12)
    pieces = [TensorDataset(*piece) for piece in zip(x.chunk(3), y.chunk(3), strict=True)]
    data = HeldOut(per_replica(pieces, pieces[0]), 30).load()
    assert not np.intersect1d(data.test.y, data.train.x).size


def test_a_table_of_successive_sites_keeps_every_value_of_by_column():
    header, *lines = Path(write_lags("lags.csv", 10)).read_text().splitlines()
    Path("lags.csv").write_text("\n".join([header, *sorted(lines, key=lambda line: line[:2])]))
    task = {"name": "table", "file": "lags.csv", "labels": "numbers", "partition": {"name": "by_column", "by": "site"}}
    nodes = dsgd.train(task=task | {"standardise_labels": True}, model="linear", steps=1).nodes
    assert [len(rows) for rows in nodes.indices] == [95 - 19 - 4] + [95 - 19 - 4 - 9] * 9


def write_lags(name, sites=1):
    """A table of lagged values, in which the rows of the sites alternate."""
    windows = np.stack([sliding_window_view(series(100, seed), 6)[:, ::-1] for seed in range(sites)], axis=1)
    lines = [f"s{site},{','.join(map(str, row))}" for rows in windows for site, row in enumerate(rows)]
    Path(name).write_text("\n".join(["site,label,lag1,lag2,lag3,lag4,lag5", *lines]))
    return name


@pytest.mark.parametrize("sites", [1, 3])
def test_a_table_of_lags_holds_out_the_last_rows_of_each_site(sites):
    table = dsgd.data.Table(write_lags("lags.csv", sites), owner="site", labels="numbers", standardise=False)
    data = with_validation(table, 6 * sites).load()
    assert (len(data.test), len(data.validation)) == (19 * sites, 6 * sites)
    assert np.sort(user_rows(data)[0]).tolist() == [*range((95 - 19 - 4 - 6 - 4) * sites)]
    check_apart(data.train, data.validation)
    check_apart(data.train, data.test)


def test_a_table_with_its_own_test_file_is_validated_on_its_last_rows():
    table = dsgd.data.Table(write_lags("lags.csv"), test="lags.csv", without="site", labels="numbers")
    assert np.sort(user_rows(HeldOut(table, 10).load())[0]).tolist() == [*range(95 - 10 - 4)]


def test_a_libsvm_file_of_windows_tests_on_its_last_rows():
    x, y = forecasts(horizon=1)
    pairs = [" ".join(f"{k + 1}:{value}" for k, value in enumerate(row)) for row in x.tolist()]
    Path("windows.txt").write_text("\n".join(f"{label.item()} {row}" for label, row in zip(y, pairs, strict=True)))
    data = dsgd.data.Libsvm("windows.txt", labels="numbers").load()
    np.testing.assert_array_equal(data.test.y, y[-58:])
    check_apart(data.train, data.test)


def test_tokenised_texts_without_a_test_split_test_on_the_last():
    rows = torch.randperm(216, generator=torch.Generator().manual_seed(0)).unfold(0, 16, 4).tolist()
    data = dsgd.data.from_hugging_face({"train": {"input_ids": rows}}, labels="next_token").load()
    assert (len(data.train), len(data.test)) == (51 - 5 - 3, 5)
    assert not np.intersect1d(data.train.x, data.test.x).size


@pytest.mark.parametrize(("domain", "labels"), [("prose", "each"), ("prose", "last"), ("all", "each")])
def test_the_built_in_text_holds_out_its_last_windows(domain, labels):
    text = Text(domain, 64, 20_000, 10, labels)
    whole, data = text.load(), HeldOut(text, 50).load()
    np.testing.assert_array_equal(data.test.x, whole.train.x[-50:])
    assert len(whole.train) - 400 < len(data.train) < len(whole.train) - 50
    pairs = [(row, tested) for row in data.train.x[-10:] for tested in data.test.x[:5]]
    assert not any(np.array_equal(row[-k:], tested[:k]) for row, tested in pairs for k in range(6, 64))


def ordinary_rows():
    stream = np.random.default_rng(0)
    rare = np.eye(4)[stream.choice(4, (200, 3), p=[0.02, 0.03, 0.05, 0.9])].reshape(200, -1)
    framed = np.pad(stream.random((200, 3, 4, 4)), [(0, 0), (0, 0), (5, 5), (5, 5)]) + np.arange(3)[:, None, None]
    template = np.tile([5, 6, 7, 8, 9], (200, 1))
    return {
        "numbers": stream.random((200, 8)),
        "bits": stream.integers(2, size=(200, 12)),
        "few bits": stream.integers(2, size=(12, 12)),
        "one-hot": rare,
        "sorted one-hot": rare[np.lexsort(rare.T)],
        "one-hot of many": np.eye(60)[stream.integers(60, size=200)],
        **{f"density {density}": stream.random((200, 500)) < density for density in (0.002, 0.01, 0.05, 0.2)},
        "one-hot hours": np.eye(24)[np.arange(200) % 24],
        "framed images": framed,
        "template": np.hstack([template, stream.integers(50, size=(200, 6)), template]),
        "repeated rows": stream.random((50, 8)).repeat(4, axis=0),
        "windows that touch": sliding_window_view(series(3000), 9)[::8],
    }


@pytest.mark.parametrize("kind", ordinary_rows())
def test_other_rows_keep_their_random_split(kind):
    x = ordinary_rows()[kind].astype(np.float32)
    assert reach_of(dsgd.data.Examples(x, np.zeros(len(x), np.int64)), np.arange(len(x))) == 0


def test_windows_that_all_overlap_the_held_out_ones_are_refused_only_for_training():
    x, y = forecasts(length=200)
    run = dsgd.Run(task=HeldOut(source(x, y), 20), model="linear", n=2, batch_size=4, steps=1)
    assert len(run.task.data.load().test) == 20
    with pytest.raises(dsgd.UserError, match=r"overlap the next 199.*task=\(train, validation, test\)"):
        dsgd.train(run)


class Pairs(torch.nn.Embedding):
    """Learns by heart which token follows each pair of tokens."""

    def __init__(self):
        super().__init__(40 * 40, 40)
        torch.nn.init.zeros_(self.weight)

    def forward(self, x):
        return super().forward(40 * x + torch.nn.functional.pad(x, (1, 0))[:, :-1])


@pytest.mark.slow
def test_tuning_on_windows_of_random_tokens_scores_chance(tmp_path):
    rows = torch.randint(40, (500,), generator=torch.Generator().manual_seed(1)).unfold(0, 11, 1)
    run = dsgd.Run(task=source(rows[:, :-1], rows[:, 1:]), model=Pairs, n=2, optimizer="adamw", lr=0.2, steps=30)
    with pytest.warns(UserWarning, match="at an end"):
        dsgd.tune(run, lr=[0.1, 0.2], widen=0, out=tmp_path)
    histories = [read_history(log.parent) for log in tmp_path.rglob("metrics.jsonl")]
    assert min(rows[-1]["train_accuracy_mean_model"] for rows in histories) > 0.5
    assert max(rows[-1]["test_accuracy_mean_model"] for rows in histories) < 0.15
