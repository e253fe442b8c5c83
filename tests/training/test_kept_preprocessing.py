"""A warm start reads new data as the saved run read its own, and gives each client its saved replica."""

import json
import shutil
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.nn.functional import cross_entropy
from torch.utils.data import TensorDataset

import dsgd
from dsgd.data import Digits, EmergingClasses, InputNoise, LabelNoise, Libsvm, Regression, Table, Validated
from dsgd.data.kept_preprocessing import KEPT
from dsgd.learning_task.pretraining import Saved
from dsgd.provenance.fingerprint import key

pytestmark = pytest.mark.filterwarnings("error:pretraining", "ignore:replicas flew apart", "ignore:loss rose")

SMALL = {"model": "linear", "n": 2, "batch_size": 4, "steps": 2}
COLUMNS = ("size", "city", "age", "label")


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def table(
    file, seed=0, shift=0, cities=("Lima", "Oslo", "Rome"), labels=("cat", "dog", "eel"), columns=COLUMNS, **settings
):
    random = np.random.default_rng(seed)
    cells = {
        "size": (random.normal(size=40) * (1 + shift) + shift).round(3),
        "city": random.choice(cities, 40),
        "age": random.integers(20, 60, 40) + shift,
        "label": random.choice(labels, 40) if labels else (random.normal(size=40) + shift).round(3),
        "weight": random.normal(size=40).round(3),
    }
    rows = zip(*(cells[name].astype(str) for name in columns), strict=True)
    Path(file).write_text("\n".join(map(",".join, [columns, *rows])))
    return Table(file, **settings)


def february(**settings):
    """Return a table with other scales, fewer categories and classes, and another order of columns."""
    changes = {"seed": 1, "shift": 3, "cities": ("Oslo", "Rome"), "labels": ("dog", "eel"), "columns": COLUMNS[::-1]}
    return table("february.csv", **changes | settings)


def labels_in(file):
    return np.array([line.split(",")[0] for line in Path(file).read_text().splitlines()[1:]])


@pytest.fixture
def saved():
    return dsgd.train(task=table("january.csv"), out="first", **SMALL)


def warm(task, source="first", **settings):
    return dsgd.Run(task=task, pretraining=Saved(source), **SMALL | settings)


def record(preprocessing):
    return json.dumps(asdict(preprocessing))


def assert_reads_as(run, saved, file="february.csv"):
    data = run.task.data.load()
    inputs = saved.preprocessing.inputs(file)
    for split in filter(None, (data.train, data.test, data.validation)):
        x = split.in_float64().x if run.dtype == "float64" else split.x
        np.testing.assert_array_equal(x, inputs[split.rows])


@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_fine_tuning_on_another_table_equals_a_plain_loop(dtype):
    saved = dsgd.train(task=table("january.csv"), out="first", dtype=dtype, **SMALL)
    run = warm(february(), dtype=dtype, n=1, topology="complete", batch_size="full", steps=10, lr=0.1)
    result = dsgd.train(run)
    assert_reads_as(run, saved)
    assert record(result.preprocessing) == record(saved.preprocessing)

    rows = run.task.data.load().train.rows
    x = saved.preprocessing.inputs("february.csv")[rows]
    y = torch.tensor([saved.preprocessing.classes.index(name) for name in labels_in("february.csv")[rows]])
    model = saved.model()
    assert result.history[0]["train_loss_mean_model"] == pytest.approx(cross_entropy(model(x), y).item())
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for _ in range(10):
        optimizer.zero_grad()
        cross_entropy(model(x), y).backward()
        optimizer.step()
    torch.testing.assert_close(result.model().state_dict(), model.state_dict())


def test_the_same_table_keeps_its_hash_and_its_examples(saved):
    own, kept = Table("january.csv").load(), warm(Table("january.csv")).task.data.load()
    assert kept.sha256 == own.sha256
    assert kept.train is own.train
    assert KEPT not in kept.description.notes


