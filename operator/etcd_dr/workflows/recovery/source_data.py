"""The data of a new cluster: brought here once and proven, and the data directory of each member built from it.

- A file counts when its bytes have the digest that was named, every page of its database was read, and its HashKV is
  the one that was predicted. What was fetched before is used again only while its digest is the one in the journal.
- A survivor's database comes over its API while it serves; its stream is checked as for a snapshot, and its hash
  compared with what the member itself answers. Else its file is read from the stopped node and given the trailer that
  it lacks.
- Of a moment behind a snapshot the plan has the stretch, the revision and a digest over the changes. Their segments
  are looked up again: they may have grown together, or a snapshot that was taken since disagrees with them.
- Where etcd asks for a login, the configured user gets the configured password in this one file, before anything is
  built from it. Cut off at any point, the file is not the one that the journal names, and is fetched again. Where
  nobody could log in afterwards, the recovery stops here: no node was touched.
- A downgrade to 3.4 that was never ended is ended in it: no etcd 3.5 starts on it else (docs/runbooks/findings.md).
- One member's directory is restored from the source, the others get its database (`RestoreOrder.database`). Each has
  the ids in its WAL that the plan computed, and the HashKV that follows from the source. One that is here already is
  kept when it passes, and built anew when it does not.
- Where each member needs a file of its own here, most of it is written while the snapshot arrives
  (`RestoreOrder.early_copies`). It is proven as any other copy.
- A node that fetches the snapshot itself only saves the way: what is placed is the directory that was proven here.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.examination import bumped_hash_kv
from etcd_dr.boltdb.source import TRAILER_BYTES
from etcd_dr.domain.changes.change_log import ChangeLog, Moment
from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.cluster_content import LoginResult, known_users
from etcd_dr.domain.database import DATABASE, DatabaseStatus, Examination, HashKv
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.surroundings import closed_door, other_users
from etcd_dr.domain.nodes.talos import DATABASE_FILE
from etcd_dr.domain.records import parse_record
from etcd_dr.domain.recovery.candidate import LogMoment
from etcd_dr.domain.recovery.journal import Facts
from etcd_dr.domain.recovery.steps import BuildData, FetchSnapshot, FetchSurvivor, PlaceData, Preflight, TalosPreflight
from etcd_dr.domain.snapshots.manifest import MAX_MANIFEST_BYTES, Manifest
from etcd_dr.domain.snapshots.raised_revisions import LEAST_BUMP
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import moment
from etcd_dr.domain.write_ahead_log import HEAD_BYTES, WalUnreadable, is_first_wal, read_wal_identity
from etcd_dr.errors import (
    AccessDenied,
    Cancelled,
    EtcdDrError,
    EtcdError,
    NodeError,
    RecoveryError,
    SnapshotDamaged,
    VerificationFailed,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import FetchingNode, TalosActor, TalosNode
from etcd_dr.ports.etcd import EtcdMember
from etcd_dr.ports.machine import FileSink, RestoreOrder
from etcd_dr.ports.object_store import Download
from etcd_dr.workflows.changes.build import fetch_moment
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.pinning import pin_by_name
from etcd_dr.workflows.recovery.work import Work
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.expectations import find_user, judge_login, read_users
from etcd_dr.workflows.snapshots.stream import fetch_snapshot, receive_stream


def source_file(work: Work) -> Path:
    """Return where the fetched data lies."""
    return work.place.path("source", "snapshot.db")


def is_fetched(step: FetchSnapshot | FetchSurvivor, work: Work) -> bool:
    """Whether what this step fetched still lies here, to the last bit."""
    facts = work.recorder.progress.facts.get(step.id, {})
    path = source_file(work)
    return work.place.size_bytes(path) == facts.get("size_bytes") and str(work.place.digest(path)) == facts.get(
        "digest"
    )


def fetch_stored(step: FetchSnapshot, work: Work) -> Facts:
    """Fetch the snapshot in clear and prove it against its manifest; with a moment, put the changes until then behind it."""
    has_room = not work.place.names(work.place.directory / "built")  # the plan has counted each database once
    with work.place.fetching(early_copies=_early_copies(work) if has_room else ()) as files:
        if step.moment is not None:
            return _fetch_moment(step, step.moment, work, files)
        return _fetch_snapshot(step, work, files)


def _early_copies(work: Work) -> list[Path]:
    """Return a place for each member but the first, where each needs a database file of its own on this machine."""
    if not platform_named(work.plan.platform).takes_built_files:
        return []
    count = sum(isinstance(step, BuildData) for step in work.plan.steps)
    return [work.place.path("source", f"copy-{number}.db") for number in range(1, count)]


def _fetch_snapshot(step: FetchSnapshot, work: Work, files: FileSink) -> Facts:
    manifest = _manifest(step, work)
    path = source_file(work)
    is_here = work.place.size_bytes(path) == manifest.database.size_bytes
    if not is_here or work.place.digest(path) != manifest.plain_digest:
        fetch_snapshot(work.archive(), manifest, path, decoder=work.ports.tools.decoder, files=files, overwrite=True)
    # Its trailer is part of the digest that was compared.
    examination = boltdb.examine(path, with_hash_kv=True, before_bump=bool(planned_bump(work)))
    status = _sound(examination, subject=step.snapshot_id)
    told = manifest.trailer_digest
    trailer = examination.trailer.digest
    if told is not None and trailer != told.hex:
        raise _unusable(
            f"the snapshot's trailing checksum is {trailer}, but the snapshot manifest specifies {told.hex}",
            subject=step.snapshot_id,
        )
    kept = manifest.database.hash_kv
    own = status.hash_kv
    if kept and own and own != HashKv(kept.hash, kept.revision, kept.compact_revision):
        raise _unusable(
            f"the snapshot's hash (HashKV) is {own.hash} at revision {own.revision}, but the snapshot manifest "
            f"specifies {kept.hash} at revision {kept.revision}",
            subject=step.snapshot_id,
        )
    digest = manifest.plain_digest if examination.trailer.present else _append_trailer(work, path)
    return _fetched_facts(work, path, examination, status, digest=digest) | _fit(step, work, path)


def _fetch_moment(step: FetchSnapshot, planned: LogMoment, work: Work, files: FileSink) -> Facts:
    """Build the database of a moment, and prove that it is the planned one, and the one that was built before elsewhere."""
    manifest = _manifest(step, work)
    path = source_file(work)
    before = work.recorder.progress.facts.get(step.id, {})
    if not (before and is_fetched(step, work)):
        _build_planned(planned, manifest, path, work=work, files=files)
    examination = boltdb.examine(path, with_hash_kv=True, before_bump=bool(planned_bump(work)), check_trailer=True)
    status = _sound(examination, subject=f"{step.snapshot_id} with the change log applied")
    if status.current_revision != planned.revision:
        raise _unusable(
            f"the restored database is at revision {status.current_revision}, but the plan expects revision "
            f"{planned.revision}",
            subject=step.snapshot_id,
        )
    facts = _fetched_facts(work, path, examination, status, digest=_digest(work, path))
    if before.get("hash") not in (None, facts["hash"]):
        raise _unusable(
            "the rebuilt database differs from the database that this recovery built earlier (HashKV "
            f"{facts['hash']} instead of {before['hash']})",
            subject=step.snapshot_id,
        )
    return facts | {"changes": planned.changes} | _fit(step, work, path)


def _build_planned(planned: LogMoment, manifest: Manifest, path: Path, *, work: Work, files: FileSink) -> None:
    """Write the database to `path`, where a file may be. Raises SnapshotDamaged where the log has not what the plan names any more."""
    archive = work.archive()
    snapshot = Snapshot.of(manifest)
    log = read_change_log(archive)
    known = read_catalogue(archive)
    if _find(planned, snapshot, log) is None:
        raise _changed(
            manifest,
            f"cannot restore to revision {planned.revision} because some of the required change log segments are no "
            "longer available",
        )
    moment = _find(planned, snapshot, log.believing(known.snapshots))
    if moment is None:
        raise _changed(
            manifest,
            f"cannot restore to revision {planned.revision} because the change log is unreliable: replaying it does "
            "not reproduce the data in a later snapshot",
        )
    decoder = work.ports.tools.decoder
    built = fetch_moment(moment, path, archive=archive, decoder=decoder, files=files, overwrite=True, with_digest=True)
    if built.changes_digest != planned.digest:
        raise _changed(
            manifest,
            f"the change log was modified after the plan was created (its digest is {built.changes_digest}, but the "
            f"plan expects {planned.digest})",
        )


def _find(planned: LogMoment, snapshot: Snapshot, log: ChangeLog) -> Moment | None:
    stretch = ChangeLog(tuple(span for span in log.spans if str(span.stretch) == planned.stretch))
    return stretch.at_revision(planned.revision, [snapshot])


def _changed(manifest: Manifest, what: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        what,
        subject=f"change log after snapshot {manifest.snapshot_id}",
        next_step=hint(
            "Abort this recovery:",
            ShellCommand("etcd-dr recover abort"),
            "Then create a new plan, which uses the part of the change log that is still available:",
            ShellCommand("etcd-dr recover plan"),
        ),
    )


def _manifest(step: FetchSnapshot, work: Work) -> Manifest:
    """Read the manifest again, and refuse one that is not what the plan was made from."""
    archive = work.archive()
    store = archive.store
    key = archive.layout.manifest(SnapshotId.parse(step.snapshot_id))
    manifest = parse_record(Manifest, store.get(key, limit_bytes=MAX_MANIFEST_BYTES), subject=store.url(key))
    planned = work.plan.source.plain_digest if work.plan.source is not None else None
    if planned is not None and planned != str(manifest.plain_digest):
        raise SnapshotDamaged(
            f"the snapshot manifest specifies digest {manifest.plain_digest}, but the plan expects {planned}",
            subject=store.url(key),
            next_step=hint(
                "The snapshot manifest in the store changed after the plan was created. Abort this recovery, then "
                "create a new plan:",
                ShellCommand("etcd-dr recover abort"),
                ShellCommand("etcd-dr recover plan"),
            ),
        )
    return manifest


def place_from_store(step: PlaceData, node: FetchingNode, work: Work, *, size_bytes: int) -> Facts:
    """Let the node fetch the snapshot itself and place the data from it, if it can; return which way it goes, and why."""
    fetch = next((each for each in work.plan.steps if isinstance(each, FetchSnapshot)), None)
    if fetch is None:
        return {
            "through": "exec",
            "why_no_job": "a Job cannot be used because the data comes from a surviving member, not from the store",
        }
    if size_bytes < node.fetches_from_bytes:
        return {
            "through": "exec",
            "why_no_job": "a Job is not needed because the database is smaller than control_plane.pods.job_from_bytes",
        }
    built = built_directory(work, step.member)
    deadline = work.limits.copy_deadline(size_bytes)
    try:
        download = _download(fetch, work, seconds=int(deadline))
        sent_bytes = node.place_fetched(built, download, recovery_id=work.recovery_id, deadline=deadline)
    except Cancelled:
        raise
    except EtcdDrError as error:
        work.warn("recovery.data_through_exec", node=step.node, error=error)
        return {"through": "exec", "why_no_job": error.message}
    return {} if sent_bytes is None else {"through": "job", "sent_bytes": sent_bytes}


def _download(step: FetchSnapshot, work: Work, *, seconds: int) -> Download:
    """Return what lets a node fetch this snapshot for so long. Raises StoreError, UnsupportedFormat where nothing does."""
    archive = work.archive()
    manifest = _manifest(step, work)
    store = archive.store
    key = archive.layout.data(manifest.snapshot_id)
    presigned = store.presign(key, seconds=seconds)
    file_key = b""
    stages = tuple(stage for stage in manifest.stages if stage.name != "age")
    if stages != manifest.stages:
        with store.read(key) as chunks:
            file_key = work.ports.tools.decoder.file_key(next(chunks, b""), subject=store.url(key))
    return Download(presigned, file_key, stages, manifest.database.size_bytes)


def fetch_survivor(step: FetchSurvivor, work: Work) -> Facts:
    """Take the survivor's database: over its API while it serves, else from its node while it is stopped."""
    path = source_file(work)
    streamed = _stream_survivor(step, work, path) if step.endpoint else None
    digest = streamed or _read_survivor(step, work, path)
    examination = boltdb.examine(path, with_hash_kv=True, before_bump=bool(planned_bump(work)), check_trailer=True)
    status = _sound(examination, subject=f"member {step.member}")
    is_equal = _equals_live(step, work, path, status) if streamed else None
    if not examination.trailer.present:
        digest = _append_trailer(work, path)
    facts = _fetched_facts(work, path, examination, status, digest=digest)
    return facts | {"member": step.member, "equals_live_hash": is_equal} | _fit(step, work, path)


