"""Say before a run what follows from its settings: its steps and gradients, and its scaled learning rate."""

from __future__ import annotations

from collections.abc import Iterable

from dsgd.algorithms import AdPsgd
from dsgd.checks.asynchrony import check_asynchrony
from dsgd.checks.data_line import MOST_LINES
from dsgd.declarations import declared
from dsgd.gossip.links import LinksTraits
from dsgd.settings.named_network import tables_in
from dsgd.settings.node_names import node_names
from dsgd.settings.registry import name_of
from dsgd.stepping.clock.event_clock import events_of
from dsgd.training.costs.traffic import planned_ledger
from dsgd.training.run import Run
from topologies.formats.named_edges import shown
from topologies.networks import Custom
from topologies.node_names import graph_summary

MOST_EVENTS = 500_000  # from which the shares of a longer run are taken; a million take some seconds
MOST_MESSAGES = 100_000  # and turns, from which the ages of a longer run are taken
MOST_BATCHES = 8  # whose learning rates are listed
UNEQUAL = 1.05  # the ratio of the largest share to the least, from which on the weights are worth a sentence


def file_summaries(run: Run) -> dict[str, str]:
    """Return a line each on the files of graph, network and churn, by their heads, where there is something to say."""
    lines = {
        "graph": graph_summary(run.topology),
        "network": run.network.summary(run.topology) if isinstance(run.network, Custom) else "",
        "links": "; ".join(table.summary() for table in tables_in(run.links) if table.files()),
    }
    return {head: line for head, line in lines.items() if line}


def workload(run: Run) -> dict[str, str]:
    """Return lines by their heads: on the network's files and what it decides, on budgets, and on `lr_scaling`."""
    return file_summaries(run) | _decided(run) | _rounds(run) | _tokens(run) | _scaled_rates([run])


def _rounds(run: Run) -> dict[str, str]:
    """Return a line with the steps that `rounds` and `local_epochs` come to, if the run has one of them."""
    phrases = []
    if local_epochs := run.local_epochs:
        source = f"local_epochs={local_epochs} at batch_size={run.batch_size}"
        phrases.append(f"local_steps={run.local_steps} on each of {run.topology.n} nodes for {source}")
    if rounds := run.rounds:
        phrases.append(f"steps={run.steps} for rounds={rounds}")
    return {"rounds": "; ".join(phrases)} if phrases else {}


def _tokens(run: Run) -> dict[str, str]:
    """Return a line with the steps that `tokens` come to, if the run has that budget."""
    if tokens := run.tokens:
        return {"tokens": f"steps={run.steps} for {tokens:,} tokens, at {run._tokens_per_step:,} per step"}
    return {}


def _scaled_rates(runs: Iterable[Run]) -> dict[str, str]:
    """Return a line with the largest learning rate of each batch size, if any run has `lr_scaling`."""
    rates: dict[str, dict[str, None]] = {}
    for run in runs:
        scaling = run.lr_scaling
        if scaling is None:
            continue
        batch = f"batch_size={run.batch_size}"
        if scaling.base_total_batch_size is not None:
            batch = f"n={run.topology.n} {batch}"
        rates.setdefault(f"{batch} ({scaling.name})", {})[f"{run.when(0).lr_max:.4g}"] = None
    texts = [f"{' or '.join(values)} at {batch}" for batch, values in rates.items()]
    if len(texts) > MOST_BATCHES:
        texts = [*texts[:MOST_BATCHES], f"and {len(texts) - MOST_BATCHES} more"]
    return {"scaled lr": ", ".join(texts)} if texts else {}


def _decided(run: Run) -> dict[str, str]:
    check_asynchrony(run)
    lines = {}
    if run.seconds is not None:
        bound = "at most " * run.algorithm_traits.chooses_peers
        lines["steps"] = f"{bound}{run.steps:,} in {run.seconds:g} simulated seconds"
    if isinstance(run.scheme, AdPsgd):
        bound = "at most " * declared(LinksTraits, run.links).absences
        lines["gradients"] = f"{bound}{run.steps * run.n:,} in {run.steps:,} steps, {_shares(run, run.scheme)}"
    elif run.steps_by_events:
        lines["messages"] = _ages(run)
    return lines


def _ages(run: Run) -> str:
    """Say how stale the messages of the first steps are."""
    if run.network is None:
        return "never late, since the run has no network"
    events = events_of(run, planned_ledger(run, 1))
    steps = 1
    while steps < run.steps and events.after(steps).sent + steps * run.n < MOST_MESSAGES:
        steps += 1
    totals = events.after(steps)
    span = f"until step {steps:,}"
    if not totals.arrived:
        return f"none arrives {span}"
    expired = f"{totals.expired / totals.arrived:.0%} arrive older than max_staleness"
    if not totals.used:
        return f"none is used {span}, {expired}"
    return f"mean age {totals.ages / totals.used:.3g} {span}, {expired}"


def workloads(runs: Iterable[Run]) -> list[str]:
    """Return these lines to print, of the first run of each algorithm that has any."""
    runs = list(runs)
    files = dict.fromkeys(f"{head}: {line}" for run in runs for head, line in file_summaries(run).items())
    rounds = dict.fromkeys(f"{head}: {line}" for run in runs for head, line in _rounds(run).items())
    deciding, firsts = [run for run in runs if run.network_decides], dict[str, Run]()
    for run in deciding:
        limit = run.max_staleness
        name = name_of(run.scheme) if limit is None else f"{name_of(run.scheme)} with max_staleness={limit}"
        firsts.setdefault(name, run)
    scaled = [f"{head}: {line}" for head, line in _scaled_rates(runs).items()]
    return (
        [*files][:MOST_LINES]
        + [*rounds][:MOST_LINES]
        + scaled
        + [
            f"{head} of the first run of {name}: {line}" if len(deciding) > 1 else f"{head}: {line}"
            for name, run in firsts.items()
            for head, line in _decided(run).items()
        ]
    )


def _shares(run: Run, algorithm: AdPsgd) -> str:
    if run.network is None and not declared(LinksTraits, run.links).absences:
        return f"{run.steps:,} by each node"
    steps = min(run.steps, max(1, MOST_EVENTS // run.n))
    counts = events_of(run, planned_ledger(run, 1)).gradients(steps)
    if not counts.any():
        return "none in the first steps"
    names = node_names(run) or range(run.n)
    extremes = counts.argmin(), counts.argmax()
    least, most = (f"{100 * counts[i] / counts.sum():.3g}% (node {shown(names[i])})" for i in extremes)
    if counts.max() <= UNEQUAL * counts.min():
        return "in about equal fractions"
    shares = f"in fractions from {least} to {most}"
    if algorithm.equal_weights:
        return f"{shares}; equal_weights makes up for them by larger updates of the slower nodes"
    return f"{shares}; the nodes' losses are weighted by these fractions, unless algorithm.equal_weights is true"
