"""A test cluster whose backups are kept in several directory stores and managed through the command line."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

from pyrage import x25519

from builders.command_line import CommandLine, CommandResult
from builders.environment import FakeEnvironment
from etcd_dr.config.model import CompressionSection, EncryptionSection
from etcd_dr.config.stores.argument import parse_store_url
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.wiring.stores import open_store
from etcd_dr.wiring.toolset import make_encoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.changes import RecordedLog
from fakes.context import fake_context
from fakes.served_etcd import serve_cluster
from real.slow_machine import LONG_ETCD_TIMEOUTS, LONG_HEALTH_TIMEOUTS


class CopiedCluster:
    """Cluster `prod` with the main store `main` and the copy `offsite`. The store `spare` is defined but not used.

    Changes to `config` and to the cluster's `settings` apply to the next command. No private key is configured.
    """

    def __init__(self, directory: Path, etcd: FakeEnvironment) -> None:
        self.directory = directory
        self.cli = CommandLine(directory)
        self._etcd = etcd
        identity = x25519.Identity.generate()
        self.identity_file = directory / "identity"
        self.identity_file.write_text(str(identity))
        self.identity_file.chmod(0o600)
        self.settings: dict[str, Any] = {
            "name": "prod",
            "etcd": {"endpoints": etcd.cluster.endpoints, **LONG_ETCD_TIMEOUTS},
            "health": LONG_HEALTH_TIMEOUTS,
            "store": "main",
            "copies": [{"store": "offsite"}],
        }
        self.config: dict[str, Any] = {
            "clusters": [self.settings],
            "stores": [],
            "encryption": {"recipients": [str(identity.to_public())]},
        }
        for name in ("main", "offsite", "spare"):
            (directory / name).mkdir()
            self.config["stores"].append({"name": name, "directory": {"path": str(directory / name)}})

    def snapshot(self, *arguments: object) -> CommandResult:
        """Run an `etcd-dr snapshot` command with the configuration file."""
        file = self.directory / "config.yaml"
        file.write_text(json.dumps(self.config))
        return self.cli("snapshot", *arguments, environment={"ETCD_DR_CONFIG": str(file)})

    def save(self, *flags: str) -> str:
        result = self.snapshot("save", *flags, "-o", "json")
        assert result.status == 0, result.err
        return str(result.document["snapshot"]["id"])

    def record_change(self) -> str:
        """Add a segment to the main store's change log, and return its path in the store."""
        context = fake_context()
        store = open_store(parse_store_url(str(self.directory / "main")), context, None)
        archive = Archive(store, ClusterLayout("", "prod"), context)
        base = read_catalog(archive).snapshots[-1]
        encoder = make_encoder(EncryptionSection(**self.config["encryption"]), CompressionSection())
        database = self._etcd.database
        log = RecordedLog(archive, base, database, encoder=encoder)
        database.put(b"/registry/configmaps/default/settings", b"changed")
        self._etcd.set_database(database)
        log.receive_changes(at=base.id.taken_at)
        return log.store(until=base.id.taken_at + timedelta(seconds=1)).key(archive.layout)

    def path(self, store: str, snapshot_id: str, name: str = "") -> Path:
        return self.directory / store / "v1/prod/snapshots" / snapshot_id / name

    def ids(self, store: str) -> set[str]:
        return {path.parent.name for path in (self.directory / store).glob("v1/prod/snapshots/*/manifest.json")}

    @contextmanager
    def unmounted(self, store: str) -> Iterator[None]:
        moved = (self.directory / store).rename(self.directory / f"{store}.unmounted")
        yield
        moved.rename(self.directory / store)


@contextmanager
def running_cluster(directory: Path) -> Iterator[CopiedCluster]:
    etcd = FakeEnvironment(keys=20)
    with serve_cluster(etcd.cluster):
        yield CopiedCluster(directory, etcd)


def corrupt(path: Path) -> None:
    body = bytearray(path.read_bytes())
    body[-2] ^= 0xFF
    path.write_bytes(body)
