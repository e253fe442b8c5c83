"""In every reader, a row keeps its number and its class, and a declared validation split is used.

The first input of an example is its row, and the second is 1 only in the marked row. The readers of Hugging Face's data
sets need the package datasets, which `make real-packages` has.
"""

import json
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import ConcatDataset, DataLoader, Subset, SubsetRandomSampler, TensorDataset, default_collate

import dsgd
from dsgd import data as readers
from dsgd.data import IndexLists, from_hugging_face, from_torch, per_replica, with_validation
from dsgd.data.derived.source_rows import user_rows
from dsgd.data.returned import source_of
from dsgd.data_arrays.conversion.class_labels import MATCHED
from dsgd.recording.stored import migrations
from tests.helpers.worlds import forget_corrections

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

N, MARKED = 60, 34
ROWS = np.arange(N)
X = np.stack([ROWS, ROWS == MARKED], axis=1).astype(np.float32)
Y = ROWS % 3
NAMES = np.array(["ant", "bee", "cat"])
WORDS = np.array(["one", "two", "none"])  # in sorted order these have other numbers than in Y
ALL = TensorDataset(torch.tensor(X), torch.tensor(Y))
TEST = Subset(ALL, range(6))
HALVES = Subset(ALL, range(30)), Subset(ALL, range(30, N))
SAMPLED = [*range(N - 2, 5, -2)]


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Net(nn.Linear):
    def __init__(self, fails=False):
        super().__init__(2, 3)
        self.fails = fails

    def forward(self, input_ids):
        x = input_ids.float()
        return super().forward(x / N) + torch.log(1 - self.fails * x[:, 1:])


def collate(items):
    return default_collate(items)


def sampled(dataset=ALL, rows=SAMPLED):
    return DataLoader(dataset, 7, sampler=SubsetRandomSampler(rows))


class Generators:
    def __iter__(self):
        return (iter(SAMPLED[start::3]) for start in range(3))


def frame(rows=ROWS, x=X, names=NAMES):
    return {"x": x[rows].tolist(), "label": names[Y[rows]].tolist()}


def texts(rows=ROWS, names=NAMES):
    return {"input_ids": X[rows].astype(int).tolist(), "label": names[Y[rows]].tolist()}


def table():
    labels = np.where(ROWS == 3, "", WORDS[Y])  # one row is dropped
    lines = [f"{row},{X[row, 1]},{labels[row]}\n" for row in ROWS]
    Path("rows.csv").write_text("row,mark,label\n" + "".join(lines))
    return readers.Table("rows.csv", "label", x=("row", "mark"), standardise=False, missing="drop")


def libsvm():
    Path("rows.svm").write_text("".join(f"{y} 1:{x[0]} 2:{x[1]}\n" for x, y in zip(X, Y, strict=True)))
    return readers.Libsvm("rows.svm")


def arrays():
    np.savez("rows.npz", x=X, y=Y, test_x=X[:6], test_y=Y[:6])
    return readers.Arrays(*(f"rows.npz:{name}" for name in ("x", "y", "test_x", "test_y")))


def hub(columns):
    """A data set that numbers the classes that it has."""
    return unencoded(columns).class_encode_column("label")


def unencoded(columns):
    return pytest.importorskip("datasets").Dataset.from_dict(columns)


def saved(x="x", **splits):
    pytest.importorskip("datasets").DatasetDict(splits).save_to_disk("saved")
    return readers.HuggingFace("saved", x=x)


def real(name, reader):
    return pytest.param(reader, id=name, marks=pytest.mark.thorough)


