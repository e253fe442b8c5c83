"""A folder knows its run: the same one continues, and any other is refused by the name of what differs."""

import pickle
import re
import shutil
import warnings
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from uuid import uuid4

import numpy as np
import pytest
import torch
from torch import nn

import dsgd
from dsgd.data import from_torch
from dsgd.errors import ConfigError, InputError, KnobError
from dsgd.models import own
from dsgd.provenance import plugins
from dsgd.provenance.fingerprint import key
from dsgd.recording.identity import agree
from dsgd.settings import run_fields
from tests.helpers.matrices import in_turn

X = np.linspace(-1, 1, 32, dtype=np.float32).reshape(16, 2)
Y = np.arange(16) % 2
SCALE = 1.0
CALLS = []


class Net(nn.Module):
    def __init__(self, bend=torch.tanh, frozen=False, start=0.5, eps=1e-5):
        super().__init__()
        self.first, self.last, self.bend, self.eps = nn.Linear(2, 3), nn.Linear(3, 2), bend, eps
        for leaf in self.parameters():
            leaf.data = torch.linspace(-1, start, leaf.numel()).view_as(leaf)
        self.first.requires_grad_(not frozen)

    def forward(self, x):
        return self.last(self.bend(self.first(x)) + self.eps)


def losses(outputs, y):
    return nn.functional.cross_entropy(outputs.flatten(0, -2), y.flatten(), reduction="none").view(y.shape)


class ModuleLoss(nn.Module):
    def __init__(self, scale):
        super().__init__()
        self.scale = scale

    def forward(self, outputs, y):
        return self.scale * losses(outputs, y)


@dataclass(frozen=True)
class Hiding:
    scale: float = field(repr=False)

    def __call__(self, outputs, y):
        return self.scale * losses(outputs, y)


@dataclass(frozen=True)
class Holding:
    weights: torch.Tensor

    def __call__(self, outputs, y):
        return self.weights[y] * losses(outputs, y)


@dataclass(frozen=True)
class ByGlobal:
    def __call__(self, outputs, y):
        CALLS.append(len(y))
        return SCALE * losses(outputs, y)


def data(y=Y):
    return from_torch([*zip(X, y, strict=True)], [*zip(X, Y, strict=True)])


def a_run(**settings):
    usual = {"task": data(), "model": Net(), "n": 2, "steps": 4, "batch_size": 4, "metrics": ["consensus"]}
    return dsgd.Run(**usual | settings)


@dataclass
class Ending:
    step: int = 3

    def stepped(self, step):
        if step == self.step:
            raise KeyboardInterrupt


def interrupt(run, out):
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=out, checkpoint_every=2, observers=[Ending()])


def same(one, other):
    return all(torch.equal(one.params[name], leaf) for name, leaf in other.params.items())


CHANGES = {  # what the error says, and the settings as a function of 0 or 1
    "model.bend is torch.sigmoid instead of torch.tanh": lambda k: {"model": Net((torch.tanh, torch.sigmoid)[k])},
    "model.first.weight.requires_grad is False": lambda k: {"model": Net(frozen=bool(k))},
    "model.first.weight differs": lambda k: {"model": Net(start=k)},
    "model.keywords[eps] is 1 instead of 0": lambda k: {"model": partial(Net, eps=k)},
    "task.train.labels differs": lambda k: {"task": data(Y ^ k)},
    "augment[0].<lambda>().k": lambda k: {"augment": [lambda x: x + k]},
    "optimizer.keywords[nesterov] is True": lambda k: {
        "optimizer": partial(torch.optim.SGD, momentum=0.5, nesterov=bool(k))
    },
    "learning_rate.keywords[gamma]": lambda k: {
        "lr": 0.1,
        "learning_rate": partial(torch.optim.lr_scheduler.ExponentialLR, gamma=np.float32(1 - k / 2)),
    },
    "loss.label_smoothing is 0.5": lambda k: {"loss": nn.CrossEntropyLoss(label_smoothing=k / 2)},
    "loss.scale is 2 instead of 1": lambda k: {"loss": ModuleLoss(1 + k)},
    "loss.scale is 3 instead of 1": lambda k: {"loss": Hiding(1 + 2 * k)},
    "loss.weights differs": lambda k: {"loss": Holding(torch.tensor([1, 1 + k * 1e-6]))},
    "loss.<lambda>().k": lambda k: {"loss": lambda outputs, y: (1 + k) * losses(outputs, y)},
    "seed is 1 instead of 0": lambda k: {"seed": k},
}
OF_MODELS = [said for said in CHANGES if said.startswith("model")]
OF_LOSSES = [said for said in CHANGES if said.startswith("loss")]
OF_OTHERS = [said for said in CHANGES if said not in OF_MODELS + OF_LOSSES]


