"""Generate runs in which every value, or every pair of values, occurs; and find the pairs that dsgd refuses.

A case is a dict with one row for each setting. `python -m tests.reference.cases` writes refused.txt anew.
"""

import random
from dataclasses import replace
from functools import cache
from itertools import combinations, product
from pathlib import Path

import numpy as np

from dsgd.checks.fit import check
from dsgd.data import ByLabel, from_torch
from dsgd.errors import UserError
from dsgd.metrics import Consensus
from dsgd.models import Mlp
from dsgd.training import Run, Task
from tests.reference.rows import ROWS, N

SEED = 0
# LAMB's first steps have equal lengths, so two pairs of replicas can be equally near, and rounding then decides Krum's
# choice. A draw with such a tie has no right answer.
DRAW_SEED = 1
STEPS = 9  # two of the longest rounds, and the start of a third
REFUSED = Path(__file__).with_name("refused.txt")
FIRST = {setting: rows[0] for setting, rows in ROWS.items()}
# Cases that together show every value. A line names one row of each setting, in the order of ROWS.
CHOSEN = """
adapt_then_combine unified_sam sgd/decay partial 1 epidemic_oracle table little_is_enough weighted_mean cosine
consensus look_sam/tensor grouped adaptive 2 epidemic_local reliable flipped_labels clipped_gossip multistep
combine_then_adapt csam sgd/momentum phases 2 post_local lossy mimic weighted_mean multistep/epochs
centralized sam sgd/decay once 1 base_k reliable none weighted_mean cosine/epochs
centralized/clipped look_sam/tensor lamb once 1 static/irregular reliable none weighted_mean multistep/epochs
extra plain sgd once 1 static/path reliable none weighted_mean multistep/from zero
exact_diffusion m_sam sgd/nesterov repeated 2 explicit reliable none weighted_mean torch
d2 asam/all sgd repeated 2 static/ring reliable none weighted_mean torch/epochs
diging vasso lamb adaptive 2 permuted together none weighted_mean cosine/epochs
gradient_tracking asam projected_sgd once 2 one_peer_exponential reliable none weighted_mean cosine/epochs
momentum_tracking usam sgd adaptive 1 periodic table/present none weighted_mean multistep/from zero
qg_dsgdm sam sgd/decay once 1 random_matching on_off dissensus clipped_gossip multistep/from zero
qg_dsgdm/nesterov gsam sgd partial 2 base_k participation sign_flip clipped_gossip torch
decentlam ssam sgd partial 2 explicit together sign_flip clipped_gossip multistep/from zero
diloco fisher_sam torch until 2 epidemic_local participation none weighted_mean torch/epochs
noloco look_sam adamw adaptive 1 static/directed reliable none weighted_mean multistep/from zero
slowmo rsgs sgd/nesterov phases 1 od_equidyn reliable sign_flip clipped_gossip torch/epochs
streaming_diloco tram adamw once 2 epidemic_oracle together little_is_enough weighted_mean torch
streaming_diloco/delay vasso adamw once 2 static/directed reliable dissensus clipped_gossip multistep
sparse_loco look_sam/tensor sgd/momentum once 1 static/complete reliable none weighted_mean cosine
compressed_diloco csam sgd/momentum once 1 static/complete reliable none weighted_mean cosine
compressed_diloco/halves m_sam torch once 2 static/complete reliable none weighted_mean torch/epochs
compressed_diloco/delay gsam adamw once 2 static/complete reliable none weighted_mean cosine
sparta rsgs sgd/nesterov once 2 base_k lossy mimic weighted_mean multistep/from zero
choco plain sgd/nesterov partial 1 static/ring reliable none weighted_mean multistep
choco/sign unified_sam lamb repeated 2 static/path reliable none weighted_mean multistep
relay_sgd imb_sam sgd/decay once 2 static/path reliable none weighted_mean torch/epochs
ad_psgd dp_sgd sgd/momentum once 1 epidemic_oracle table none weighted_mean multistep
overlapped_gossip fisher_sam lamb partial 1 random_pull lossy none clipped_gossip multistep/from zero
push_sum asam/all sgd/decay once 2 static/irregular lossy none weighted_mean torch/epochs
dsgd vasso sgd once 1 one_peer_exponential reliable none weighted_mean torch/epochs
consensus random_direction sgd adaptive 2 base_k table/present noise clipped_gossip multistep
sparta average_direction adamw adaptive 1 permuted reliable none weighted_mean cosine/epochs
consensus weight_diversity projected_sgd adaptive 1 periodic reliable noise weighted_mean multistep/epochs
combine_then_adapt average_direction_sam sgd/nesterov partial 2 epidemic_local reliable none weighted_mean torch/epochs
overlapped_gossip decor sgd until 2 explicit lossy none weighted_mean multistep/from zero
gradient_tracking decor/local adamw once 2 post_local participation none weighted_mean cosine/epochs
momentum_tracking tram/input sgd/decay phases 1 od_equidyn reliable none weighted_mean cosine
adapt_then_combine tram/fisher grouped repeated 1 random_matching together little_is_enough clipped_gossip torch/epochs
push_sum fisher_sam projected_sgd once 2 static/directed lossy/one_way none weighted_mean multistep/epochs
adapt_then_combine sam lamb phases 1 static/complete table/present sign_flip cs_plus multistep/from zero
slowmo plain torch phases 2 epidemic_local lossy mimic trimmed_mean torch/epochs
sparta rsgs torch partial 1 epidemic_local participation flipped_labels median cosine
sparta m_sam sgd partial 2 epidemic_local table flipped_labels krum torch
consensus plain sgd adaptive 1 one_peer_ring reliable none weighted_mean cosine
consensus plain sgd once 1 static/ring reliable none weighted_mean wsd
adapt_then_combine plain adamw once 2 static/ring reliable none weighted_mean wsd/epochs
exact_diffusion tram sgd/decay repeated 2 static/ring reliable none weighted_mean constant
"""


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


