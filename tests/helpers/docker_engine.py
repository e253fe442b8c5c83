"""A Docker engine of the tests' own, on a host of hosts.py: it has no route out, and pulls no image."""

import json
import os
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.helpers.waiting import until

# The engine also writes to /run and /opt. All containers end with this shell, which is their process 1.
START = """
mount -t tmpfs run /run
mount -t tmpfs opt /opt
mount --bind resolv.conf /etc/resolv.conf
dockerd --config-file "$PWD/daemon.json" &
wait $!
"""
NO_NETWORKING = {"iptables": False, "ip-masq": False, "ip-forward": False, "bridge": "none", "dns": ["127.0.0.1"]}
# Ray learns its address from a UDP socket that it connects to a public address. Here it asks for the host's name.
# The hook waits for Ray's import, because dsgd sets Ray's variables before that.
SITECUSTOMIZE = """
import importlib.machinery, socket, sys


class OwnAddress:
    def find_spec(self, name, path, target=None):
        if name != "ray._common.network_utils":
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def execute_and_replace(module):
            execute(module)
            module.node_ip_address_from_perspective = lambda *_: socket.gethostbyname(socket.gethostname())

        spec.loader.exec_module = execute_and_replace
        return spec


sys.meta_path.insert(0, OwnAddress())
"""


class Engine:
    """The engine on `host`. Its clients get the variables `env`, and none of this process's."""

    def __init__(self, host, folder, programs):
        self.host, self._folder = host, folder
        path = f"{programs}/usr/bin:{programs}/usr/sbin:{os.environ['PATH']}"
        self.env = {"PATH": path, "DOCKER_HOST": f"unix://{folder}/docker.sock", "DOCKER_CONFIG": str(folder)}

    def docker(self, *words):
        """Return the output of a command that must succeed."""
        done = self.host.run("docker", *words, env=self.env)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def load(self, archive, tag):
        """Load the image of docker/image-check, and add the `sitecustomize`."""
        self.docker("load", "--input", archive)
        container = self.docker("create", "--pull=never", "localhost/dsgd:check")
        file = self._folder / "sitecustomize.py"
        file.write_text(SITECUSTOMIZE)
        file.chmod(0o644)
        self.docker("cp", file, f"{container}:/usr/local/lib/python3.14/sitecustomize.py")
        self.docker("commit", container, tag)
        self.docker("rm", container)


@contextmanager
def docker_engine(host, programs, compose):
    """Run the engine from the folder `programs`, with the plug-in `compose`. Then end all processes of `host`."""
    with tempfile.TemporaryDirectory(prefix="dsgd-", dir="/var/tmp") as name:  # a socket's path must be short
        folder, engine = Path(name), Engine(host, Path(name), programs)
        (folder / "cli-plugins").mkdir()
        (folder / "cli-plugins" / "docker-compose").symlink_to(compose)
        (folder / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        settings = {
            "hosts": [engine.env["DOCKER_HOST"]],
            "data-root": f"{folder}/data",
            "deprecated-key-path": f"{folder}/key.json",
            "cgroup-parent": host.namespace,
            "oom-score-adjust": 0,
        }
        (folder / "daemon.json").write_text(json.dumps(settings | NO_NETWORKING))
        # `ip netns exec` would mount a /sys without cgroups.
        command = ["nsenter", f"--net=/run/netns/{host.namespace}"]
        command += ["unshare", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
        command += ["sh", "-ec", START]
        with (folder / "log").open("w") as log:
            daemon = subprocess.Popen(command, cwd=folder, env=engine.env, stdout=log, stderr=log)
        try:
            until(lambda: daemon.poll() is not None or host.run("docker", "info", env=engine.env).returncode == 0)
            assert daemon.poll() is None, f"this machine refuses Docker's engine:\n{(folder / 'log').read_text()}"
            yield engine
        finally:
            host.end()
            daemon.wait()
            until(lambda: _remove_cgroups(host.namespace))


def _remove_cgroups(name):
    """Return True if they are gone. A cgroup stays busy until its last process has ended."""
    try:
        for folder, _, _ in os.walk("/sys/fs/cgroup", topdown=False):
            if name in Path(folder).parts:
                os.rmdir(folder)
    except OSError:
        return False
    return True