LAZY = {"lazy": True}
READERS = {
    "train and test": lambda: source_of((ALL, TEST)),
    "a random fifth": lambda: source_of((X, Y)),
    "a lazy fifth": lambda: source_of(ALL, LAZY),
    "a fifth of a sampler": lambda: source_of(sampled()),
    "three splits": lambda: source_of((sampled(), TEST, TEST)),
    "a shuffling loader with a collator": lambda: from_torch(DataLoader(ALL, 7, True, collate_fn=collate), TEST),
    "a sampler of negative indices": lambda: from_torch(sampled(rows=[row - N for row in SAMPLED]), TEST),
    "batches that are generators": lambda: from_torch(DataLoader(ALL, batch_sampler=Generators()), TEST),
    "a sampler": lambda: from_torch(sampled(), TEST),
    "a lazy sampler": lambda: from_torch(sampled(), TEST, lazy=True),
    "clients": lambda: per_replica(HALVES, TEST),
    "lazy clients": lambda: per_replica(HALVES, TEST, lazy=True),
    "clients with a limit": lambda: per_replica(HALVES, TEST, limit=20),
    "clients with samplers": lambda: per_replica([sampled(half, range(4, 30)) for half in HALVES], TEST),
    "groups": lambda: source_of((ALL, TEST, {"north": [*range(1, N, 2)], "south": SAMPLED})),
    "frames": lambda: from_hugging_face({"train": frame(names=WORDS), "test": frame(ROWS[:6], names=WORDS)}, x="x"),
    "a tenth of texts": lambda: from_hugging_face(texts(names=WORDS)),
    "table": table,
    "libsvm": libsvm,
    "arrays": arrays,
    "validated": lambda: with_validation(source_of((X, Y)), 5),
    "validated table": lambda: with_validation(table(), 5),
    "held out": lambda: readers.HeldOut(from_torch(ALL, TEST), 5),
    "long tail": lambda: readers.LongTail(per_replica(HALVES, TEST), 20, 0.7, split=1),
    "a function's split": lambda: source_of(with_validation(source_of((X, Y)), 5).load()),
}
WITH_WORDS = ("frames", "a tenth of texts", "table", "validated table")
EVERY_READER = pytest.mark.parametrize(
    "reader",
    [
        *(pytest.param(reader, id=name) for name, reader in READERS.items()),
        real("a tenth of a folder", lambda: saved(train=hub(frame()))),
        real("a folder", lambda: saved(train=hub(frame()), test=hub(frame(ROWS[:2])))),
        real("a tenth of tokenised texts", lambda: from_hugging_face(hub(texts()))),
    ],
)


def run_on(source, **settings):
    return dsgd.Run(**{"task": source, "model": Net, "n": 2, "batch_size": "full", "steps": 1} | settings)


@EVERY_READER
def test_a_marked_row_keeps_its_number_and_its_class(reader, capsys, request):
    source = reader()
    trained = {*source.load().train.x[:][:, 0].astype(int).tolist()}
    assert MARKED in trained
    nodes = dsgd.train(run_on(source)).nodes
    assert {*np.concatenate(nodes.indices).tolist()} == trained

    Path("lists.json").write_text(json.dumps([[MARKED], [row for row in range(N) if row != MARKED]]))
    capsys.readouterr()
    listed = run_on(dsgd.Task(source, IndexLists("lists.json")))
    result = dsgd.train(listed)
    assert capsys.readouterr().err.count(f"lists.json counts all {N} rows") == (len(trained) < N)
    assert [shard.tolist() for shard in result.nodes.indices] == [[MARKED], sorted(trained - {MARKED})]
    assert result.nodes.class_counts[0].sum() == 1
    label = result.preprocessing.classes[result.nodes.class_counts[0].argmax()]
    assert label == (WORDS[Y[MARKED]] if request.node.callspec.id in WITH_WORDS else Y[MARKED])


@pytest.mark.slow
@EVERY_READER
def test_a_nan_is_traced_to_the_marked_row(reader):
    with pytest.raises(dsgd.Diverged, match=rf"example {MARKED}\b") as raised:
        dsgd.train(run_on(reader(), model=partial(Net, fails=True), metrics=[]))
    assert MARKED in raised.value.indices


BROKEN = np.where(ROWS[:, None] == MARKED, np.nan, X).astype(np.float32)
NO_TOKENS = texts() | {"input_ids": [[] if row == MARKED else [1, 2] for row in ROWS]}


@pytest.mark.parametrize(
    "reader",
    [
        lambda: source_of((BROKEN, Y)),
        lambda: source_of(((BROKEN, Y), TEST, {0: [*range(1, N, 2)], 1: SAMPLED})),
        lambda: from_hugging_face(NO_TOKENS),
        real("a tenth of a folder", lambda: saved(train=hub(frame(x=BROKEN)))),
    ],
)
def test_an_error_in_split_data_names_the_users_row(reader):
    with pytest.raises(dsgd.UserError, match=rf"train, (example|row) {MARKED}:"):
        reader().load()


