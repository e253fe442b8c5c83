"""Read the settings of a run as people type them: names, numbers, mappings, lists, graphs and objects."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, is_dataclass, replace
from functools import partial
from inspect import Parameter, Signature
from typing import Any

from dsgd.algorithms import ALGORITHMS
from dsgd.data import PARTITIONS
from dsgd.data.augmentation import Transform
from dsgd.errors import KnobError, bad_value, dotted
from dsgd.gossip.aggregation import AGGREGATIONS
from dsgd.gossip.attacks import ATTACKS
from dsgd.gossip.links import LINKS, Reliable, Together
from dsgd.introspection.digests import digest
from dsgd.learning_task.task import TASKS, Task
from dsgd.metrics import METRICS
from dsgd.metrics.module_function import ModuleFunction
from dsgd.optim.learning_rates import LEARNING_RATES, WARMUP_LENGTHS, Warmup, added_parameters
from dsgd.optim.lr_scaling import EXPONENTS, LrScaling, ScaledSchedule
from dsgd.optim.optimizers import Grouped
from dsgd.optim.torch_optim import UNSET_LR, OwnOptimizer
from dsgd.optim.torch_scheduler import OwnScheduler, without_per_step
from dsgd.settings.choices import settings_with
from dsgd.settings.early_stopping import EarlyStopping
from dsgd.settings.graph_objects import GRAPH_OBJECTS, check_stored_size, default_schedule
from dsgd.settings.length import COPIED, COUNTED, METRICS_BY_EPOCHS, counted_fields, with_one_length
from dsgd.settings.named_settings import NAMED, named_paths
from dsgd.settings.optimizer_rate import default_rate, lacks_rate, with_optimizers_rate, with_rate
from dsgd.settings.parts import PLAIN, built, default_of, named, part, part_list, plain, reader, type_hints
from dsgd.settings.problems import check_keywords, choice, collected, refused
from dsgd.settings.registry import KINDS, PARTS
from dsgd.settings.task_defaults import FOLLOWING_TASK, LEFT_TO_TASK, task_defaults, with_task_defaults
from dsgd.settings.user_objects import with_user_objects
from topologies import Explicit, Static, Topology
from topologies.arguments import about, problems_of

LISTS = {"metrics": "metric", "twins": "gradient", "augment": "augmentation"}  # tuples of parts, with their kind


def read_task(given: Any, path: str) -> Task:
    """Create the task from the name and parameters of the data, and the partition beside them."""
    name, knobs = named(TASKS, None, given, path)
    partition = knobs.pop("partition", {})
    parts = {
        "data": partial(built, TASKS[name], knobs, path, also=("partition",)),
        "partition": partial(part, PARTITIONS, "iid", partition, dotted(path, "partition")),
    }
    return Task(**collected(parts))


def read_algorithm(given: Any, path: str = "algorithm") -> Any:
    """Return an algorithm's name where its parameters are the default ones, else the part.

    Stored configurations and digests spell such an algorithm by its name alone.
    """
    if isinstance(given, str):
        return choice(ALGORITHMS, given, path)
    found = part(ALGORITHMS, None, given, path)
    if type(found) in PARTS and all(getattr(found, f.name) == default_of(f) for f in fields(found)):
        return PARTS[type(found)]
    return found


def read_links(given: Any, path: str = "links") -> Any:
    """Read one part, or a list of parts that act together."""
    if not isinstance(given, list | tuple):
        return part(LINKS, None, given, path)
    links = part_list(LINKS, given, path)
    with about("links"):
        return Together(links) if len(links) > 1 else links[0] if links else Reliable()


def read_stopping(given: Any, path: str = "early_stopping") -> EarlyStopping | None:
    found = built(EarlyStopping, given, path) if isinstance(given, Mapping) else given
    if found is None or isinstance(found, EarlyStopping):
        return found
    wanted = "a mapping such as {monitor: validation_loss_mean_model, patience: 3}, or null"
    raise refused(bad_value(path, given, wanted), "")


def read_learning_rate(given: Any, path: str) -> Any:
    """Read a schedule. One without a warm-up of its own gets a `Warmup` if the parameters ask for one."""
    if not isinstance(given, Mapping):
        return part(LEARNING_RATES, "constant", given, path)
    name, parameters = named(LEARNING_RATES, "constant", given, path)
    added = added_parameters(LEARNING_RATES[name])
    of_warmup = {key: parameters.pop(key) for key in added if key in parameters}
    schedule = built(LEARNING_RATES[name], parameters, path, also=added)
    if not of_warmup:
        return schedule
    if not of_warmup.keys() & {*WARMUP_LENGTHS}:
        raise refused(bad_value("floor", of_warmup["floor"], "it only beside warmup or warmup_epochs"), path)
    found = built(Warmup, of_warmup, path, fixed={"schedule": schedule})
    # With warmup=0 it is the same run as without, so that a sweep finds it trained.
    return found if found.warmup or found.warmup_epochs else schedule


def read_scaling(given: Any, path: str = "lr_scaling") -> LrScaling | None:
    """Read a rule with its base. The rule none has no use for a base, which a sweep over the rules gives to all."""
    if given is None or isinstance(given, LrScaling):
        return given
    name, bases = named(dict.fromkeys([*EXPONENTS, "none"]), None, given, path)
    if name == "none":
        return None
    found: LrScaling = built(LrScaling, bases, path, fixed={"name": name})
    return found


def read_count(given: Any, path: str) -> Any:
    """Read a whole number, or the null that a run by epochs has for what follows from them."""
    return None if given is None else plain(int, given, path)


def read_attack(given: Any, path: str) -> Any:
    return part(ATTACKS, None, "none" if given is None else given, path)


def read_aggregation(given: Any, path: str) -> Any:
    return part(AGGREGATIONS, None, "weighted_mean" if given is None else given, path)


def read_fields(kind: type[Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a run, with parts instead of their names, and without the short forms `n` and `lr`.

    Raise ConfigError with all problems, or KnobError for a short form beside an object that says the same.
    """
    values = with_short_form(_with_scheduler(given), "lr", "learning_rate", "name")
    if not isinstance(values.get("topology"), PLAIN):
        values["topology"] = sized_schedule(values["topology"], values.pop("n", None))
    values = with_short_form(values, "n", "topology", "graph")
    of_parts = [name for name in values if name in (*KINDS, *LISTS, "topology") and name != "algorithm"]
    read: dict[str, Callable[[], Any]] = {}
    for name in of_parts:
        if isinstance(values[name], PLAIN) and not _holds_objects(values[name]):
            read_part = settings_with(kind, "read").get(name)
            read_part = read_part or reader(type_hints(kind)[name], kind.__dataclass_fields__[name])
            read[name] = partial(read_part, values[name], name)
    found = values | collected(read)
    if not isinstance(found.get("algorithm", ""), str):
        found["algorithm"] = read_algorithm(found["algorithm"])
    for name, convert in settings_with(kind, "convert").items():
        if name in found:
            found[name] = convert(found[name])
    # `replace(run, learning_rate=run.rates)` must not scale twice.
    if found.get("lr_scaling") and isinstance(found.get("learning_rate"), ScaledSchedule):
        found["learning_rate"] = found["learning_rate"].schedule
    return found


