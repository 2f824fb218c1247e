"""A webhook that an API server asks before it takes an object, as a Service of a cluster serves it.

The Service has to be of type ExternalName and name `localhost`: an API server of the tests has no way to a pod. It
agrees to everything and keeps the names that it was asked for.
"""

from __future__ import annotations

import json
import ssl
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID


@contextmanager
def admission_webhook(directory: Path, *, namespace: str, service: str) -> Iterator[tuple[dict[str, Any], list[str]]]:
    """Serve a webhook on loopback for a Service of that name, which the caller makes; lend its clientConfig."""
    certificate = _certificate(directory, f"{service}.{namespace}.svc")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate)
    asked: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            asked.append(review["request"]["name"])
            response = {"uid": review["request"]["uid"], "allowed": True}
            answer = json.dumps({**review, "request": None, "response": response}).encode()
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer)

        def log_message(self, *_: object) -> None:
            """Say nothing."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        place = {"namespace": namespace, "name": service, "port": server.server_port}
        authority = b64encode(certificate.read_bytes().partition(b"-----BEGIN PRIVATE")[0]).decode()
        try:
            yield ({"service": place, "caBundle": authority}, asked)
        finally:
            server.shutdown()


def _certificate(directory: Path, host: str) -> Path:
    """Write a certificate that vouches for itself, and its key behind it."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host)])
    now = datetime.now(UTC)
    since, until, serial = now - timedelta(hours=1), now + timedelta(days=1), x509.random_serial_number()
    builder = x509.CertificateBuilder(name, name, key.public_key(), serial, since, until)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    certificate = builder.add_extension(x509.BasicConstraints(True, None), critical=True).sign(key, hashes.SHA256())
    file = directory / "webhook.pem"
    written = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file.write_bytes(certificate.public_bytes(Encoding.PEM) + written)
    return file
