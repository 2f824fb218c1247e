"""Collects, stores and extracts the control-plane files that are saved with a snapshot.

- The files are collected before the snapshot starts, so that a missing required file causes an early failure.
- They are stored before the manifest that lists them. If the manifest is never written, they are cleaned up together
  with the snapshot data.
- They contain private keys, so they must be encrypted unless the configuration allows otherwise.
- Extracted files have mode 0600 and never overwrite existing files. An archive is rejected if any of its paths would
  escape the destination directory.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.config.cluster import ControlPlaneFilesSection
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.keys import certificate_hosts, fingerprint_node_files
from etcd_dr.domain.platforms import KUBEADM
from etcd_dr.domain.snapshots.control_plane_files import (
    LOCAL,
    ControlPlaneFile,
    ControlPlaneFileLimits,
    find_control_plane_file,
    missing_files,
    pack,
    parse_name,
    unpack,
)
from etcd_dr.domain.snapshots.manifest import ControlPlaneFilesFacts, MissingControlPlaneFile
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import (
    Cancelled,
    ConfigError,
    EtcdDrError,
    FileUnreadable,
    NodeError,
    NodeFault,
    SnapshotDamaged,
    StoreError,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder, Encoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ControlPlaneFileSource, FileSink, GatheredFiles, atomic_file, check_new_directory
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.fallback import try_each_store
from etcd_dr.workflows.transfer import ReadBackResult, read_back

if TYPE_CHECKING:  # `snapshot save` must not load the node models unless it uses them.
    from etcd_dr.ports.control_plane import ControlPlane, Node

ALL = "all"
_NEW_MACHINE_HINT = "Reset the node and treat it as a new machine, so that kubeadm issues its certificates. See:"
_MANIFESTS = "/manifests/"
_MAX_ARCHIVE_BYTES = 256 << 20  # The archive is held in memory, so the size in the manifest is not trusted.


@dataclass(frozen=True, slots=True)
class ControlPlaneFileRequest:
    sources: Sequence[ControlPlaneFileSource]
    settings: ControlPlaneFilesSection = field(default_factory=ControlPlaneFilesSection)


def gather_control_plane_files(
    request: ControlPlaneFileRequest, *, encoder: Encoder, context: Context
) -> GatheredFiles:
    """Collect the control-plane files to save with a snapshot.

    Raises ConfigError if the files must be encrypted but encryption is disabled, and FileUnreadable if a required file
    is missing.
    """
    settings = request.settings
    if not settings.allow_unencrypted and not any(stage.name == "age" for stage in encoder.stages):
        raise ConfigError(
            "control-plane files contain private keys and would be stored unencrypted",
            subject="control_plane_files",
            next_step="Set encryption.recipients, or specify --recipient PUBLIC-KEY. To store the keys unencrypted "
            "instead, set `control_plane_files.allow_unencrypted: true`. Anyone with read access to the store can "
            "then read them.",
        )
    files: list[ControlPlaneFile] = []
    missing: list[MissingControlPlaneFile] = []
    for source in request.sources:
        remaining = ControlPlaneFileLimits(
            settings.max_total_bytes - sum(len(file.body) for file in files), settings.max_files - len(files)
        )
        gathered = source.gather(limits=remaining, cancellation=context.cancellation)
        names = {file.name for file in files}  # Two sources can have the same file.
        files += [file for file in gathered.files if file.name not in names]
        missing += gathered.missing
    if missing and settings.required:
        first = missing[0]
        raise FileUnreadable(
            f"cannot read a required control-plane file: {first.reason}"
            + (f" ({len(missing)} files are missing)" if missing[1:] else ""),
            subject=first.name,
            next_step="No snapshot was taken. Fix the `control_plane_files` section of the configuration, or set "
            "`required: false` in it.",
        )
    return GatheredFiles(tuple(files), tuple(missing))


def store_control_plane_files(
    archive: Archive, snapshot_id: SnapshotId, gathered: GatheredFiles, *, encoder: Encoder
) -> ControlPlaneFilesFacts:
    plain = pack(gathered.files)
    pieces: list[bytes] = []
    encoder.encode(iter([plain]), pieces.append)
    stored = b"".join(pieces)
    digest = _digest(stored)
    key = archive.layout.control_plane_files(snapshot_id)
    archive.store.put(key, stored, if_absent=True)
    check = read_back(archive, key, digest=digest, size_bytes=len(stored))
    if check.result is not VerificationResult.PASSED:
        raise StoreError(
            f"failed to verify the uploaded control-plane files: {check.detail}", subject=archive.store.url(key)
        )
    return ControlPlaneFilesFacts(
        plain_digest=_digest(plain),
        plain_size_bytes=len(plain),
        stored_digest=digest,
        stored_size_bytes=len(stored),
        stages=encoder.stages,
        files=tuple(sorted((file.entry for file in gathered.files), key=lambda entry: entry.name)),
        missing=gathered.missing,
    )


def check_control_plane_files(
    archive: Archive, snapshot_id: SnapshotId, facts: ControlPlaneFilesFacts
) -> ReadBackResult:
    key = archive.layout.control_plane_files(snapshot_id)
    return read_back(archive, key, digest=facts.stored_digest, size_bytes=facts.stored_size_bytes)


def read_control_plane_files(
    archive: Archive, snapshot_id: SnapshotId, facts: ControlPlaneFilesFacts, *, decoder: Decoder
) -> tuple[ControlPlaneFile, ...]:
    """Return the control-plane files sorted by name. Raises SnapshotDamaged if the archive is damaged."""
    return try_each_store(
        archive,
        lambda store: _read_from_store(store, snapshot_id, facts, decoder),
        description=f"the control-plane files of snapshot {snapshot_id}",
        item=str(snapshot_id),
    )


def try_read_control_plane_files(
    archive: Archive, snapshot: Snapshot, *, decoder: Callable[[], Decoder]
) -> tuple[ControlPlaneFile, ...]:
    """Return a snapshot's control-plane files, or none if they cannot be read. Verifications report those errors."""
    facts = snapshot.manifest.control_plane_files
    try:
        return read_control_plane_files(archive, snapshot.id, facts, decoder=decoder()) if facts is not None else ()
    except Cancelled:
        raise
    except EtcdDrError:
        return ()