def test_names_match_in_any_letter_case(saved):
    plain = warm(february()).task.data.load()
    loud = warm(february(cities=("OSLO", "rome"), labels=("Dog", "EEL"))).task.data.load()
    assert not loud.description.doubts
    np.testing.assert_array_equal(loud.train.x, plain.train.x)
    np.testing.assert_array_equal(loud.train.y, plain.train.y)


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"labels": ("cat", "dog", "fox")}, "class 'fox'"),
        ({"cities": ("Lima", "Oslo", "Bern")}, "category 'Bern' in column 'city'"),
        ({"columns": (*COLUMNS, "weight")}, "column 'weight'.*task.without"),
        ({"columns": COLUMNS[1:]}, "no input column 'size'"),
        ({"labels": ()}, "labels that are numbers"),
    ],
)
def test_what_the_saved_run_lacks_is_refused_by_name(saved, change, named):
    run = warm(table("february.csv", **change))
    with pytest.raises(ValueError, match=f"task: got .*{named}.*pretraining.refit=true"):
        dsgd.train(run)


def test_refit_trains_on_the_new_tables_own_preprocessing(saved):
    task = table("february.csv", shift=3, labels=("ant", "bee", "fox"))
    result = dsgd.train(warm(task).with_settings(**{"pretraining.refit": True}))
    assert result.data_sha256 == task.load().sha256
    assert result.preprocessing.classes == ["ant", "bee", "fox"]


@pytest.mark.parametrize("saved_missing", ["fill", "refuse"])
def test_missing_cells_get_the_saved_fill_value_if_there_is_one(saved_missing):
    saved = dsgd.train(task=table("january.csv", missing=saved_missing), out="first", **SMALL)
    task = february(missing="fill")
    with open("february.csv", "a") as file:
        file.write("\ndog,,,1.5" * 5)
    run = warm(task)
    result = dsgd.train(run)
    assert_reads_as(run, saved if saved_missing == "fill" else result)
    scales = [[column.scale for column in one.preprocessing.encoding.columns] for one in (result, saved)]
    assert scales[0] == scales[1]


def test_a_regression_keeps_the_scale_of_its_labels():
    saved = dsgd.train(task=table("january.csv", labels=(), standardise_labels=True), out="first", **SMALL)
    train = warm(february(labels=(), standardise_labels=True)).task.data.load().train
    wanted = labels_in("february.csv").astype(float)[train.rows]
    np.testing.assert_allclose(saved.preprocessing.labels(train.in_float64().y), wanted, rtol=1e-12)


@pytest.mark.parametrize("wrap", [lambda task: Validated(task, 5), Regression, lambda task: LabelNoise(task, 0.1)])
def test_a_wrapped_table_keeps_the_preprocessing(wrap):
    saved = dsgd.train(task=wrap(table("january.csv")), out="first", **SMALL)
    task = wrap(february())
    own = task.load().sha256  # which fills the caches
    run = warm({"name": task, "partition": {"name": "dirichlet", "alpha": 9}})
    assert_reads_as(run, saved)
    assert record(dsgd.train(run).preprocessing) == record(saved.preprocessing)
    assert task.load().sha256 == run.with_settings(pretraining="scratch").task.data.load().sha256 == own


def test_noise_is_added_to_the_kept_inputs(saved):
    run = warm(InputNoise(february(), std=0.01))
    train = run.task.data.load().train
    noise = train.x - saved.preprocessing.inputs("february.csv")[train.rows].numpy()
    assert noise.std() == pytest.approx(0.01, rel=0.3)


def test_classes_that_were_numbered_anew_keep_their_numbers():
    first = EmergingClasses(table("january.csv"), base=2, order=1)
    saved = dsgd.train(task=first, out="first", **SMALL)
    assert saved.preprocessing.classes != sorted(saved.preprocessing.classes)
    assert dsgd.train(warm(first)).data_sha256 == saved.data_sha256
    train = warm(february()).task.data.load().train
    assert saved.preprocessing.labels(train.y).tolist() == labels_in("february.csv")[train.rows].tolist()


def test_the_task_regression_keeps_its_standardisation():
    saved = dsgd.train(task=Regression(Digits(train_size=50)), out="first", **SMALL)
    x = warm(Regression(Digits(train_size=20))).task.data.load().train.x
    np.testing.assert_array_equal(x, saved.preprocessing.inputs(Digits(train_size=20).load().train.x))


def test_libsvm_keeps_its_width_its_scale_and_its_classes():
    Path("old.svm").write_text("".join(f"{k % 3 + 1} 1:{k} 2:{k % 5} 3:1\n" for k in range(20)))
    Path("new.svm").write_text("".join(f"{k % 2 + 2} 1:{3 * k} 2:{k % 7}\n" for k in range(20)))
    saved = dsgd.train(task=Libsvm("old.svm", standardise=True), out="first", **SMALL)
    run = warm(Libsvm("new.svm", standardise=True))
    assert_reads_as(run, saved, "new.svm")
    train = run.task.data.load().train
    np.testing.assert_array_equal(saved.preprocessing.labels(train.y), train.rows % 2 + 2)
    assert record(dsgd.train(run).preprocessing) == record(saved.preprocessing)

    Path("new.svm").write_text("".join(f"{k % 2 + 2} 1:{k} 4:1\n" for k in range(20)))
    with pytest.raises(ValueError, match="index 4, which the saved run lacks"):
        dsgd.train(warm(Libsvm("new.svm", standardise=True)))


