"""A run in float64 trains on float64 data as they came, by whichever way; a run in float32 on their rounding."""

import gc
import pickle
import shutil
import tracemalloc
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import dsgd
from dsgd.data import Arrays, InputNoise, Libsvm, Table, from_hugging_face, from_torch, per_replica, with_validation
from dsgd.provenance.fingerprint import key
from dsgd.storage.run_folder import read_events

X, Y = np.arange(24).reshape(12, 2) % 7 / 7 - 1 / 3, np.arange(12) / 13 + 1 / 11
PAIRS = TensorDataset(torch.from_numpy(X), torch.from_numpy(Y))
ROWS = [*zip(*X.T.tolist(), Y.tolist(), strict=True)]


def written(name, lines):
    Path(name).write_text("\n".join(lines), "utf-8")
    return name


def npy():
    np.save("x.npy", X), np.save("y.npy", Y)
    return Arrays("x.npy", "y.npy", "x.npy", "y.npy")


def npz():
    np.savez("all.npz", x=X, y=Y)
    return Arrays("all.npz:x", "all.npz:y", "all.npz:x", "all.npz:y")


def table():
    file = written("rows.csv", ["a,b,y", *(f"{a},{b},{y}" for a, b, y in ROWS)])
    return Table(file, y="y", test=file, standardise=False)


def libsvm():
    file = written("rows.txt", [f"{y} 1:{a} 2:{b}" for a, b, y in ROWS])
    return Libsvm(file, test=file)


def frame():
    rows = np.array(ROWS, [("a", float), ("b", float), ("y", float)])
    return from_hugging_face({"train": rows, "test": rows}, ["a", "b"], "y", labels="numbers")


SOURCES = {
    "dataset": lambda: from_torch(PAIRS, PAIRS),
    "loader": lambda: from_torch(DataLoader(PAIRS, 5), PAIRS),
    "lazy": lambda: from_torch(PAIRS, PAIRS, lazy=True),
    "per_replica": lambda: per_replica([PAIRS], PAIRS),
    "pickled": lambda: pickle.loads(pickle.dumps(from_torch(PAIRS, PAIRS))),
    "derived": lambda: InputNoise(npy(), std=1e-30),
    **{make.__name__: make for make in (npy, npz, table, libsvm, frame)},
}


@pytest.fixture(params=SOURCES)
def source(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return SOURCES[request.param]()


@pytest.mark.slow
def test_a_step_in_float64_is_that_of_pytorch(source):
    model, (x, y) = nn.Linear(2, 1).double(), PAIRS.tensors
    result = dsgd.train(task=source, model=model, n=1, batch_size=12, steps=1, lr=0.5, dtype="float64")
    (model(x)[:, 0] - y).square().mean().backward()
    for leaf in model.parameters():
        leaf.data -= 0.5 * leaf.grad
    torch.testing.assert_close(result.model().state_dict(), model.state_dict(), rtol=0, atol=1e-14)
    loss = (model(x)[:, 0] - y).square().mean().item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(loss, rel=1e-12)


def test_a_validation_split_keeps_its_originals(source):
    data = with_validation(source, 4).load()
    assert data.train.x[:].dtype == data.validation.y.dtype == np.float32
    parts = data.train.in_float64(), data.validation.in_float64()
    assert sorted(tuple(row) for part in parts for row in np.hstack([part.x[:], part.y])) == sorted(ROWS)


def test_replaced_inputs_have_no_originals():
    train = from_torch(PAIRS, PAIRS).load().train
    found = replace(train, x=-train.x).in_float64()
    assert (found.x == -train.x).all()
    assert (found.y[:, 0] == Y).all()


def test_only_runs_in_float64_tell_data_from_their_rounding():
    sets = [
        PAIRS,
        *(TensorDataset(*map(change, PAIRS.tensors)) for change in (torch.Tensor.float, lambda x: x + 1e-14)),
    ]
    for dtype, count in ("float32", 1), ("float64", 3):
        assert len({key(dsgd.Run(task=from_torch(one, one), dtype=dtype)) for one in sets}) == count


def test_large_originals_stay_out_of_memory():
    x = np.random.default_rng(0).normal(size=(12, 2**15))
    pairs = [*zip(x, Y, strict=True)]
    from_torch(pairs, pairs).load()  # a first call fills the caches of `isinstance`, for all imported classes
    tracemalloc.start()
    try:
        data = from_torch(pairs, pairs).load()
        gc.collect()
        held = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert held < 1.2 * (data.train.x.nbytes + data.test.x.nbytes)
    assert (data.train.in_float64().x == x).all()


@pytest.mark.parametrize("change", [lambda: np.savez("all.npz", x=X + 9, y=Y), Path("all.npz").unlink])
def test_a_changed_file_does_not_replace_the_data_that_were_read(change, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    train = npz().load().train
    change()
    with pytest.warns(UserWarning, match="stay rounded"):
        assert (train.in_float64().x == train.x).all()


def test_data_that_fit_only_in_float32_are_rounded(monkeypatch):
    x = np.random.default_rng(0).normal(size=(12, 2**12))
    monkeypatch.setattr("dsgd.data_arrays.conversion.stacking.room_for_rows", lambda: 0.7 * x.nbytes)
    pairs = [*zip(x, Y, strict=True)]
    with pytest.warns(UserWarning, match="rounded to float32"):
        assert (from_torch(pairs, pairs[:2]).load().train.in_float64().x == x.astype(np.float32)).all()


@pytest.mark.slow
def test_a_float64_folder_of_0_3_0_opens_and_does_not_continue(tmp_path):
    """That release trained the first 2 steps of this run, on rounded data, with a checkpoint at step 1."""
    folder = shutil.copytree(Path(__file__).with_name("float64_run_0_3_0"), tmp_path / "run")
    model = {"name": "mlp", "widths": [2]}
    run = dsgd.Run(task=from_torch(PAIRS, PAIRS), model=model, n=2, batch_size=4, steps=4, dtype="float64")
    with pytest.warns(UserWarning, match="rounded the data to float32"):
        assert dsgd.load(folder, task=run.task).history[-1]["step"] == 2
    with pytest.raises(dsgd.ConfigError, match=r"rounded the data to float32.*pretraining=saved"):
        dsgd.train(run, out=folder, resume=True)
    assert "resumed" not in [event["event"] for event in read_events(folder)]
