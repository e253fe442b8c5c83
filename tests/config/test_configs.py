"""A configuration is read back as it was written, and whatever is wrong with one is said in a line each."""

import re
from dataclasses import MISSING, fields
from pathlib import Path

import pytest

from dsgd.backends import BACKENDS
from dsgd.config_parsing import ConfigError, load, parse, read, resolved
from dsgd.config_parsing.overrides import with_overrides
from dsgd.data import PARTITIONS, Digits, Dirichlet, EmergingClasses, HeldOut, InputNoise, LabelNoise, LongTail, Text
from dsgd.gossip.strategies import GOSSIPS, Adaptive, Once, Partial, Phases, Repeated, Until
from dsgd.gradients import GRADIENTS, SOURCES
from dsgd.gradients.covariance import Stationary
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.learning_task.pretraining import PRETRAININGS, Pretrained
from dsgd.learning_task.task import TASKS, Task
from dsgd.metrics import METRICS, Accuracy, Consensus, Drift, Equivalence, Perplexity, Uncertainty
from dsgd.models import MODELS, Quadratic
from dsgd.optim.learning_rates import LEARNING_RATES, Multistep
from dsgd.optim.optimizers import OPTIMIZERS
from dsgd.settings.parts import TABLES
from dsgd.storage.safe_yaml import read_text, to_text
from dsgd.training.run import TWINS, Run
from topologies import (
    GRAPHS,
    SCHEDULES,
    WEIGHTS,
    OnePeerExponential,
    Periodic,
    Permuted,
    PostLocal,
    Static,
    Topology,
)

RING = Topology("ring", 8)


def problems(config, *overrides):
    given, _ = with_overrides(config, overrides)
    with pytest.raises(ConfigError) as caught:
        read(given)
    return caught.value.problems


def complete(table):
    """The rows that need nothing but their name: every knob has a default."""
    return [
        name
        for name, kind in table.items()
        if not any(knob.default is MISSING and knob.default_factory is MISSING for knob in fields(kind))
    ]


def every_row():
    """A configuration for each row of each table."""
    for key, table in (("task", TASKS), ("model", MODELS), ("gradient", GRADIENTS), ("optimizer", OPTIMIZERS)):
        yield from ({"task": "digits", key: name} for name in complete(table))
    yield from ({"task": "digits", "learning_rate": name} for name in LEARNING_RATES)
    yield from ({"task": "digits", "gossip": name} for name in complete(GOSSIPS))
    yield from ({"task": "digits", "pretraining": name} for name in complete(PRETRAININGS))
    yield from ({"task": "digits", "twins": [name]} for name in TWINS)
    yield from ({"task": "digits", "metrics": [name]} for name in METRICS)
    yield from ({"task": "digits", "backend": name} for name in BACKENDS)
    yield from ({"task": {"name": "digits", "partition": name}} for name in complete(PARTITIONS))
    yield from ({"task": "digits", "topology": {"graph": name, "n": 16}} for name in GRAPHS)
    yield from ({"task": "digits", "topology": {"weights": name}} for name in WEIGHTS)
    yield from ({"task": "digits", "topology": {"schedule": s}} for s in complete(SCHEDULES))
    sources = complete(SOURCES)
    yield from ({"task": "digits", "gradient": {"name": "weight_diversity", "source": name}} for name in sources)


