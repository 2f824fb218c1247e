"""Generates random trees of backups and other files from the history of a real etcd, and packs them."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import os
import posixpath
import tarfile
import zipfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import pyrage
import zstandard

from fakes.backup_files import flip_bit, tar_archive, zip_archive
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster

DAYS = 5
KEYS_PER_DAY = 5
COMPRESSIONS: dict[str, Callable[[bytes], bytes]] = {
    "": bytes,
    ".gz": lambda body: gzip.compress(body, mtime=0),
    ".zst": zstandard.compress,
    ".xz": lambda body: lzma.compress(body, preset=0),
    ".bz2": bz2.compress,
}
PACKINGS = ("directory", "bucket", "zip", "appended tar", *(f"tar{suffix}" for suffix in COMPRESSIONS))

_FIRST_DAY = datetime(2026, 8, 1, 3, tzinfo=UTC)
_COPIED_AT = datetime(2026, 8, 20, tzinfo=UTC)
_WAL_BYTES = 64 << 10
_CERTIFICATE = b"-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
_KUBERNETES = {"kubernetes/pki/ca.crt": _CERTIFICATE, "kubernetes/manifests/etcd.yaml": b"kind: Pod\n"}
_FOLDERS = ("", "", "daily", "manual", "control", "2026/old", "logs")
_BACKUP_NAMES = ("etcd-{date}.db", "snapshot-{date}T03:00:00Z.db", "before-upgrade-{word}.db", "prod-{date}")
_MISLEADING_NAMES = ("disk-{word}.img", "job-{word}.log", "{word}.json", "{word}.db.part", "certs-{word}", "{word}")
_WORDS = ("oak", "elm", "fir", "ash", "yew")
_OTHER_FILES = {
    "etcd-backup.log": b"Error: context deadline exceeded\nSnapshot saved\n",
    "etcd-backup.log.1.gz": gzip.compress(b"Snapshot saved\n", mtime=0),
    "etcd-backup.lock": b"",
    "last-backup": b"",
    "etcd.db.sha256": b"0" * 64 + b"  etcd.db\n",
    "etcd.db.sig": b"\x89\x01\x33\x04\x00" + Random(0).randbytes(300),
    "etcd.db.asc": b"-----BEGIN PGP SIGNATURE-----\n\niQEz\n-----END PGP SIGNATURE-----\n",
    "etcd-ca.crt": _CERTIFICATE,
    "etcd-client.p12": Random(1).randbytes(2000),
    "etcd.yaml.backup": b"kind: Pod\n",
    "_etcd_backup.meta": b"{}",
    "._etcd.db": b"\0\x05\x16\x07" + bytes(100),
    "etcdctl": b"\x7fELF" + bytes(1000),
    "grafana.db": b"SQLite format 3\0" + bytes(4080),
    "etc-kubernetes.tar.gz": gzip.compress(tar_archive(_KUBERNETES), mtime=0),
    "static_kuberesources_2026-08-19_100000.tar.gz": gzip.compress(tar_archive(_KUBERNETES), mtime=0),
    "pki.tar.gz.gpg": b"\x8c\x0d\x04\x09" + Random(2).randbytes(500),
}


@dataclass(frozen=True)
class Day:
    """A member's files at the end of a day. Each day adds `KEYS_PER_DAY` keys."""

    snapshot: bytes
    database: bytes
    wal: dict[str, bytes]


def record_history(directory: Path, binaries: EtcdBinaries) -> list[Day]:
    cluster = LocalCluster(directory, binaries=binaries, settings=ClusterSettings(size=1))
    history = []
    try:
        cluster.bootstrap()
        member = cluster.members[0].data_dir / "member"
        for day in range(DAYS):
            cluster.start()
            with cluster.gateway() as etcd:
                for number in range(KEYS_PER_DAY):
                    etcd.put(b"/app/%d/%d" % (day, number), b"x" * 300)
            snapshot = StockTools(binaries).save_snapshot(cluster, directory / f"{day}.db").read_bytes()
            cluster.stop()
            wal = {path.name: path.read_bytes()[:_WAL_BYTES] for path in member.glob("wal/*.wal")}
            history.append(Day(snapshot, (member / "snap/db").read_bytes(), wal))
    finally:
        cluster.stop()
    return history


@dataclass(frozen=True)
class Backup:
    """`state` is "intact", "damaged", or "hidden" if only a key or another program can show the content."""

    path: str
    day: int
    state: str
    is_dated: bool
    description: str


@dataclass
class Tree:
    """`files` has the content and the day of each file. A copied tree has lost its modification times."""

    packing: str
    is_copied: bool
    backups: list[Backup] = field(default_factory=list)
    files: dict[str, tuple[bytes, int]] = field(default_factory=dict)

    @property
    def newest(self) -> Backup:
        return max((backup for backup in self.backups if backup.state == "intact"), key=lambda backup: backup.day)

    def is_known_older(self, backup: Backup) -> bool:
        has_evidence = not self.is_copied or (backup.is_dated and self.newest.is_dated)
        return has_evidence and backup.day < self.newest.day

    def __str__(self) -> str:
        lines = [f"day {backup.day}: {backup.path} ({backup.state}, {backup.description})" for backup in self.backups]
        return "\n".join([f"{self.packing}, {'copied' if self.is_copied else 'original times'}", *lines])


