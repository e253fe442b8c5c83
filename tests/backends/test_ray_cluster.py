"""Which Ray clusters are taken: their addresses, locks and tokens, and what is said where there is none."""

import json
import os
import socket
import threading
from functools import partial

import pytest

from dsgd.backends import ray_cluster
from dsgd.backends.ray_actors import RayBackend
from dsgd.backends.ray_cluster import MODE, TOKEN, TOKEN_PATH, check_lock, keep_token_private
from dsgd.backends.ray_handshake import probe
from dsgd.backends.supervisor import BackendError
from tests.helpers.waiting import DEADLINE
from topologies import Static, Topology


def test_ray_is_told_to_report_to_nobody(home, monkeypatch):
    ray = pytest.importorskip("ray")
    monkeypatch.delenv("RAY_USAGE_STATS_ENABLED", raising=False)
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray_cluster, "check_head", lambda: None)
    for address in ("local", "auto", "10.1.2.3:6379"):
        with ray_cluster.connected(address, insecure=False, cpus=1):
            assert os.environ["RAY_USAGE_STATS_ENABLED"] == "0"
    assert "RAY_USAGE_STATS_ENABLED" not in os.environ


@pytest.mark.parametrize(
    ("address", "given", "expected"), [("local", None, "0"), ("local", "5", "5"), ("auto", None, None)]
)
def test_local_workers_have_normal_priority_unless_the_user_lowers_it(home, monkeypatch, address, given, expected):
    ray, name = pytest.importorskip("ray"), "RAY_worker_niceness"
    monkeypatch.delenv(name)
    if given:
        monkeypatch.setenv(name, given)
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray_cluster, "check_head", lambda: None)
    with ray_cluster.connected(address):
        assert os.environ.get(name) == expected
    assert os.environ.get(name) == given


@pytest.mark.parametrize("address", ["local", "127.0.0.1:6379", "open:6379"])
@pytest.mark.parametrize(("given", "expected"), [(None, "token"), ("token", "token"), ("disabled", "disabled")])
def test_an_imported_ray_uses_the_token_for_each_connection_and_no_longer(home, monkeypatch, address, given, expected):
    """The modes are read before `ray.init`, whose own default depends on the version of Ray."""
    core = pytest.importorskip("ray")._raylet

    def modes():
        """The mode of the processes that Ray starts, and that of this process."""
        uses_token = core.get_authentication_mode() == core.AuthenticationMode.TOKEN
        return os.environ.get(MODE), "token" if uses_token else "disabled"

    ray_cluster._reload_settings()
    _, default = modes()
    at_init = []
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr("ray.init", lambda **_: at_init.append(modes()))
    monkeypatch.setattr(ray_cluster, "check_lock", lambda *_: address != "open:6379")
    monkeypatch.setattr(ray_cluster, "_disconnect", lambda: None)
    keep_token_private(make=address != "local")
    if given:
        monkeypatch.setenv(MODE, given)
    if address == "open:6379":
        expected = "disabled"
    for _ in range(2):
        with ray_cluster.connected(address):
            assert at_init.pop() == (expected, expected)
        assert modes() == (given, given or default)


@pytest.mark.parametrize("address", ["local", "auto"])
def test_the_users_own_connection_keeps_its_mode(home, monkeypatch, address):
    monkeypatch.setattr("ray.is_initialized", lambda: True)
    monkeypatch.setattr(ray_cluster, "check_head", lambda: None)
    keep_token_private(make=True)
    with ray_cluster.connected(address):
        assert MODE not in os.environ


