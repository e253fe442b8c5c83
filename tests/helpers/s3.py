"""A real S3 server for tests: SeaweedFS with one bucket and made-up keys, on loopback or on a host of hosts.py."""

import json
import os
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.helpers.hosts import ROOT
from tests.helpers.waiting import until

BUCKET = "bucket"
ACTIONS = {"writer": ["Admin", "Read", "Write", "List"], "reader": ["Read", "List"]}
PARTS = ("s3", "master", "volume", "filer")
PORT_OPTIONS = [f"{part}.port{kind}" for part in PARTS for kind in ("", ".grpc")]
# The server opens its port before it can store anything. This runs in a process, which can be in the server's namespace.
AWAIT_BUCKET = """
import botocore.config, botocore.exceptions as errors, botocore.session, sys, time
config = botocore.config.Config(retries={"max_attempts": 0})
s3, bucket = botocore.session.Session().create_client("s3", config=config), sys.argv[1]
while True:
    try:
        if not s3.list_buckets().get("Buckets"):
            s3.create_bucket(Bucket=bucket)
        s3.put_object(Bucket=bucket, Key="ready", Body=b"ready")
        s3.delete_object(Bucket=bucket, Key="ready")
        break
    except (errors.BotoCoreError, errors.ClientError):
        time.sleep(0.1)
"""


class S3Server:
    """The bucket `url`, which clients reach with the environment variables `env` or `read_only_env`."""

    url = f"s3://{BUCKET}"

    def __init__(self, weed, folder, host):
        self._folder, self._process = folder, None
        self._prefix = ["ip", "netns", "exec", host.namespace] if host else []
        address = host.address if host else "127.0.0.1"
        with ExitStack() as stack:
            sockets = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in PORT_OPTIONS}
            ports = {name: held.getsockname()[1] for name, held in sockets.items()}
        self._sockets = [Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock") for part in PARTS]
        self.endpoint = f"http://{address}:{ports['s3.port']}"
        keys = {name: {"accessKey": f"made-up-{name}-id", "secretKey": f"made-up-{name}-secret"} for name in ACTIONS}
        self.env, self.read_only_env = (
            {
                "AWS_ACCESS_KEY_ID": key["accessKey"],
                "AWS_SECRET_ACCESS_KEY": key["secretKey"],
                "AWS_ENDPOINT_URL": self.endpoint,
                "AWS_EC2_METADATA_DISABLED": "true",
            }
            for key in keys.values()
        )
        folder.mkdir(parents=True, exist_ok=True)
        identities = [{"name": name, "credentials": [keys[name]], "actions": ACTIONS[name]} for name in ACTIONS]
        (folder / "keys.json").write_text(json.dumps({"identities": identities}))
        options = ports | {
            "dir": folder,
            "ip": "127.0.0.1",
            "master.telemetry": "false",
            "master.peers": "none",
            "master.electionTimeout": "500ms",  # a restart waits for it
            "volume.max": 32,
            "volume.minFreeSpace": 0,
            "filer.localSocket": "filer.sock",  # relative, because a socket's path must be short
            "s3.localSocket": "s3.sock",
            "s3.ip.bind": address,
            "s3.config": "keys.json",
            "s3.port.iceberg": 0,
        }
        self._command = [weed, "-logtostderr", "server", "-s3", *(f"-{key}={value}" for key, value in options.items())]

    def start(self):
        """Start the server, and wait until it stores objects. After `stop` it has the same port and objects."""
        bare, path = {"PATH": os.environ["PATH"], "HOME": str(self._folder)}, self._folder / "log"
        with path.open("a") as log:
            command = [*self._prefix, *self._command]
            self._process = subprocess.Popen(command, cwd=self._folder, env=bare, stdout=log, stderr=log)
        with subprocess.Popen(
            [*self._prefix, sys.executable, "-c", AWAIT_BUCKET, BUCKET], env=bare | self.env
        ) as probe:
            try:
                until(lambda: probe.poll() is not None or self._process.poll() is not None)
            finally:
                probe.kill()
        assert probe.returncode == 0, path.read_text()

    def stop(self):
        """Kill the server."""
        if self._process:
            self._process.kill()
            self._process.wait()
        for path in self._sockets:
            path.unlink(missing_ok=True)

    def filesystem(self):
        """Return an fsspec file system without caches, for a server on loopback."""
        import s3fs

        keys = {"key": self.env["AWS_ACCESS_KEY_ID"], "secret": self.env["AWS_SECRET_ACCESS_KEY"]}
        return s3fs.S3FileSystem(**keys, endpoint_url=self.endpoint, use_listings_cache=False, skip_instance_cache=True)


@contextmanager
def s3_server(folder, host=None):
    """Run an `S3Server` with its data in `folder`. Skip the test if neither DSGD_WEED nor PATH names SeaweedFS."""
    weed = os.environ.get("DSGD_WEED") or shutil.which("weed")
    if not weed:
        pytest.skip("needs SeaweedFS's `weed` in PATH or DSGD_WEED; `make cluster` installs it")
    server = S3Server(ROOT / weed, Path(folder).resolve(), host)
    try:
        server.start()
        yield server
    finally:
        server.stop()
