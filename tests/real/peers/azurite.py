"""Runs Azurite, Microsoft's emulator of Azure Blob Storage, on a loopback port."""

from __future__ import annotations

import base64
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from azure.core.credentials import AzureNamedKeyCredential
from azure.core.exceptions import AzureError, ResourceExistsError
from azure.storage.blob import BlobServiceClient, generate_container_sas

from etcd_dr.adapters.stores.azure.container import API_VERSION
from real.peers.server import Server

ACCOUNT = "testaccount"
ACCOUNT_KEY = base64.b64encode(b"an account key that only the tests use").decode()


class Azurite(Server):
    """A Blob service with one account."""

    def __init__(self, program: Path, directory: Path) -> None:
        super().__init__(directory)
        self._program = program

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}/{ACCOUNT}"

    @property
    def connection_string(self) -> str:
        return f"AccountName={ACCOUNT};AccountKey={ACCOUNT_KEY};BlobEndpoint={self.endpoint}"

    def command_line(self) -> list[str | Path]:
        address = ["--blobHost", "127.0.0.1", "--blobPort", str(self.port)]
        return [self._program, *address, "--location", self.directory, "--silent", "--disableTelemetry"]

    def environ(self) -> Mapping[str, str]:
        return {**os.environ, "AZURITE_ACCOUNTS": f"{ACCOUNT}:{ACCOUNT_KEY}"}

    def is_ready(self) -> bool:
        try:
            self.make_container("ready")
        except AzureError:
            return False
        return True

    def client(self) -> BlobServiceClient:
        """Return an SDK client that does not retry. The caller must close it."""
        credential = AzureNamedKeyCredential(ACCOUNT, ACCOUNT_KEY)
        return BlobServiceClient(
            self.endpoint, credential, api_version=API_VERSION, retry_total=0, use_env_settings=False
        )

    def make_container(self, name: str) -> str:
        """Create a container if it does not exist, and return its name."""
        with self.client() as client, suppress(ResourceExistsError):
            client.create_container(name)
        return name

    def settings(self, container: str, directory: Path) -> dict[str, Any]:
        """Write a key file to `directory`, and return the contents of an `azure:` section."""
        directory.mkdir(parents=True, exist_ok=True)
        path = directory / "azure-account-key"
        path.write_text(f"{ACCOUNT_KEY}\n")
        return {"container": container, "account": ACCOUNT, "endpoint": self.endpoint, "account_key_file": str(path)}

    def container_token(self, container: str, permission: str) -> str:
        return generate_container_sas(
            ACCOUNT, container, ACCOUNT_KEY, permission=permission, expiry="2099-01-01T00:00:00Z"
        )

    def add_object(self, container: str, key: str, body: bytes, **options: Any) -> None:
        """Write a blob directly, as another program would."""
        with self.client() as client:
            client.get_blob_client(container, key).upload_blob(body, overwrite=True, **options)


def run_azurite(program: Path, directory: Path) -> Azurite:
    """Return a context manager that starts Azurite and stops it on exit."""
    return Azurite(program, directory)
