"""Hosts on this machine: network namespaces with addresses of their own, joined by a switch that is one more namespace.

Nothing of the machine's own network is touched, and with the namespaces all of it goes. The processes of a host are
those in its namespace; they are ended by their numbers.

Each host has a disk of its own, which its processes see at the path `mount`, the same on all hosts. Its home folder
lies there, and is where its commands start. The rest of the machine's files is shared, like an installed dsgd.
"""

import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.helpers.forks import ended
from tests.helpers.ray_forks import enter_namespace, mount_disk
from tests.helpers.ray_starts import retry_start
from tests.helpers.waiting import DEADLINE

ROOT = Path(__file__).resolve().parents[2]
PORT = 6379
QUIET = {"RAY_USAGE_STATS_ENABLED": "0", "RAY_USAGE_STATS_REPORT_URL": "none"}
LOCKED, OPEN = {"RAY_AUTH_MODE": "token"}, {"RAY_AUTH_MODE": "disabled"}
# Ray's own limits for a start, and dsgd's for a cluster that does not answer, are seconds.
# The wait for a raylet stays short, because a late raylet has aborted: see ray_starts.py.
PATIENT = {
    "RAY_worker_niceness": "0",  # at Ray's 15, workers hardly run beside other busy processes
    "RAY_NUM_REDIS_GET_RETRIES": "20",
    "RAY_py_gcs_connect_timeout_s": str(int(DEADLINE)),
    "RAY_gcs_rpc_server_connect_timeout_s": str(int(DEADLINE)),
}
# A node whose process is gone refuses these checks at once, so Ray soon sees that loss; a slow node is waited for.
CHECKS = {
    "RAY_health_check_initial_delay_ms": "500",
    "RAY_health_check_period_ms": "500",
    "RAY_health_check_timeout_ms": str(int(1000 * DEADLINE)),
    "RAY_health_check_failure_threshold": "3",
}
WATCHFUL = {"RAY_health_check_timeout_ms": "10000"}
AWAIT_LOSS = """
import ray, sys, time
ray.init(address=sys.argv[1])
while any(node["Alive"] and node["NodeManagerAddress"] in sys.argv[2:] for node in ray.nodes()):
    time.sleep(0.1)
"""


def why_none():
    """Why no hosts can be made here, or nothing."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if not shutil.which("ip"):
        return "network namespaces need ip (iproute2)"
    try:
        with hosts(1):
            return ""
    except subprocess.CalledProcessError as error:
        return f"no network namespaces can be made here: {' '.join(error.stderr.split())}"


@dataclass(frozen=True)
class Host:
    """A namespace with one address, plugged into a port of the switch; `home` is its user's folder.

    The tests find the home folder at the same path as the host does, and all of its disk at `disk`.
    """

    namespace: str
    address: str
    switch: str
    port: str
    home: Path

    @property
    def mount(self):
        return self.home.parent

    @property
    def disk(self):
        return self.mount / "disks" / self.home.name

    def start(self, *command, cwd=None, **how):
        """A process of this host."""
        return subprocess.Popen(self._there(command, cwd), text=True, **self._how(**how))

    def run(self, *command, cwd=None, **how):
        """A process of this host once it has ended; subprocess.TimeoutExpired where it does not."""
        return subprocess.run(
            self._there(command, cwd), text=True, capture_output=True, timeout=DEADLINE, **self._how(**how)
        )

    def dsgd(self, *words, env=None, cwd=None):
        """Run a command of dsgd in a fork on this host; return its status, stdout and stderr."""
        return ended(*words, env=self._how(env)["env"], prepare=partial(self._enter, cwd))

    def _enter(self, cwd):
        enter_namespace(f"/run/netns/{self.namespace}")
        mount_disk(self.disk, self.mount)
        os.chdir(cwd or self.home)

    def processes(self, said=""):
        """The numbers of the processes here, those whose command line says so."""
        found = _ip("netns", "pids", self.namespace).split()
        return [int(pid) for pid in found if said in _command_line(int(pid))]

    def end(self):
        """Ends all processes here, at once."""
        while running := self.processes():
            for pid in running:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.02)

    def unplug(self):
        """The cable is pulled at the switch."""
        _ip("-n", self.switch, "link", "set", self.port, "down")

    def plug(self):
        _ip("-n", self.switch, "link", "set", self.port, "up")

    def isolate(self, on=True):
        """No isolated host reaches another isolated one; they reach all others."""
        _ip("-n", self.switch, "link", "set", self.port, "type", "bridge_slave", "isolated", "on" if on else "off")

    def _there(self, command, cwd):
        """`ip netns exec` gives each command mounts of its own."""
        script = 'mount -n --bind "$1" "$2" && cd "$3" && shift 3 && exec "$@"'
        words = ["sh", "-c", script, "sh", self.disk, self.mount, cwd or self.home, *command]
        return ["ip", "netns", "exec", self.namespace, *map(str, words)]

    def _how(self, env=None, **how):
        """Of this process's environment only the path of commands is passed on."""
        own = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT),
            "HOME": str(self.home),
            "HOST_ADDRESS": self.address,
        }
        return {"env": own | dict(env or {}), "stdin": subprocess.DEVNULL} | how