RUNS = {
    "everything": Run(
        task=Task(partition=Dirichlet(alpha=0.3)),
        topology=Permuted(Topology("erdos_renyi", 12, "lazy", (("p", 0.5),), seed=3, allow_disconnected=True), seed=4),
        gradient=WeightDiversity(Stationary("grid", 9, order="adapt_then_combine"), samples=2),
        learning_rate=Multistep(milestones=(0.25, 0.5, 0.75), warmup=10),
        twins=(WeightDiversity(samples=0), TWINS["centralized"]()),
        metrics=(Equivalence(own_shards=True, every=None), Consensus(every=3), Accuracy()),
        batch_size="full",
        dtype="float64",
    ),
    "periodic": Run(topology=Periodic(Periodic(Static(RING), 2), 3)),
    "post-local": Run(topology=PostLocal(Permuted(RING, 5), every=4, start=7)),
    "one peer": Run(topology=Periodic(OnePeerExponential(8), 4)),
    "partial": Run(gossip=Partial(0.5)),
    "repeated": Run(gossip=Repeated(3)),
    "until": Run(gossip=Until(0.01)),
    "phases": Run(gossip=Phases((Once(), Until(1.0, most=4), Adaptive(power=2.0)), (10, 20))),
    "a deep ensemble": Run(local_steps=1001, starts="own", metrics=(Uncertainty(scales=(0.5, 1.0)),)),
    "held out": Run(task=Task(HeldOut(Digits(train_size=640), 64))),
    "input noise": Run(task=Task(InputNoise(Digits(), 0.1, draw=2))),
    "label noise": Run(task=Task(LabelNoise(Digits(centred=True), 0.2, draw=3))),
    "long tail": Run(task=Task(LongTail(Digits(), 100, 0.02, split=3, test_each=20))),
    "emerging": Run(
        task=Task(EmergingClasses(Digits(split=3), base=7, order=2)),
        metrics=(Drift("one", "rsgs", rho=1.0), Drift("other", replicas=4, graph="none")),
    ),
    "pretrained": Run(pretraining=Pretrained(Digits(train_size=640), steps=5), metrics=(Perplexity((Text(),)),)),
    "lists": Run(model=Quadratic(4, (1.0, 1e-8)), twins=(), metrics=()),
    "a file": Run(topology=Static(Topology("my graph.edgelist", 5, "my weights.json"))),
}


@pytest.mark.slow
@pytest.mark.parametrize("config", list(every_row()), ids=str)
def test_every_row_of_every_table_is_read_back_as_written(config):
    found = read(config | {"lr": 0.1})
    written = read_text(to_text(resolved(found)), "config.yaml")
    assert read(written) == found
    assert parse(found.run.describe()) == found.run


@pytest.mark.slow
@pytest.mark.parametrize("run", RUNS.values(), ids=RUNS)
def test_a_run_is_read_back_as_described(run):
    assert parse(run.describe()) == run
    assert parse(read_text(to_text(run.describe()), "config.yaml")) == run


def test_every_type_of_part_has_its_table():
    tables = (
        TASKS,
        PARTITIONS,
        MODELS,
        GRADIENTS,
        SOURCES,
        OPTIMIZERS,
        LEARNING_RATES,
        METRICS,
        GOSSIPS,
        PRETRAININGS,
    )
    assert all(any(table is known for known in TABLES.values()) for table in tables)


def test_a_task_is_enough_and_needed():
    assert parse({"task": "digits"}) == Run()
    for config in ({}, {"task": {"partition": "iid"}}):
        (missing,) = problems(config)
        assert missing.startswith("task: ")


def test_numbers_keep_their_type():
    run = parse({"task": "digits", "learning_rate": {"lr": 1}, "steps": 7})
    assert (run.learning_rate.lr, type(run.learning_rate.lr), type(run.steps)) == (1.0, float, int)  # type: ignore[attr-defined]  # the default is Constant


