"""A cluster that dsgd has started ends whole. A shell with a child imitates Ray's raylet with its agent."""

import subprocess
from types import SimpleNamespace

import ray  # noqa: F401  # it brings psutil along

from dsgd.backends.ray_cluster import _killed_at_once
from tests.helpers.waiting import DEADLINE


def test_the_children_of_rays_programs_end_with_them():
    raylet = subprocess.Popen(["sh", "-c", f"sleep {2 * DEADLINE} & echo started; wait"], stdout=subprocess.PIPE)
    raylet.stdout.readline()
    node = SimpleNamespace(all_processes={"raylet": [SimpleNamespace(process=raylet)]})
    _killed_at_once(node, lambda allow_graceful: raylet.kill())
    assert raylet.communicate(timeout=DEADLINE)[0] == b""  # the pipe stays open while the child lives
