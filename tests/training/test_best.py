"""The best model by a column: the replicas of that step, alone, stacked, by workers, and after a resume."""

from dataclasses import dataclass, replace

import pytest
import torch

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.errors import KnobError

COLUMN = "validation_loss_mean_model"
RUN = dsgd.Run(
    task={"name": "validated", "source": {"name": "digits", "train_size": 200}, "size": 50, "partition": "dirichlet"},
    model={"name": "mlp", "widths": [4], "norm": "batch"},
    n=4,
    batch_size=4,
    steps=10,
    measure_every=2,
    lr=0.1,
    local_parameters=["norm1.*"],
    own_tests=True,
    keep_best=COLUMN,
)


@dataclass(frozen=True)
class Peak:
    """A score that is highest after 4 and after 6 steps."""

    every: int | None = None

    def __call__(self, snapshot):
        return {"score": -abs(snapshot.step - 5.0)}


PEAKED = replace(RUN, steps=8, metrics=["accuracy", Peak()], keep_best="max:score")


def assert_same(params, others):
    torch.testing.assert_close(dict(params), dict(others), rtol=0, atol=0)


@pytest.mark.slow
def test_the_best_model_is_that_of_a_run_which_ends_at_the_first_best_step():
    result, shorter = dsgd.train(PEAKED), dsgd.train(replace(PEAKED, steps=4, keep_best=""))
    assert (result.best.step, result.best.row, shorter.best) == (4, shorter.history[-1], None)
    for replica in (None, 2):
        assert_same(result.best.model(replica).state_dict(), shorter.model(replica).state_dict())
    assert_same(result.params, dsgd.train(replace(PEAKED, keep_best="")).params)
    assert dsgd.train(replace(PEAKED, keep_best="min:score")).best.step == 0


@pytest.mark.slow
def test_each_run_of_a_sweep_keeps_its_own_best(tmp_path):
    runs = [replace(RUN, seed=seed, lr=1.0, model="linear", local_parameters=(), learning_rate={}) for seed in range(3)]
    assert LocalBackend("cpu").packs(runs) == [[0, 1, 2]]
    swept = dsgd.sweep(runs, tmp_path, backend=LocalBackend("cpu"))
    results = [swept.result(run=place) for place in range(3)]
    for result in results:
        assert result.best.row == min(result.history, key=lambda row: row[COLUMN])
        measured = replace(result, params=result.best.params).measure("accuracy")
        assert measured[COLUMN] == pytest.approx(result.best.row[COLUMN])
    assert len({result.best.step for result in results}) > 1


class Interrupting:
    def stepped(self, step):
        if step == 8:
            raise KeyboardInterrupt


@pytest.mark.slow
def test_a_best_model_from_before_the_checkpoint_outlasts_a_resume(tmp_path):
    run = replace(RUN, keep_best="max:lr", learning_rate={"name": "cosine", "warmup": 4})
    whole = dsgd.train(run)
    assert 0 < whole.best.step < 6
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=tmp_path, checkpoint_every=6, observers=[Interrupting()])
    dsgd.train(run, out=tmp_path, resume=True, backend={"name": "processes", "actors": 2})
    loaded = dsgd.load(tmp_path)
    assert loaded.best.row == whole.best.row
    assert_same(loaded.best.model(1).state_dict(), whole.best.model(1).state_dict())
    torch.testing.assert_close(loaded.params, whole.params)
    for name in ("own_validation_loss_replicas_mean", "own_test_loss_replicas_mean", "shared_consensus_distance"):
        assert loaded.history[-1][name] == pytest.approx(whole.history[-1][name], rel=1e-5)


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"keep_best": "validation_los"}, "max:validation_los or min:"),
        ({"keep_best": "validation_loss"}, f"from step 0 on: .*{COLUMN}"),
        ({"keep_best": "min:replica_test_losses"}, "a number"),
        ({"task": "digits"}, "it needs a validation set"),
        ({"metrics": [{"name": "accuracy", "every": 0}]}, "from step 0 on"),
        ({"keep_best": True}, "the name of a column"),
    ],
)
@pytest.mark.filterwarnings("ignore:keep_best")
def test_a_column_that_cannot_choose_fails_before_the_first_step(settings, said):
    class NoSteps:
        def stepped(self, step):
            pytest.fail("a step was taken")

    with pytest.raises(KnobError, match=f"^keep_best: .*{said}"):
        dsgd.train(replace(RUN, **settings), observers=[NoSteps()])


def test_a_choice_by_the_test_set_is_noted():
    with pytest.warns(UserWarning, match="keep_best: .*too good"):
        dsgd.train(replace(RUN, steps=1, keep_best="test_accuracy_mean_model"))