def _stream_survivor(step: FetchSurvivor, work: Work, path: Path) -> Digest | None:
    """Stream from a member that serves; None where it does not answer any more and its node must be asked."""
    try:
        with work.member(step.endpoint) as member:
            pin_by_name(member, step.member, deadline=work.limits.snapshot.call_deadline)
            size_bytes = member.status(deadline=work.limits.snapshot.call_deadline).db_size_bytes
            return save_snapshot(work, member, path, subject=step.endpoint, size_bytes=size_bytes)
    except EtcdError as error:
        work.warn("recovery.survivor_api_failed", node=step.node or step.member, error=error)
        return None


def _equals_live(step: FetchSurvivor, work: Work, path: Path, status: DatabaseStatus) -> bool | None:
    """Compare the file with what the survivor itself answers to HashKV; None where it cannot be compared.

    A survivor without a quorum takes no writes. Raises SnapshotDamaged where the hashes differ.
    """
    deadline = work.limits.snapshot.hash_deadline(status.total_size_bytes)
    try:
        with work.member(step.endpoint) as member:
            pin_by_name(member, step.member, deadline=work.limits.snapshot.call_deadline)
            live = member.hash_kv(revision=status.current_revision, deadline=deadline)
        mine = boltdb.hash_kv(path, revision=live.revision, compact_revision=live.compact_revision)
    except EtcdError as error:  # it went down meanwhile, or compacted: the pages were read all the same
        work.warn("recovery.survivor_not_compared", node=step.node or step.member, error=error)
        return None
    if mine.hash != live.hash:
        raise _unusable(
            f"the copied database has hash (HashKV) {mine.hash} at revision {live.revision}, but the running member "
            f"reports {live.hash}",
            subject=f"member {step.member}",
        )
    return True