def _read_from_store(
    archive: Archive, snapshot_id: SnapshotId, facts: ControlPlaneFilesFacts, decoder: Decoder
) -> tuple[ControlPlaneFile, ...]:
    key = archive.layout.control_plane_files(snapshot_id)
    subject = archive.store.url(key)
    if max(facts.plain_size_bytes, facts.stored_size_bytes) > _MAX_ARCHIVE_BYTES:
        raise SnapshotDamaged("the size of the control-plane files in the manifest exceeds the limit", subject=subject)
    stored = archive.store.get(key, limit_bytes=max(1, facts.stored_size_bytes))
    if _digest(stored) != facts.stored_digest:
        raise SnapshotDamaged(
            "the stored control-plane files do not match the checksum in the manifest", subject=subject
        )
    plain = bytearray()
    decoder.decode(
        iter([stored]), plain.extend, stages=facts.stages, subject=subject, limit_bytes=facts.plain_size_bytes
    )
    if _digest(bytes(plain)) != facts.plain_digest:
        raise SnapshotDamaged(
            "the decoded control-plane files do not match the checksum in the manifest", subject=subject
        )
    return unpack(bytes(plain), subject=subject, limits=ControlPlaneFileLimits(files=len(facts.files)))


def _digest(body: bytes) -> Digest:
    return Digest.of_sha256(hashlib.sha256(body).digest())


