"""`dsgd.load` opens a diverged run, but gives no final values or parameters for it."""

import pickle

import pytest

import dsgd
from dsgd.errors import ConfigError


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    out = tmp_path_factory.mktemp("diverged") / "run"
    with pytest.raises(dsgd.Diverged):
        dsgd.train(task="digits", model={"widths": [4]}, n=4, lr=1e38, steps=4, measure_every=1, out=out)
    return out


@pytest.fixture
def result(folder):
    with pytest.warns(UserWarning, match="the run diverged at step"):
        return dsgd.load(folder)


def test_the_history_ends_with_the_divergence_as_in_load_runs(folder, result):
    assert result.history[-1] == {"step": result.diverged_after, "diverged": 1.0}
    assert [result.history] == [*dsgd.load_runs(folder).values()]
    assert f"last evaluated at step {result.history[-2]['step']}: test_accuracy_mean_model" in str(result)


def test_the_parameters_raise_as_the_model_does(result):
    for read in (lambda: result.params, result.model):
        with pytest.raises(ConfigError, match="got a run that diverged, and has only a history"):
            read()


def test_a_pickle_with_empty_parameters_and_no_last_row_opens_alike(result):
    history = result.history
    assert pickle.loads(pickle.dumps(result)) == result
    vars(result).update(params={}, history=history[:-1])
    restored = pickle.loads(pickle.dumps(result))
    assert restored.history == history
    with pytest.raises(ConfigError, match="got a run that diverged"):
        _ = restored.params


@pytest.mark.slow
def test_the_curves_before_the_divergence_are_drawn(result):
    steps = [row["step"] for row in result.history[:-1]]
    assert [*result.plot("test_accuracy").axes[0].lines[0].get_xdata()] == steps
