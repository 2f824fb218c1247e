"""Fixtures for the emulators of Azure Blob Storage and Google Cloud Storage.

Tests that use them belong to the `stores` suite, which installs the emulators.
"""

from __future__ import annotations

import tempfile
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from etcd_dr.config.stores.section import StoreSection

if TYPE_CHECKING:
    from real.peers.azurite import Azurite
    from real.peers.gcs_server import GcsServer


@pytest.fixture(scope="session")
def azurite(stock_program: Callable[[str], Path]) -> Iterator[Azurite]:
    from real.peers.azurite import run_azurite  # noqa: PLC0415 - loads the SDK

    program = stock_program("azurite-blob")
    with tempfile.TemporaryDirectory(prefix="etcd-dr-test-") as path, run_azurite(program, Path(path)) as server:
        yield server


@pytest.fixture(scope="session")
def gcs_server(stock_program: Callable[[str], Path]) -> Iterator[GcsServer]:
    from real.peers.gcs_server import run_gcs_server  # noqa: PLC0415 - loads the SDK

    program = stock_program("fake-gcs-server")
    with tempfile.TemporaryDirectory(prefix="etcd-dr-test-") as path, run_gcs_server(program, Path(path)) as server:
        yield server


@dataclass(frozen=True)
class CloudBucket:
    """An empty container or bucket in an emulator. `add_object` writes an object without using etcd-dr."""

    kind: str
    root_url: str
    settings: dict[str, Any]
    add_object: Callable[[str, bytes], object]

    @property
    def section(self) -> StoreSection:
        return StoreSection.model_validate({"name": "cloud", self.kind: self.settings})

    def url(self, prefix: str) -> str:
        """Return a value for `--store` that includes all settings."""
        return self.section.settings.url_with_settings(f"{self.root_url}/{prefix}", include_all=True)


@pytest.fixture
def azure_container(azurite: Azurite, tmp_path: Path) -> CloudBucket:
    name = f"test-{uuid.uuid4().hex[:12]}"
    azurite.make_container(name)
    return CloudBucket("azure", f"az://{name}", azurite.settings(name, tmp_path), partial(azurite.add_object, name))


@pytest.fixture
def gcs_bucket(gcs_server: GcsServer, tmp_path: Path) -> CloudBucket:
    name = f"test-{uuid.uuid4().hex[:12]}"
    gcs_server.make_bucket(name)
    return CloudBucket("gcs", f"gs://{name}", gcs_server.settings(name, tmp_path), partial(gcs_server.add_object, name))