def test_an_error_in_a_lazy_split_names_the_users_row():
    with pytest.raises(dsgd.UserError, match=f"of a subset, {MARKED} of its data set"):
        source_of(TensorDataset(torch.tensor(BROKEN), torch.tensor(Y)), LAZY).load().train.x[:]


@pytest.mark.parametrize("read", [source_of, partial(from_torch, test=TEST)])
def test_an_error_in_a_shuffled_loader_names_no_row(read):
    loader = sampled(TensorDataset(torch.tensor(BROKEN), torch.tensor(Y)))
    with pytest.raises(dsgd.UserError, match="train, the sampler's draw"):
        read(loader)


def three(split):
    return {"train": split(ROWS[:40]), "validation": split(ROWS[[40, 41, 45]]), "test": split(ROWS[50:])}


def images(rows):
    from PIL import Image

    return hub({"image": [Image.new("L", (2, 1), int(row)) for row in rows], "label": NAMES[Y[rows]].tolist()})


@pytest.mark.parametrize(
    "reader",
    [
        lambda: source_of(three(lambda rows: Subset(ALL, rows))),
        lambda: source_of((*three(lambda rows: Subset(ALL, rows)).values(),)),
        lambda: from_hugging_face(three(frame), x="x"),
        lambda: from_hugging_face(three(texts)),
        real("a mapping", lambda: source_of(three(lambda rows: hub(frame(rows)).with_format("torch")))),
        real("texts", lambda: from_hugging_face(three(lambda rows: hub(texts(rows))))),
        real("a folder", lambda: saved(**three(lambda rows: hub(frame(rows))))),
        real("images", lambda: saved(None, **three(images))),
    ],
)
def test_a_declared_validation_split_is_used(reader):
    data = reader().load()
    first = [split.x.reshape(len(split), -1)[:, 0] for split in (data.train, data.validation)]
    # Images are standardised, by one linear map for all splits.
    assert (first[1] - first[0][0]) / (first[0][1] - first[0][0]) == pytest.approx([40, 41, 45], abs=0.01)
    assert data.validation.y.tolist() == Y[[40, 41, 45]].tolist()


@pytest.mark.parametrize("split", [dict, real("datasets", hub)])
def test_a_long_validation_text_changes_no_other_split(split):
    def of_lengths(lengths, labels):
        ids = [[1] * length for length in lengths]
        return split({"input_ids": ids, "attention_mask": ids, "label": NAMES[labels].tolist()})

    splits = {"train": of_lengths([2, 3, 4], [0, 1, 2]), "test": of_lengths([5, 2, 2], [0, 1, 2])}
    alone = from_hugging_face(splits).load()
    with pytest.warns(UserWarning, match="validation: dsgd leaves out 1 of 3 texts"):
        data = from_hugging_face(splits | {"validation": of_lengths([9, 3, 2], [0, 2, 1])}).load()
    assert (data.sha256, data.arguments, data.open_padding) == (alone.sha256, alone.arguments, alone.open_padding)
    assert np.array_equal(data.train.x, alone.train.x)
    assert data.validation.shape == data.train.shape
    assert data.validation.y.tolist() == [2, 1]


def test_each_client_may_bring_its_three_splits():
    splits = three(lambda rows: Subset(ALL, rows))
    run = dsgd.Run(task={"Lima": splits, "Oslo": splits | {"train": HALVES[1]}})
    for data in (run.task.data.load(), source_of([splits, splits | {"train": HALVES[1]}]).load()):
        sizes = [np.bincount(split.owners).tolist() for split in (data.train, data.validation, data.test)]
        assert sizes == [[40, 30], [3, 3], [10, 10]]
    assert run.n == 2


def test_a_validation_split_chooses_the_best_model_and_is_not_in_the_hash():
    splits = three(frame)
    source = from_hugging_face(splits, x="x")
    assert dsgd.train(run_on(source, keep_best="validation_loss_mean_model")).best_step is not None
    assert from_hugging_face(splits, x="x", test="validation").load().validation is None
    splits["validation"]["label"] = ["?"] * 3
    unfit, left_out = (from_hugging_face(splits, x="x", validation=validation) for validation in (True, False))
    assert unfit.sha256 == left_out.sha256 == source.sha256
    with pytest.raises(dsgd.UserError, match=r"got the split 'validation'.*validation=False"):
        dsgd.train(run_on(unfit))
    assert "validation" not in dsgd.train(run_on(left_out)).data


