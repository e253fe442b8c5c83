"""The tests repeat a start of Ray that has timed out, and no other failure."""

import inspect
from subprocess import CompletedProcess
from unittest.mock import DEFAULT, Mock

import pytest

from tests.helpers.hosts import Cluster
from tests.helpers.local_ray import local_cluster
from tests.helpers.ray_starts import ATTEMPTS, retry_start
from tests.helpers.waiting import DEADLINE, alive

pytestmark = pytest.mark.filterwarnings("ignore:Ray's start timed out")
TIMEOUT = "The current node timed out during startup."


@pytest.mark.parametrize(("message", "attempts"), [(TIMEOUT, ATTEMPTS), ("Address already in use", 1)])
def test_only_a_timeout_is_repeated_and_not_for_ever(message, attempts):
    start = Mock(side_effect=RuntimeError(message))
    with pytest.raises(RuntimeError, match=message):
        retry_start(start)
    assert start.call_count == attempts


def test_a_host_is_cleared_and_started_again(tmp_path):
    host = Mock(home=tmp_path)
    host.run.side_effect = [CompletedProcess([], 1, "", TIMEOUT), CompletedProcess([], 0, "", "")]
    Cluster([host])
    assert [name for name, *_ in host.method_calls] == ["run", "end", "run"]


@pytest.mark.cluster
@pytest.mark.parametrize(
    "first_raylet",
    [
        pytest.param(Exception(TIMEOUT), id="an imitated timeout"),
        pytest.param(None, id="no raylet for half a minute", marks=pytest.mark.thorough),
    ],
)
def test_a_local_cluster_is_ended_and_started_again(monkeypatch, first_raylet):
    import ray
    from ray._private.node import Node

    assert TIMEOUT in inspect.getsource(Node.__init__)
    heads, start_raylet = [], Mock(wraps=Node.start_raylet, side_effect=[first_raylet, *[DEFAULT] * ATTEMPTS])

    def note_and_start(node, *arguments, **options):
        heads.append(node.all_processes["gcs_server"][0].process.pid)
        start_raylet(node, *arguments, **options)

    monkeypatch.setattr(Node, "start_raylet", note_and_start)
    with local_cluster(1):
        assert (alive(heads[0]), alive(heads[-1])) == (False, True)
        assert ray.get(ray.remote(lambda: 7).remote(), timeout=DEADLINE) == 7
