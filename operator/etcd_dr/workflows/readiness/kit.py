"""Creates a break-glass kit and checks whether the kit is sufficient for a recovery.

The checks do not modify the cluster or its snapshots. If a check fails, only the checks that depend on it are skipped.
To test the decryption key, only the first bytes of a snapshot are decrypted.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

from etcd_dr.documents.kit_metadata import KitMetadataDocument
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.recording import change_log_status
from etcd_dr.domain.changes.retention import RetainedLog
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.readiness.kit import (
    CONFIG_NAME,
    FACTS_NAME,
    NODES_CHECK,
    PAGE_NAME,
    RECREATE_KIT_HINT,
    SCRIPT_NAME,
    SUMS_NAME,
    KitArchive,
    KitFacts,
    allowed_signers,
    check_change_log,
    check_encryption_config,
    check_from_finding,
    check_other_keys,
    check_signers,
    check_topology,
    failed_check,
    passed_check,
    skipped_check,
    warning_check,
)
from etcd_dr.domain.readiness.ownership import MISMATCH_HINT, RunningCluster, describe_mismatch
from etcd_dr.domain.readiness.recovery_page import render_recovery_page
from etcd_dr.domain.readiness.verdict import ReadinessSettings
from etcd_dr.domain.retention.policy import RetentionForecast, RetentionPolicy, forecast_retention
from etcd_dr.domain.signatures import ALLOWED_SIGNERS_NAME
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.evaluation import evaluate_age, evaluate_drills, evaluate_newest
from etcd_dr.domain.snapshots.key_files import newest_key_file_problem
from etcd_dr.domain.snapshots.keys import NO_KEYS, AvailableKeys, NeededKey
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count
from etcd_dr.errors import DecryptionFailed, EtcdDrError, FileUnreadable, SnapshotDamaged, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import FileSink, atomic_file, check_new_directory
from etcd_dr.ports.programs import MemberHost, PackedProgram, Restorer, StartedProgram, StartProgram
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log, read_segment
from etcd_dr.workflows.fallback import call_store
from etcd_dr.workflows.journal.lock import read_lock
from etcd_dr.workflows.readiness.store_checks import check_each_store, check_markers, find_write_problem
from etcd_dr.workflows.snapshots.catalog import read_catalog

_MAX_FILE_BYTES = 1 << 20


def create_kit(
    facts: KitFacts,
    configuration: str,
    directory: Path,
    *,
    sink: FileSink,
    program: PackedProgram | None = None,
    script: bytes = b"",
) -> tuple[Path, ...]:
    """Write a break-glass kit to `directory`, which must be empty.

    `script` is the standalone point-in-time recovery script, or empty if the change log is disabled.
    """
    check_new_directory(directory)
    facts = replace(facts, archive=program.archive if program is not None else None)
    document = KitMetadataDocument.of(facts).to_dict()
    bodies = {
        CONFIG_NAME: configuration.encode(),
        PAGE_NAME: render_recovery_page(facts).encode(),
        FACTS_NAME: (json.dumps(document, indent=2) + "\n").encode(),
    }
    if facts.signers:
        bodies[ALLOWED_SIGNERS_NAME] = allowed_signers(facts.signers).encode()
    if script:
        bodies[SCRIPT_NAME] = script
    digests = {name: hashlib.sha256(body) for name, body in bodies.items()}

    directory.mkdir(mode=0o700, exist_ok=True)
    # Write the large archive first. If the disk is full, the directory stays empty and the command can be retried.
    if program is not None:
        name = program.archive.name
        digests[name] = _write_program(program, directory / name, sink=sink)
    bodies[SUMS_NAME] = "".join(f"{digest.hexdigest()}  {name}\n" for name, digest in digests.items()).encode()
    for name, body in bodies.items():
        with atomic_file(sink, directory / name) as part:
            part.write(body)
    return tuple(directory / name for name in (*digests, SUMS_NAME))


def _write_program(program: PackedProgram, target: Path, *, sink: FileSink) -> hashlib._Hash:
    digest = hashlib.sha256()
    with atomic_file(sink, target, expected_bytes=program.archive.unpacked_bytes // 2) as part:

        def write(data: bytes) -> None:
            digest.update(data)
            part.write(data)

        program.pack(write)
    return digest


class _StopDecoding(Exception):
    """Raised to stop decoding as soon as the first decrypted bytes show that the key works."""


def try_key(snapshot: Snapshot, archive: Archive, *, decoder: Callable[[], Decoder]) -> EtcdDrError | None:
    """Test the decryption key by decoding the start of a snapshot. Return the error, or None on success.

    If the `decoder` factory fails, its error is also returned instead of raised.
    """
    problems = []
    for store in sorted(archive.per_store, key=lambda store: not store.availability.holds(str(snapshot.id))):
        decode = partial(_decode_first_bytes, snapshot, decoder)
        try:
            return call_store(store, decode) if archive.copies else decode(store)
        except EtcdDrError as error:
            if not isinstance(error, StoreError | SnapshotDamaged | DecryptionFailed):
                return error
            problems.append(error)  # A damaged age header is indistinguishable from a wrong key.
    return min(problems, key=lambda error: isinstance(error, StoreError))


def _decode_first_bytes(snapshot: Snapshot, decoder: Callable[[], Decoder], archive: Archive) -> None:
    store = archive.store
    key = archive.layout.data(snapshot.id)

    def stop_at_first_bytes(piece: bytes) -> None:
        if piece:
            raise _StopDecoding

    try:
        with store.read(key) as chunks:
            decoder().decode(
                chunks,
                stop_at_first_bytes,
                stages=snapshot.manifest.stages,
                subject=store.url(key),
                limit_bytes=snapshot.summary.database_bytes,
            )
    except _StopDecoding:
        return
    raise SnapshotDamaged(
        "the snapshot is empty",
        subject=str(snapshot.id),
        next_step=hint("Choose another snapshot:", ShellCommand("etcd-dr snapshot list")),
        context={"key": key},
    )


def check_files(directory: Path, needed: Sequence[tuple[str, Path]]) -> Iterator[Finding]:
    yield _check_checksums(directory)
    missing = [f"{path} ({key})" for key, path in needed if not _can_read(path)]
    if missing:
        next_step = f"Copy these files to this machine, or correct their paths in {CONFIG_NAME}."
        yield failed_check("files", f"cannot read {', '.join(missing)}", next_step)
    else:
        yield passed_check(
            "files", f"all files referenced in {CONFIG_NAME} are readable ({format_count(len(needed), 'file')})"
        )


def _check_checksums(directory: Path) -> Finding:
    try:
        lines = (directory / SUMS_NAME).read_text(encoding="ascii").splitlines()
        expected = {name: digest for digest, _, name in (line.partition("  ") for line in lines)}
        names = [CONFIG_NAME, PAGE_NAME, FACTS_NAME]
        if ALLOWED_SIGNERS_NAME in expected:
            names.append(ALLOWED_SIGNERS_NAME)
        actual = {name: hashlib.sha256(_read_start(directory / name)).hexdigest() for name in names}
    except (OSError, ValueError) as error:
        return failed_check("kit", f"the kit in {directory} is incomplete: {error}"[:300], RECREATE_KIT_HINT)
    changed = sorted(name for name, digest in actual.items() if expected.get(name) != digest)
    if changed:
        detail = f"these files were modified after the kit was created: {', '.join(changed)}"
        return warning_check(
            "kit",
            detail,
            hint(
                "If the change was intentional, you can ignore this warning. Otherwise, create the kit again:",
                ShellCommand("etcd-dr recover kit create DIRECTORY"),
            ),
        )
    return passed_check("kit", "the kit's files match their checksums")


def _read_start(path: Path, max_bytes: int = _MAX_FILE_BYTES) -> bytes:
    with path.open("rb") as file:
        return file.read(max_bytes)


def _can_read(path: Path) -> bool:
    try:
        _read_start(path, 1)
    except IsADirectoryError:
        return True
    except OSError:
        return False
    return True


@dataclass(frozen=True, slots=True)
class KitPorts:
    """The dependencies that are needed to check a break-glass kit.

    `check_nodes` returns an empty sequence if no nodes are known. `interval` is the longest time between two scheduled
    snapshots, or None if there is no schedule. `find_differences` compares the environment that is recorded in a
    snapshot with the current environment.
    """

    archive: Archive
    decoder: Callable[[], Decoder]
    restorer: Restorer
    host: MemberHost
    start_program: StartProgram
    check_nodes: Callable[[], Sequence[NodeAccess]] = tuple
    interval: timedelta | None = None
    settings: ReadinessSettings = field(default_factory=ReadinessSettings)
    find_differences: Callable[[Snapshot], Sequence[EnvironmentDifference]] = lambda _: ()
    identify_cluster: Callable[[Snapshot], RunningCluster | None] = lambda _: None
    available_keys: AvailableKeys = NO_KEYS
    policy: RetentionPolicy | None = None

    @property
    def context(self) -> Context:
        return self.archive.context


def check_kit(directory: Path, *, ports: KitPorts) -> Iterator[Finding]:
    newest = None
    try:
        catalog = read_catalog(ports.archive, with_recoveries=True, checks_access=True)
    except EtcdDrError as error:
        yield _check_from_error("store", error)
    else:
        newest = catalog.newest_verified
        yield from check_each_store(ports.archive, catalog, newest)
        yield from check_markers(ports.archive, catalog)
        yield from _check_snapshots(directory, catalog, newest, ports=ports)
        yield from _check_recovery_lock(ports.archive)
    ports.context.raise_if_cancelled()
    archive_check = _check_archive(directory, newest, ports)
    yield archive_check
    yield from _check_binaries(newest, ports, is_in_kit=newest is not None and archive_check.severity is Severity.OK)
    ports.context.raise_if_cancelled()
    yield from _check_nodes(ports)
    if newest is not None:
        ports.context.raise_if_cancelled()
        running = ports.identify_cluster(newest)
        if running is not None and (mismatch := describe_mismatch(newest, running)):
            build_check = warning_check if running.is_registered else failed_check
            yield build_check("cluster", mismatch, MISMATCH_HINT)
        for difference in ports.find_differences(newest):
            build_check = warning_check if difference.hinders else passed_check
            yield build_check(difference.code, difference.summary, difference.before or difference.after)


def _check_snapshots(
    directory: Path, catalog: Catalog, newest: Snapshot | None, *, ports: KitPorts
) -> Iterator[Finding]:
    now = ports.context.clock.now()
    verified_count = sum(snapshot.is_verified for snapshot in catalog.all_snapshots)
    snapshot_count = format_count(len(catalog.all_snapshots), "snapshot")
    archive = ports.archive
    location = f"cluster {archive.cluster}" if archive.copies else archive.store.url(archive.layout.root)
    store_summary = f"{location} has {snapshot_count} ({verified_count} verified)"
    if catalog.has_unchecked_signatures or (ports.archive.store.signatures.are_required and catalog.all_snapshots):
        yield check_signers(catalog)
    if newest is None and catalog.unsigned:
        yield passed_check("store", store_summary)
        yield skipped_check("key", "cannot test the key without a trusted snapshot")
        return
    if newest is None:
        yield failed_check(
            "store", store_summary, hint("Take and verify a snapshot:", ShellCommand("etcd-dr snapshot save"))
        )
        yield skipped_check("key", "cannot test the key without a verified snapshot")
        return
    yield passed_check("store", store_summary)
    yield check_from_finding("newest snapshot", evaluate_newest(catalog.snapshots[-1], newest))
    age = evaluate_age(newest, now=now, interval=ports.interval, thresholds=ports.settings.thresholds)
    yield check_from_finding("snapshot age", age)
    problem = try_key(newest, ports.archive, decoder=ports.decoder)
    if problem:
        yield _check_from_error("key", problem)
    elif newest.summary.is_encrypted:
        yield passed_check("key", f"an available key decrypts {newest.id}")
    else:
        yield passed_check("key", f"no key is needed for {newest.id}")
    log = _read_log(ports)

    def retention_of(needed: NeededKey) -> RetentionForecast | None:
        ids = needed.snapshot_ids
        settings = ports.settings.changes
        retained_log = RetainedLog(log, settings.keep) if settings.is_enabled and isinstance(log, ChangeLog) else None
        return forecast_retention(catalog, ids, ports.policy, now=now, interval=ports.interval, changes=retained_log)

    checks = (
        check_other_keys(
            catalog.snapshots, ports.available_keys, tested_id=newest.summary.id, retention_of=retention_of
        ),
        check_from_finding("drill", evaluate_drills(catalog, now=now, max_age=ports.settings.drill_max_age)),
        check_encryption_config(newest, newest_key_file_problem(catalog)),
    )
    yield from filter(None, checks)
    yield from _check_log(log, catalog, newest, ports=ports)
    kit_urls = _read_metadata(directory, "peer_urls")
    if isinstance(kit_urls, list):
        snapshot_urls = [url for member in newest.manifest.topology for url in member.peer_urls]
        yield check_topology([str(url) for url in kit_urls], snapshot_urls)


def _read_log(ports: KitPorts) -> ChangeLog | EtcdDrError | None:
    """Return the change log, or the error that occurred while listing it.

    Returns None if the cluster is backed up by an external tool.
    """
    if ports.settings.is_external:
        return None
    try:
        return read_change_log(ports.archive)
    except EtcdDrError as error:
        return error


def _check_log(
    log: ChangeLog | EtcdDrError | None,
    catalog: Catalog,
    newest: Snapshot,
    *,
    ports: KitPorts,
) -> Iterator[Finding]:
    if isinstance(log, EtcdDrError):
        detail = f"cannot list the change log, so a recovery would restore only the newest snapshot: {log}"
        yield warning_check("log of changes", detail, log.next_step)
    if not isinstance(log, ChangeLog):
        return
    now = ports.context.clock.now()
    problem = None
    status = change_log_status(log, catalog, ports.settings.changes, observed_at=now, now=now)
    if status is None:
        return
    if log.newest is not None:
        try:
            archive = ports.archive
            read_segment(archive, log.newest.segments[-1], decoder=ports.decoder())
        except EtcdDrError as error:
            problem = error
    yield check_change_log(status, problem, verified_at=newest.taken_at)


def _check_recovery_lock(archive: Archive) -> Iterator[Finding]:
    """Check that no unfinished recovery holds the recovery lock and that the store is writable.

    A held lock or a read-only store would block a recovery. Without this check, the problem could go unnoticed until an
    emergency.
    """
    try:
        lock = read_lock(archive)
    except EtcdDrError as error:
        yield _check_from_error("other recoveries", error)
    else:
        if lock is not None:
            name = lock.recovery_id
            since = f"{lock.since:%Y-%m-%d %H:%M} UTC"
            yield warning_check(
                "other recoveries",
                f"recovery {name}, started by {lock.by} at {since}, is unfinished and blocks other recoveries",
                hint(
                    "Check the progress of that recovery:",
                    ShellCommand(f"etcd-dr recover status {name}"),
                    "If no one is working on it, either resume it or abort it:",
                    ShellCommand(f"etcd-dr recover resume {name}"),
                    ShellCommand(f"etcd-dr recover abort {name}"),
                ),
            )
    problem = find_write_problem(archive)
    if not problem:
        yield passed_check("lock", "a recovery can write its lock and its journal to the store")
        return
    yield warning_check(
        "lock",
        f"cannot write to the store: {problem}",
        "With these credentials, a recovery requires --no-store-writes, which disables protection against concurrent "
        "recoveries. Keep read-write credentials with the kit. See `etcd-dr docs permissions`.",
    )


def _read_metadata(directory: Path, key: str) -> Any:
    try:
        return json.loads(_read_start(directory / FACTS_NAME))[key]
    except (OSError, ValueError, KeyError, TypeError):
        return None


def _check_binaries(newest: Snapshot | None, ports: KitPorts, *, is_in_kit: bool) -> Iterator[Finding]:
    server = EtcdVersion.parse(newest.summary.etcd_version or "") if newest else None
    version_note = f"for etcd {server}" if server else "(the cluster's etcd version is unknown)"
    unpack_hint = (
        f"The kit's archive includes the etcd binaries. Run etcd-dr from that archive, as described in {PAGE_NAME}."
    )
    for name, programs in (("restore tool", ports.restorer), ("etcd for drills", ports.host)):
        try:
            yield passed_check(name, f"{programs.version_for(server)} {version_note}")
        except EtcdDrError as error:
            is_needed = programs is ports.restorer and not is_in_kit
            step = unpack_hint if is_in_kit else error.next_step
            yield _check_from_error(name, error) if is_needed else warning_check(name, error.message, step)


_ADD_ARCHIVE_HINT = hint(
    "Create the kit again with a release archive:", ShellCommand("etcd-dr recover kit create DIRECTORY --archive FILE")
)


def _check_archive(directory: Path, newest: Snapshot | None, ports: KitPorts) -> Finding:
    try:
        metadata = _read_metadata(directory, "archive")
        archive = KitArchive(Path(metadata["name"]).name, (), int(metadata["unpacked_bytes"]))
    except (ValueError, KeyError, TypeError):  # The kit has no archive. Earlier releases omit the key.
        detail = "the kit does not include etcd-dr, so etcd-dr must already be installed on the recovery machine"
        return skipped_check("archive", detail, _ADD_ARCHIVE_HINT)
    try:
        _verify_checksum(directory / archive.name)
        with ports.start_program(directory / archive.name, archive) as program:
            if config_error := program.find_config_error(directory / CONFIG_NAME):
                detail = f"the etcd-dr in the archive cannot read the kit's configuration: {config_error}"
                return warning_check("archive", detail[:300], _ADD_ARCHIVE_HINT)
            return _check_compatibility(program, newest)
    except EtcdDrError as error:
        return warning_check("archive", str(error), error.next_step)


def _verify_checksum(file: Path) -> None:
    try:
        with file.open("rb") as opened:
            digest = hashlib.file_digest(opened, "sha256").hexdigest()
        listed = file.with_name(SUMS_NAME).read_text(encoding="ascii").splitlines()
    except (OSError, ValueError) as error:
        raise FileUnreadable(
            f"cannot read the archive or its checksum: {error}", subject=file.name, next_step=_ADD_ARCHIVE_HINT
        ) from error
    if f"{digest}  {file.name}" not in listed:
        raise FileUnreadable(
            f"the archive is damaged: its checksum does not match {SUMS_NAME}",
            subject=file.name,
            next_step=_ADD_ARCHIVE_HINT,
        )


def _check_compatibility(program: StartedProgram, newest: Snapshot | None) -> Finding:
    summary = f"etcd-dr {program.version} runs on this machine"
    if newest is None:
        return passed_check("archive", summary)
    kit_version = EtcdVersion.parse(program.version)
    writer_version = EtcdVersion.parse(newest.summary.tool_version)
    if kit_version is not None and writer_version is not None and kit_version < writer_version:
        detail = (
            f"the archive contains etcd-dr {kit_version}, which may not fully support snapshots taken by "
            f"etcd-dr {writer_version}"
        )
        return warning_check("archive", detail, _ADD_ARCHIVE_HINT)
    server = EtcdVersion.parse(newest.summary.etcd_version or "")
    try:
        tool = program.restorer.version_for(server)
    except EtcdDrError as error:
        return warning_check("archive", f"{summary}, but cannot restore a snapshot: {error.message}", _ADD_ARCHIVE_HINT)
    return passed_check(
        "archive", f"{summary} and can restore {f'etcd {server}' if server else 'the snapshot'} with {tool}"
    )


def _check_nodes(ports: KitPorts) -> Iterator[Finding]:
    server = ports.settings.server
    if server is not None and server.token_file:
        name = server.distribution.name
        yield skipped_check(NODES_CHECK, f"{name} uses its own restore command; see {PAGE_NAME} for the steps")
        return
    nodes = ports.check_nodes()
    if not nodes:
        yield warning_check(
            NODES_CHECK,
            "node access was not checked, because the kit does not list the nodes",
            f"Add control_plane to {CONFIG_NAME}, or repeat this check with --ssh-node ADDRESS for each node.",
        )
    for node in nodes:
        if node.failure is not None:
            yield failed_check(f"node {node.name}", node.failure.message, node.failure.next_step)
        else:
            yield passed_check(f"node {node.name}", f"reachable ({node.location})")


def _check_from_error(name: str, error: EtcdDrError) -> Finding:
    return failed_check(name, str(error), error.next_step)