@pytest.mark.slow
@pytest.mark.parametrize("settings", CHANGES.values(), ids=CHANGES)
def test_runs_that_differ_have_different_keys(settings):
    assert key(a_run(**settings(0))) == key(a_run(**settings(0))) != key(a_run(**settings(1)))


@pytest.mark.slow
@pytest.mark.parametrize("changes", in_turn(OF_MODELS, OF_LOSSES, OF_OTHERS), ids=", ".join)
def test_a_change_is_refused_by_name_and_the_same_run_continues(tmp_path, changes):
    run = a_run(**settings_before(changes))
    interrupt(run, tmp_path)
    assert_only_the_same_run_resumes(tmp_path, changes, dsgd.train(run))


@pytest.mark.slow
def test_a_finished_run_refuses_a_change_too(tmp_path):
    changes = ["model.first.weight differs", "task.train.labels differs", "seed is 1 instead of 0"]
    whole = dsgd.train(a_run(**settings_before(changes)), out=tmp_path)
    assert_only_the_same_run_resumes(tmp_path, changes, whole)


def settings_before(changes):
    settings = {}
    for said in changes:
        settings |= CHANGES[said](0)
    return settings


def assert_only_the_same_run_resumes(out, changes, whole):
    for said in changes:
        with pytest.raises(ConfigError, match=rf"^out: .* holds another run \(.*{re.escape(said)}"):
            dsgd.train(a_run(**settings_before(changes) | CHANGES[said](1)), out=out, resume=True)
    assert same(dsgd.train(a_run(**settings_before(changes)), out=out, resume=True), whole)


@pytest.mark.slow
def test_a_variable_that_a_part_reads_counts_and_its_log_does_not(tmp_path, monkeypatch):
    run = a_run(loss=ByGlobal())
    before = key(run)
    dsgd.train(run, out=tmp_path)
    assert CALLS
    assert key(run) == before
    dsgd.train(run, out=tmp_path, resume=True)
    monkeypatch.setitem(globals(), "SCALE", 2.0)
    assert key(run) != before
    with pytest.raises(ConfigError, match=r"SCALE is 2\.0 instead of 1\.0"):
        dsgd.train(run, out=tmp_path, resume=True)


@pytest.mark.slow
def test_a_sweep_refuses_runs_that_a_shared_variable_has_made_equal(tmp_path):
    # The lambdas' late binding is the mistake under test.
    runs = [a_run(model=lambda: Net(eps=eps), steps=1, seed=seed) for eps in (0, 1) for seed in (0, 1)]  # noqa: B023
    with pytest.raises(KnobError, match=r"^model: .* run=0 and run=2 are one run; .*functools\.partial"):
        dsgd.sweep(runs, tmp_path / "out")
    assert not (tmp_path / "out").exists()

    bound = [a_run(model=partial(Net, eps=eps), steps=1, metrics=["accuracy"]) for eps in (0, 1)]
    assert len({rows[-1]["test_loss_mean_model"] for rows in dsgd.sweep(bound, tmp_path / "out").values()}) == 2


def smoothed(outputs, y, share):
    return nn.functional.cross_entropy(outputs, y, label_smoothing=share)


@pytest.mark.slow
@pytest.mark.parametrize("further", [{}, {"seed": [0, 1]}])
def test_a_sweep_refuses_losses_that_share_a_variable(tmp_path, further):
    runs = [dsgd.Run(n=4, steps=1, loss=lambda outputs, y: smoothed(outputs, y, share)) for share in (0, 0.5)]  # noqa: B023
    with pytest.raises(KnobError, match=r"^loss: .* are one run; .*functools\.partial"):
        dsgd.sweep({"sharp": runs[0], "smooth": runs[1]}, tmp_path, **further)


