"""Gather companions, keep them beside a snapshot, and bring them back: to a directory, or to the nodes.

- They are gathered before the snapshot is begun: a file that is required and missing costs nothing then.
- They are stored before the manifest is written, which names them; without it they are swept like the data.
- They hold private keys, so they are never stored in clear, unless the configuration allows it.
- Files that are brought back are their owner's only (0600), whatever they were before, and nothing that exists is
  overwritten. A name that would lead out of the directory never gets here: archives with such names are refused whole.
- What a node has lost is judged by existence alone. A file that is there gives way only where it differs and a person
  asked for it, and never a static pod's manifest: the kubelet would start it at once.
- Keys for service accounts are one pair for all nodes, so the one that most nodes had counts: a snapshot may have been
  taken when one of them was built anew already.
- Where an authority differs, `all` means everything: certificates and kubeconfigs belong to it.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.config.cluster import CompanionsSection
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.keys import describe_files
from etcd_dr.domain.snapshots.companions import (
    CompanionFile,
    CompanionLimits,
    find_companion,
    missing_companions,
    pack,
    parse_name,
    unpack,
)
from etcd_dr.domain.snapshots.manifest import CompanionsFacts, MissingCompanion
from etcd_dr.domain.snapshots.proof import ProofResult
from etcd_dr.errors import ConfigError, FileUnreadable, NodeError, NodeFault, SnapshotDamaged, StoreError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.machine import CompanionSource, FileSink, GatheredFiles, check_new_directory, whole_file
from etcd_dr.ports.object_store import Decoder, Encoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.stream import StoredAnswer, read_back

if TYPE_CHECKING:  # most snapshots are taken without a look at the nodes
    from etcd_dr.ports.control_plane import ControlPlane, Node

ALL = "all"
_MANIFESTS = "/manifests/"
_LARGEST_ARCHIVE_BYTES = 256 << 20  # whatever a manifest says: this is held in memory


@dataclass(frozen=True, slots=True)
class CompanionOrder:
    """What is gathered for a snapshot."""

    sources: Sequence[CompanionSource]
    settings: CompanionsSection = field(default_factory=CompanionsSection)


def gather_companions(order: CompanionOrder, *, encoder: Encoder, context: Context) -> GatheredFiles:
    """Return what the sources give. Raises ConfigError where it would be stored in clear, FileUnreadable for a
    required file that is missing, Cancelled."""
    settings = order.settings
    if not settings.allow_unencrypted and not any(stage.name == "age" for stage in encoder.stages):
        raise ConfigError(
            "companion files contain private keys and would be stored unencrypted",
            subject="companions",
            next_step="Set encryption.recipients, or specify --recipient PUBLIC-KEY. To store the keys unencrypted "
            "instead, set `companions.allow_unencrypted: true`. Anyone with read access to the store can "
            "then read them.",
        )
    files: list[CompanionFile] = []
    missing: list[MissingCompanion] = []
    for source in order.sources:
        left = CompanionLimits(
            settings.max_total_bytes - sum(len(file.body) for file in files), settings.max_files - len(files)
        )
        gathered = source.gather(limits=left, cancellation=context.cancellation)
        files += gathered.files
        missing += gathered.missing
    if missing and settings.required:
        first = missing[0]
        raise FileUnreadable(
            f"cannot read a required companion file: {first.reason}"
            + (f" ({len(missing)} files are missing)" if missing[1:] else ""),
            subject=first.name,
            next_step="No snapshot was taken. Fix the `companions` section of the configuration, or set `required: "
            "false` in it.",
        )
    return GatheredFiles(tuple(files), tuple(missing))


def store_companions(
    archive: Archive, snapshot_id: SnapshotId, gathered: GatheredFiles, *, encoder: Encoder
) -> CompanionsFacts:
    """Write the companions of a snapshot that is not committed yet, read them back, and return what to say of them.

    Raises StoreError, Cancelled.
    """
    plain = pack(gathered.files)
    pieces: list[bytes] = []
    encoder.encode(iter([plain]), pieces.append)
    stored = b"".join(pieces)
    digest = _digest(stored)
    key = archive.layout.companions(snapshot_id)
    archive.store.put(key, stored, if_absent=True)
    answer = read_back(archive, key, digest=digest, size_bytes=len(stored))
    if answer.result is not ProofResult.PASSED:
        raise StoreError(
            f"failed to verify the uploaded companion files: {answer.detail}", subject=archive.store.url(key)
        )
    return CompanionsFacts(
        plain_digest=_digest(plain),
        plain_size_bytes=len(plain),
        stored_digest=digest,
        stored_size_bytes=len(stored),
        stages=encoder.stages,
        files=tuple(sorted((file.entry for file in gathered.files), key=lambda entry: entry.name)),
        missing=gathered.missing,
    )


def check_companions(archive: Archive, snapshot_id: SnapshotId, facts: CompanionsFacts) -> StoredAnswer:
    """Return whether the stored companions are those that were written. Raises Cancelled."""
    key = archive.layout.companions(snapshot_id)
    return read_back(archive, key, digest=facts.stored_digest, size_bytes=facts.stored_size_bytes)


def read_companions(
    archive: Archive, snapshot_id: SnapshotId, facts: CompanionsFacts, *, decoder: Decoder
) -> tuple[CompanionFile, ...]:
    """Return the files of a snapshot's companions, in order of name.

    Raises SnapshotDamaged (other bytes, or an archive that is not ours), IdentityMissing, DecryptionFailed, StoreError.
    """
    key = archive.layout.companions(snapshot_id)
    subject = archive.store.url(key)
    if max(facts.plain_size_bytes, facts.stored_size_bytes) > _LARGEST_ARCHIVE_BYTES:
        raise SnapshotDamaged("the size of the companion files in the manifest exceeds the limit", subject=subject)
    stored = archive.store.get(key, limit_bytes=max(1, facts.stored_size_bytes))
    if _digest(stored) != facts.stored_digest:
        raise SnapshotDamaged("the stored companion files do not match the checksum in the manifest", subject=subject)
    plain = bytearray()
    decoder.decode(
        iter([stored]), plain.extend, stages=facts.stages, subject=subject, limit_bytes=facts.plain_size_bytes
    )
    if _digest(bytes(plain)) != facts.plain_digest:
        raise SnapshotDamaged("the decoded companion files do not match the checksum in the manifest", subject=subject)
    return unpack(bytes(plain), subject=subject, limits=CompanionLimits(files=len(facts.files)))


def _digest(body: bytes) -> Digest:
    return Digest.of_sha256(hashlib.sha256(body).digest())


def extract_companions(files: Sequence[CompanionFile], directory: Path, *, sink: FileSink) -> tuple[Path, ...]:
    """Write the files below a new directory, each under the node it came from, and return their paths.

    Raises as `check_new_directory`, LocalStorageFull, FileUnreadable.
    """
    for file in files:
        parse_name(file.name)
    check_new_directory(directory)
    written = []
    for file in files:
        path = directory / file.name
        for folder in reversed(path.relative_to(directory.parent).parents[:-1]):
            (directory.parent / folder).mkdir(mode=0o700, exist_ok=True)
        with whole_file(sink, path) as part:
            part.write(file.body)
        written.append(path)
    return tuple(written)


def find_missing_companions(
    plane: ControlPlane, facts: CompanionsFacts | None, *, deadline: float
) -> Mapping[str, tuple[str, ...]]:
    """Return the absolute paths that each node lacks, in order: what a plan proposes to put back.

    Nodes that lack nothing, and those that cannot be asked, are left out. `deadline` is seconds for each file.
    """
    if facts is None:
        return {}
    largest = max((entry.size_bytes for entry in facts.files), default=0)
    found = {}
    for node in plane.nodes:
        has_file = partial(_exists, node, limit_bytes=largest + (1 << 20), deadline=deadline)
        try:
            lacks = missing_companions(facts, node=node.name, has_file=has_file)
        except NodeError:
            continue
        if lacks:
            found[node.name] = lacks
    return found


def _exists(node: Node, path: str, *, limit_bytes: int, deadline: float) -> bool:
    try:
        return node.read_file(path, limit_bytes=limit_bytes, deadline=deadline) is not None
    except NodeFault:
        return True  # it cannot be read, or has grown: there it is all the same, and nothing is put in its place


def choose_files(
    plane: ControlPlane, files: Sequence[CompanionFile], asked: Sequence[str], *, deadline: float
) -> Mapping[str, Mapping[str, str]]:
    """Return for each node which companions, by name, take the place of which of its files.

    `asked` are absolute paths of files and directories, or `all`. Nodes that cannot be reached are left out. Raises
    UsageError for a path of which there is no companion. `deadline` is seconds for each file.
    """
    paths = sorted({path for file in files if _MANIFESTS not in (path := parse_name(file.name)[1])})
    for each in asked:
        if each != ALL and not any(_is_below(path, each) for path in paths):
            raise UsageError(
                "no restorable companion file was found at this path in the snapshot",
                subject=f"--put-back {each}",
                next_step=hint(
                    "Static pod manifests must be restored manually, because the kubelet would start the pods "
                    "immediately. List the companion files:",
                    ShellCommand("etcd-dr snapshot show latest-verified"),
                ),
            )
    found = {}
    for node in plane.nodes:
        try:
            chosen = _choose(node, files, paths, asked, deadline=deadline)
        except NodeError:
            continue
        if chosen:
            found[node.name] = chosen
    return found


def _is_below(path: str, asked: str) -> bool:
    return path == asked or path.startswith(f"{asked.rstrip('/')}/")


def _choose(
    node: Node, files: Sequence[CompanionFile], paths: Sequence[str], asked: Sequence[str], *, deadline: float
) -> dict[str, str]:
    own: dict[str, bytes] = {}
    kept: dict[str, CompanionFile] = {}
    for path in paths:
        file = _companion(files, node=node.name, path=path)
        if file is None or not (ALL in asked or any(_is_below(path, each) for each in asked)):
            continue
        body = node.read_file(path, limit_bytes=len(file.body) + (1 << 20), deadline=deadline)
        if body is not None and body != file.body:
            own[path] = body
            kept[path] = file
    chosen = {path for path in kept if any(_is_below(path, each) for each in asked if each != ALL)}
    if ALL in asked:
        now = describe_files(node.name, own)
        then = describe_files(node.name, {path: file.body for path, file in kept.items()})
        trusted = {file.path: {*file.keys} for file in then.authorities}
        if any(not trusted.get(file.path, {*file.keys}) & {*file.keys} for file in now.authorities):
            return {path: file.name for path, file in kept.items()}
        if not then.signing & now.accepted:
            chosen |= {file.path for file in then.token_keys}
    return {path: kept[path].name for path in sorted(chosen)}


def _companion(files: Sequence[CompanionFile], *, node: str, path: str) -> CompanionFile | None:
    """Return the file that belongs there; of keys for service accounts the one that most nodes had."""
    own = find_companion(files, node=node, path=path)
    same = [file for file in files if parse_name(file.name)[1] == path]
    if same and describe_files(node, {path: same[0].body}).token_keys:
        [(body, _)] = Counter(file.body for file in same).most_common(1)
        return own if own is not None and own.body == body else next(file for file in same if file.body == body)
    return own
