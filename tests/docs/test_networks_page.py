"""The table of what combines with what, in docs/networks/index.md, is what the checks before a run say."""

import re
from pathlib import Path

import pytest

from dsgd import Run
from dsgd.checks.fit import check_mixing

PAGE = (Path(__file__).parents[2] / "docs" / "networks" / "index.md").read_text(encoding="utf-8")
KINDS = {
    "choco": {"algorithm": "choco"},
    "sparta": {"algorithm": "sparta"},
    "packet loss": {"links": "lossy"},
    "churn": {"links": "on_off"},
    "time-varying": {},
    "push_sum": {"algorithm": "push_sum"},
    "ad_psgd": {"algorithm": "ad_psgd"},
    "max_staleness": {"max_staleness": 4},
    "attack": {"attack": "sign_flip"},
    "robust aggregation": {"aggregation": "clipped_gossip"},
}
FIXED = ({"graph": "ring"}, {"graph": "exponential"})  # undirected, and directed
CHANGING = ({"schedule": "base_k"}, {"schedule": "one_peer_exponential"})
ANSWERS = {(True, True): "yes", (True, False): "undirected", (False, False): "no"}


def works(kinds, topology):
    parts = [KINDS[kind] for kind in kinds]
    if sum("algorithm" in part for part in parts) > 1:
        return False
    links = [part["links"] for part in parts if "links" in part]
    try:
        check_mixing(Run(**parts[0] | parts[1] | {"links": links}, topology=topology, n=8, steps=4, network="wan"))
    except ValueError as error:
        if not re.match(r"[\w.]+: got .+; expected ", str(error)):
            raise
        return False
    return True


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:attack", "ignore:aggregation")
def test_the_table_says_which_pairs_are_refused():
    lines = [line for line in PAGE.split("## Which features combine")[1].splitlines() if line.startswith("|")]
    heads, _, *rows = ([cell.strip(" `") for cell in line.split("|")[1:-1]] for line in lines)
    said = {(row[0], head): cell for row in rows for head, cell in zip(heads[1:], row[1:], strict=True) if cell}
    found = {
        pair: ANSWERS[tuple(works(pair, graph) for graph in (CHANGING if "time-varying" in pair else FIXED))]
        for pair in said
    }
    assert said == found
    assert len({frozenset(pair) for pair in said}) == len(KINDS) * (len(KINDS) - 1) // 2 - 1  # but choco with sparta