MESSAGES = {  # whole, so that their form is held; of all others the key is enough
    "task=digitz": "task: got 'digitz' (did you mean digits?); expected one of digits, ...",
    "gradient=0.1": "gradient: got 0.1; expected a name, one of plain, ...",
    "graph=ring": "graph: unknown key (did you mean topology=ring?); see dsgd run --help or help(dsgd.Run)",
    "gradient.rho=1": "gradient.rho: unknown key (gradient.rho is a parameter of ...); plain has no parameters",
    "steps=10.5": "steps: got 10.5; expected a whole number",
    "steps=0": "steps: got 0; expected at least 1",
    "backend=slurm": "backend: got 'slurm'; expected one of local, ...",
    "topology.schedule=periodic": "topology.schedule.every: missing; give every",
    "topology.graph=two.edgelist": "topology.graph: got two.edgelist, ... {0, 1}, {2, 3}; expected ...",
    "topology={graph: hypercube, n: 6}": "topology.n: got 6; ... nearest possible n is 4 or 8",
    "task=no_data": "model: got 'mlp'; expected quadratic, ... with batch_size=full: task no_data has no examples",
}
MISTAKES = """
task                        task=3
stepz                       stepz=3
rho                         rho=0.1
model.widht                 model.widht=[3]
model.widths                model.widths=[a]
model                       model=quadratic
steps                       steps='3'
steps                       steps=true
optimizer.nesterov          optimizer.nesterov=1
learning_rate.lr            learning_rate.lr=.nan
learning_rate.lr            learning_rate.lr=-1
learning_rate.warmup        learning_rate={name: cosine, warmup: 30} | steps=30
learning_rate.milestones    learning_rate={name: multistep, milestones: [0.8, 0.4]}
gradient.source.n           gradient={name: weight_diversity, source: {name: stationary, n: 0}}
gradient.source.run         gradient={name: weight_diversity, source: replay}
batch_size                  batch_size=all
batch_size                  batch_size=2000
batch_size                  batch_size=100 | task.partition=shards
task.partition.alpha        task.partition={name: dirichlet, alpha: 0.001}
algorithm                   algorithm=consnsus
gossip                      gossip=twice
gossip                      gossip=adaptive | algorithm=centralized
gossip.times                gossip.times=2
gossip.times                gossip={name: repeated, times: 0}
gossip.trace_xi             gossip=until
gossip.trace_xi             gossip={name: until, trace_xi: 0}
gossip.most                 gossip={name: until, trace_xi: 1, most: 0}
gossip.share                gossip={name: partial, share: 0}
gossip.power                gossip={name: adaptive, power: -1}
gossip.start                gossip={name: adaptive, start: -1}
gossip.least                gossip={name: adaptive, least: 1.5}
gossip.gossips[1]           gossip={name: phases, gossips: [once, onse], starts: [5]}
gossip.starts               gossip={name: phases, gossips: [once, adaptive], starts: [5, 9]}
gossip.starts               gossip={name: phases, gossips: [once, once, once], starts: [9, 5]}
twins                       twins=3
twins[0]                    twins=[{samples: 2}]
metrics[0]                  metrics=[accurcy]
metrics[0]                  metrics=accurcy
backend.device              backend.device=tpu
name                        name=../x
topology.n                  topology.n=0
topology.n                  topology.n=2097152
topology.n                  topology={n: 0, schedule: {name: periodic, every: 2, inner: one_peer_exponential}}
topology.n                  topology={graph: two.edgelist, n: 7}
topology.n                  topology={graph: weights disconnected.edgelist, n: 7}
topology.schedule.every     topology.schedule={name: periodic, every: 0}
topology.graph              topology.graph=rng
topology.graph              topology={graph: ring, schedule: one_peer_exponential}
topology.graph              topology={graph: exponential, schedule: random_matching}
topology.graph              topology.graph=none.edgelist
topology.graph              topology={graph: none.edgelist, n: 4}
topology.graph              topology={graph: two.edgelist, schedule: {name: periodic, every: 3}}
topology.graph              topology.graph=two.edgelist | local_steps=2
topology.graph              topology.graph={name: erdos_renyi, p: 0}
topology.graph.p            topology.graph={name: erdos_renyi, p: 2}
topology.graph.p            topology.graph={name: ring, p: 1}
topology.graph.k            topology.graph={name: watts_strogatz, k: 3}
topology.weights            topology.weights=fast
topology.weights            topology.weights=none.json
topology.weights            topology={weights: fdla, n: 200}
topology.weights            topology={graph: exponential, weights: max_degree}
topology.weights            topology={n: 2, weights: sums.json}
algorithm                   topology={n: 2, weights: columns.json}
topology.weights            topology={graph: path, n: 3, weights: off.json}
task                        task=cifar10
task.largest                task={name: long_tail, source: digits}
task.test_each              task={name: long_tail, source: digits, largest: 100, test_each: 99}
"""


