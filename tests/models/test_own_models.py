"""Any torch module as a model: knobs, weights from a file, and the layers that cannot be."""

from dataclasses import replace

import pytest
import torch
from torch import nn

import dsgd
from dsgd.checks.fit import check_fit
from dsgd.config_parsing import read
from dsgd.models import from_torch
from dsgd.provenance.fingerprint import key


@from_torch
def net(shape, classes, width=4):
    """A hidden layer and no more."""
    first = nn.Linear(shape[0] * shape[1] * shape[2], width)
    return nn.Sequential(nn.Flatten(), first, nn.Tanh(), nn.Linear(width, classes))


def of(*layers):
    def made(shape, classes):
        return nn.Sequential(*layers)

    return from_torch(made)()


def test_the_arguments_are_knobs_and_the_module_is_trained(small):
    run = small(model=net(width=3, smooth=True))
    assert dsgd.train(run).params["1.weight"].shape == (4, 3, 64)
    assert run.describe()["model"] == {"name": "net", "width": 3, "smooth": True, "weights": None}
    assert (run.smooth, small(model=net()).smooth, net.__doc__) == (True, False, "A hidden layer and no more.")


@pytest.mark.usefixtures("own_parts")
def test_a_configuration_reads_its_knobs():
    dsgd.register("model", "net")(net)
    given = {"task": "digits", "model": {"name": "net", "width": 3}}
    assert read(given).run.model == net(3)
    with pytest.raises(ValueError, match="got 'a'"):
        read({"task": "digits", "model": {"name": "net", "width": "a"}})


@pytest.mark.usefixtures("own_parts")
def test_a_knob_without_annotation_is_of_its_defaults_type():
    dsgd.register("model", "bare")(from_torch(lambda shape, classes, hidden=16, bias=True: nn.Linear(64, classes)))
    run = read({"task": "digits", "model": {"name": "bare", "hidden": 4}}).run
    assert run.describe()["model"] == {"name": "bare", "hidden": 4, "bias": True, "smooth": False, "weights": None}
    with pytest.raises(ValueError, match=r"got 0\.5"):
        read({"task": "digits", "model": {"name": "bare", "hidden": 0.5}})


def test_weights_from_a_file_are_where_it_starts(small, tmp_path):
    from safetensors.torch import save_file

    path, learnt = tmp_path / "net.safetensors", net().build((1, 8, 8), 10)
    save_file(learnt.state_dict(), path)
    run = small(model=net(weights=str(path)), steps=1, dtype="float32", snapshot_every=1)
    seen = {}

    class Seen:
        stepped = measured = event = staticmethod(lambda *_, **__: None)

        def snapshotted(self, step, params):
            seen[step] = {name: leaf.clone() for name, leaf in params.items()}

    dsgd.train(run, observers=[Seen()])
    assert torch.equal(seen[0]["1.weight"], learnt.state_dict()["1.weight"].expand(4, -1, -1))
    before = key(run)
    save_file({name: leaf + 1 for name, leaf in learnt.state_dict().items()}, path)
    assert key(run) != before
    with pytest.raises(ValueError, match="got the weights of another model: 3 of another"):
        net(width=5, weights=str(path)).build((1, 8, 8), 10)
    with pytest.raises(ValueError, match="starts: "):
        replace(run, starts="own")


def test_a_function_must_build_a_module():
    with pytest.raises(ValueError, match="got int"):
        from_torch(lambda shape, classes: 3)().build((1, 8, 8), 10)


@pytest.mark.parametrize(
    ("factory", "message"),
    [
        (lambda shape: nn.Identity(), "expected the arguments `shape` and `classes`"),
        (lambda shape, classes, **knobs: nn.Identity(), "expected the arguments `shape` and `classes`"),
        (lambda shape, classes, weights: nn.Identity(), "got an argument weights, which every model has"),
        (lambda shape, classes, build: nn.Identity(), "got an argument build, which every model has"),
        (lambda shape, classes, files: nn.Identity(), "got an argument files, which every model has"),
        (lambda shape, classes, hidden: nn.Identity(), "got hidden without a type"),
        (lambda shape, classes, hidden=None: nn.Identity(), "got hidden without a type"),
    ],
)
def test_a_function_of_other_arguments_is_refused(factory, message):
    with pytest.raises(ValueError, match=message):
        from_torch(factory)


@pytest.mark.parametrize(
    ("layers", "message"),
    [
        ((nn.Flatten(), nn.Linear(64, 3)), "model: "),
        ((nn.Flatten(), nn.Linear(64, 30)), "model: "),
        ((nn.Linear(8, 10),), "model: "),
        ((nn.Linear(64, 10),), "model: "),
    ],
)
def test_what_does_not_fit_the_task_is_refused_before_the_run(layers, message, small):
    with pytest.raises(ValueError, match=message):
        dsgd.train(small(model=of(*layers), steps=1))


def test_the_look_at_the_outputs_changes_nothing(small):
    run = small()
    module = nn.Sequential(nn.Flatten(), nn.BatchNorm1d(64), nn.Dropout(), nn.Linear(64, 10))
    module[2].eval()
    before, modes = {k: v.clone() for k, v in module.state_dict().items()}, [m.training for m in module.modules()]
    check_fit(run, run.task.data.load(), module)
    assert [m.training for m in module.modules()] == modes
    assert all(torch.equal(v, before[k]) for k, v in module.state_dict().items())


def test_what_the_shapes_alone_do_not_show_is_no_refusal(small):
    """A module that looks at the numbers, without memory for these: it is looked at when it has some."""

    class Looks(nn.Module):
        def __init__(self):
            super().__init__()
            self.inner = nn.Linear(64, 10)

        def forward(self, x):
            return self.inner(x.flatten(1)) if x.sum().item() < 1e9 else None

    run = small()
    check_fit(run, run.task.data.load(), Looks().to("meta"))