def test_a_frame_keeps_its_columns_and_classes():
    def frame(x, names):
        rows = {"a": [0.1, 0.2, 0.3] * 4, "b": [1.0, 2.0] * 6, "label": [*names] * (12 // len(names))}
        return dsgd.data.from_hugging_face({"train": rows, "test": rows}, x=x)

    dsgd.train(task=frame(["a", "b"], ["cat", "dog", "eel"]), out="first", **SMALL)
    data = frame(["b", "a"], ["eel", "dog"])
    result = dsgd.train(warm(data), out="second")
    train = result.run.task.data.load().train
    np.testing.assert_allclose(train.x[:2], [[0.1, 1], [0.2, 2]])
    assert train.y[:2].tolist() == [2, 1]
    assert dsgd.load("second", warm(data)).preprocessing.classes == ["cat", "dog", "eel"]
    assert dsgd.load("second", data=data).measure("accuracy") == result.measure("accuracy")


class ClassLabel:
    def __init__(self, names):
        self.names = names


class Encoded(list):
    """Stands for a Hugging Face data set."""

    def __init__(self, *names):
        self.features = {"label": ClassLabel([*names])}
        super().__init__({"x": [row / 12], "label": row % len(names)} for row in range(12))


def test_a_class_label_that_numbers_the_saved_classes_anew_is_refused():
    dsgd.train(task=(Encoded("cat", "dog", "eel"),) * 2, out="first", **SMALL)
    with pytest.raises(dsgd.UserError, match=r"ClassLabel 'dog', 'eel'.*'cat', 'dog', 'eel'.*cast_column"):
        dsgd.train(warm((Encoded("dog", "eel"),) * 2))
    assert dsgd.train(warm((Encoded("cat", "dog", "eel"),) * 2)).preprocessing.label_names == ["cat", "dog", "eel"]


class Folders(torch.utils.data.Dataset):
    """Numbers its classes as ImageFolder does."""

    def __init__(self, *names):
        self.class_to_idx = {name: k for k, name in enumerate(names)}

    def __len__(self):
        return 12

    def __getitem__(self, k):
        return torch.full((3,), k / 12), k % len(self.class_to_idx)


@pytest.mark.parametrize("lazy", [False, True])
def test_folders_of_images_keep_their_classes(lazy):
    def folders(*names):
        return dsgd.data.from_torch(Folders(*names), Folders(*names), lazy=lazy)

    dsgd.train(task=folders("cat", "dog", "eel"), out="first", **SMALL)
    numbered = TensorDataset(torch.stack([Folders("dog")[k][0] for k in range(12)]), 1 + torch.arange(12) % 2)
    by_hand = dsgd.train(warm(dsgd.data.from_torch(numbered, numbered, classes=3)))
    torch.testing.assert_close(dict(dsgd.train(warm(folders("dog", "eel"))).params), dict(by_hand.params))
    with pytest.raises(ValueError, match="class 'fox'"):
        dsgd.train(warm(folders("cat", "dog", "fox")))


def test_inputs_that_the_user_has_encoded_stay_as_they_are(saved):
    examples = TensorDataset(saved.preprocessing.inputs("january.csv"), torch.arange(40) % 3)
    data = dsgd.data.from_torch(examples, examples)
    assert dsgd.train(warm(data)).data_sha256 == data.sha256


@dataclass(frozen=True)
class Custom:
    file: str
    factor: float = 1.0

    def load(self):
        data = Table(self.file).load()
        return replace(data, train=data.train.mapped(lambda x: x * np.float32(self.factor)))


def test_a_custom_data_set_keeps_the_preprocessing_unless_it_changes_the_inputs(saved):
    run = warm(Custom(february().file))
    assert_reads_as(run, saved)
    dsgd.train(run)
    with pytest.raises(ValueError, match=r"custom data set has changed.*refit=true"):
        dsgd.train(warm(Custom("february.csv", factor=2.0)))


class Interrupt:
    def stepped(self, step):
        if step == 3:
            raise KeyboardInterrupt

    def measured(self, row):
        pass


def interrupt(run, out):
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=out, checkpoint_every=2, observers=[Interrupt()])


def test_a_chain_from_an_interrupted_run_resumes_without_its_sources(dsgd_command):
    first = dsgd.Run(task=table("january.csv"), **SMALL | {"steps": 6})
    interrupt(first, "first")
    second = warm(february(), steps=6, keep_best="train_loss_mean_model")
    whole = dsgd.train(second)
    interrupt(second, "second")
    shutil.copytree("second", "by_command")
    shutil.rmtree("first")
    assert dsgd_command("resume", "by_command")[0] == 0
    resumed = dsgd.train(second, out="second", resume=True)
    for result in (resumed, dsgd.load("by_command")):
        torch.testing.assert_close(dict(result.params), dict(whole.params), rtol=0, atol=0)
        assert result.measure("accuracy") == whole.measure("accuracy")

    third = dsgd.train(warm(table("march.csv", seed=2, shift=7), "second/best.safetensors"))
    assert record(third.preprocessing) == record(dsgd.train(first).preprocessing)


def test_a_sweep_notices_another_preprocessing_of_its_source():
    def key_and_weights(shift):
        """The standardised examples of the source, and so its weights, are the same for each shift."""
        Path("january.csv").write_text("age,label\n" + "".join(f"{k % 2 + shift},{'ab'[k % 2]}\n" for k in range(20)))
        shutil.rmtree("first", ignore_errors=True)
        dsgd.train(task=Table("january.csv"), out="first", **SMALL)
        run = warm(table("february.csv", labels=("a", "b"), columns=("age", "label")))
        return key(run), Path("first/ensemble.safetensors").read_bytes()

    (one, weights), (other, same_weights) = key_and_weights(0), key_and_weights(8)
    assert weights == same_weights
    assert one != other


@pytest.mark.parametrize("content", [None, "{}"])
def test_a_source_without_its_preprocessing_is_refused_on_other_data(saved, content):
    Path("first/preprocessing.json").unlink()
    if content:
        Path("first/preprocessing.json").write_text(content)
    dsgd.train(warm(Table("january.csv")))
    with pytest.raises(ValueError, match=r"without an intact preprocessing.json.*refit=true"):
        dsgd.train(warm(table("february.csv", seed=1)))


def clients(*names):
    x = {name: torch.randn(8, 3, generator=torch.Generator().manual_seed(ord(name[0]))) for name in names}
    return {name: (TensorDataset(x[name], torch.arange(8) % 2),) * 2 for name in names}


PERSONAL = {"model": "linear", "batch_size": 4, "topology": "complete", "local_parameters": ["*bias"]}


def biases(result):
    return next(rows for name, rows in result.params.items() if name.endswith("bias"))


@pytest.mark.parametrize("starts", ["same", "own"])
def test_replicas_go_to_clients_of_other_names_only_by_position(starts):
    saved = dsgd.train(task=clients("Lima", "Oslo", "Rome"), n=3, steps=3, out="first", **PERSONAL)
    settings = PERSONAL | {"steps": 1, "lr": 1e-12, "starts": starts, "pretraining": Saved("first")}
    run = dsgd.Run(task=clients("Oslo", "Bern", "Rome"), n=3, **settings)
    with pytest.raises(ValueError, match=r"that run: 'Lima'.*this run: 'Bern'.*pretraining.by_position=true"):
        dsgd.train(run)
    torch.testing.assert_close(
        biases(dsgd.train(run.with_settings(**{"pretraining.by_position": True}))), biases(saved)
    )

    subset = dsgd.train(task=clients("Rome", "Lima"), n=2, **settings)
    torch.testing.assert_close(biases(subset), biases(saved)[[2, 0]])


def test_an_interrupted_run_knows_its_clients():
    interrupt(dsgd.Run(task=clients("Lima", "Oslo"), n=2, steps=6, **PERSONAL), "first")
    settings = PERSONAL | {"n": 2, "steps": 1, "lr": 1e-12, "pretraining": Saved("first")}
    listed, turned = (dsgd.train(task=clients(*names), **settings) for names in (["Lima", "Oslo"], ["Oslo", "Lima"]))
    assert not torch.allclose(biases(listed), biases(listed).flip(0))
    torch.testing.assert_close(biases(turned), biases(listed).flip(0))