@pytest.mark.slow
@pytest.mark.parametrize("listed", [list, lambda values: dsgd.named(dict(zip("ab", values, strict=True)))])
def test_swept_functions_must_not_share_their_loops_variable(tmp_path, listed):
    def bound(share):
        return lambda outputs, y: smoothed(outputs, y, share)

    run = dsgd.Run(n=4, steps=1)
    shared = listed([lambda outputs, y: smoothed(outputs, y, share) for share in (0, 0.5)])  # noqa: B023
    with pytest.raises(KnobError, match=r"^loss: .*last value of their loop; .*functools\.partial"):
        dsgd.sweep(run, tmp_path, loss=shared)
    with pytest.raises(KnobError, match=r"^loss: .*last value of their loop"):
        dsgd.grid(run.with_settings, loss=shared)

    by_default = [lambda outputs, y, share=share: smoothed(outputs, y, share) for share in (0, 0.5)]
    for k, losses in enumerate((by_default, [bound(0), bound(0.5)])):
        results = dsgd.sweep(run, tmp_path / str(k), loss=listed(losses))
        assert len({rows[-1]["test_loss_mean_model"] for rows in results.values()}) == 2


@pytest.mark.slow
@pytest.mark.parametrize("job", [dsgd.sweep, dsgd.equivalence])
def test_functions_of_one_loop_are_refused_if_their_runs_are_made_later(tmp_path, job):
    losses = [lambda outputs, y: smoothed(outputs, y, share) for share in (0, 0.5)]  # noqa: B023
    runs = dsgd.grid(lambda k: dsgd.Run(n=4, steps=1, loss=losses[k]), k=[0, 1])
    with pytest.raises(KnobError, match=r"^loss: got functions that a loop has made.* k=0 and k=1 are one run"):
        job(runs, out=tmp_path)


@pytest.mark.slow
def test_equal_runs_of_a_factory_and_unread_flags_pass_silently(tmp_path):
    def make(label):
        return dsgd.Run(n=4, steps=1, loss=lambda outputs, y: smoothed(outputs, y, 0.1))

    def loss(outputs, y):
        return smoothed(outputs, y, flags.share)

    flags, by_rate = SimpleNamespace(share=0.1), []
    for flags.lr in (0.1, 0.2):
        by_rate.append(dsgd.Run(n=4, steps=1, lr=flags.lr, loss=loss))
    with warnings.catch_warnings(action="error"):
        assert len(dsgd.sweep(dsgd.grid(make, label=[0, 1]), tmp_path / "factory")) == 2
        assert len(dsgd.sweep(by_rate, tmp_path / "flags")) == 2


@pytest.mark.slow
def test_a_sweep_warns_of_a_shared_variable_if_its_runs_differ_otherwise(tmp_path):
    runs = [a_run(model=lambda: Net(eps=eps), steps=1, seed=eps) for eps in (0, 1)]  # noqa: B023  # may be a mistake
    with pytest.warns(UserWarning, match=r"^model: .*functools\.partial"):
        dsgd.sweep(runs, tmp_path)


@pytest.mark.slow
def test_replicas_load_only_into_their_model(tmp_path):
    trained = dsgd.train(a_run(model=Net(frozen=True)), out=tmp_path).model()
    # The folder holds the trained tensors and the small frozen ones, so their initial values do not matter.
    anew = Net(frozen=True).eval()
    anew.last.reset_parameters()
    assert torch.equal(dsgd.load(tmp_path, a_run(model=anew, steps=9)).model().last.weight, trained.last.weight)
    for said, settings in {
        "model.eps is 1": {"model": Net(frozen=True, eps=1)},
        "task.train.labels differs": {"model": Net(frozen=True), "task": data(1 - Y)},
        "model.name is mlp instead of Net": {"model": "mlp"},
    }.items():
        with pytest.raises(ConfigError, match=re.escape(said)):
            dsgd.load(tmp_path, a_run(**settings))
    other_frozen = a_run(model=Net(frozen=True, start=2))
    assert torch.equal(dsgd.load(tmp_path, other_frozen).model().first.weight, trained.first.weight)
    (tmp_path / "model_record.safetensors").unlink()
    with pytest.raises(ConfigError, match=r"model\.first\.weight differs"):
        dsgd.load(tmp_path, other_frozen)