def extract_control_plane_files(
    files: Sequence[ControlPlaneFile], directory: Path, *, sink: FileSink
) -> tuple[Path, ...]:
    """Write the files to a new directory, with one subdirectory per node."""
    for file in files:
        parse_name(file.name)
    check_new_directory(directory)
    written = []
    for file in files:
        path = directory / file.name
        for folder in reversed(path.relative_to(directory.parent).parents[:-1]):
            (directory.parent / folder).mkdir(mode=0o700, exist_ok=True)
        with atomic_file(sink, path) as part:
            part.write(file.body)
        written.append(path)
    return tuple(written)


def find_missing_control_plane_files(
    plane: ControlPlane, facts: ControlPlaneFilesFacts | None, *, deadline: float
) -> Mapping[str, tuple[str, ...]]:
    """Return the absolute paths of the control-plane files that are missing from each node.

    Nodes that are unreachable or have no missing files are omitted from the result. `deadline` is the timeout for
    checking each file, in seconds.
    """
    if facts is None:
        return {}
    largest = max((entry.size_bytes for entry in facts.files), default=0)
    missing_by_node = {}
    for node in plane.nodes:
        has_file = partial(file_exists, node, limit_bytes=largest + (1 << 20), deadline=deadline)
        try:
            missing_paths = missing_files(facts, node=node.name, has_file=has_file)
        except NodeError:
            continue
        # The user may have removed such a file on purpose, and the recovery was planned without it.
        if missing_paths := tuple(path for path in missing_paths if not _is_service_override(path)):
            missing_by_node[node.name] = missing_paths
    return missing_by_node


def _is_service_override(path: str) -> bool:
    return KUBEADM.backups.is_service_override(path)


def file_exists(node: Node, path: str, *, limit_bytes: int, deadline: float) -> bool:
    try:
        return node.read_file(path, limit_bytes=limit_bytes, deadline=deadline) is not None
    except NodeFault:
        return True  # The file is unreadable or too large, but it exists and must not be replaced.


def choose_replacement_files(
    plane: ControlPlane, files: Sequence[ControlPlaneFile], requested: Sequence[str], *, deadline: float
) -> Mapping[str, Mapping[str, str]]:
    """Select the files on each node to overwrite with their backup copies.

    `requested` contains absolute file or directory paths, or `all`. A file is selected only if it exists and differs
    from the backup. Static pod manifests are never selected, because the kubelet would start the pods immediately.

    Returns `{node: {path: control-plane file name}}`, omitting unreachable nodes. `deadline` is the timeout for reading
    each file, in seconds. Raises UsageError if a requested path matches no control-plane file.
    """
    paths = sorted({path for file in files if _MANIFESTS not in (path := parse_name(file.name)[1])})
    for root in requested:
        if root != ALL and not any(_is_below(path, root) for path in paths):
            raise UsageError(
                "no restorable control-plane file was found at this path in the snapshot",
                subject=f"--restore-file {root}",
                next_step=hint(
                    "Static pod manifests must be restored manually, because the kubelet would start the pods "
                    "immediately. List the control-plane files:",
                    ShellCommand("etcd-dr snapshot show latest-verified"),
                ),
            )
    replacements = {}
    for node in plane.nodes:
        try:
            chosen = _choose_for_node(node, files, paths, requested, deadline=deadline)
        except NodeError:
            continue
        if chosen:
            replacements[node.name] = chosen
    return replacements


def _is_below(path: str, root: str) -> bool:
    return path == root or path.startswith(f"{root.rstrip('/')}/")