def _read_survivor(step: FetchSurvivor, work: Work, path: Path) -> Digest:
    """Read the database file from its node, etcd stopped; put back first what this recovery has set aside already.

    The second case is a resume on another machine: the copy that was fetched before is not here. Where the files were
    deleted under a running etcd, what it holds open is the last copy: then it is read first, and not stopped. Nor is an
    etcd whose database is not seen on the disk, whatever else was seen: it may be that one.
    """
    if work.ports.talos is not None:
        with work.talos(step.node) as talos:
            return save_talos_file(work, talos, DATABASE_FILE, path)[0]
    node = work.node(step.node)
    limits = work.limits
    data = node.look(deadline=limits.node_deadline).data
    was_set_aside = work.facts_of("set-data-aside", node=step.node) is not None
    is_on_disk = data is not None and data.database_bytes is not None and not data.lives_in_process
    if is_on_disk or was_set_aside:
        node.stop_etcd(recovery_id=work.recovery_id, deadline=limits.node_deadline)
    if was_set_aside:
        node.put_data_back(recovery_id=work.recovery_id, deadline=limits.node_deadline)
    digest, _ = work.save(path, lambda take: node.read_database(take, deadline=limits.copy_deadline()))
    if was_set_aside:
        node.set_data_aside(recovery_id=work.recovery_id, deadline=limits.node_deadline)
    return digest


