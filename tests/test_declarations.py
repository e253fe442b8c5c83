"""Parts declare by plain attributes; dsgd reads them through one class of traits for each kind."""

import ast
import pickle
from dataclasses import dataclass, fields
from functools import cache
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
from torch import nn

import dsgd
from dsgd.backends.preflight import check_backend
from dsgd.checks.fit import rehearse
from dsgd.declarations import declared
from dsgd.ensemble.kernels.channels_last import prefers_channels_last
from dsgd.ensemble.kernels.criteria import cross_entropy, is_fixed
from dsgd.ensemble.kernels.module_copies import embeds_tokens, is_capturable
from dsgd.errors import ConfigError, KnobError
from dsgd.gradients import Estimate
from dsgd.gradients.gradient import GradientTraits
from dsgd.training.loop import complete

ROOT = Path(dsgd.__file__).parents[1]
FOREIGN = {  # attributes of objects that are no parts, with the name of a trait
    ("dsgd/storage/files.py", "size"),  # of an error
    ("dsgd/analysis/names.py", "name"),  # of any swept object, such as a networkx graph
    ("dsgd/provenance/own_modules.py", "__file__"),  # of any imported module
}


@cache
def source():
    """Return all classes and calls of plain functions in dsgd, each with its file."""
    found = []
    for path in sorted((ROOT / "dsgd").rglob("*.py")):
        text = path.read_text("utf-8")
        if any(word in text for word in ("Traits", "getattr(", "hasattr(")):
            nodes = ast.walk(ast.parse(text))
            found += [(path.relative_to(ROOT), node) for node in nodes if isinstance(node, ast.ClassDef | ast.Call)]
    return found


def all_traits():
    return [
        getattr(import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__")), node.name)
        for path, node in source()
        if isinstance(node, ast.ClassDef) and node.name.endswith("Traits")
    ]


def probed(node):
    """Return the name that a `hasattr`, or a `getattr` with a default, asks for."""
    if not (isinstance(node, ast.Call) and isinstance(node.func, ast.Name)):
        return None
    is_probe = (node.func.id, len(node.args)) in (("hasattr", 2), ("getattr", 3))
    return node.args[1].value if is_probe and isinstance(node.args[1], ast.Constant) else None


@pytest.mark.slow
def test_no_trait_is_probed_where_it_is_used():
    names = {field.name for traits in all_traits() for field in fields(traits)} | {"topology", "inner"}
    probes = {(path.as_posix(), probed(node)) for path, node in source()}
    assert {probe for probe in probes if probe[1] in names} == FOREIGN


def test_a_bare_part_gets_the_defaults():
    assert GradientTraits in all_traits()
    for traits in all_traits():
        assert traits.__dataclass_params__.frozen
        assert declared(traits, object()) == traits()


def test_attributes_of_class_and_instance_properties_and_methods_are_read():
    class Part:
        row_wise = True

        def __init__(self):
            self.classifies = True

        @property
        def least_batch_size(self):
            return 3

        def smallest_part(self, batch_size):
            return batch_size // 2

    part = Part()
    wanted = GradientTraits(row_wise=True, classifies=True, least_batch_size=3, smallest_part=part.smallest_part)
    assert declared(GradientTraits, part) == wanted


@dataclass(frozen=True)
class Method:
    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        return Estimate(*objective.loss_and_grad(p), memory)


@dataclass(frozen=True)
class Net:
    smooth = True

    def build(self, shape, classes):
        return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))


@dataclass(frozen=True)
class Rate:
    def at(self, step, steps):
        return 1 / (1 + step)


@dataclass(frozen=True)
class Nothing:
    """A metric, an augmentation and a pre-training that do nothing."""

    every = None

    def __call__(self, snapshot):
        return {}

    def apply(self, x, y, draws):
        return x, y

    def start(self, model, data, seed, *whose):
        return model.build(data.train.shape, data.outputs)


def declaring(kind, **attributes):
    return dataclass(frozen=True)(type(kind.__name__, (kind,), attributes))()


def refuse(self, *given):
    raise KnobError("own", "got this; expected that")