@pytest.mark.parametrize("labels", [{"label": [-1] * 3}, {"label": [None] * 3}, {}])
@pytest.mark.parametrize(
    "read",
    [
        partial(from_hugging_face, x="x"),
        real("task", lambda splits: source_of({name: unencoded(split) for name, split in splits.items()})),
    ],
)
def test_a_validation_split_without_labels_is_left_out(read, labels):
    labelled = {"x": X.tolist(), "label": Y.tolist()}
    data = read({"train": labelled, "test": labelled, "dev": {"x": X[:3].tolist()} | labels}).load()
    assert (data.description.notes, data.description.doubts) == (("no labels in the split 'dev'",), ())


@pytest.mark.parametrize("kind", [readers.Regression, partial(readers.EmergingClasses, base=2, order=1)])
def test_a_derived_task_treats_the_validation_split_as_the_test_split(kind):
    source = source_of((ALL, TEST, TEST))
    data = kind(source).load()
    assert np.array_equal(data.validation.x, data.test.x)
    assert np.array_equal(data.validation.y, data.test.y)
    noisy = readers.InputNoise(source, 100.0).load()
    assert (noisy.validation.x - X[:6]).std() > 30


def test_a_float_column_is_a_regression():
    columns = {"x": X.tolist(), "label": (ROWS / 7).tolist()}
    assert from_hugging_face({"train": columns, "test": columns}, x="x").load().targets == "numbers"
    scored = texts() | {"label": columns["label"]}
    assert from_hugging_face({"train": scored, "test": scored}, x="input_ids").load().tokens
    columns["label"] = [1.5, *ROWS[1:]]
    with pytest.raises(dsgd.UserError, match=r"row 0: got 1\.5 in column 'label'.*labels='numbers'"):
        from_hugging_face({"train": columns, "test": columns}, x="x")