def save_snapshot(work: Work, member: EtcdMember | TalosNode, path: Path, *, subject: str, size_bytes: int) -> Digest:
    """Save the snapshot that a member sends, checked as every other one, and return its digest."""
    limits = work.limits.snapshot
    total_deadline = limits.stream_deadline(size_bytes)
    with (
        work.new_file(path) as part,
        member.snapshot(stall_deadline=limits.stall_deadline, total_deadline=total_deadline) as stream,
    ):
        checked = receive_stream(stream, part.write, subject=subject, context=work.context)
    return checked.plain_digest


def save_talos_file(work: Work, node: TalosActor, source: str, path: Path, *, at_least: int = 0) -> tuple[Digest, int]:
    """Save a file of a Talos node, and return its digest and size. A read that fails half-way looks like its end."""
    limits = work.limits
    total_deadline = max(limits.copy_deadline(), limits.copy_deadline(at_least))

    def send(take: Callable[[bytes], object]) -> None:
        with (
            node.read_stream(source, stall_deadline=limits.stall_deadline, total_deadline=total_deadline) as stream,
            work.context.cancellation.on_cancel(stream.cancel),
        ):
            for chunk in stream:
                take(chunk.blob)

    return work.save(path, send)


def _fit(step: FetchSnapshot | FetchSurvivor, work: Work, path: Path) -> Facts:
    """Let the configured login fit the fetched file, and etcd start on it; return what changed of its facts."""
    facts = _fit_login(step, work, path)
    was_changed = facts.get("login_result") == LoginResult.CHANGED
    if (ended := boltdb.end_of_downgrade(path)) is not None:
        at, body = ended
        size_bytes = (work.place.size_bytes(path) or 0) - (0 if was_changed else TRAILER_BYTES)
        work.place.replace(path, body, at=at, size_bytes=size_bytes)
        facts = {**facts, "ended_downgrade": True}
        was_changed = True
    return {**facts, "digest": str(_append_trailer(work, path))} if was_changed else facts


