"""A bucket with three snapshots of its owner, to which somebody else can write: a directory that the test made.

bucket = Bucket(tmp_path)
bucket.forge()                        # by the product itself, with the bucket's credentials and no signing key
assert bucket.latest() == 32          # the keys in what `latest-verified` brings
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from pathlib import Path

from builders.command_line import CommandLine, Done
from etcd_dr.config.model import TrustSection
from etcd_dr.config.stores import StoreSection
from etcd_dr.domain.layout import ClusterLayout, SnapshotId
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring import open_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.context import fake_context
from fakes.etcd import snapshot_file
from fakes.etcd_database import EtcdDatabase
from fakes.signers import Person

LAYOUT = ClusterLayout("", "prod")
HOURS = ("2026-08-20T03:00:00Z", "2026-08-20T04:00:00Z", "2026-08-20T05:00:00Z")
LATER = "2026-08-20T06:00:00Z"


def saved_file(path: Path, keys: int) -> Path:
    """Write what `etcdctl snapshot save` would of a database with so many keys."""
    path.write_bytes(snapshot_file(EtcdDatabase.of_keys(keys).to_bytes()))
    return path


class Bucket:
    """`old`, `middle` and `newest` are the ids of the owner's snapshots, `forged` that of the stranger's last one."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.owner, self.mallory = Person(directory, "owner"), Person(directory, "mallory")
        self._cli = CommandLine(directory, {"HOME": str(directory)})
        self.recipient = self._cli("keygen", "--to", directory / "age.key").out.strip()
        for keys, at in zip((30, 31, 32), HOURS, strict=True):
            self.save(keys, at=at)
        self.old, self.middle, self.newest = sorted(each.name for each in self.place("snapshots").iterdir())

    @classmethod
    def copy_of(cls, made: Bucket, directory: Path) -> Bucket:
        """Return the same bucket in another directory: making one takes longer than most of what is tried on it."""
        copied = cls.__new__(cls)
        copied.__dict__.update(made.__dict__)
        shutil.copytree(made.directory, directory, dirs_exist_ok=True)
        copied.directory, copied._cli = directory, CommandLine(directory, {"HOME": str(directory)})
        return copied

    def save(self, keys: int, *, at: str = LATER, by: str = "owner", cluster: str = "prod") -> str:
        """Store a database of so many keys, signed by `owner`, `mallory` or nobody. Return its id."""
        environment = {"ETCD_DR_TRUST__SIGNING_KEY": str(getattr(self, by).key_file)} if by else {}
        words = ("--cluster", cluster, "--recipient", self.recipient, "--taken-at", at)
        file = saved_file(self.directory / f"{keys}.db", keys)
        done = self._run("snapshot", "import", file, *words, environment=environment)
        assert done.status == 0, done.err
        return str(done.document["imported"][0]["snapshot"]["id"])

    def forge(self, *, keys: int = 90, by: str = "", **more: str) -> None:
        """Store a database of the stranger, who has the bucket's credentials and the public key from a manifest."""
        self.forged = self.save(keys, by=by, **more)

    def _run(self, *words: object, environment: dict[str, str]) -> Done:
        return self._cli("-o", "json", *words, "--store", self._cli.store, environment=environment)

    def latest(self, *, trusting: Sequence[Person] | None = None) -> int | None:
        """Return how many keys are in what `latest-verified` brings back; None: it brings nothing."""
        file = self.directory / "fetched.db"
        signers = ",".join(each.line for each in ([self.owner] if trusting is None else trusting))
        words = ("--cluster", "prod", "--to", file, "--overwrite", "--identity", self.directory / "age.key")
        environment = {"ETCD_DR_TRUST__SIGNERS": signers} if signers else {}
        done = self._run("snapshot", "fetch", *words, environment=environment)
        if done.status:
            return None
        return next(
            int(each.stem) for each in self.directory.glob("[0-9]*.db") if each.read_bytes() == file.read_bytes()
        )

    def store(self, *, signing: Person | None = None, trusting: Sequence[Person] | None = None) -> ObjectStore:
        """Open the bucket as a process does that signs as this person, and trusts the owner."""
        trusted = [self.owner] if trusting is None else trusting
        section = StoreSection.model_validate({"name": "any", "directory": {"path": self.directory / "store"}})
        signers = tuple(each.line for each in trusted)
        trust = TrustSection(signers=signers, signing_key=signing.key_file if signing else None)
        return open_store(section, fake_context(), trust)

    def archive(self, *, signing: Person | None = None, trusting: Sequence[Person] | None = None) -> Archive:
        return Archive(self.store(signing=signing, trusting=trusting), LAYOUT, fake_context())

    def catalog(self, *, trusting: Sequence[Person] | None = None) -> Catalog:
        return read_catalog(self.archive(trusting=trusting))

    def place(self, key: str) -> Path:
        """Where an object of the cluster lies."""
        return self.directory / "store" / LAYOUT.root / key

    def id_of(self, which: str) -> SnapshotId:
        """Return the id that is given, or that one of the four words stands for."""
        return SnapshotId.parse(getattr(self, which, which))

    def folder(self, which: str) -> Path:
        return self.place(f"snapshots/{self.id_of(which)}")

    def manifest(self, which: str) -> SignedRecord:
        return SignedRecord.of((self.folder(which) / "manifest.json").read_bytes())

    def rewrite(self, which: str, body: bytes, signature: bytes) -> None:
        (self.folder(which) / "manifest.json").write_bytes(SignedRecord(body, signature).to_bytes())

    def edit(self, which: str, **changes: object) -> None:
        """Change fields of a manifest and leave its signature as it is."""
        signed = self.manifest(which)
        body = json.dumps(json.loads(signed.body) | changes, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
        self.rewrite(which, body.encode(), signed.signature)