@contextmanager
def hosts(count):
    """So many hosts, joined by a switch, while the block lasts; then nothing of them is left."""
    with tempfile.TemporaryDirectory(prefix="dsgd-", dir="/tmp", ignore_cleanup_errors=True) as folder:
        tag = Path(folder).name
        switch = f"{tag}-switch"
        made = [
            Host(f"{tag}-{k}", f"10.7.0.{k}", switch, f"port{k}", Path(folder, str(k))) for k in range(1, count + 1)
        ]
        try:
            _ip("netns", "add", switch)
            _ip("-n", switch, "link", "add", "bridge", "up", "type", "bridge")
            for host in made:
                _plug_in(host)
            yield made
        finally:
            existing = {line.split()[0] for line in _ip("netns", "list").splitlines()}
            for host in (host for host in made if host.namespace in existing):
                host.end()
            for name in existing & {switch, *(host.namespace for host in made)}:
                _ip("netns", "del", name)


def _plug_in(host):
    (host.disk / host.home.name).mkdir(parents=True)
    host.home.symlink_to(host.disk / host.home.name)
    there = ("-n", host.namespace)
    _ip("netns", "add", host.namespace)
    _ip("-n", host.switch, "link", "add", host.port, "type", "veth", "peer", "name", "eth0", "netns", host.namespace)
    _ip("-n", host.switch, "link", "set", host.port, "master", "bridge", "up")
    _ip(*there, "link", "set", "lo", "up")
    _ip(*there, "link", "set", "eth0", "up")
    _ip(*there, "address", "add", f"{host.address}/24", "dev", "eth0")


class Cluster:
    """A Ray cluster on hosts, the first of which is its head; locked by a token that all of them have, or open.

    Only a `watchful` one takes a silent host for dead, after half a minute. With `forks`, the variables of a
    `ray_forks.worker_server`, its workers are forks. Each node has its address as its label `host`.
    """

    def __init__(self, hosts, locked=True, watchful=False, forks=None):
        self.hosts, self._settings = hosts, QUIET | PATIENT | CHECKS
        self._settings |= (LOCKED if locked else OPEN) | (WATCHFUL if watchful else {})
        self._ray = [Path(sys.executable).with_name("ray")]
        if forks:
            self._ray = [sys.executable, "-m", "tests.helpers.ray_forks"]
            self._settings |= forks
        self.head, *self.workers = hosts
        self.address = f"{self.head.address}:{PORT}"
        self._struck: list[Host] = []
        if locked:
            token = secrets.token_hex(32)
            for host in hosts:
                _write_token(host.home, token)
        ask_nobody(self.head.home)
        self._start(self.head, "--head", "--port", str(PORT), "--include-dashboard", "false")
        for worker in self.workers:  # on a busy machine, simultaneous starts time out together, again and again
            self._start(worker, "--address", self.address)

    def lose(self, host):
        """A host is gone with all that ran there."""
        self._struck.append(host)
        host.end()

    def cut_off(self, host):
        """A host's cable is pulled."""
        self._struck.append(host)
        host.unplug()

    def part(self, *hosts):
        """These hosts do not reach each other, but all others."""
        for host in hosts:
            host.isolate()

    def mend(self):
        """Every cable is in, and a struck host is started anew once Ray takes it for dead."""
        for host in self._struck:
            host.end()
        for host in self.hosts:
            host.plug()
            host.isolate(False)
        if self._struck:
            lost = (host.address for host in self._struck)
            seen = self.head.run(sys.executable, "-c", AWAIT_LOSS, self.address, *lost, env=self._settings)
            assert seen.returncode == 0, seen.stderr
        for host in self._struck:
            self._start(host, "--address", self.address)
        self._struck.clear()

    def _start(self, host, *how):
        retry_start(partial(self._start_once, host, *how), host.end)

    def _start_once(self, host, *how):
        """The node's daemons; Ray's paths are short, for they hold sockets."""
        own = ("--node-ip-address", host.address, "--temp-dir", str(host.home / "ray"))
        own += ("--labels", f"host={host.address}")
        sizes = ("--num-cpus", "2", "--object-store-memory", str(100 * 2**20), "--disable-usage-stats")
        started = host.run(*self._ray, "start", *how, *own, *sizes, env=self._settings)
        assert started.returncode == 0, started.stdout + started.stderr


def ask_nobody(home):
    """Where this file is, a cluster's head does not ask cloud providers' metadata addresses where it runs."""
    (home / "ray_bootstrap_config.yaml").write_text("{}\n")


def _write_token(home, token):
    (home / ".ray").mkdir(mode=0o700)
    file = home / ".ray" / "auth_token"
    file.touch(mode=0o600)
    file.write_text(token)


def _command_line(pid):
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
    except OSError:
        return ""


def _ip(*words):
    return subprocess.run(["ip", *words], check=True, capture_output=True, text=True, timeout=DEADLINE).stdout