def _fit_login(step: FetchSnapshot | FetchSurvivor, work: Work, path: Path) -> Facts:
    """Return how the login did, and who else has a password. Where one was changed, the file has lost its trailer.

    Raises RecoveryError where nobody could log in, ConfigError where the password cannot be read.
    """
    login = work.ports.tools.login
    users = read_users(path) if step.fits_login and login is not None else None
    if users is None or login is None:
        return {}
    name = login.in_use.user
    result = judge_login(users, login) if name else None
    known = known_users(users, login=name, result=result)
    problem, way_out = closed_door(login.in_use, known)
    if problem:
        raise RecoveryError(
            problem, subject=work.plan.cluster, next_step=hint("This step did not change any node.", way_out)
        )
    user = find_user(users, name)
    if user is not None and result is LoginResult.CHANGED:
        size_bytes = work.place.size_bytes(path) or 0
        work.place.replace(path, login.hashed(), at=user.offset, size_bytes=size_bytes - TRAILER_BYTES)
    return {"login": name, "login_result": result, "other_users": other_users(known, name)} if name else {}


def old_passwords(work: Work) -> str:
    """Return the hint for a login failure after a restore. It is empty if no snapshot was restored or no user is set."""
    source = work.plan.source
    login = work.ports.tools.login
    if source is None or source.kind != "snapshot" or login is None or not login.in_use.user:
        return ""
    if work.facts_of("place-data") is None:  # whoever refuses has the old data still
        return ""
    then = moment(SnapshotId.parse(source.name).taken_at)
    return (
        f"The restore reverted etcd passwords to their values at {then}, which may have caused the login failure. "
        f"Save the old password of user {login.in_use.user} in a file. Specify the file with etcd.password_file or "
        "--password-file, then resume the recovery."
    )


def explained(error: EtcdDrError, work: Work) -> EtcdDrError:
    """Return the error of a step. The hint of a login failure after a restore starts with the password advice."""
    advice = old_passwords(work) if isinstance(error, AccessDenied) else ""
    if not advice:
        return error
    told = AccessDenied(
        error.message, subject=error.subject, next_step=hint(advice, error.next_step), context=error.context
    )
    told.__cause__ = error
    return told


def _append_trailer(work: Work, path: Path) -> Digest:
    """Give a file that was proven page by page the trailer that etcdutl asks for: the SHA-256 of its bytes."""
    work.place.append(path, bytes.fromhex(_digest(work, path).hex))
    return _digest(work, path)


def _digest(work: Work, path: Path) -> Digest:
    found = work.place.digest(path)
    if found is None:
        raise NodeError("the file disappeared after it was read", subject=str(path))
    return found


