"""Runs fake-gcs-server, the Cloud Storage emulator, together with a mock of Google's token service."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from urllib.parse import parse_qs

import requests
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from google.auth import jwt

from fakes.loopback import Http, listening
from real.peers.server import Server

SERVICE_ACCOUNT = "etcd-dr@example.iam.gserviceaccount.com"


@cache
def private_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(public_exponent=65537, key_size=2048)


def write_service_account(path: Path, *, token_uri: str, email: str = SERVICE_ACCOUNT) -> Path:
    pem = private_key().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    account = {"type": "service_account", "client_email": email, "private_key": pem, "token_uri": token_uri}
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(account))
    return path


def reply_json(request: Http, document: object, status: int = 200) -> None:
    request.reply(status, {"Content-Type": "application/json"}, json.dumps(document).encode())


def issue_token(request: Http) -> None:
    """Respond with the service account's email address as the access token, so that tests can identify the caller."""
    [assertion] = parse_qs(request.body.decode())["assertion"]
    reply_json(request, {"access_token": jwt.decode(assertion, verify=False)["iss"], "expires_in": 3600})


class GcsServer(Server):
    """The emulator keeps objects in memory, and does not check credentials."""

    def __init__(self, program: Path, directory: Path, *, token_uri: str) -> None:
        super().__init__(directory)
        self._program = program
        self.token_uri = token_uri

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def command_line(self) -> list[str | Path]:
        return [
            self._program,
            *("-scheme", "http", "-host", "127.0.0.1", "-port", str(self.port), "-backend", "memory"),
            *("-external-url", self.endpoint, "-public-host", f"127.0.0.1:{self.port}"),
        ]

    def request(self, method: str, path: str, **options: object) -> requests.Response:
        with requests.Session() as session:
            session.trust_env = False
            return session.request(method, self.endpoint + path, timeout=30, **options)

    def is_ready(self) -> bool:
        try:
            return self.request("GET", "/storage/v1/b").ok
        except requests.RequestException:
            return False

    def make_bucket(self, name: str) -> str:
        self.request("POST", "/storage/v1/b", json={"name": name}).raise_for_status()
        return name

    def settings(self, bucket: str, directory: Path) -> dict[str, str]:
        """Write a service account key to `directory`, and return the contents of a `gcs:` section."""
        key_file = write_service_account(directory / "service-account.json", token_uri=self.token_uri)
        return {"bucket": bucket, "endpoint": self.endpoint, "credentials_file": str(key_file)}

    def add_object(self, bucket: str, key: str, body: bytes) -> None:
        """Write an object without using the adapter."""
        query = {"uploadType": "media", "name": key}
        self.request("POST", f"/upload/storage/v1/b/{bucket}/o", params=query, data=body).raise_for_status()


@contextmanager
def run_gcs_server(program: Path, directory: Path) -> Iterator[GcsServer]:
    with (
        listening(partial(Http, issue_token)) as token_port,
        GcsServer(program, directory, token_uri=f"http://127.0.0.1:{token_port}/token") as server,
    ):
        yield server
