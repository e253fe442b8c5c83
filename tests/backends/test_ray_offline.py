"""A Ray cluster asks nobody outside: not one that dsgd starts, nor one started as docs/scale/cluster.md says."""

import json
import sys
import tempfile
from pathlib import Path

import pytest

from tests.helpers.hosts import LOCKED, PATIENT, QUIET, ask_nobody
from tests.helpers.offline import succeed_offline, why_not
from tests.helpers.waiting import DEADLINE

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(why := why_not()), reason=why)]

OF_LOOPBACK = {"1.0.0.127.in-addr.arpa"}  # torch.distributed asks for the name of the address that it connects to
BIN = Path(sys.executable).parent


@pytest.fixture
def home():
    """A folder whose path is short, for Ray's sockets lie in it."""
    with tempfile.TemporaryDirectory(prefix="ray-", dir="/tmp", ignore_cleanup_errors=True) as folder:
        yield Path(folder)


def test_what_a_command_tries_is_recorded(home):
    script = """
import contextlib, socket
with contextlib.suppress(OSError):
    socket.create_connection(("somewhere.invalid", 80))
with contextlib.suppress(OSError):
    socket.create_connection(("192.0.2.1", 80), 1)
"""
    tried = succeed_offline(sys.executable, "-c", script, env={}, cwd=home)
    assert set(tried.names) == {"somewhere.invalid"}
    assert tried.unroutable > 0


def test_a_run_in_ray_actors_asks_nobody_outside_and_its_cluster_ends(home):
    words = ("run", "task=digits", "steps=5", "topology.n=4", "backend=ray", "backend.actors=2", "--json")
    patient = f"backend.timeout={DEADLINE}", f"backend.wait={DEADLINE}"
    # The namespace would end what is left unseen. The brackets keep the pattern from finding itself.
    then_gone = '"$@" && while grep -qasE "[g]cs_server|[r]aylet" /proc/[0-9]*/cmdline; do sleep 0.1; done'
    command = "sh", "-c", then_gone, "sh", BIN / "dsgd", *words, *patient
    tried = succeed_offline(*command, env={"HOME": str(home), **PATIENT}, cwd=home)
    assert '"status": "ok"' in tried.ended.stdout
    assert json.loads(tried.ended.stdout)["bytes_crossed"] > 0
    assert set(tried.names) <= OF_LOOPBACK
    assert tried.unroutable == 0


def test_a_cluster_of_ray_start_asks_nobody_outside(home):
    """Its API server has asked all that it asks once it says how usage is reported, and has tried to do so."""
    ask_nobody(home)
    token = f"{BIN}/ray get-auth-token --generate > /dev/null"
    start = (
        f"{BIN}/ray start --head --node-ip-address 127.0.0.1 --temp-dir {home}/ray --num-cpus 1 --disable-usage-stats"
    )
    said = f"grep -rqs 'Usage reporting is disabled' {home}/ray/session_latest/logs"
    script = f"{token} && {start} && until {said}; do sleep 0.2; done && sleep 5"
    tried = succeed_offline("sh", "-c", script, env={"HOME": str(home), **LOCKED, **QUIET, **PATIENT}, cwd=home)
    assert tried.names == []
    assert tried.unroutable == 0
