"""Check that the settings of a run go together. Each rule is a row of a table."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from numbers import Integral
from typing import Any

from dsgd.algorithms import ALGORITHMS
from dsgd.data import Iid
from dsgd.data.builtin.least_squares import LeastSquares
from dsgd.declarations import declared
from dsgd.errors import KnobError, Problem, bad_value, check_least
from dsgd.gossip.strategies import Once, is_planned
from dsgd.gradients.gradient import GradientTraits
from dsgd.learning_task.pretraining import Pretrained
from dsgd.metrics.metric import MetricTraits
from dsgd.models.imagenet_resnet import ImagenetResNet
from dsgd.models.model import ModelTraits, StartTraits
from dsgd.models.own import Own
from dsgd.optim.learning_rates import without_warmup
from dsgd.optim.torch_scheduler import is_per_round
from dsgd.settings.best import criterion_of
from dsgd.settings.choices import FULL, settings_with
from dsgd.settings.hints import name_hint
from dsgd.settings.length import COUNTED, check_has_examples
from dsgd.settings.optimizer_state import MIXINGS, RESET
from dsgd.settings.registry import PARTS
from dsgd.settings.rounds import has_pauses
from dsgd.settings.spec import RunSpec, clips_mean
from dsgd.settings.task_defaults import generated_kind


@dataclass(frozen=True)
class Rule:
    """The setting `knob` cannot have its value where the rule is `broken`; `expected` says what is possible."""

    knob: str
    broken: Callable[[RunSpec], bool]
    expected: str


def _has_batch_norm(run: RunSpec) -> bool:
    return declared(ModelTraits, run.model).least_batch_size > 1


def _is_ours(model: object) -> bool:
    """True for a model of which it is known if it has running statistics."""
    return type(model).__module__.startswith("dsgd.") and not isinstance(model, Own)


def _comes_with_weights(model: object) -> bool:
    start = declared(StartTraits, model)
    return bool(start.weights or start.module) and not (isinstance(model, ImagenetResNet) and model.new_head)


def _is_too_small(run: RunSpec) -> bool:
    if run.batch_size == FULL:
        return False
    return isinstance(run.batch_size, str) or run.batch_size < run.least_batch_size


def _splits_too_far(run: RunSpec) -> bool:
    """True if the gradient method takes parts of a mini-batch that batch normalisation cannot normalise."""
    smallest = declared(GradientTraits, run.gradient).smallest_part
    if smallest is None or isinstance(run.batch_size, str) or not _has_batch_norm(run):
        return False
    return smallest(run.batch_size) < 2


def _leaves_one_example(run: RunSpec) -> bool:
    """True if a micro-batch would have a single example, which batch normalisation cannot normalise."""
    most = run.micro_batch_size
    return _has_batch_norm(run) and most > 0 and isinstance(run.batch_size, int) and (run.batch_size % most or most) < 2


def _is_no_limit(run: RunSpec) -> bool:
    given: object = run.max_staleness
    return given is not None and (isinstance(given, bool) or not isinstance(given, Integral) or int(given) < 0)


def _only_averages(run: RunSpec) -> bool:
    """True if the run has no use for gossip. A centralized gradient method reads it, for the spread."""
    return run.algorithm == "centralized" if _trains_one_model(run) else not run.algorithm_traits.uses_graph


def _trains_one_model(run: RunSpec) -> bool:
    return declared(GradientTraits, run.gradient).centralized


def _mixes_moments_by_graph(run: RunSpec) -> bool:
    return run.optimizer_state in MIXINGS and MIXINGS[run.optimizer_state].by_graph


def _counts_rounds(run: RunSpec) -> bool:
    if run.optimizer_state == RESET or is_per_round(without_warmup(run.learning_rate)):
        return True
    return any(getattr(run, name) is not None for name in ("rounds", "local_epochs"))


def _moves_rows(run: RunSpec) -> bool:
    """True if a partition would deal out the rows of `least_squares` anew, and so change its heterogeneity."""
    return generated_kind(run.task) is LeastSquares and not isinstance(run.task.partition, Iid)


COMPLETE = "; or use adapt_then_combine on the complete graph"
RULES = (
    Rule("precision", lambda run: run.precision != "full" and run.dtype == "float64", "full with dtype float64"),
    Rule("compile", lambda run: run.compile and run.plain, "false with plain=true, which runs the module as it is"),
    Rule(
        "batch_size",
        lambda run: run.batch_size == FULL and run.lr_scaling is not None,
        "a number with lr_scaling, since full batches have the sizes of the shards",
    ),
    Rule("max_staleness", _is_no_limit, "a whole number of at least 0, or none for synchronous training"),
    Rule("micro_batch_size", lambda run: not isinstance(run.micro_batch_size, Integral), "a whole number"),
    Rule("micro_batch_size", _leaves_one_example, "at least 2 examples in each micro-batch, for batch normalisation"),
    Rule(
        "pretraining",
        lambda run: _has_batch_norm(run) and isinstance(run.pretraining, Pretrained),
        "none, or a model without batch normalisation",
    ),
    Rule(
        "running_statistics",
        lambda run: _is_ours(run.model) and not _has_batch_norm(run) and run.running_statistics != "mix",
        "mix for a model without batch normalisation; or use one with norm batch",
    ),
    Rule(
        "not_finite",
        lambda run: _has_batch_norm(run) and run.running_statistics == "mix" and run.not_finite == "quarantine",
        "another value, or running_statistics local or recalibrate: it does not know of mixed ones",
    ),
    Rule(
        "batch_size",
        _splits_too_far,
        "at least 2 examples in each part that the gradient method makes of it, for batch normalisation",
    ),
    Rule(
        "starts",
        lambda run: run.starts == "own" and _trains_one_model(run),
        "same or mean with a gradient method that trains one model",
    ),
    Rule(
        "starts",
        lambda run: run.starts == "own" and _only_averages(run),
        f"same or mean with algorithm centralized, which leaves the replicas as far apart as they began{COMPLETE}",
    ),
    Rule(
        "starts",
        lambda run: run.starts != "same" and _comes_with_weights(run.model),
        "same for a model that comes with weights; or a function that draws new ones",
    ),
    Rule(
        "algorithm",
        lambda run: clips_mean(run) and _trains_one_model(run),
        "no clip_mean with a gradient method that trains one model; it takes clip_norm",
    ),
    Rule(
        "topology",
        lambda run: has_pauses(run.topology) and _counts_rounds(run),
        "a schedule without pauses in a run that counts rounds: local_steps or local_epochs sets their length",
    ),
    Rule(
        "gossip",
        lambda run: _only_averages(run) and type(run.gossip) is not Once,
        f"once with algorithm centralized, which uses no graph{COMPLETE}",
    ),
    Rule(
        "optimizer_state",
        lambda run: run.optimizer_state == RESET and _trains_one_model(run),
        "local with a gradient method that trains one model",
    ),
    Rule(
        "optimizer_state",
        lambda run: run.optimizer_state == RESET and run.algorithm_traits.needs.optimizer == "sgd_without_momentum",
        "local with an algorithm that has the momentum in place of the optimizer, since that would not be reset",
    ),
    Rule(
        "optimizer_state",
        lambda run: run.optimizer_state in MIXINGS and (_trains_one_model(run) or _only_averages(run)),
        f"local in centralized training, whose replicas all have the same state{COMPLETE}",
    ),
    Rule(
        "optimizer_state",
        lambda run: _mixes_moments_by_graph(run) and not is_planned(run.gossip),
        "local or an average with gossip until, whose rounds are known only after the update",
    ),
    Rule(
        "borrow_preconditioner",
        lambda run: run.borrow_preconditioner and run.not_finite == "quarantine",
        "false with not_finite quarantine: a lost replica has no second moments to lend",
    ),
    Rule(
        "optimizer_state",
        lambda run: run.optimizer_state in MIXINGS and bool(run.local_parameters),
        "local with local_parameters, whose moments would be mixed with the others",
    ),
    Rule(
        "gradient",
        lambda run: _trains_one_model(run) and bool(run.local_parameters),
        "another with local_parameters: this one trains one model",
    ),
)


def check_rules(run: RunSpec) -> None:
    """Raise KnobError for the first setting that cannot be, alone or beside the others."""
    named = {"algorithm": tuple(ALGORITHMS)} if isinstance(run.algorithm, str) else {}
    for knob, allowed in {**named, **settings_with(RunSpec, "choices")}.items():
        if (given := getattr(run, knob)) not in allowed:
            hint = name_hint(knob, allowed, str(given))
            reason = Problem(f"got {given!r}{hint}; expected one of {', '.join(allowed)}")
            raise KnobError(knob, reason.suggesting(hint.meant))
    uncounted = [name for name in COUNTED if name not in vars(run)]  # reading them would load the data
    for name, least in settings_with(RunSpec, "least").items():
        if name not in uncounted:
            check_least(run, **{name: least})
    for name in settings_with(RunSpec, "boolean"):
        if not isinstance(given := getattr(run, name), bool):
            raise bad_value(name, _named(given), "true or false")
    for budget in ("epochs", "local_epochs"):
        if getattr(run, budget) is not None:
            check_has_examples(run.task, budget)
    if _moves_rows(run):
        wanted = "none with the task least_squares, whose nodes have their own losses; task.zeta sets the heterogeneity"
        raise bad_value("task.partition", _named(run.task.partition), wanted)
    for rule in RULES:
        if rule.broken(run):
            raise bad_value(rule.knob, _named(getattr(run, rule.knob)), rule.expected)
    _check_columns(run)
    criterion_of(run.keep_best)
    if _is_too_small(run):
        raise bad_value("batch_size", run.batch_size, f"at least {run.least_batch_size}, or {FULL}")


def _check_columns(run: RunSpec) -> None:
    """Raise KnobError for two metrics with the same column names."""
    seen = set()
    for metric in run.metrics:
        apart = declared(MetricTraits, metric).apart
        columns = type(metric), *(getattr(metric, knob) for knob in apart)
        if columns in seen:
            mend = f"give them another {' or '.join(apart)} each, or leave one out" if apart else "leave one out"
            raise KnobError(
                "metrics", f"got {_named(metric)} twice, with the same columns; expected different ones: {mend}"
            )
        seen.add(columns)


def _named(value: Any) -> Any:
    """Return the name of a part; any other value as it is."""
    return PARTS.get(type(value), value if isinstance(value, str | int | float) else type(value).__qualname__)
