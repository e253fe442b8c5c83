"""Check in a millisecond whether a Ray cluster answers at an address, and whether it needs a token.

Ray's own client takes minutes to report that nothing answers, and reports a wrong token only as a failed connection.
This module therefore writes one gRPC request (HTTP/2, RFC 9113) by hand: it asks for the cluster's id. A cluster with
token authentication answers with status 16, UNAUTHENTICATED, an open one with status 0. Under RAY_USE_TLS
the request goes over TLS, with the certificates that Ray takes.
"""

from __future__ import annotations

import os
import socket
import ssl
import struct
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Literal

from dsgd.errors import bad_value

Answer = Literal["nothing", "no ray", "no tls", "open", "locked"]

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, SETTINGS = 0, 1, 4
END_STREAM, ACK, END_HEADERS = 1, 1, 4
STATUS = b"grpc-status"
CERTIFICATE, KEY, AUTHORITY = "RAY_TLS_SERVER_CERT", "RAY_TLS_SERVER_KEY", "RAY_TLS_CA_CERT"


def probe(host: str, port: int, seconds: float = 3.0, patience: float = 0.0) -> Answer:
    """Return what answers at the address: nothing, something other than Ray, an open cluster, or one with a token.

    It waits `seconds` for the connection, and then as long for the answer, or `patience` if that is longer. Under
    RAY_USE_TLS, "no tls" means that the other side speaks none, or that one side refuses the other's certificate.
    """
    tls, longest = tls_context(), max(seconds, patience)
    try:
        connection = socket.create_connection((host, port), seconds)
    except OSError:
        return "nothing"
    # In TLS 1.3 a server refuses our certificate after the handshake, so only a first frame shows that it was taken.
    unanswered: Answer = "no tls" if tls else "no ray"
    connection.settimeout(longest)
    with suppress(OSError), connection, tls.wrap_socket(connection) if tls else connection as line:
        line.sendall(PREFACE + _frame(SETTINGS, 0, 0, b"") + _question(f"{host}:{port}", "https" if tls else "http"))
        for kind, flags, payload in _frames(line, time.monotonic() + longest):
            unanswered = "no ray"
            if kind == SETTINGS and not flags & ACK:
                line.sendall(_frame(SETTINGS, ACK, 0, b""))
            if kind == HEADERS and flags & END_STREAM:
                return _answer(payload)
    return unanswered


def tls_context() -> ssl.SSLContext | None:
    """Return the TLS settings of Ray's variables; None without RAY_USE_TLS. Raise ValueError for unusable files."""
    if os.environ.get("RAY_USE_TLS", "").lower() not in ("1", "true"):
        return None
    for name in (CERTIFICATE, KEY, AUTHORITY):
        if not os.path.isfile(os.environ.get(name, "")):
            raise bad_value(name, os.environ.get(name, ""), "a PEM file, since RAY_USE_TLS is set")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(["h2"])
    context.check_hostname = False  # Ray checks the name when it connects, by gRPC's rules, which are not Python's
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the authority need not be a root
    try:
        context.load_verify_locations(os.environ[AUTHORITY])
    except OSError as error:
        raise bad_value(AUTHORITY, os.environ[AUTHORITY], f"a certificate in PEM format ({error})") from None
    try:
        context.load_cert_chain(os.environ[CERTIFICATE], os.environ[KEY], password="")  # never ask for a password
    except OSError as error:
        expected = f"a certificate in PEM format, with its key in {KEY}, without a password ({error})"
        raise bad_value(CERTIFICATE, os.environ[CERTIFICATE], expected) from None
    return context


def _question(authority: str, scheme: str) -> bytes:
    headers = {
        ":method": "POST",
        ":scheme": scheme,
        ":path": "/ray.rpc.NodeInfoGcsService/GetClusterId",
        ":authority": authority,
        "te": "trailers",
        "content-type": "application/grpc",
    }
    written = b"".join(_header(name.encode(), value.encode()) for name, value in headers.items())
    empty_message = bytes(5)
    return _frame(HEADERS, END_HEADERS, 1, written) + _frame(DATA, END_STREAM, 1, empty_message)


def _header(name: bytes, value: bytes) -> bytes:
    return b"\x00" + bytes([len(name)]) + name + bytes([len(value)]) + value


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload


def _frames(connection: socket.socket, until: float) -> Iterator[tuple[int, int, bytes]]:
    """Yield kind, flags and payload of each HTTP/2 frame, until the connection closes or the time is up."""
    received = b""
    while (left := until - time.monotonic()) > 0:
        connection.settimeout(left)
        more = connection.recv(65536)
        if not more:
            return
        received += more
        while len(received) >= 9 and len(received) >= 9 + (size := int.from_bytes(received[:3], "big")):
            yield received[3], received[4], received[9 : 9 + size]
            received = received[9 + size :]


def _answer(trailers: bytes) -> Answer:
    value = trailers.partition(STATUS)[2]  # its length, and as many bytes
    status = value[1 : 1 + value[0]] if value else b""
    return "locked" if status == b"16" else "open" if status == b"0" else "no ray"
