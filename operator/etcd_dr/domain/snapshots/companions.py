"""Companions: files that a recovery needs beside the database, in a manifest and as one tar archive.

- A companion is called `<origin>/<path>`: the node it was read from (`local`: where the command ran), then its absolute
  path without the first slash. Regular files only, with their permission bits; owner, times, links and devices are not
  kept.
- The manifest names them with sizes and modes, and what was missing; never their content.
- Names and archives that come back from a bucket are hostile: a recipient is public, so anyone can have written them.
  Only regular files with right names are taken, each once, within the limits; anything else refuses the whole archive.

Among them are the API server's key files (`is_key_file`). One can be overwritten without anybody noticing: the API
server has the old key in memory until it restarts, and from then on Secrets are closed. So each is tried on a
snapshot's own values, and judged here:
- Nodes may have different files, and each is judged. Beside the one that an API server is started with, copies may lie
  that need open nothing.
- What only a kms opens is not judged, and where nothing is encrypted nothing is claimed.
- No advice may cost the key that is still in memory.
"""

from __future__ import annotations

import io
import re
import tarfile
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcd_dr.domain.snapshots.manifest import CompanionEntry, CompanionsFacts, KeyFileTrial, Manifest
from etcd_dr.domain.text import count
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

if TYPE_CHECKING:
    from etcd_dr.domain.snapshots.catalogue import Catalogue

LOCAL = "local"
_ORIGIN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
_LONGEST_NAME = 1000

# What kubeadm puts on a control-plane node and a new one cannot do without (kubeadm: constants.go). Those that a node
# does not have are no loss: not every kubeadm makes every file.
KUBEADM_FILES = (
    *(f"/etc/kubernetes/manifests/{n}.yaml" for n in ("etcd", "kube-apiserver", "kube-controller-manager")),
    "/etc/kubernetes/manifests/kube-scheduler.yaml",
    *(
        f"/etc/kubernetes/pki/{name}.{kind}"
        for name in (
            "ca",
            "front-proxy-ca",
            "front-proxy-client",
            "apiserver",
            "apiserver-etcd-client",
            "apiserver-kubelet-client",
            "etcd/ca",
            "etcd/server",
            "etcd/peer",
            "etcd/healthcheck-client",
        )
        for kind in ("crt", "key")
    ),
    "/etc/kubernetes/pki/sa.key",
    "/etc/kubernetes/pki/sa.pub",
    *(f"/etc/kubernetes/{n}.conf" for n in ("admin", "super-admin", "controller-manager", "scheduler", "kubelet")),
)

PROVIDERS = ("aescbc", "aesgcm", "secretbox")
"""Those whose keys are in the file."""
SEALED = tuple(f"k8s:enc:{provider}:v1:".encode() for provider in PROVIDERS)
"""How a value begins that such a key opens."""

_USUAL_NAME = re.compile(r"/enc(ryption)?([-_]provider)?([-_]config(uration)?)?\.(ya?ml|json)$")
_FLAG = re.compile(rb"--encryption-provider-config[= ]['\"]?(/[^\s'\",]+)")


@dataclass(frozen=True, slots=True)
class CompanionFile:
    """One file with its content. `body` is secret."""

    name: str
    mode: int
    body: bytes

    def __repr__(self) -> str:
        return f"CompanionFile({self.name!r}, {len(self.body)} bytes)"

    @property
    def entry(self) -> CompanionEntry:
        return CompanionEntry(name=self.name, size_bytes=len(self.body), mode=self.mode)


@dataclass(frozen=True, slots=True)
class CompanionLimits:
    """What is gathered at most, so that a wrong path never takes a disk into the store."""

    total_bytes: int = 16 << 20
    files: int = 1000


def companion_name(origin: str, path: str) -> str:
    """Return the name of a file. Raises ValueError for an origin or a path that `parse_name` would not give back."""
    name = f"{origin}/{path.removeprefix('/')}"
    parse_name(name)
    return name