def _sound(examination: Examination, *, subject: str) -> DatabaseStatus:
    """Return the status of an intact database. Raises SnapshotDamaged with the first thing that is wrong."""
    if examination.status is None or not examination.is_intact:
        first = examination.errors[0] if examination.errors else None
        told = f"{first.code} at {first.where}: {first.detail}" if first else "the file could not be read completely"
        raise _unusable(f"the database is damaged: {told}", subject=subject)
    return examination.status


def _unusable(message: str, *, subject: str) -> SnapshotDamaged:
    next_step = hint(
        "This data cannot be used for the recovery. Abort the recovery, then create a plan with another source:",
        ShellCommand("etcd-dr recover abort"),
        ShellCommand("etcd-dr recover plan"),
    )
    return SnapshotDamaged(message, subject=subject, next_step=next_step)


def _fetched_facts(
    work: Work, path: Path, examination: Examination, status: DatabaseStatus, *, digest: Digest
) -> Facts:
    """Return what later steps need to know of the source."""
    facts: Facts = {
        "digest": str(digest),
        "size_bytes": work.place.size_bytes(path),
        "revision": status.current_revision,
        "last_record": status.revision,
        "compact_revision": status.compact_revision,
        "hash": status.hash_kv.hash if status.hash_kv else None,
        "live_keys": status.live_key_count,
        "alarms": ", ".join(alarm.kind for alarm in status.alarms),
        "had_trailer": examination.trailer.present,
    }
    bump = planned_bump(work)
    source = work.plan.source
    if not bump:
        return facts
    if source is not None and source.revision is None:  # as of survivors on Talos: the plan names the revision to reach
        bump = max(LEAST_BUMP, bump - status.current_revision)
    return facts | {"hash_compacted": status.hash_before_bump, "bump_revision": bump}


def planned_bump(work: Work) -> int | None:
    """Return by how much the members that are built get higher revisions, as planned; None: the plan builds none."""
    return next((step.bump_revision for step in work.plan.steps if isinstance(step, BuildData)), None)


def _bump_of(facts: Facts, planned: int) -> int:
    """Return by how much the fetched data is raised. What an earlier etcd-dr fetched is raised as planned."""
    bump = facts.get("bump_revision")
    return bump if isinstance(bump, int) else planned


def find_tool(work: Work) -> Facts:
    """Return the version of the etcdutl that will build the data; nothing where none is built."""
    bump = planned_bump(work)
    if bump is None:
        return {}
    return {"tool_version": str(work.ports.tools.restorer.version_for(_server_version(work), must_bump=bool(bump)))}


def _server_version(work: Work) -> EtcdVersion | None:
    """Return the version line of the cluster's servers, as the plan has it."""
    for step in work.plan.steps:
        if isinstance(step, Preflight | TalosPreflight) and step.etcdutl_minor:
            return EtcdVersion.parse(f"{step.etcdutl_minor}.0")
    return None


def predicted_hash(work: Work) -> HashKv | None:
    """Return what every member of the new cluster will answer; None where none is built, or the source has no hash."""
    bump = planned_bump(work)
    if bump is None:
        return None
    facts = work.facts_of("fetch-snapshot", "fetch-survivor")
    if facts is None:
        raise RecoveryError(
            "cannot build the data directories because the journal has no record of the source data (a snapshot or "
            "a member's database)",
            subject=work.recovery_id,
        )
    own = facts.get("hash")
    compacted = facts.get("hash_compacted")
    bump = _bump_of(facts, bump)
    if bump and isinstance(compacted, int):
        return bumped_hash_kv(compacted, last_revision=_whole(facts, "last_record"), bump=bump)
    if not bump and isinstance(own, int):
        return HashKv(own, _whole(facts, "revision"), _whole(facts, "compact_revision"))
    return None


def built_directory(work: Work, member: str) -> Path:
    return work.place.path("built", member)


def is_built(step: BuildData, work: Work) -> bool:
    """Whether what this step built lies here; what is in it is looked at when it is placed."""
    return bool(work.place.names(built_directory(work, step.member)))