def generate_tree(random: Random, history: Sequence[Day]) -> Tree:
    packing = random.choice((*PACKINGS, "bucket", "directory"))
    tree = Tree(packing, is_copied=packing == "bucket" or random.random() < 0.3)
    days = random.sample(range(DAYS), random.randint(1, DAYS))
    for day in days:
        is_intact = day == days[0] or random.random() < 0.7
        if is_intact and random.random() < 0.3:
            _add_data_directory(tree, random, history, day)
        else:
            _add_snapshot(tree, random, history[day].snapshot, day, is_intact=is_intact)
    for name in random.sample(sorted(_OTHER_FILES), random.randint(0, 6)):
        if packing != "bucket" or not name.startswith("."):  # A store cannot read a hidden key.
            tree.files[posixpath.join(random.choice(_FOLDERS), name)] = (_OTHER_FILES[name], DAYS)
    return tree


def _add_snapshot(tree: Tree, random: Random, snapshot: bytes, day: int, *, is_intact: bool) -> None:
    pattern = random.choice(_BACKUP_NAMES * 2 + _MISLEADING_NAMES if is_intact else _BACKUP_NAMES)
    name = pattern.format(date=f"{_time_of(day):%F}", word=_WORDS[day])
    suffix = random.choice((*COMPRESSIONS, "", "", ".zip", ".tar.gz"))
    if suffix == ".zip":
        body = zip_archive({"etcd.db": snapshot})
    elif suffix == ".tar.gz":
        body = gzip.compress(tar_archive({**_KUBERNETES, "etcd.db": snapshot}), mtime=0)
    else:
        body = COMPRESSIONS[suffix](snapshot)
    fault = "" if is_intact else random.choice(("truncated", "flipped", "empty", "age", "gpg", "lz4"))
    if fault == "truncated":
        body = body[: len(body) // 2]
    elif fault == "flipped":
        suffix = ".gz"
        body = gzip.compress(flip_bit(snapshot, len(snapshot) - 1), mtime=0)
    elif fault == "empty":
        body = b""
        name = f"{name.removesuffix('.db')}.db"
    elif fault == "age":
        suffix += ".age"
        body = pyrage.encrypt(body, [pyrage.x25519.Identity.generate().to_public()])
    elif fault == "gpg":
        suffix += ".asc"
        body = b"-----BEGIN PGP MESSAGE-----\n\nhQEM\n"
    elif fault == "lz4":
        suffix += ".lz4"
        body = b"\x04\x22\x4d\x18" + random.randbytes(3000)
    path = posixpath.join(random.choice(_FOLDERS), name + suffix)
    state = "hidden" if fault in ("age", "gpg", "lz4") else "damaged" if fault else "intact"
    tree.files[path] = (body, day)
    tree.backups.append(Backup(path, day, state, "{date}" in pattern, fault or "snapshot"))


def _add_data_directory(tree: Tree, random: Random, history: Sequence[Day], day: int) -> None:
    """The WAL has all writes, whatever has happened to the database."""
    node = posixpath.join(random.choice(_FOLDERS), f"node-{_WORDS[day]}")
    earlier = random.randint(0, max(0, day - 1))
    databases = {
        "current": history[day].database,
        "old": history[earlier].database,
        "zeroed": bytes(len(history[day].database)),
        "missing": None,
    }
    database = random.choice(sorted(databases))
    if (body := databases[database]) is not None:
        tree.files[f"{node}/etcd/member/snap/db"] = (body, day)
    layout = random.choice(("member/wal", "--wal-dir", "--wal-dir and a leftover", "--wal-dir and a leftover"))
    wals = {"etcd/member/wal" if layout == "member/wal" else random.choice(("fast-wal", "etcd/wal")): day}
    if "leftover" in layout or database == "missing":
        wals.setdefault("etcd/member/wal", earlier)
    for folder, wal_day in wals.items():
        tree.files |= {f"{node}/{folder}/{name}": (body, wal_day) for name, body in history[wal_day].wal.items()}
    tree.backups.append(Backup(node, day, "intact", False, f"{database} database, {layout}"))


def _time_of(day: int) -> datetime:
    return _FIRST_DAY + timedelta(days=day)


def pack(tree: Tree, random: Random, history: Sequence[Day], directory: Path) -> Path:
    """Write the tree as a directory or an archive, in a random order."""
    names = random.sample(sorted(tree.files), len(tree.files))
    files = [
        (
            name,
            tree.files[name][0],
            _COPIED_AT + timedelta(seconds=index) if tree.is_copied else _time_of(tree.files[name][1]),
        )
        for index, name in enumerate(names)
    ]
    if tree.packing == "directory":
        return _write_directory(files, directory)
    if tree.packing == "appended tar" and tree.newest.path in tree.files:
        files.insert(0, (tree.newest.path, history[0].snapshot, _COPIED_AT if tree.is_copied else _time_of(0)))
    path = directory / f"saved.{tree.packing.removeprefix('appended ')}"
    if tree.packing == "zip":
        with zipfile.ZipFile(path, "w") as archive:
            for name, body, time in files:
                archive.writestr(zipfile.ZipInfo(name, time.timetuple()[:6]), body, zipfile.ZIP_DEFLATED)
        return path
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, body, time in files:
            entry = tarfile.TarInfo(name)
            entry.size = len(body)
            entry.mtime = time.timestamp()
            tar.addfile(entry, io.BytesIO(body))
    path.write_bytes(COMPRESSIONS[tree.packing.partition("tar")[2]](buffer.getvalue()))
    return path


def _write_directory(files: Sequence[tuple[str, bytes, datetime]], directory: Path) -> Path:
    """`daily` is a link to another disk, which has a link back."""
    root = directory / "saved"
    root.mkdir()
    (directory / "disk").mkdir()
    (root / "daily").symlink_to(directory / "disk")
    (directory / "disk/back").symlink_to(root)
    for name, body, time in files:
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(body)
        os.utime(path, (time.timestamp(),) * 2)
    return root