def _choose_for_node(
    node: Node, files: Sequence[ControlPlaneFile], paths: Sequence[str], requested: Sequence[str], *, deadline: float
) -> dict[str, str]:
    current_contents: dict[str, bytes] = {}
    saved_files: dict[str, ControlPlaneFile] = {}
    for path in paths:
        file = _select_control_plane_file(files, node=node.name, path=path)
        if file is None or not (ALL in requested or any(_is_below(path, root) for root in requested)):
            continue
        body = node.read_file(path, limit_bytes=len(file.body) + (1 << 20), deadline=deadline)
        if body is not None and body != file.body:
            current_contents[path] = body
            saved_files[path] = file

    chosen = {path for path in saved_files if any(_is_below(path, root) for root in requested if root != ALL)}
    if ALL in requested:
        current_keys = fingerprint_node_files(node.name, current_contents)
        saved_keys = fingerprint_node_files(node.name, {path: file.body for path, file in saved_files.items()})
        trusted = {file.path: {*file.keys} for file in saved_keys.authorities}
        if any(not trusted.get(file.path, {*file.keys}) & {*file.keys} for file in current_keys.authorities):
            # A certificate authority has changed, so the certificates and kubeconfigs must be replaced with it.
            _raise_if_only_identity_is_stored(node, files, deadline=deadline)
            # The settings of the kubelet and of etcd's service describe the old machine.
            chosen |= {
                path for path in saved_files if not (_is_service_override(path) or path.endswith((".env", ".service")))
            }
        elif not saved_keys.signing_keys & current_keys.verification_keys:
            chosen |= {file.path for file in saved_keys.token_keys}
    for path in sorted(chosen - set(requested)):
        _raise_if_from_another_machine(node, saved_files[path], current_contents[path])
    return {path: saved_files[path].name for path in sorted(chosen)}


def _raise_if_from_another_machine(node: Node, file: ControlPlaneFile, current_body: bytes) -> None:
    """Raise UsageError if a certificate from the machine that took the snapshot would replace another node's."""
    origin, path = parse_name(file.name)
    saved_hosts = set(certificate_hosts(file.body))
    current_hosts = set(certificate_hosts(current_body))
    if origin == LOCAL and node.name not in saved_hosts and saved_hosts - current_hosts and current_hosts - saved_hosts:
        raise UsageError(
            f"cannot restore {path} on {node.name}, because the snapshot has only another machine's certificate, which "
            f"is not valid for {escape_unprintable(', '.join(sorted(current_hosts - saved_hosts)))}",
            subject="--restore-file",
            next_step=hint(_NEW_MACHINE_HINT, ShellCommand("etcd-dr docs restore-to-new-machines")),
        )


def _raise_if_only_identity_is_stored(node: Node, files: Sequence[ControlPlaneFile], *, deadline: float) -> None:
    """Raise UsageError if replacing a node's CA would leave it with certificates that the CA did not issue."""
    certificate = KUBEADM.backups.api_server_certificate(files)
    if certificate is None:
        return
    is_stored = find_control_plane_file(files, node=node.name, path=certificate) is not None
    if not is_stored and file_exists(node, certificate, limit_bytes=1 << 20, deadline=deadline):
        raise UsageError(
            f"cannot restore the CA on {node.name}, because the snapshot has none of the node's certificates from that CA",
            subject=f"--restore-file {ALL}",
            next_step=hint(_NEW_MACHINE_HINT, ShellCommand("etcd-dr docs restore-to-new-machines")),
        )


def _select_control_plane_file(files: Sequence[ControlPlaneFile], *, node: str, path: str) -> ControlPlaneFile | None:
    """Return the saved control-plane file to restore at `path` on a node, if any.

    All nodes must use the same service account key pair, so the most common saved version is returned for those files.
    Versions can differ if a node was reinstalled with new keys before the snapshot was taken.
    """
    node_file = find_control_plane_file(files, node=node, path=path)
    versions = [file for file in files if parse_name(file.name)[1] == path]
    if versions and fingerprint_node_files(node, {path: versions[0].body}).token_keys:
        [(body, _)] = Counter(file.body for file in versions).most_common(1)
        return (
            node_file
            if node_file is not None and node_file.body == body
            else next(file for file in versions if file.body == body)
        )
    return node_file
