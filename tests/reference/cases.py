"""Generate runs in which every value, or every pair of values, occurs; and find the pairs that dsgd refuses.

A case is a dict with one row for each setting. `python -m tests.reference.cases` writes refused.txt anew.
"""

import random
from dataclasses import replace
from functools import cache
from itertools import combinations, product
from pathlib import Path

import numpy as np

from dsgd.data import ByLabel, from_torch
from dsgd.errors import UserError
from dsgd.metrics import Consensus
from dsgd.models import Mlp
from dsgd.training import Run, Task
from dsgd.training.validation.fit import check
from tests.reference.rows import ROWS, N

SEED = 0
STEPS = 9  # two of the longest rounds, and the start of a third
REFUSED = Path(__file__).with_name("refused.txt")
FIRST = {setting: rows[0] for setting, rows in ROWS.items()}


@cache
def first_run():
    """Return a run in which replicas have different classes, of 20, 16 and 12 examples in all."""
    y = np.repeat([0, 1, 2], [20, 16, 12])
    x = (np.random.default_rng(SEED).normal(size=(len(y), 5)) + 2 * np.eye(5)[y]).astype(np.float32)
    examples = list(zip(x, y, strict=True))
    task = Task(from_torch(examples, examples[::8]), ByLabel(2))
    return Run(task, Mlp((4,)), batch_size=6, steps=STEPS, dtype="float64", metrics=(Consensus(),))


@cache
def field_of(setting, row, other_graph=False):
    """Return the field of `Run` that a row sets, as dsgd reads it from a configuration."""
    if setting == "local_steps":
        return {setting: int(row.name)}
    if setting != "schedule":
        return {setting: getattr(Run(**{"learning_rate": 0.1, setting: row.config}), setting)}
    schedule = row.config
    topology = {"n": schedule.pop("n", N), "schedule": schedule}
    if graph := schedule.pop("graph", None):
        # Every algorithm works on a star. Complete graphs stay, as a stack of them alone is mixed in its own way.
        topology["graph"] = "star" if other_graph and graph != "complete" else graph
    return {"topology": Run(topology=topology).topology}


def run_of(case, seed=0):
    """Return the run of a case. With a seed above 0 it has another graph too, as another run of a sweep may."""
    any_degree = case["aggregation"].name in ("weighted_mean", "clipped_gossip")
    fields = [field_of(setting, row, seed > 0 and any_degree) for setting, row in case.items()]
    return replace(first_run(), seed=seed, **{name: value for field in fields for name, value in field.items()})


def label(case):
    return " ".join(f"{setting}={row.name}" for setting, row in case.items())


def limits(case):
    return frozenset().union(*(row.limits for row in case.values()))


def refusal(case):
    """Return the sentence with which dsgd refuses a case; None if it does not."""
    try:
        check(run_of(case))
    except UserError as error:
        return str(error)
    return None


def completed(some, lifts=None):
    """Return a case with these values that dsgd accepts; None if it refuses them whatever a third setting is.

    The other settings have their first rows, but for one that lifts a refusal. A list `lifts` remembers these
    settings, and the latest are tried first: a few of them lift nearly all refusals.
    """
    if "algorithm" in some and some["algorithm"].name.startswith("compressed_diloco/"):
        # Compressed fragments need two settings: an even round, and the complete graph as the third.
        some = {"local_steps": next(row for row in ROWS["local_steps"] if int(row.name) % 2 == 0)} | some
    thirds = [{setting: row} for setting in ROWS if setting not in some for row in ROWS[setting][1:]]
    if "schedule" in some:  # a run that uses no graph accepts every one, and shows none
        thirds = [third for third in thirds if "no graph" not in limits(third)]
    thirds.sort(key=lambda third: len(limits(third)))
    likely = [third for third in lifts or () if third in thirds]
    for third in [{}, *likely, *thirds]:
        if not refusal(case := FIRST | third | some):
            if third and lifts is not None:
                lifts[:] = [third, *(other for other in lifts if other != third)]
            return case
    return None


def tuples(size):
    """Return all values (size 1) or all pairs of values of different settings (2), as tuples of (setting, row)."""
    columns = [[(setting, row) for row in rows] for setting, rows in ROWS.items()]
    return [one for some in combinations(columns, size) for one in product(*some)]


def shown_by(case, size):
    """Return the values or pairs for which a case counts: those that no limit of a third setting hides."""
    all_limits = limits(case)
    return {one for one in combinations(case.items(), size) if not all_limits or limits(dict(one)) == all_limits}


@cache
def covering(size):
    """Return cases that show each value (size 1) or each pair (2), and the values or pairs that dsgd refuses."""
    draw, wanted = random.Random(SEED), tuples(size)
    left, cases, refused = set(wanted), [], []
    sentences = listed_refusals()
    listed = {pair for pair in tuples(2) if label(dict(pair)) in sentences}
    for one in wanted:
        if one not in left:
            continue
        if (case := completed(some := dict(one))) is None:
            refused.append(one)
            left.remove(one)
            continue
        # Give each other setting the value that shows most of what is left, of those that dsgd accepts here.
        for setting in draw.sample(others := [setting for setting in ROWS if setting not in some], len(others)):
            rows = [row for row in ROWS[setting] if row.limits <= limits(some)]
            options = [case | {setting: row} for row in draw.sample(rows, len(rows))]
            options.sort(key=lambda option: -len(shown_by(option, size) & left))
            likely = (option for option in options if listed.isdisjoint(combinations(option.items(), 2)))
            case = next((option for option in likely if option == case or not refusal(option)), case)
        cases.append(case)
        left -= shown_by(case, size)
    assert not left, f"only runs with a limit of a third setting have {[label(dict(one)) for one in left]}"
    return cases, refused


def refused_text():
    """Return the refused pairs under the sentences that dsgd refuses them with."""
    by_sentence = {}
    for pair in map(dict, covering(2)[1]):
        by_sentence.setdefault(refusal(FIRST | pair), []).append(f"    {label(pair)}\n")
    head = "# The pairs that dsgd refuses, whatever a third setting is. Written by: python -m tests.reference.cases\n"
    return head + "".join(f"\n{sentence}\n{''.join(pairs)}" for sentence, pairs in by_sentence.items())


def listed_refusals():
    """Return the sentence of each pair in refused.txt, by the pair's label."""
    blocks = [block.splitlines() for block in REFUSED.read_text().split("\n\n")[1:]]
    return {pair.strip(): sentence for sentence, *pairs in blocks for pair in pairs}


if __name__ == "__main__":
    REFUSED.write_text(refused_text())