def chosen_cases():
    """Return the cases of `CHOSEN`."""
    rows = {(setting, row.name): row for setting in ROWS for row in ROWS[setting]}
    cases = []
    for line in CHOSEN.strip().splitlines():
        names = line.split(maxsplit=len(ROWS) - 1)
        cases.append({setting: rows[setting, name] for setting, name in zip(ROWS, names, strict=True)})
    return cases


@cache
def covering():
    """Return cases that show each pair of values, and the pairs that dsgd refuses."""
    draw, wanted = random.Random(DRAW_SEED), tuples(2)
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
            options.sort(key=lambda option: -len(shown_by(option, 2) & left))
            likely = (option for option in options if listed.isdisjoint(combinations(option.items(), 2)))
            case = next((option for option in likely if option == case or not refusal(option)), case)
        cases.append(case)
        left -= shown_by(case, 2)
    assert not left, f"only runs with a limit of a third setting have {[label(dict(one)) for one in left]}"
    return cases, refused


def refused_text():
    """Return the refused pairs under the sentences that dsgd refuses them with."""
    by_sentence = {}
    for pair in map(dict, covering()[1]):
        by_sentence.setdefault(refusal(FIRST | pair), []).append(f"    {label(pair)}\n")
    head = "# The pairs that dsgd refuses, whatever a third setting is. Written by: python -m tests.reference.cases\n"
    return head + "".join(f"\n{sentence}\n{''.join(pairs)}" for sentence, pairs in by_sentence.items())


def listed_refusals():
    """Return the sentence of each pair in refused.txt, by the pair's label."""
    blocks = [block.splitlines() for block in REFUSED.read_text().split("\n\n")[1:]]
    return {pair.strip(): sentence for sentence, *pairs in blocks for pair in pairs}


if __name__ == "__main__":
    REFUSED.write_text(refused_text())
