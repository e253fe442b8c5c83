"""Ray clusters with TLS, on 127.0.0.1 and with certificates that the tests make."""

import os
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
from contextlib import contextmanager, suppress

import pytest

from dsgd.backends import RayBackend, ray_cluster
from dsgd.backends.ray_cluster import check_lock
from dsgd.backends.ray_handshake import AUTHORITY, CERTIFICATE, KEY, probe
from dsgd.backends.supervisor import BackendError
from dsgd.ensemble.threads import in_thread
from tests.backends.test_ray_cluster import trailers
from tests.helpers.forks import ended
from tests.helpers.hosts import PATIENT
from tests.helpers.ray_starts import retry_start
from tests.helpers.waiting import DEADLINE

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="openssl makes the certificates")


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    """Ray's variables for two certificates, each its own authority."""
    folder, made = tmp_path_factory.mktemp("tls"), {}
    for name in ("ours", "foreign"):
        certificate, key = str(folder / f"{name}.crt"), str(folder / f"{name}.key")
        words = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN={name} -days 2"
        names = "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"
        subprocess.run([*words.split(), *names, "-keyout", key, "-out", certificate], check=True, capture_output=True)
        made[name] = {"RAY_USE_TLS": "1", CERTIFICATE: certificate, KEY: key, AUTHORITY: certificate}
    return made


@contextmanager
def imitated_head(variables, status):
    """Answer one request over TLS, from a client with a certificate, as Ray's head does. Yield the port."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(variables[CERTIFICATE], variables[KEY])
    context.load_verify_locations(variables[AUTHORITY])
    context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols(["h2"])

    def serve():
        with suppress(OSError), context.wrap_socket(listener.accept()[0], server_side=True) as line:
            if line.selected_alpn_protocol() == "h2" and b"https" in line.recv(4096):
                line.sendall(trailers(status))
                while line.recv(4096):
                    pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        served = in_thread(serve)
        yield listener.getsockname()[1]
        served.result(DEADLINE)


def use(monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize(("status", "answer"), [("0", "open"), ("16", "locked"), ("12", "no ray")])
def test_the_probe_speaks_tls_with_rays_certificates(certificates, monkeypatch, status, answer):
    use(monkeypatch, certificates["ours"])
    with imitated_head(certificates["ours"], status) as port:
        assert probe("127.0.0.1", port, DEADLINE) == answer


@pytest.mark.parametrize(
    ("foreign", "said"),
    [([AUTHORITY], "no TLS connection"), ([CERTIFICATE, KEY], "no TLS connection"), (None, "set RAY_USE_TLS=1")],
    ids=["another authority", "another certificate", "no TLS here"],
)
def test_settings_that_do_not_fit_the_cluster_are_named(certificates, monkeypatch, foreign, said):
    monkeypatch.delenv("RAY_USE_TLS", raising=False)
    if foreign:
        use(monkeypatch, certificates["ours"] | {name: certificates["foreign"][name] for name in foreign})
    with imitated_head(certificates["ours"], "0") as port, pytest.raises(BackendError, match=said):
        check_lock(f"127.0.0.1:{port}", insecure=False)


@pytest.mark.parametrize("name", [CERTIFICATE, KEY, AUTHORITY])
@pytest.mark.parametrize("file", ["", __file__], ids=["unset", "no PEM"])
def test_unusable_certificates_are_refused_before_ray_starts(certificates, monkeypatch, small, name, file):
    use(monkeypatch, certificates["ours"] | {name: file})
    monkeypatch.setattr(ray_cluster, "_connect", lambda *_: pytest.fail("Ray would abort"))
    with pytest.raises(ValueError, match=name):
        RayBackend(2).train(small())


@pytest.mark.cluster
@pytest.mark.thorough
def test_a_run_joins_a_real_cluster_with_tls(certificates, tmp_path):
    """The cluster is started in another process, because Ray reads its settings once."""
    retry_start(lambda: check_real_cluster(certificates, tmp_path))


def check_real_cluster(certificates, tmp_path):
    head = (
        "import sys, ray, dsgd.backends\n"
        "with dsgd.backends.connect_to_ray(cpus=2):\n"
        "    print(ray.get_runtime_context().gcs_address, flush=True)\n"
        "    sys.stdin.read()\n"
    )
    with tempfile.TemporaryDirectory(prefix="ray-", dir="/tmp", ignore_cleanup_errors=True) as short:
        plain = os.environ | PATIENT | ray_cluster.ONE_NODE | {"HOME": short, "RAY_TMPDIR": short}
        secure = plain | certificates["ours"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with (
            (tmp_path / "errors").open("w") as errors,
            subprocess.Popen([sys.executable, "-c", head], env=secure, stderr=errors, **pipes) as cluster,
        ):
            address = cluster.stdout.readline().strip()
            assert address.startswith("127.0.0.1:"), (tmp_path / "errors").read_text()
            words = ["run", "task=digits", "steps=5", "topology.n=4", "backend=ray", "backend.actors=2"]
            words += [f"backend.address={address}", f"backend.timeout={DEADLINE}", f"backend.wait={DEADLINE}"]
            status, _, err = ended(*words, cwd=tmp_path, env=secure)
            assert status == 0, err
            assert "set RAY_USE_TLS=1" in ended(*words, cwd=tmp_path, env=plain)[2]
            foreign = secure | {name: certificates["foreign"][name] for name in (CERTIFICATE, KEY)}
            assert "no TLS connection" in ended(*words, cwd=tmp_path, env=foreign)[2]
