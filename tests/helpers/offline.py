"""Run a command where nothing can leave, and say what any of its processes tried to reach.

The command gets a network namespace with loopback alone, and one of processes, which all end with it. A resolver inside
answers that no name exists, and records each. Packets for any address but loopback have no route, and the
kernel counts them.

    python -m tests.helpers.offline FOUND.json COMMAND...
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from typing import NamedTuple

from tests.helpers.ray_starts import retry_start
from tests.helpers.waiting import DEADLINE

ROOT = Path(__file__).resolve().parents[2]
APART = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
APART += [] if os.geteuid() == 0 else ["--map-root-user"]
NO_SUCH_NAME = bytes([0x81, 0x83])


class Tried(NamedTuple):
    """The command's result, the names that its processes looked up, and the packets that found no route."""

    ended: subprocess.CompletedProcess[str]
    names: list[str]
    unroutable: int


def why_not():
    """Why no such namespace can be made here; empty where it can."""
    if not all(map(shutil.which, ("unshare", "ip", "mount"))):
        return "needs unshare, mount and ip"
    made = subprocess.run([*APART, "ip", "link", "set", "lo", "up"], capture_output=True, text=True, check=False)
    return made.stderr.strip()


def offline(*command, env, cwd):
    """Run a command without any network; subprocess.TimeoutExpired where it hangs."""
    with tempfile.TemporaryDirectory() as folder:
        found = Path(folder, "found.json")
        inside = [*APART, sys.executable, "-m", "tests.helpers.offline", str(found), *map(str, command)]
        own = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
        ended = subprocess.run(
            inside, env=own | dict(env), cwd=cwd, capture_output=True, text=True, timeout=DEADLINE * 2, check=False
        )
        return Tried(ended, **json.loads(found.read_text()))


def succeed_offline(*command, env, cwd):
    """Run a command that must succeed without any network, and again if its start of Ray times out."""

    def run():
        tried = offline(*command, env=env, cwd=cwd)
        assert tried.ended.returncode == 0, tried.ended.stdout + tried.ended.stderr
        return tried

    return retry_start(run)


def _main(found, command):
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as resolver:
        resolver.write("nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")
        resolver.flush()
        subprocess.run(["mount", "--bind", resolver.name, os.path.realpath("/etc/resolv.conf")], check=True)
        names = []
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind(("127.0.0.1", 53))
        threading.Thread(target=_answer, args=(server, names), daemon=True).start()
        status = subprocess.run(command, check=False).returncode
        Path(found).write_text(json.dumps({"names": names, "unroutable": _unroutable()}))
    return status


def _answer(server, names):
    """Record each question's name, and answer that there is none such (RFC 1035, section 4)."""
    while True:
        question, asker = server.recvfrom(512)
        labels, at = [], 12
        while size := question[at]:
            labels.append(question[at + 1 : at + 1 + size].decode(errors="replace"))
            at += 1 + size
        names.append(".".join(labels))
        server.sendto(question[:2] + NO_SUCH_NAME + question[4:6] + bytes(6) + question[12 : at + 5], asker)


def _unroutable():
    """The packets of this namespace, of IPv4 and IPv6, that had no route."""
    heads, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line[:3] == "Ip:")
    later = dict(line.split() for line in Path("/proc/net/snmp6").read_text().splitlines())
    return int(values[heads.index("OutNoRoutes")]) + int(later["Ip6OutNoRoutes"])


if __name__ == "__main__":
    sys.exit(_main(sys.argv[1], sys.argv[2:]))