def parse_name(name: str) -> tuple[str, str]:
    """Return origin and absolute path. Raises ValueError for anything that could lead elsewhere."""
    origin, slash, rest = name.partition("/")
    parts = rest.split("/")
    if not slash or not _ORIGIN.fullmatch(origin) or len(name) > _LONGEST_NAME:
        raise ValueError(f"invalid companion file name: {name[:80]!r}")
    if any(part in ("", ".", "..") for part in parts) or not name.isprintable() or "\\" in name:
        raise ValueError(f"invalid companion file name: {name[:80]!r}")
    return origin, f"/{rest}"


def permission_bits(mode: int) -> int:
    """Return what is kept of a file's mode."""
    return mode & 0o777


def find_companion(files: Iterable[CompanionFile], *, node: str, path: str) -> CompanionFile | None:
    """Return the file that belongs at `path` on a node: its own, else the one from where the command ran."""
    by_name = {file.name: file for file in files}
    return by_name.get(f"{node}{path}") or by_name.get(f"{LOCAL}{path}")


def missing_companions(facts: CompanionsFacts | None, *, node: str, has_file: Callable[[str], bool]) -> tuple[str, ...]:
    """Return the absolute paths that this node had when the snapshot was taken and that `has_file` does not find."""
    if facts is None:
        return ()
    paths = []
    for entry in facts.files:
        try:
            origin, path = parse_name(entry.name)
        except ValueError:
            continue
        if origin == node and not has_file(path):
            paths.append(path)
    return tuple(sorted(paths))


