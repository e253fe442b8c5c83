"""Whatever is given, it is a run or a list of problems."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dsgd.backends import BACKENDS
from dsgd.config_parsing import ConfigError, parse
from dsgd.settings.parts import TABLES
from dsgd.training.run import TWINS, Run
from topologies import GRAPHS, SCHEDULES


def problems_or_run(config):
    try:
        return parse(config)
    except ConfigError as error:
        return error.problems


KEYS = (
    "name",
    "task",
    "model",
    "topology",
    "gradient",
    "twins",
    "metrics",
    "learning_rate",
    "optimizer",
    "backend",
    "steps",
)
KNOBS = (
    "name",
    "graph",
    "n",
    "schedule",
    "inner",
    "every",
    "source",
    "partition",
    "seed",
    "widths",
    "lr",
    "samples",
    "p",
)
NAMES = sorted({name for table in (*TABLES.values(), GRAPHS, SCHEDULES, TWINS, BACKENDS) for name in table})
ATOMS = (
    st.none()
    | st.booleans()
    | st.integers(-3, 40)
    | st.floats()
    | st.sampled_from(NAMES)
    | st.sampled_from([10**30, -(10**400), "", "x.json", "\x00"])
)
PARTS = st.recursive(
    ATOMS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(KNOBS), inner, max_size=4),
    max_leaves=8,
)


@pytest.mark.slow
@settings(deadline=None, max_examples=60)
@given(st.dictionaries(st.sampled_from(KEYS), PARTS, max_size=6))
def test_anything_is_a_run_or_a_list_of_problems(config):
    found = problems_or_run({"task": "digits", **config})
    if isinstance(found, Run):
        assert parse(found.describe()) == found
    else:
        assert found
        assert all(problem.isprintable() and ": " in problem for problem in found)