@pytest.fixture
def problem(tmp_path, monkeypatch):
    """The one problem of a configuration, beside some graph and matrix files."""
    monkeypatch.chdir(tmp_path)
    Path("two.edgelist").write_text("0 1\n2 3\n")
    Path("weights disconnected.edgelist").write_text("0 1\n2 3\n")
    Path("sums.json").write_text("[[0.5, 0.5], [0.6, 0.6]]")
    Path("columns.json").write_text("[[0.5, 0.6], [0.5, 0.4]]")
    Path("off.json").write_text("[[0.5, 0, 0.5], [0, 1, 0], [0.5, 0, 0.5]]")

    def only(overrides):
        with pytest.raises(ConfigError) as caught:
            load(None, ["task=digits", *overrides])
        (found,) = caught.value.problems
        return found

    return only


@pytest.mark.parametrize(("override", "expected"), MESSAGES.items())
def test_a_message_says_what_was_given_and_what_is_allowed(problem, override, expected):
    assert re.fullmatch(".*".join(map(re.escape, re.split(r" ?\.\.\. ?", expected))), problem([override]))


@pytest.mark.slow
@pytest.mark.parametrize("line", MISTAKES.strip().splitlines())
def test_a_mistake_is_named_by_its_key(problem, line):
    key, overrides = line.split(maxsplit=1)
    assert problem(overrides.split(" | ")).partition(": ")[0] == key


def test_a_warm_up_without_end_hides_no_other_mistake():
    found = problems({"task": "digits", "learning_rate": {"name": "cosine", "warmup": 9}, "steps": 9, "seed": -1})
    assert [problem.partition(":")[0] for problem in found] == ["seed", "learning_rate.warmup"]


def test_all_mistakes_are_told_at_once():
    found = problems(
        {
            "task": {"name": "digits", "partition": {"name": "dirichlet", "alpha": -1}},
            "model": {"name": "mlp", "widths": "wide", "activation": 3},
            "topology": {"n": "many", "schedule": {"name": "periodic", "every": 0}},
            "twins": ["centralized", {"name": "average_direction_sam", "source": "replicaz"}],
            "steps": 0,
            "seed": -1,
            "backend": "locl",
            "name": 3,
        }
    )
    assert " ".join(problem.partition(":")[0] for problem in found) == (
        "task.partition.alpha model.widths model.activation topology.n topology.schedule.every twins[1].source steps "
        "seed backend name"
    )


def test_what_is_hostile_in_a_name_does_not_reach_the_terminal():
    (problem,) = problems({"task": "digits", "a\nb\x1b[31m\ud800": 1})
    assert problem.isprintable()


def test_a_run_is_named_after_its_file_unless_it_says(tmp_path):
    path = tmp_path / "my ring.v2.yaml"
    path.write_text("\ufefftask: digits\n", encoding="utf-8")
    assert load(path).name == "my-ring.v2"
    assert load(path, ["name=other"]).name == "other"
    assert load(None, ["task=digits"]).name == "digits"


def test_a_task_without_data_runs_as_its_refusal_says():
    assert load(None, ["task=no_data", "model=quadratic", "batch_size=full"]).run.model == Quadratic()


def test_a_graph_file_says_n(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("triangle.edgelist").write_text("a b\nb c\nc a\n")
    assert load(None, ["task=digits", "topology.graph=triangle.edgelist"]).run.n == 3
