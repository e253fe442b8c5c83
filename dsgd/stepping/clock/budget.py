"""Count the steps that a run's budget of simulated seconds holds, without training."""

from __future__ import annotations

import warnings
from copy import copy

from dsgd.algorithms.traits import check_algorithm, is_built_in
from dsgd.declarations import declared
from dsgd.ensemble.kernels import trained
from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.ensemble.ledger import Ledger
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.modules.tensors import layout_of
from dsgd.ensemble.params import Layout
from dsgd.errors import KnobError, bad_value
from dsgd.gossip.links import LinksTraits
from dsgd.learning_task.pretraining import Scratch
from dsgd.models.own import sharing
from dsgd.optim.learning_rates import Constant, without_warmup
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from dsgd.stepping import modifiers
from dsgd.stepping.clock.dry_run import ledger_for, refuse_unplanned
from dsgd.stepping.clock.stopwatch import Stopwatch, stopwatch_of
from topologies import check_schedule
from topologies.arguments import about

FIRST_STEPS, MOST_STEPS = 256, 10**7
FIRST_CUSTOM_STEPS = 16  # a dry run takes each step of a custom algorithm
LONG_COUNT = 10**5  # steps, or events of an asynchronous run, that take several seconds to count
OVERRUN = 1.05  # times the budget, from which a run with chosen peers ends with a warning
ROUNDING = 1e-9  # relative: a hundred steps of 10 ms add up to a little more than a second


def steps_within(run: RunSpec, seconds: float) -> int:
    """Return the most steps that end within so many seconds on the run's network. This loads data and model.

    For an algorithm that chooses its peers they are an upper bound, and `is_out_of_time` ends the run.

    Raises:
        KnobError: They hold no step or too many, or only the training can tell what the run sends.
    """
    assert run.network is not None
    probe, budget = _without_schedule(run), seconds * (1 + ROUNDING)
    _check(probe)
    modifiers.require(probe, modifiers.Keeps.PLANNING, "a budget of seconds")
    chooses = run.algorithm_traits.chooses_peers
    if chooses and type(without_warmup(run.learning_rate)) is not Constant:
        got = f"got a budget with {name_of(run.scheme)}, whose chosen peers decide the number of steps"
        raise KnobError("seconds", f"{got}; expected a constant learning rate, or steps for the schedule to span")
    watch, layouts = stopwatch_of(probe, run.network), layouts_of(probe)
    steps = run.local_steps * (FIRST_STEPS if is_built_in(type(run.scheme)) else FIRST_CUSTOM_STEPS)
    warned = False
    while True:
        try:
            refuse_unplanned(probe, steps := min(steps, MOST_STEPS), checked=True)
        except KnobError as error:
            what = error.sentence.partition("; expected")[0].removeprefix("got ")
            raise KnobError("seconds", f"got a budget with the {error.knob} {what}; expected steps") from None
        ledger = Ledger(steps=[()] * steps) if chooses else ledger_for(probe, steps, *layouts)
        while len(watch.seconds) <= ledger.steps and watch.seconds[-1] <= budget:
            watch.at(ledger, len(watch.seconds))
        if (reached := watch.seconds[-1]) > budget:
            break
        if reached * MOST_STEPS <= budget * ledger.steps:
            pace = f"a step takes {reached / ledger.steps:.3g} s"
            raise bad_value("seconds", seconds, f"those of at most {MOST_STEPS:,} steps; {pace}")
        estimate = round(steps * budget / reached)
        if not warned and estimate * (run.n if run.steps_by_events else 1) > LONG_COUNT:
            warnings.warn(
                f"seconds: got {seconds:,}, which is about {estimate:,} steps; counting them exactly can take minutes, "
                f"so give steps={estimate} instead if the estimate is enough",
                stacklevel=1,
            )
            warned = True
        steps = int(1.1 * steps * budget / reached) + 1
    if watch.seconds[1] > budget:
        raise bad_value("seconds", seconds, f"at least {watch.seconds[1]:.10g}, which the first step takes")
    return len(watch.seconds) - 2  # without second 0, and without the step that ends too late


def _without_schedule(run: RunSpec) -> RunSpec:
    """Return a run whose messages can be counted before its steps are known, which a learning rate schedule needs."""
    probe = copy(run)
    vars(probe).update(steps=FIRST_STEPS)
    if type(run.learning_rate) is not Constant:
        vars(probe).update(learning_rate=Constant(), _unscaled_rates=Constant(), rates=Constant(), _lr_factor=1.0)
        vars(probe).pop("_lr_span", None)
    return probe


def is_out_of_time(run: RunSpec, watch: Stopwatch, ledger: Ledger) -> bool:
    """True if a step as long as the longest so far would end after the run's budget."""
    assert run.seconds is not None
    return watch.at(ledger, ledger.steps) + watch.longest_step > run.seconds * (1 + ROUNDING)


def warn_if_budget_missed(run: RunSpec, watch: Stopwatch, ledger: Ledger, layouts: tuple[Layout, Layout]) -> None:
    """Warn if a custom algorithm has sent other messages than those by which its steps were counted."""
    assert run.seconds is not None
    if is_built_in(type(run.scheme)) or run.steps_by_events:
        return
    seconds = watch.at(ledger, ledger.steps)
    if run.algorithm_traits.chooses_peers:
        missed = seconds > OVERRUN * run.seconds
    else:
        planned = ledger_for(_without_schedule(run), ledger.steps, *layouts)
        has_other_messages = any(ledger[step] != planned[step] for step in range(ledger.steps))
        missed = has_other_messages or seconds > run.seconds * (1 + ROUNDING)
    if missed:
        warnings.warn(
            f"seconds: got {run.seconds:g}, but the {ledger.steps} steps took {seconds:.4g} simulated seconds, "
            f"since the messages of {name_of(run.scheme)} depend on the training or the learning rate schedule; "
            "give steps, and compare the runs along simulated_seconds",
            stacklevel=2,
        )


def _check(run: RunSpec) -> None:
    """Refuse what the clock itself would stumble over. The other checks of a run read its steps."""
    with about("topology"):
        check_schedule(run.topology)
    check_algorithm(run.scheme, run, name_of(run.scheme))
    if fits := declared(LinksTraits, run.links).check:
        with about("links"):
            fits(run.n)


def layouts_of(run: RunSpec) -> tuple[Layout, Layout]:
    """Return the layouts of a replica's parameters and running statistics, without a pass through its module."""
    with about("task"):
        data = run.task.data.load()
    module = Scratch().start(sharing(run.model), data, run.seed)
    start_training(module)
    statistics = {name: module.get_buffer(name) for name in running_statistics(module, moving=True)}
    return layout_of(trained(module)), layout_of(statistics)