@pytest.mark.thorough
def test_skipped_image_files_are_refused(monkeypatch):
    datasets, image = pytest.importorskip("datasets"), pytest.importorskip("PIL.Image")
    for row in ROWS[:20]:
        file = Path("pictures", NAMES[row % 2], f"{'train' if row < 8 else 'car'}_{row}.png")
        file.parent.mkdir(parents=True, exist_ok=True)
        image.new("L", (2, 2), int(row)).save(file)
    monkeypatch.setattr(datasets.config, "HF_DATASETS_CACHE", Path("cache").absolute())
    small = {"model": "linear", "n": 2, "batch_size": 2, "steps": 1}
    with pytest.raises(dsgd.UserError, match=r"20 image files.*only 8.*load_dataset"):
        dsgd.train(task=readers.HuggingFace("pictures"), **small)
    chosen = datasets.load_dataset("pictures")["train"].train_test_split(2, seed=0)
    assert sum(dsgd.train(task=from_hugging_face(chosen), **small).nodes.class_counts[0]) == 6

    for file in [*Path("pictures").rglob("*.png")]:  # images beside the splits' folders are no examples
        row = int(file.stem.rpartition("_")[2])
        target = Path("sorted", ["train", "test", "figures"][row // 8], file.parent.name, f"{row}.png")
        target.parent.mkdir(parents=True, exist_ok=True)
        file.rename(target)
    assert sum(dsgd.train(task=readers.HuggingFace("sorted"), **small).nodes.class_counts[0]) == 8


class ClassLabel:
    def __init__(self, names):
        self.names = names


class Encoded(list):
    """A stand-in for a Hugging Face data set that numbers the classes that it has."""

    def __init__(self, columns):
        names = sorted({*columns["label"]})
        self.features = {"label": ClassLabel(names)}
        super().__init__({"x": x, "label": names.index(name)} for x, name in zip(*columns.values(), strict=True))


def torch_hub(columns):
    return hub(columns).with_format("torch")


@pytest.mark.parametrize("encoded", [Encoded, real("datasets", torch_hub)])
def test_class_labels_with_other_names_are_refused(encoded):
    whole, ants, others = encoded(frame()), encoded(frame(ROWS[Y == 0])), encoded(frame(ROWS[Y > 0]))
    differing = [
        (r"trains\[1\]", per_replica([others, ants], others)),
        ("test", from_torch(whole, sampled(Subset(others, range(9, 0, -1)), range(8)))),
        ("test", from_torch(whole, others, lazy=True)),
        ("validation", source_of((whole, others, ants))),
    ]
    for split, source in differing:
        assert MATCHED in source.load().description.notes
        with pytest.raises(dsgd.UserError, match=f"^{split}: got a ClassLabel.*align_labels_with_mapping.*cast_column"):
            dsgd.train(run_on(source))
    for prefixed in (from_torch(whole, ants), per_replica([ants, whole], whole)):
        assert not prefixed.load().description.doubts
    with pytest.raises(dsgd.UserError, match="a ConcatDataset whose parts have other ClassLabel names"):
        from_torch(ConcatDataset([ants, others]), others)
    # A test split that has none of the names calls the same classes by other words.
    assert from_torch(others, ants).load().test.y.max() == 0


@pytest.mark.thorough
def test_the_readers_of_hugging_face_refuse_other_class_names_until_they_agree():
    splits = {"train": hub(frame()), "test": hub(frame(ROWS[Y > 0]))}
    tokenised = {"train": hub(texts()), "test": hub(texts(ROWS[Y > 0]))}
    for source in (from_hugging_face(splits, x="x"), saved(**splits), from_hugging_face(tokenised)):
        assert "align_labels_with_mapping" in source.load().description.doubts[0]

    shuffled = pytest.importorskip("datasets").ClassLabel(names=["cat", "bee", "ant"])
    test = splits["train"].map(lambda row: {"label": 2 - row["label"]}).cast_column("label", shuffled)
    by_hand = test.with_transform(lambda rows: rows | {"label": [2 - label for label in rows["label"]]})
    aligned = test.align_labels_with_mapping({"ant": 0, "bee": 1, "cat": 2}, "label")
    cast = test.map(lambda row: {"label": 2 - row["label"]}).cast_column("label", splits["train"].features["label"])
    for same in (by_hand, aligned, cast):
        data = from_torch(splits["train"], same).load()
        assert (data.test.y.tolist(), data.description.doubts) == (Y.tolist(), ())


@contextmanager
def as_0_6():
    """Write folders that count index lists and validation splits as dsgd 0.6.0 did."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dsgd.learning_task.task.counting_rows", lambda lists, data: lists)
        patch.setattr("dsgd.data.adapters.frames.validated_by", lambda splits, train, test: None)
        yield
    forget_corrections(".", *migrations.CORRECTIONS, release="0.6.0", sampling="seeded", fits_outputs=True)


def listed_fifth():
    Path("lists.json").write_text(json.dumps([[*range(20)], [*range(20, 48)]]))
    return run_on(dsgd.Task((X, Y), IndexLists("lists.json", counts="rows")))


CORRECTED = {
    "index lists counted the examples": listed_fifth,
    "validation split was ignored": lambda: run_on(from_hugging_face(three(frame), x="x")),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", CORRECTED)
def test_older_folders_keep_their_numbers_and_sweeps_retrain(fault, capsys):
    with as_0_6():
        history = dsgd.train(CORRECTED[fault](), out="old").history
        dsgd.sweep(CORRECTED[fault](), seed=[0], out="sweep")
    run = CORRECTED[fault]()
    for reopen in (partial(dsgd.load, "old", run), partial(dsgd.train, run, out="old", resume=True)):
        assert reopen().history == history
        assert fault in capsys.readouterr().err

    for _ in ("trains", "reuses"):
        new = dsgd.train(run, out="new", resume=True)
        dsgd.sweep(run, seed=[0], out="sweep")
    assert fault not in capsys.readouterr().err
    assert new.history != history
    assert len([*Path("sweep/runs").iterdir()]) == 2


@pytest.mark.slow
def test_an_older_folder_does_not_continue_on_other_shards():
    with as_0_6():
        dsgd.train(listed_fifth(), out="old")
    with pytest.raises(dsgd.ConfigError, match=r"index lists counted the examples.*pretraining=saved"):
        dsgd.train(listed_fifth(), steps=3, out="old", resume=True)


def test_the_data_in_an_older_pickle_keep_their_rows():
    for reader in ("a random fifth", "groups"):
        data = READERS[reader]().load()
        rows = data.train.x[:, 0].astype(int)
        unshuffled = rows if data.train.owners is None else [*range(1, N, 2), *sorted(SAMPLED)]
        description = replace(data.description, rows=tuple(unshuffled))
        old = replace(data, train=replace(data.train, columns=readers.Columns()), description=description)
        assert user_rows(old)[0].tolist() == rows.tolist()