REFUSED = {
    "least_batch_size of a method": ({"gradient": declaring(Method, least_batch_size=5)}, "batch_size"),
    "least_batch_size of a model": ({"model": declaring(Net, least_batch_size=5)}, "batch_size"),
    "smallest_part": (
        {
            "gradient": declaring(Method, smallest_part=lambda self, size: 1),
            "model": declaring(Net, least_batch_size=2),
        },
        "batch_size",
    ),
    "classifies and softens": (
        {"gradient": declaring(Method, classifies=True), "augment": (declaring(Nothing, softens=True),)},
        "gradient",
    ),
    "criterion and name": ({"model": declaring(Net, criterion="output", name="mine")}, "model: got 'mine'"),
    "weights": ({"model": declaring(Net, weights="start.safetensors"), "starts": "own"}, "starts"),
    "apart": ({"metrics": (declaring(Nothing, apart=("every",)),) * 2}, "another every"),
    "check of a learning rate": ({"learning_rate": declaring(Rate, check=refuse)}, "own"),
    "check of a metric": ({"metrics": (declaring(Nothing, check=refuse),)}, "own"),
    "check of an augmentation": ({"augment": (declaring(Nothing, check=refuse),)}, "own"),
    "check of a pre-training": ({"pretraining": declaring(Nothing, check=refuse)}, "own"),
}
BARE = {
    "gradient": Method(),
    "model": Net(),
    "learning_rate": Rate(),
    "metrics": (Nothing(),),
    "augment": (Nothing(),),
    "pretraining": Nothing(),
    "batch_size": 4,
    "steps": 2,
}


def test_bare_parts_train_and_leave_no_traits_in_the_run():
    run = dsgd.Run(**BARE)
    assert dsgd.train(run, observers=[object()]).history[-1]["step"] == 2
    assert b"Traits" not in pickle.dumps(run)


@pytest.mark.parametrize(("parts", "named"), REFUSED.values(), ids=REFUSED)
def test_what_a_users_part_declares_can_refuse_a_run(parts, named):
    with pytest.raises(KnobError, match=named):
        rehearse(dsgd.Run(**BARE | parts))


def test_a_users_peak_files_and_kinked_loss_are_honoured():
    run = dsgd.Run(
        **BARE | {"learning_rate": declaring(Rate, peak=lambda self, steps: 1, files=lambda self: [Path("rates")])},
        loss=declaring(Nothing, smooth=False),
    )
    assert (run.when(0).lr_max, run.files(), run.smooth) == (0.5, (Path("rates"),), False)


def test_a_models_weights_and_module_are_not_loaded_for_the_same_starts():
    rehearse(dsgd.Run(**BARE | {"model": declaring(Net, weights=property(refuse), module=property(refuse))}))


def test_a_module_or_loss_overrules_what_dsgd_would_assume():
    class Mine(nn.Module):
        def forward(self, x):
            return x

    for module, assumed in ((Mine(), False), (nn.Linear(1, 1), True)):
        assert (is_capturable(module), prefers_channels_last(module), embeds_tokens(module)) == (
            assumed,
            assumed,
            False,
        )
        module.capturable = module.channels_last = not assumed
        module.embedding_width = 3
        assert is_capturable(module) == prefers_channels_last(module) == (not assumed)
        assert embeds_tokens(module)
    assert [is_fixed(loss) for loss in (cross_entropy, Nothing(), declaring(Nothing, capturable=True))] == [1, 0, 1]


def test_an_observer_needs_only_the_methods_that_it_uses():
    steps = []
    (observer,) = complete([SimpleNamespace(stepped=steps.append)])
    observer.stepped(1)
    observer.measured({"step": 1})
    observer.event("lost", sentence="a worker was lost")
    assert steps == [1]


def test_a_users_backend_may_refuse_a_run():
    check_backend(SimpleNamespace(), dsgd.Run(**BARE))
    with pytest.raises(ConfigError, match="own"):
        check_backend(declaring(Nothing, check=refuse), dsgd.Run(**BARE))
