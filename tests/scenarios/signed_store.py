"""A directory store with three signed snapshots, to which an attacker also has write access."""

from __future__ import annotations

import copy
import json
import shutil
from collections.abc import Sequence
from pathlib import Path

from builders.command_line import CommandLine, CommandResult
from etcd_dr.config.model import TrustSection
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.stores import open_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.context import fake_context
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from fakes.signers import SigningUser

LAYOUT = ClusterLayout("", "prod")
OLDEST_KEYS = 30
MIDDLE_KEYS = 31
NEWEST_KEYS = 32
FORGED_KEYS = 90


def write_snapshot_file(path: Path, keys: int) -> Path:
    """Write a snapshot with the given number of keys, in the format of `etcdctl snapshot save`."""
    path.write_bytes(snapshot_file(EtcdDatabase.with_keys(keys).to_bytes()))
    return path


class SignedStore:
    """Each snapshot has a different number of keys, so that a test can identify the database that was fetched.

    Methods that read the store trust only `owner`, unless `trusting` is set. `mallory` is the attacker.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.owner = SigningUser(directory, "owner")
        self.mallory = SigningUser(directory, "mallory")
        self.recipient = self._cli("config", "keygen", "--to", directory / "age.key").out.strip()
        self.oldest_id = self.save(OLDEST_KEYS, signer=self.owner, at="2026-08-20T03:00:00Z")
        self.middle_id = self.save(MIDDLE_KEYS, signer=self.owner, at="2026-08-20T04:00:00Z")
        self.newest_id = self.save(NEWEST_KEYS, signer=self.owner, at="2026-08-20T05:00:00Z")

    def copy_to(self, directory: Path) -> SignedStore:
        """Return an independent copy. Creating a new store takes longer than most tests."""
        shutil.copytree(self.directory, directory, dirs_exist_ok=True)
        copied = copy.copy(self)
        copied.directory = directory
        return copied

    def save(
        self, keys: int, *, signer: SigningUser | None, at: str = "2026-08-20T06:00:00Z", cluster: str = "prod"
    ) -> str:
        """Import a snapshot with the given number of keys, and return its ID."""
        environment = {"ETCD_DR_TRUST__SIGNING_KEY": str(signer.key_file)} if signer else {}
        flags = ("--cluster", cluster, "--recipient", self.recipient, "--taken-at", at)
        file = write_snapshot_file(self.directory / f"{keys}.db", keys)
        result = self._run("snapshot", "import", file, *flags, environment=environment)
        assert result.status == 0, result.err
        return str(result.document["imported"][0]["snapshot"]["id"])

    def forge(self, *, signer: SigningUser | None = None) -> str:
        """Import a newer snapshot as the attacker, who can read the encryption recipient from any manifest."""
        return self.save(FORGED_KEYS, signer=signer)

    def fetch_key_count(self, *, trusting: Sequence[SigningUser] | None = None) -> int | None:
        """Fetch `latest-verified` and return its number of keys, or None if the command fails."""
        file = self.directory / "fetched.db"
        signers = ",".join(self._signers(trusting))
        flags = ("--cluster", "prod", "--to", file, "--overwrite", "--identity", self.directory / "age.key")
        environment = {"ETCD_DR_TRUST__SIGNERS": signers} if signers else {}
        if self._run("snapshot", "download", *flags, environment=environment).status != 0:
            return None
        originals = self.directory.glob("[0-9]*.db")
        return next(int(path.stem) for path in originals if path.read_bytes() == file.read_bytes())

    def open(self, *, signing: SigningUser | None = None, trusting: Sequence[SigningUser] | None = None) -> ObjectStore:
        section = StoreSection.model_validate({"name": "any", "directory": {"path": self.directory / "store"}})
        trust = TrustSection(signers=self._signers(trusting), signing_key=signing.key_file if signing else None)
        return open_store(section, fake_context(), StoreKeys(trust))

    def archive(self, *, signing: SigningUser | None = None, trusting: Sequence[SigningUser] | None = None) -> Archive:
        return Archive(self.open(signing=signing, trusting=trusting), LAYOUT, fake_context())

    def catalog(self, *, trusting: Sequence[SigningUser] | None = None) -> Catalog:
        return read_catalog(self.archive(trusting=trusting))

    def path(self, key: str) -> Path:
        """Return the path of an object. `key` is relative to the cluster's prefix."""
        return self.directory / "store" / LAYOUT.root / key

    def folder(self, snapshot_id: str) -> Path:
        return self.path(f"snapshots/{snapshot_id}")

    def delete_folder(self, snapshot_id: str) -> None:
        """Delete a snapshot without writing a removal record."""
        shutil.rmtree(self.folder(snapshot_id))

    def copy_folder(self, snapshot_id: str, *, to: str) -> None:
        shutil.copytree(self.folder(snapshot_id), self.folder(to))

    def manifest(self, snapshot_id: str) -> SignedRecord:
        return SignedRecord.of((self.folder(snapshot_id) / "manifest.json").read_bytes())

    def replace_signature(self, snapshot_id: str, signature: bytes) -> None:
        self._write_manifest(snapshot_id, SignedRecord(self.manifest(snapshot_id).body, signature))

    def edit_manifest(self, snapshot_id: str, **changes: object) -> None:
        """Change JSON fields of a manifest without updating its signature."""
        signed = self.manifest(snapshot_id)
        body = json.dumps(json.loads(signed.body) | changes, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
        self._write_manifest(snapshot_id, SignedRecord(body.encode(), signed.signature))

    def _write_manifest(self, snapshot_id: str, record: SignedRecord) -> None:
        (self.folder(snapshot_id) / "manifest.json").write_bytes(record.to_bytes())

    def _signers(self, trusting: Sequence[SigningUser] | None) -> tuple[str, ...]:
        return (
            (self.owner.public_key_line,) if trusting is None else tuple(person.public_key_line for person in trusting)
        )

    @property
    def _cli(self) -> CommandLine:
        return CommandLine(self.directory, {"HOME": str(self.directory)})

    def _run(self, *arguments: object, environment: dict[str, str]) -> CommandResult:
        return self._cli("-o", "json", *arguments, "--store", self._cli.store, environment=environment)