def set_fields(run: Any, values: Sequence[Any], settings: Mapping[str, Any]) -> None:
    """Give a new run its fields, from the arguments of `Run`. Those that follow from a budget stay unset."""
    names = [f.name for f in fields(run)]
    given = dict(zip(names, values, strict=False))
    check_keywords("Run", settings, (*names, "n", "lr"))
    misplaced = [name for name in settings if name in given or "." in name]
    if misplaced or len(values) > len(names):
        raise TypeError(f"Run() got an unexpected argument {str(misplaced[0] if misplaced else values[-1])!r}")
    given |= settings
    vars(run)[NAMED] = named_paths(given)
    typed = with_optimizers_rate(with_one_length(with_user_objects(given)))
    given = read_fields(type(run), with_task_defaults(typed))
    defaulted = tuple(name for name in (*COUNTED, "metrics") if name not in typed)
    vars(run)[COPIED] = defaulted
    vars(run)[LEFT_TO_TASK] = tuple(name for name in FOLLOWING_TASK if name not in typed)
    counted = counted_fields({"evaluation": type(run).evaluation} | given)
    is_light = "measure_every" in counted
    given = {"metrics": METRICS_BY_EPOCHS} | given if is_light else given
    if isinstance(metrics := given.get("metrics"), tuple) and {*map(type, metrics)} == {ModuleFunction}:
        given["metrics"] = (*default_metrics(type(run), given.get("task"), is_light), *metrics)
    unset = {*counted, "measure_every"}.intersection(defaulted)  # the run computes them when they are read
    for f in fields(run):
        if f.name in unset:
            continue
        value = given[f.name] if f.name in given else default_of(f)
        object.__setattr__(run, f.name, value)
    if lacks_rate(run.learning_rate):
        vars(run)["learning_rate"] = with_rate(run.learning_rate, default_rate(run.optimizer))
        vars(run)[COPIED] += ("lr",)


def default_metrics(kind: type[Any], task: object, is_light: bool) -> Any:
    """Return the metrics of a run of this class that names none: its task's, or else the usual ones."""
    if names := task_defaults(task).get("metrics"):
        return part_list(METRICS, names, "metrics")
    return METRICS_BY_EPOCHS if is_light else kind.metrics


def signature_of(kind: type[Any]) -> Signature:
    """Return what `Run` takes, for help and notebooks."""
    taken = [Parameter(f.name, Parameter.POSITIONAL_OR_KEYWORD, default=default_of(f)) for f in fields(kind)]
    return Signature([*taken, *(Parameter(name, Parameter.KEYWORD_ONLY, default=None) for name in ("n", "lr"))])


