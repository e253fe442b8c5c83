"""Readers accept a setting in every spelling that trains it, and short names of columns."""

import pickle
from itertools import product
from pathlib import Path

import pytest

from dsgd.errors import InputError
from dsgd.storage.run_record import Record
from dsgd.study import Key, Results, grid
from dsgd.sweeps.results.loading import results_of

ACCURACY = "test_accuracy_mean_model"
SPELLINGS = {
    "graph": ["topology", "topology.graph", "topology.graph.name"],
    "n": ["topology.n"],
    "alpha": ["task.partition.alpha", "partition.alpha"],
    "lr": ["learning_rate", "learning_rate.lr"],
}
VALUES = {"graph": ["ring", "star"], "n": [4, 8], "alpha": [0.1, 1.0], "lr": [0.1, 0.3], "seed": [0, 1]}


def history(graph, n, alpha, lr, seed):
    return [{"step": 5, ACCURACY: (graph == "ring") / 3 + n / 100 + alpha / 10 + lr + seed / 50}]


def recorded(runs):
    return results_of([Record(Path(str(i)), config, rows, [], {}, {}, False) for i, (config, rows) in enumerate(runs)])


@pytest.fixture(scope="module")
def found():
    def config(graph, n, alpha, lr, seed):
        task = {"name": "digits", "partition": {"name": "dirichlet", "alpha": alpha}}
        rate = {"name": "constant", "lr": lr}
        return {"task": task, "topology": {"graph": {"name": graph}, "n": n}, "learning_rate": rate, "seed": seed}

    return recorded((config(*values), history(*values)) for values in product(*VALUES.values()))


@pytest.mark.slow
@pytest.mark.parametrize(("short", "long"), [(short, long) for short, some in SPELLINGS.items() for long in some])
def test_every_reader_accepts_every_spelling(found, short, long):
    def read(name, column):
        only = {name: VALUES[short][0]}
        return [
            found.final(column, **only),
            found.course(column, **only),
            found.final(column, seed=0).reduce(name),
            found.final(column).best(name),
            found.values_of(name),
            found.groups(name),
            found.to_target(column, 0.5).median(
                **{other: some[0] for other, some in VALUES.items() if other != short}, **only
            ),
            found.markdown(column, rows=name, bold=name, minimize=ACCURACY, percent=[column]),
            found.markdown(f"step until {column} >= 0.5", over=name),
        ]

    assert read(long, "test_accuracy") == read(short, ACCURACY)


@pytest.mark.parametrize("short", SPELLINGS)
def test_the_keys_of_a_grid_may_have_any_spelling_too(short):
    for own, asked in product([short, *SPELLINGS[short]], repeat=2):
        found = Results(grid(lambda **_: [], **{own: VALUES[short]}))
        assert [*found.select(**{asked: VALUES[short][1]})] == [Key(**{own: VALUES[short][1]})]


@pytest.mark.parametrize(
    ("value", "spelled"), [(0.1, "1e-1"), (1.0, "1"), (True, "true"), (None, "null"), ((8, 4), "[8,4]"), ((8,), [8])]
)
def test_a_value_may_be_spelled_as_in_an_override(value, spelled):
    found = Results({Key(x=7): [{"step": 1, "y": 0}], Key(x=value): [{"step": 1, "y": 1}]})
    assert found.final("y", x=spelled).available == [1]
    assert found.markdown("y", rows={"x": [spelled]}) == found.markdown("y", rows={"x": [value]})


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"topolgy": "ring"}, r"\(did you mean topology\?\); expected a setting"),
        ({"topology": "rng"}, r"\(did you mean ring\?\); expected a value of graph"),
        ({"gradient.alpha": 0.1}, "expected a setting"),
        ({"topology.graph.seed": 0}, "expected a setting"),
        ({"topology": "ring", "graph": "star"}, "one spelling"),
    ],
)
def test_a_wrong_filter_gets_a_hint_and_selects_nothing(found, settings, message):
    with pytest.raises(InputError, match=message):
        found.select(**settings)


def test_an_ambiguous_name_is_not_guessed():
    found = Results({Key(**{"a.alpha": 1, "b.alpha": 1}): [{"step": 1, "test_loss": 1, "test_loss_mean_model": 2}]})
    assert found.final("test_loss").mean == 1
    with pytest.raises(InputError, match=r"did you mean a\.alpha or b\.alpha"):
        found.select(alpha=1)
    with pytest.raises(InputError, match=r"did you mean test_loss\?"):
        found.tabulate("loss")


def test_a_key_converts_to_a_dict(found):
    key = pickle.loads(pickle.dumps(next(iter(found))))
    assert dict(key) == {**key} == {name: values[0] for name, values in VALUES.items()}
    assert key["task.partition.alpha"] == 0.1


def test_final_refuses_a_misspelt_column(found):
    with pytest.raises(ValueError, match="did you mean test_accuracy"):
        found.final("test_acc")


@pytest.mark.slow
def test_a_figure_has_panels_and_limits(found):
    figure = found.plot("test_accuracy", hue="topology", col="task.partition.alpha", row="n", xlim=(0, 9), ylim=(0, 2))
    assert [(axes.get_xlim(), axes.get_ylim()) for axes in figure.axes] == [((0, 9), (0, 2))] * 4