def pack(files: Iterable[CompanionFile]) -> bytes:
    """Return the archive, in order of name, without times and owners."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for file in sorted(files, key=lambda each: each.name):
            header = tarfile.TarInfo(file.name)
            header.size = len(file.body)
            header.mode = file.mode
            archive.addfile(header, io.BytesIO(file.body))
    return buffer.getvalue()


def unpack(body: bytes, *, subject: str, limits: CompanionLimits) -> tuple[CompanionFile, ...]:
    """Return the files in order of name. Raises SnapshotDamaged for anything that `pack` would not make."""
    files: dict[str, CompanionFile] = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(body), mode="r:") as archive:
            for header in archive:
                file = _taken(archive, header, already=files, limits=limits)
                files[file.name] = file
            _check_end(body, archive.offset)
    except (tarfile.TarError, ValueError, EOFError, OverflowError, RecursionError, MemoryError, OSError) as error:
        raise SnapshotDamaged(
            f"the archive of companion files is invalid: {str(error)[:200]}",
            subject=subject,
            next_step=hint(
                "The database is not affected. Fetch the companion files from an older snapshot. List the snapshots:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        ) from error
    return tuple(files[name] for name in sorted(files))


def _check_end(body: bytes, offset: int) -> None:
    """A broken header in the middle counts as the end for tarfile; only zeros may follow one."""
    if any(body[offset:]):
        raise ValueError(f"the archive is corrupt at byte {offset}")


def _taken(
    archive: tarfile.TarFile, header: tarfile.TarInfo, *, already: Collection[str], limits: CompanionLimits
) -> CompanionFile:
    parse_name(header.name)
    if header.name in already:
        raise ValueError(f"duplicate file {header.name!r}")
    if len(already) >= limits.files:
        raise ValueError(f"the archive contains more than {count(limits.files, 'file')}")
    if not header.isreg() or header.issparse() or header.linkname:
        raise ValueError(f"{header.name!r} is not a regular file")
    content = archive.extractfile(header)
    body = content.read() if content is not None else b""
    if len(body) != header.size:
        raise ValueError(f"{header.name!r} is truncated")
    return CompanionFile(header.name, permission_bits(header.mode), body)


def is_key_file(file: CompanionFile) -> bool:
    """Whether a file is an EncryptionConfiguration, or was one by its name before something else was written to it."""
    return b"EncryptionConfig" in file.body[:4096] or has_usual_name(file.name)


def has_usual_name(path: str) -> bool:
    """Whether people call such a file so."""
    return _USUAL_NAME.search(path) is not None


def names_in_use(files: Iterable[CompanionFile]) -> frozenset[str]:
    """Return the names of the key files that API servers are started with, as far as their manifests
    are among the files."""
    found = set()
    for file in files:
        for path in _FLAG.findall(file.body):
            try:
                found.add(companion_name(parse_name(file.name)[0], path.decode()))
            except ValueError:
                continue
    return frozenset(found)


@dataclass(frozen=True, slots=True)
class ClosedSecrets:
    """Key files that do not open what is encrypted. `is_everywhere`: no other file does."""

    files: tuple[str, ...]
    is_everywhere: bool
    summary: str
    next_step: str


def closed_secrets(trials: Sequence[KeyFileTrial], *, others: Iterable[Manifest] = ()) -> ClosedSecrets | None:
    """Return what is wrong with the key files of a snapshot; None: nothing, as far as they were tried.

    `others` are snapshots in which the right file may be, the newest first.
    """
    wrong = _wrong(trials)
    if not wrong:
        return None
    first = wrong[0]
    right = next((each.name for each in trials if each.opens_all), None)
    closed = "the remaining objects" if first.opened else "these objects"
    more = f". The same problem affects {', '.join(_said(each.name) for each in wrong[1:])}" if wrong[1:] else ""
    return ClosedSecrets(
        files=tuple(each.name for each in wrong),
        is_everywhere=right is None,
        summary=f"{_said(first.name)} can decrypt {first.opened} of {first.tried} sampled encrypted objects, such as "
        f"Secrets ({first.problem}). An API server started with this file cannot read {closed}{more}",
        next_step=hint(
            "Do not restart kube-apiserver until the file contains the missing key. A running API server may still "
            "have the key in memory.",
            _way_to_the_key(right, others),
            "After you have fixed the file, take a snapshot to test it:",
            ShellCommand("etcd-dr snapshot save"),
        ),
    )


def _said(name: str) -> str:
    """Return the name of a file for a person. It may come from a bucket, and be none."""
    origin, _, path = name.partition("/")
    return f"/{path}" if origin == LOCAL else f"/{path} on {origin}"


def closed_in(catalogue: Catalogue) -> ClosedSecrets | None:
    """Return the same for the snapshot that a recovery would begin with."""
    newest = catalogue.newest_proven
    if newest is None:
        return None
    others = (each.manifest for each in reversed(catalogue.snapshots) if each.is_proven)
    return closed_secrets(newest.manifest.key_files, others=others)


def _wrong(trials: Sequence[KeyFileTrial]) -> list[KeyFileTrial]:
    """Return the file of each node that opens most, where that is not everything."""
    by_origin: dict[str, list[KeyFileTrial]] = {}
    for each in trials:
        by_origin.setdefault(each.name.partition("/")[0], []).append(each)
    best = (
        max([each for each in found if each.is_in_use] or found, key=lambda each: each.opened)
        for found in by_origin.values()
    )
    return [each for each in best if not each.opens_all]


def _way_to_the_key(right: str | None, others: Iterable[Manifest]) -> str:
    add = (
        "Copy the keys from the working file into the affected file. If two keys have the same name, list the "
        "copied key first. Do not remove any key."
    )
    if right is not None:
        return f"{_said(right)} decrypts all sampled objects. {add}"
    for other in others:
        stored = {file.name for file in other.companions.files} if other.companions else set()
        if any(each.opens_all and each.name in stored for each in other.key_files):
            return hint(
                f"Snapshot {other.id} contains a working file that decrypted all objects sampled from that snapshot. "
                f"{add} Pin the snapshot and fetch the working file:",
                ShellCommand(f"etcd-dr snapshot pin {other.id}"),
                ShellCommand(f"etcd-dr snapshot fetch {other.id} --companions NEW-DIRECTORY"),
            )
    return hint(
        f"Find an earlier copy of the file. {add} Export the Secrets that are still readable, and keep them in a "
        "safe place:",
        ShellCommand("kubectl get secrets -A -o yaml > secrets.yaml"),
    )