def with_short_form(given: Mapping[str, Any], short: str, field: str, bare: str) -> dict[str, Any]:
    """Put a short form such as `lr` into the mapping of its field; a string there is the parameter `bare`."""
    values = dict(given)
    if (number := values.pop(short, None)) is None:
        return values
    part = values.get(field, {})
    own = {bare: part} if isinstance(part, str) else part
    if not isinstance(own, Mapping) or short in own:
        remedy = "" if isinstance(own, PLAIN) else f"; to change a run, call run.with_settings({short}={number})"
        raise bad_value(short, number, f"no {short} beside a {field} that has its own{remedy}")
    return values | {field: {**own, short: number}}


def _with_scheduler(given: Mapping[str, Any]) -> Mapping[str, Any]:
    """Make one schedule of `lr` and a function that creates a torch scheduler."""
    create = given.get("learning_rate")
    if isinstance(create, Warmup):
        inner = _with_scheduler({**given, "learning_rate": create.schedule})
        return {**inner, "learning_rate": replace(create, schedule=inner["learning_rate"])}
    if hasattr(create, "last_epoch"):
        wanted = "a function that creates it, such as lambda optimizer: StepLR(optimizer, 100)"
        raise KnobError("learning_rate", f"got a torch scheduler; expected {wanted}")
    if not callable(create) or hasattr(create, "at"):
        return given
    lr = UNSET_LR if given.get("lr") is None else given["lr"]
    # `per_step` changes no rate, so the run keeps the digest of the bare function.
    function = without_per_step(create)
    schedule = OwnScheduler(lr, *_identified(function), says_per_step=function is not create)
    return {**given, "lr": None, "learning_rate": schedule}


def _identified(function: Callable[..., Any]) -> tuple[str, str, Callable[..., Any]]:
    """Return a user's function behind its name and digest."""
    named = function.func if isinstance(function, partial) else function
    return getattr(named, "__name__", type(named).__name__).strip("<>"), digest(function), function


def as_optimizer(given: Any) -> Any:
    """Return the optimizer that a class of torch, or a function that creates one, stands for."""
    if hasattr(given, "param_groups"):
        wanted = f"its class, since each replica needs its own: functools.partial({type(given).__name__}, ...)"
        raise KnobError("optimizer", f"got a torch optimizer; expected {wanted}")
    if isinstance(given, Grouped):
        return replace(given, optimizer=as_optimizer(given.optimizer), rest=as_optimizer(given.rest))
    return OwnOptimizer(*_identified(given)) if callable(given) and not is_dataclass(given) else given


def as_augmentations(given: Any) -> Any:
    """Return augmentations in place of functions. Modules, such as torchvision's transforms, have `apply` too."""

    def converted(one: Any) -> Any:
        ours = isinstance(one, type) or (is_dataclass(one) and hasattr(one, "apply"))
        return Transform(*_identified(one)) if callable(one) and not ours else one

    return tuple(map(converted, given if isinstance(given, tuple) else (given,)))


def as_metrics(given: Any) -> Any:
    """Return metrics in place of functions of the module. Anything with `every` is a metric of the snapshot."""

    def converted(one: Any) -> Any:
        is_function = callable(one) and not (isinstance(one, type) or is_dataclass(one) or hasattr(one, "every"))
        return ModuleFunction(*_identified(one)) if is_function else one

    return tuple(map(converted, given if isinstance(given, tuple) else (given,)))


def _holds_objects(value: Any) -> bool:
    """True for a tuple of parts, as a run itself holds them."""
    return isinstance(value, tuple) and not any(isinstance(one, PLAIN) for one in value)


def as_schedule(given: Any) -> Any:
    """Return the schedule of a graph or of a mixing matrix; any other object is one already."""
    schedule = given
    try:
        if isinstance(given, Topology):
            schedule = Static(given)
        elif isinstance(given, GRAPH_OBJECTS):
            schedule = default_schedule(given)
        elif hasattr(given, "shape") and not callable(given):
            schedule = Explicit.of(given)
    except ValueError as error:
        raise KnobError("topology", problems_of(error)[0].reason) from None
    check_stored_size(schedule)
    return schedule


def sized_schedule(given: Any, n: int | None) -> Any:
    """Return the schedule of an object, which brings its own n. Raise KnobError if another n is given."""
    schedule = as_schedule(given)
    if n is not None and n != getattr(schedule, "n", n):
        remedy = f"run.with_settings(n={n}) resizes a run on a named graph"
        raise bad_value("n", n, f"{schedule.n}, the nodes of the topology object; {remedy}")
    return schedule


def as_tuple(given: Any) -> Any:
    """Return a tuple of the part, where one is given alone."""
    return given if isinstance(given, tuple | type) else (given,)


def read_patterns(given: Any, path: str = "local_parameters") -> tuple[str, ...]:
    """Return the patterns of local parameters; one may be given alone."""
    found = (given,) if isinstance(given, str) else given
    if not isinstance(found, list | tuple) or not all(isinstance(one, str) for one in found):
        raise bad_value(path, given, "a list of names, in which * stands for any text, such as [head.*]")
    return tuple(found)