@pytest.mark.slow
@pytest.mark.parametrize("accepted", [True, False])
def test_an_open_cluster_is_accepted_on_the_command_line(home, monkeypatch, capsys, accepted):
    """The flag reaches the backend, and the backend's connection."""
    from dsgd import cli
    from dsgd.backends import ray_session

    def refused(address, insecure, *_):
        raise BackendError(f"{address} insecure={insecure}")

    monkeypatch.setattr(ray_session, "connected", refused)
    words = ["run", "task=digits", "steps=1", "backend=ray", "backend.address=10.1.2.3:6379"]
    words += ["--insecure-cluster"] * accepted
    assert cli.main([*words, "--dry-run", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["backend"]["insecure_cluster"] is accepted
    assert cli.main([*words, "--out", str(home / "run")]) == 1
    assert f"10.1.2.3:6379 insecure={accepted}" in capsys.readouterr().err


class Server:
    """Listens on the loopback and answers each connection by what `reply` makes of its first bytes."""

    def __init__(self, reply):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.reply = reply
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        while True:
            try:
                connection, _ = self.listener.accept()
            except OSError:
                return
            with connection:
                connection.sendall(self.reply(connection.recv(4096)))


def trailers(status):
    """An answer of gRPC with that status, as HTTP/2 frames."""
    return ended(b"\x00\x0bgrpc-status" + bytes([len(status)]) + status.encode())


def ended(payload):
    """An answer of HTTP/2 that ends with these trailers."""
    return (
        bytes(3)
        + b"\x04\x00"
        + bytes(4)
        + len(payload).to_bytes(3, "big")
        + b"\x01\x05"
        + bytes([0, 0, 0, 1])
        + payload
    )


@pytest.mark.parametrize(
    ("reply", "answer"),
    [
        (lambda asked: b"HTTP/1.1 400 Bad Request\r\n\r\n", "no ray"),
        (lambda asked: b"", "no ray"),
        (lambda asked: trailers("0"), "open"),
        (lambda asked: trailers("16"), "locked"),
        (lambda asked: trailers("12"), "no ray"),
        (lambda asked: ended(b"\x00\x0bgrpc-status"), "no ray"),
        (lambda asked: ended(b"\x00\x0bgrpc-status\x02"), "no ray"),
        (lambda asked: ended(b""), "no ray"),
    ],
    ids=["http", "silence", "open", "locked", "other grpc", "no status", "cut status", "no trailers"],
)
def test_a_probe_tells_what_listens(reply, answer):
    assert probe("127.0.0.1", Server(reply).port, DEADLINE) == answer


@pytest.fixture
def home(tmp_path, monkeypatch):
    """A home without a token, and a probe that waits for a slow server."""
    monkeypatch.setattr(ray_cluster, "probe", partial(probe, seconds=DEADLINE))
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in (TOKEN, TOKEN_PATH, MODE):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


@pytest.fixture
def nowhere():
    """An address of ours at which nothing listens."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{taken.getsockname()[1]}"


def test_nothing_at_the_address_is_said_at_once(home, small, nowhere, monkeypatch):
    monkeypatch.setattr("ray.init", lambda **_: pytest.fail("Ray would wait for minutes"))
    with pytest.raises(BackendError, match=f"got {nowhere}, where nothing listens"):
        RayBackend(2, address=nowhere).train(small(n=4))


NO_ADDRESSES = ["nonsense", "host:", "ray://127.0.0.1:6379", "http://localhost:8265", "localhost:99999", "a b:1", ":1"]


@pytest.mark.parametrize("address", NO_ADDRESSES)
def test_what_is_no_address_is_refused(address):
    with pytest.raises(ValueError, match="address: "):
        RayBackend(2, address=address)


def test_what_is_no_cluster_is_refused(home):
    server = Server(lambda asked: b"HTTP/1.1 400 Bad Request\r\n\r\n")
    with pytest.raises(BackendError, match="where something else listens"):
        check_lock(f"127.0.0.1:{server.port}", insecure=False)


def test_a_locked_cluster_wants_a_token(home):
    server = Server(lambda asked: trailers("16"))
    with pytest.raises(BackendError, match="whose cluster wants a token"):
        check_lock(f"127.0.0.1:{server.port}", insecure=False)
    keep_token_private(make=True)
    check_lock(f"127.0.0.1:{server.port}", insecure=False)


def test_an_open_cluster_is_taken_on_the_loopback_and_elsewhere_only_if_that_is_accepted(home, monkeypatch):
    monkeypatch.setattr(ray_cluster, "probe", lambda host, port, patience: "open")
    check_lock("127.0.0.1:6379", insecure=False)
    check_lock("10.1.2.3:6379", insecure=True)
    with pytest.raises(BackendError, match=r"lets in anybody who reaches it.*--insecure-cluster"):
        check_lock("10.1.2.3:6379", insecure=False)


def test_a_token_is_made_for_the_user_alone_and_one_that_others_can_read_is_closed(home):
    token = home / ".ray" / "auth_token"
    keep_token_private(make=True)
    made = token.read_text()
    assert len(made) == 64
    assert token.stat().st_mode & 0o777 == 0o600
    token.chmod(0o644)
    keep_token_private(make=True)
    assert token.read_text() == made
    assert token.stat().st_mode & 0o777 == 0o600


def test_no_token_is_made_for_a_cluster_elsewhere(home):
    keep_token_private()
    assert not (home / ".ray").exists()


@pytest.mark.parametrize("wrong", [{"cpus": 0.0}, {"gpus": -0.5}, {"wait": -1.0}])
def test_less_than_nothing_is_refused(wrong):
    with pytest.raises(ValueError, match=r"expected (at least|a number above) 0"):
        RayBackend(**wrong)  # type: ignore[arg-type]


def test_the_environment_is_left_as_it_was(home, small, nowhere):
    before = dict(os.environ)
    with pytest.raises(BackendError):
        RayBackend(2, address=nowhere).train(small(n=4))
    assert dict(os.environ) == before


def test_stationary_graph_is_shared_out_by_few_edges():
    """What an actor is sent follows from the blocks, which follow the graph."""
    from topologies import blocks, crossings

    ring = Static(Topology("ring", 12))
    assert crossings(ring, blocks(ring, 3)) == 6


def test_a_head_that_is_gone_is_told_with_the_way_on(monkeypatch):
    monkeypatch.setattr(ray_cluster, "head_answers", lambda: True)
    ray_cluster.check_head()
    monkeypatch.setattr(ray_cluster, "head_answers", lambda: False)
    with pytest.raises(BackendError, match=r"head .* does not answer .* a resume goes on"):
        ray_cluster.check_head()