@pytest.mark.slow
def test_an_unreadable_value_is_never_the_same_run_but_its_result_loads(tmp_path, capsys):
    def made():
        rates = (k for k in range(3))
        return a_run(model=lambda: rates and Net())

    dsgd.train(made(), out=tmp_path)
    with pytest.raises(ConfigError, match="rates is a generator, which dsgd cannot read"):
        dsgd.train(made(), out=tmp_path, resume=True)
    assert isinstance(dsgd.load(tmp_path, made()).model(), Net)
    assert "rates is a generator" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("content", ["[]", '{"parts": {"model": 1}, "numbers": []}', '{"parts": {}, "numbers": ["1"]}'])
def test_a_damaged_record_is_named(tmp_path, content):
    dsgd.train(a_run(model="linear", steps=1), out=tmp_path)
    (tmp_path / "identity.json").write_text(content)
    with pytest.raises(InputError, match=r"identity\.json"):
        dsgd.train(a_run(model="linear", steps=1), out=tmp_path, resume=True)


def write_table(last):
    rows = [f"{a},{b},{label}" for (a, b), label in zip(X, Y, strict=True)]
    Path("rows.csv").write_text("\n".join(["a,b,label", *rows, f"{last},0,1"]))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
def test_a_changed_file_of_data_is_noticed(tmp_path, dsgd_command):
    write_table(0)
    run = a_run(task={"name": "table", "file": "rows.csv"}, model="mlp", batch_size=2)
    dsgd.train(run, out="run")
    assert dsgd_command("probe", "run", "--no-orders")[0] == 0
    write_table(0.75)
    with pytest.raises(ConfigError, match=r"examples of rows\.csv differ"):
        dsgd.train(run, out="run", resume=True)
    for command in (["probe", "run"], ["landscape", "run", "--out", "plane.svg"]):
        status, _, said = dsgd_command(*command)
        assert status == 2
        assert "examples of rows.csv differ" in said


PLUGIN = """
import dsgd
from dsgd.models import from_torch
from torch import nn

@dsgd.register("model", "bent")
@from_torch
def bent(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes), nn.Tanh())
"""


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
def test_commands_refuse_a_changed_model_of_a_plug_in(tmp_path, dsgd_command):
    file = tmp_path / "bent.py"
    file.write_text(PLUGIN)
    plugins.load(file)
    dsgd.train(a_run(task={"name": "digits", "train_size": 16}, model="bent"), out="run")
    file.write_text(PLUGIN + "# a remark\n")
    assert dsgd_command("probe", "run", "--no-orders", "--plugin", str(file))[0] == 0
    file.write_text(PLUGIN.replace("Tanh", "Sigmoid"))
    for command in (["probe", "run"], ["landscape", "run", "--out", "plane.svg"]):
        status, _, said = dsgd_command(*command, "--plugin", str(file))
        assert status == 2
        assert "model.bent() differs" in said


def as_released(monkeypatch):
    """Let runs be made with an unknown digest."""
    for user in (own, run_fields):
        monkeypatch.setattr(user, "digest", lambda value: uuid4().hex)


def doubled(x, by=(2, "times")):
    return by[0] * x


