"""The commands of file-formats.md train on files shaped like Titanic, Adult and Iris, as well as scikit-learn does.

The rows of Titanic and Adult are made up. Iris is scikit-learn's copy.
"""

import csv
import re
import shlex
from pathlib import Path

import numpy as np
import pytest
from sklearn.datasets import load_iris
from sklearn.feature_extraction import DictVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from dsgd.config_parsing import load_config
from dsgd.errors import UserError
from dsgd.storage.run_folder import read_history

PAGE = (
    (Path(__file__).parents[2] / "docs" / "reference" / "file-formats.md")
    .read_text(encoding="utf-8")
    .replace("\\\n", "")
)
COMMANDS = {name: shlex.split(line) for line, name in re.findall(r"^dsgd (run .*file=(\w+).*)", PAGE, re.MULTILINE)}


def titanic():
    """Write the file; return its inputs and labels, and the number of rows that are not in a test file."""
    draw, rows = np.random.default_rng(0), []
    for k in range(891):
        grade, sex, age = int(draw.integers(1, 4)), str(draw.choice(["male", "female"])), int(draw.integers(1, 70))
        chance = 3 * (sex == "female") - 1.2 * grade - age / 25 + 2 + draw.logistic()
        row = {"PassengerId": k + 1, "Survived": int(chance > 0), "Pclass": grade, "Name": f'Doe{k}, Mr. Jo "J"'}
        row |= {"Sex": sex, "Age": age if k % 5 else None, "SibSp": k % 3, "Parch": k % 2}
        row |= {"Ticket": f"{'A/5 ' * (k % 4 == 0)}{21171 + 7 * k}", "Fare": round(90 / grade * draw.random(), 4)}
        rows.append(row | {"Cabin": None if k % 4 else f"C{k}", "Embarked": "SSCQ"[k % 4] if k % 400 != 61 else None})
    with Path("titanic.csv").open("w", newline="") as file:
        csv.writer(file).writerows([rows[0], *(row.values() for row in rows)])
    inputs = ("Pclass", "Sex", "Age", "SibSp", "Parch", "Fare", "Embarked")
    return [[row[name] for name in inputs] for row in rows], [row["Survived"] for row in rows], len(rows)


def adult():
    draw, rows, labels = np.random.default_rng(0), [], []
    for k in range(900):
        age, years, hours = (int(draw.integers(*span)) for span in ((17, 80), (1, 17), (10, 70)))
        work = None if k % 18 == 7 else ("Private", "State-gov", "Self-emp-inc")[k % 3]
        married, gain = bool(draw.integers(2)), 0 if k % 11 else int(draw.integers(20_000))
        rows.append([age, work, int(draw.integers(20_000, 500_000)), f"School-{years}", years])
        rows[-1] += ["Married-civ-spouse" if married else "Never-married", work and ("Sales", "Tech-support")[k % 2]]
        rows[-1] += ["Husband" if married else "Unmarried", "White" if k % 7 else "Black", ("Male", "Female")[k % 2]]
        rows[-1] += [gain, 0 if k % 23 else 1902, hours, "United-States" if k % 50 != 14 else None]
        labels.append(">50K" if age / 15 + years / 2 + hours / 20 + 3 * married + draw.logistic() > 12 else "<=50K")
    lines = [
        ", ".join(str("?" if cell is None else cell) for cell in (*row, y)) for row, y in zip(rows, labels, strict=True)
    ]
    Path("adult.data").write_text("\n".join(lines[:600]) + "\n\n")
    Path("adult.test").write_text("|1x3 Cross validator\n" + ".\n".join(lines[600:]) + ".\n\n")
    return rows, labels, 600


def iris():
    found = load_iris()
    rows, labels = found.data.tolist(), [f"Iris-{name}" for name in found.target_names[found.target]]
    lines = (",".join(map(str, (*row, label))) for row, label in zip(rows, labels, strict=True))
    Path("iris.data").write_text("\n".join(lines) + "\n\n\n")
    return rows, labels, len(rows)


def logistic_regression(rows, labels, trained):
    """Return the accuracy on the rows that are not `trained` on. The cells do not pass through dsgd's reader."""
    named = [{str(k): np.nan if cell is None else cell for k, cell in enumerate(row)} for row in rows]
    x, y = DictVectorizer(sparse=False).fit_transform(named), np.array(labels)
    model = make_pipeline(SimpleImputer(), StandardScaler(), LogisticRegression()).fit(x[trained], y[trained])
    return model.score(np.delete(x, trained, axis=0), np.delete(y, trained))


@pytest.mark.slow
@pytest.mark.filterwarnings("error::UserWarning")
@pytest.mark.parametrize(
    "write", [titanic, pytest.param(adult, marks=pytest.mark.thorough), pytest.param(iris, marks=pytest.mark.thorough)]
)
def test_one_command_trains_as_well_as_logistic_regression(write, dsgd_command):
    rows, labels, count = write()
    words = COMMANDS[write.__name__]
    status, _, err = dsgd_command(*words, "--out", "run")
    assert status == 0, err
    data = load_config(None, words[1:]).task.data.load()
    assert (data.train.in_file, len(data.train) + len(data.test)) == (count, len(rows))
    ours = read_history(Path("run"))[-1]["test_accuracy_mean_model"]
    theirs = logistic_regression(rows, labels, data.train.rows)
    assert ours > theirs - 0.04
    assert ours > np.bincount(data.test.y).max() / len(data.test) + 0.1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("write", "given"),
    [(titanic, ["task.y=Survived"]), (adult, ["task.test=adult.test", "task.y=-1"]), (iris, ["task.y=-1"])],
)
def test_one_refusal_names_all_settings_of_the_documented_command(write, given, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write()
    documented = COMMANDS[write.__name__][1:]
    with pytest.raises(UserError) as refused:
        load_config(None, [*documented[:2], *given]).task.data.load()
    pasted = shlex.split(str(refused.value).partition("or the settings ")[2])
    one, other = (
        load_config(None, words).task.data.load() for words in ([*documented[:2], *given, *pasted], documented)
    )
    assert one.sha256 == other.sha256