def build_data(step: BuildData, work: Work) -> Facts:
    directory = built_directory(work, step.member)
    if work.place.names(directory):
        for copy in _early_copies(work):  # one would be left over, in room that the plan has not counted
            work.place.discard(copy)
        try:
            return _proven(step, work, directory)
        except EtcdDrError:
            work.place.discard(directory)  # the remains of a call that was cut off, or of an earlier source
    work.once.restore(partial(_restore, step, work))
    return _proven(step, work, directory)


def _restore(step: BuildData, work: Work, database: Path | None) -> Path:
    """Build the directory, with the `database` of another member if there is one, and return its own."""
    directory = built_directory(work, step.member)
    order = RestoreOrder(
        source=source_file(work),
        data_dir=directory,
        name=step.member,
        peer_urls=step.peer_urls,
        initial_cluster=step.initial_cluster,
        token=step.token,
        bump_revision=_bump_of(work.facts_of("fetch-snapshot", "fetch-survivor") or {}, step.bump_revision),
        skip_hash_check=True,  # its digest was compared when it was fetched, and the result is proven by itself
        database=database,
        may_link=not platform_named(work.plan.platform).takes_built_files,
        early_copies=_early_copies(work) if database else (),
    )
    cancellation = work.context.cancellation
    work.ports.tools.restorer.restore(order, server=_server_version(work), cancellation=cancellation)
    return directory / DATABASE


def _proven(step: BuildData, work: Work, directory: Path) -> Facts:
    member_id, cluster_id = _identity(step, work, directory / "member" / "wal")
    database = directory / DATABASE
    if work.place.size_bytes(database) is None:
        raise _failed(step, "the data directory has no database")
    facts = work.once.facts(database, work.place, lambda: _proven_database(step, work, database))
    return {"member_id": member_id, "cluster_id": cluster_id, **facts}


def _proven_database(step: BuildData, work: Work, database: Path) -> Facts:
    """Read every page, and compare the hash with the one that follows from the source."""
    examination = boltdb.examine(database, live_keys=False, with_hash_kv=True)
    status = examination.status
    if status is None or not examination.is_intact:
        raise _failed(step, "the database is damaged")
    predicted = predicted_hash(work)
    if predicted is not None and status.hash_kv is not None and status.hash_kv != predicted:
        raise _failed(step, f"the database has hash (HashKV) {status.hash_kv}, but {predicted} was expected")
    return {
        "hash": status.hash_kv.hash if status.hash_kv else None,
        "revision": status.current_revision,
        "compact_revision": status.compact_revision,
        "database_bytes": examination.file_size_bytes,
    }


def _identity(step: BuildData, work: Work, wal_dir: Path) -> tuple[str, str]:
    """Return member id and cluster id from the WAL. Raises VerificationFailed where they are not the planned ones."""
    first = next((name for name in work.place.names(wal_dir) if is_first_wal(name)), None)
    if first is None:
        raise _failed(step, "the data directory has no WAL file with a member ID")
    try:
        found = read_wal_identity(work.place.read_head(wal_dir / first, limit_bytes=HEAD_BYTES))
    except WalUnreadable as error:
        raise _failed(step, f"cannot read the member ID from the WAL: {error}") from error
    ids = (f"{found.member_id:x}", f"{found.cluster_id:x}")
    expected = work.plan.expected
    planned = next((each.id for each in expected.members if each.name == step.member), "none") if expected else ""
    if expected is not None and ids != (planned, expected.cluster_id):
        raise _failed(
            step,
            f"the data belongs to member {ids[0]} of cluster {ids[1]}, but the plan expects member {planned} of "
            f"cluster {expected.cluster_id}",
        )
    return ids


def _failed(step: BuildData, message: str) -> VerificationFailed:
    return VerificationFailed(
        message,
        subject=f"data directory built for {step.member}",
        next_step=hint(
            "No data was installed on the nodes. Abort the recovery, then create a plan with another source:",
            ShellCommand("etcd-dr recover abort"),
            ShellCommand("etcd-dr recover plan"),
        ),
    )


def _whole(facts: Facts, name: str) -> int:
    value = facts.get(name)
    if not isinstance(value, int):
        raise RecoveryError(
            f"cannot continue the recovery because the journal entry of the download step has no {name}"
        )
    return value