@pytest.mark.slow
def test_a_folder_with_only_an_unknown_digest_continues_if_step_0_agrees(tmp_path, monkeypatch, capsys):
    def made(shift=0):
        model = Net()
        with torch.no_grad():
            next(model.parameters()).add_(shift)
        return a_run(model=model, augment=[doubled], optimizer=torch.optim.Adam, lr=0.1)

    with monkeypatch.context() as released:
        as_released(released)
        interrupt(made(), tmp_path)
    (tmp_path / "identity.json").unlink()
    with pytest.raises(ConfigError, match=r"a trial gives other|other numbers at step 0"):
        dsgd.train(made(shift=1), out=tmp_path, resume=True)
    assert same(dsgd.train(made(), out=tmp_path, resume=True), dsgd.train(made()))
    assert "model has a digest of an earlier kind" in capsys.readouterr().err
    dsgd.load(tmp_path, made(shift=1))
    assert "cannot be compared" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("now", "agrees"),
    [
        ((1.0005, 2e-8, None), True),
        ((), True),
        ((1.002, 1e-8, None), False),
        ((1.0, 1e-3, None), False),
        ((1.0, 1e-8, 1.0), False),
        ((1.0, 1e-8), False),
    ],
)
def test_numbers_agree_up_to_rounding(now, agrees):
    assert agree((1.0, 1e-8, None), now) == agrees


def by_file(file):
    """Return a run whose model depends on a file, of which the digest knows the path alone."""
    return a_run(model=lambda: Net(eps=float(file.read_text())))


@pytest.mark.slow
def test_other_numbers_are_another_run(tmp_path, capsys):
    file, out = tmp_path / "eps", tmp_path / "run"
    file.write_text("0")
    interrupt(by_file(file), out)
    file.write_text("1")
    with pytest.raises(ConfigError, match="a trial gives other losses"):
        dsgd.train(by_file(file), out=out, resume=True)
    file.write_text("1e-6")  # as little as rounding
    dsgd.train(by_file(file), out=out, resume=True)
    file.write_text("1")
    with pytest.raises(ConfigError, match="a trial gives other losses"):
        dsgd.train(by_file(file), out=out, resume=True)
    dsgd.load(out, by_file(file))
    assert "a trial gives other losses" in capsys.readouterr().err
    (out / "identity.json").unlink()
    dsgd.train(by_file(file), out=out, resume=True)


@pytest.mark.slow
def test_a_checkpoint_knows_its_numbers(tmp_path):
    file, out = tmp_path / "eps", tmp_path / "run"
    file.write_text("0")
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(by_file(file), out=out, checkpoint_every=1, observers=[Ending(2)])
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(by_file(file), out=out, resume=True, checkpoint_every=1, observers=[Ending()])
    (out / "identity.json").unlink()
    file.write_text("1")
    with pytest.raises(ConfigError, match="a trial gives other losses"):
        dsgd.train(by_file(file), out=out, resume=True)


@pytest.mark.slow
def test_a_sweep_keeps_runs_with_other_numbers_apart(tmp_path):
    file, found = tmp_path / "eps", []
    for text in "010":
        file.write_text(text)
        found.append(dsgd.sweep([by_file(file)], tmp_path / "sweep").final("consensus_distance").mean)
    assert found[0] == found[2] != found[1]
    assert len([*(tmp_path / "sweep" / "runs").iterdir()]) == 2


@pytest.mark.slow
def test_a_warm_start_is_the_same_run_after_its_source_is_deleted(tmp_path):
    def warm(steps):
        return a_run(model="linear", pretraining={"name": "saved", "path": str(tmp_path / "source")}, steps=steps)

    dsgd.train(a_run(model="linear"), out=tmp_path / "source")
    short, long = dsgd.train(warm(1), out=tmp_path / "warm"), dsgd.train(warm(2))
    shutil.rmtree(tmp_path / "source")
    assert same(dsgd.train(warm(1), out=tmp_path / "warm", resume=True), short)
    assert same(dsgd.train(warm(2), out=tmp_path / "warm", resume=True), long)


@pytest.mark.slow
def test_a_result_without_its_code_works_as_0_5_pickled_it(tmp_path):
    trained = dsgd.train(a_run(model="linear"), out=tmp_path)
    result = replace(dsgd.load(tmp_path), reopened=None)
    del vars(result)["read_run"], vars(result)["model_record"]
    result = pickle.loads(pickle.dumps(result))
    assert np.array_equal(result.mixing_matrix(), trained.mixing_matrix())
    assert result.model()(torch.tensor(X)).equal(trained.model()(torch.tensor(X)))
