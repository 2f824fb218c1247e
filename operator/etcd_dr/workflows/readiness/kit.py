"""Make a break-glass kit (configuration, page, facts, and the sums of all three), and find out whether it would do.

- A check changes nothing: each part is asked for what a recovery would ask of it.
- One answer never hides another: what fails is a check with its next step, and only what depends on it is left out.
- That a key fits is known from the first bytes of a snapshot, and says nothing about the rest of it: that is what
  `verify_snapshot` is for.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.recording import known_changes
from etcd_dr.domain.changes.retention import KeptLog
from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.nodes.surroundings import Difference
from etcd_dr.domain.readiness.kit import (
    CONFIG_NAME,
    FACTS_NAME,
    MAKE_ANEW,
    NODES_CHECK,
    PAGE_NAME,
    SCRIPT_NAME,
    SUMS_NAME,
    KitArchive,
    KitCheck,
    KitFacts,
    KitResult,
    allowed_signers,
    failed,
    judged_check,
    key_file_check,
    left_out,
    log_check,
    other_keys_check,
    passed,
    recovery_page,
    signer_check,
    topology_check,
    warned,
)
from etcd_dr.domain.readiness.verdict import ReadinessTerms
from etcd_dr.domain.retention.policy import RetentionPolicy, Stay, expected_stay
from etcd_dr.domain.signatures import SIGNERS_NAME
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.companions import closed_in
from etcd_dr.domain.snapshots.judgement import judge_age, judge_drills, judge_newest
from etcd_dr.domain.snapshots.keys import NO_KEYS, KeysAtHand, NeededKey
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count
from etcd_dr.errors import EtcdDrError, FileUnreadable, SnapshotDamaged, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.machine import (
    FileSink,
    MemberHost,
    PackedProgram,
    Restorer,
    StartedProgram,
    StartProgram,
    check_new_directory,
    whole_file,
)
from etcd_dr.ports.object_store import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log, read_segment
from etcd_dr.workflows.recovery.status import read_lock
from etcd_dr.workflows.snapshots.catalogue import read_catalogue

_MOST_BYTES = 1 << 20


def make_kit(
    facts: KitFacts,
    configuration: str,
    directory: Path,
    *,
    sink: FileSink,
    program: PackedProgram | None = None,
    script: bytes = b"",
) -> tuple[Path, ...]:
    """Write the kit and return its files, with the `program` in it where there is one to be had.

    `script` builds a moment between two snapshots without etcd-dr; empty: no changes are recorded.

    Raises UsageError where the directory has anything in it, FileUnreadable, LocalStorageFull.
    """
    check_new_directory(directory)
    facts = replace(facts, archive=program.archive if program is not None else None)
    document = {
        "version": 1,
        **chosen_document(
            facts,
            "cluster store=store_url made_at tool_version server_version snapshot_id recipients",
            time=datetime.isoformat,
        ),
        "peer_urls": [url for member in facts.topology for url in member.peer_urls],
        "archive": facts.archive and chosen_document(facts.archive, "name unpacked_bytes"),
    }
    bodies = {
        CONFIG_NAME: configuration.encode(),
        PAGE_NAME: recovery_page(facts).encode(),
        FACTS_NAME: (json.dumps(document, indent=2) + "\n").encode(),
    }
    if facts.signers:
        bodies[SIGNERS_NAME] = allowed_signers(facts.signers).encode()
    if script:
        bodies[SCRIPT_NAME] = script
    digests = {name: hashlib.sha256(body) for name, body in bodies.items()}
    directory.mkdir(mode=0o700, exist_ok=True)
    if program is not None:  # first: if there is no room, the directory stays empty for another try
        name = program.archive.name
        digests[name] = _write_program(program, directory / name, sink=sink)
    bodies[SUMS_NAME] = "".join(f"{digest.hexdigest()}  {name}\n" for name, digest in digests.items()).encode()
    for name, body in bodies.items():
        with whole_file(sink, directory / name) as part:
            part.write(body)
    return tuple(directory / name for name in (*digests, SUMS_NAME))


def _write_program(program: PackedProgram, target: Path, *, sink: FileSink) -> hashlib._Hash:
    digest = hashlib.sha256()
    with whole_file(sink, target, expected_bytes=program.archive.unpacked_bytes // 2) as part:

        def write(data: bytes) -> None:
            digest.update(data)
            part.write(data)

        program.pack(write)
    return digest


class _Enough(Exception):
    """The first plain bytes have come: the key fits."""


def try_key(snapshot: Snapshot, archive: Archive, *, decoder: Callable[[], Decoder]) -> EtcdDrError | None:
    """Return what keeps the snapshot from being opened, None where it opens. `decoder` may raise, too."""
    store = archive.store
    key = archive.layout.data(snapshot.id)

    def take(piece: bytes) -> None:
        if piece:
            raise _Enough

    try:
        with store.read(key) as chunks:
            decoder().decode(
                chunks,
                take,
                stages=snapshot.manifest.stages,
                subject=store.url(key),
                limit_bytes=snapshot.summary.database_bytes,
            )
    except _Enough:
        return None
    except EtcdDrError as error:
        return error
    return SnapshotDamaged(
        "the snapshot is empty",
        subject=str(snapshot.id),
        next_step=hint("Choose another snapshot:", ShellCommand("etcd-dr snapshot list")),
        context={"key": key},
    )


def check_files(directory: Path, needed: Sequence[tuple[str, Path]]) -> Iterator[KitCheck]:
    """Check the kit's own files, and those that its configuration names."""
    yield _sums_check(directory)
    missing = [f"{path} ({key})" for key, path in needed if not _can_read(path)]
    if missing:
        next_step = f"Copy these files to this machine, or correct their paths in {CONFIG_NAME}."
        yield failed("files", f"cannot read {', '.join(missing)}", next_step)
    else:
        yield passed("files", f"all files referenced in {CONFIG_NAME} are readable ({count(len(needed), 'file')})")


def _sums_check(directory: Path) -> KitCheck:
    try:
        lines = (directory / SUMS_NAME).read_text(encoding="ascii").splitlines()
        wanted = {name: digest for digest, _, name in (line.partition("  ") for line in lines)}
        names = [CONFIG_NAME, PAGE_NAME, FACTS_NAME, *([SIGNERS_NAME] if SIGNERS_NAME in wanted else [])]
        found = {name: hashlib.sha256(_head(directory / name)).hexdigest() for name in names}
    except (OSError, ValueError) as error:
        return failed("kit", f"the kit in {directory} is incomplete: {error}"[:300], MAKE_ANEW)
    changed = sorted(name for name, digest in found.items() if wanted.get(name) != digest)
    if changed:
        words = f"these files were modified after the kit was created: {', '.join(changed)}"
        return warned(
            "kit",
            words,
            hint(
                "If the change was intentional, you can ignore this warning. Otherwise, create the kit again:",
                ShellCommand("etcd-dr kit create DIRECTORY"),
            ),
        )
    return passed("kit", "the kit's files match their checksums")


def _head(path: Path, most_bytes: int = _MOST_BYTES) -> bytes:
    with path.open("rb") as file:
        return file.read(most_bytes)


def _can_read(path: Path) -> bool:
    try:
        _head(path, 1)
    except IsADirectoryError:
        return True
    except OSError:
        return False
    return True


@dataclass(frozen=True, slots=True)
class KitPorts:
    """The dependencies of a kit check. `check_nodes` returns nothing if no nodes are known.

    `interval` is the longest time between two scheduled snapshots, or None without a schedule. `find_differences`
    returns the differences between a snapshot and the current environment.
    """

    archive: Archive
    decoder: Callable[[], Decoder]
    restorer: Restorer
    host: MemberHost
    start_program: StartProgram
    check_nodes: Callable[[], Sequence[NodeAccess]] = tuple
    interval: timedelta | None = None
    terms: ReadinessTerms = field(default_factory=ReadinessTerms)
    find_differences: Callable[[Snapshot], Sequence[Difference]] = lambda _: ()
    keys_at_hand: KeysAtHand = NO_KEYS
    policy: RetentionPolicy | None = None

    @property
    def context(self) -> Context:
        """That of the archive."""
        return self.archive.context


def check_kit(directory: Path, *, ports: KitPorts) -> Iterator[KitCheck]:
    """Yield the checks that need the store, the tools and the nodes. Raises Cancelled."""
    newest = None
    try:
        catalogue = read_catalogue(ports.archive, with_recoveries=True)
    except EtcdDrError as error:
        yield _fault("store", error)
    else:
        newest = catalogue.newest_proven
        yield from _snapshot_checks(directory, catalogue, newest, ports=ports)
        yield from _lock_checks(ports.archive)
    ports.context.raise_if_cancelled()
    archive = _archive_check(directory, newest, ports)
    yield archive
    yield from _tool_checks(newest, ports, is_in_kit=newest is not None and archive.result is KitResult.PASSED)
    ports.context.raise_if_cancelled()
    yield from _node_checks(ports)
    if newest is not None:
        ports.context.raise_if_cancelled()
        for each in ports.find_differences(newest):
            yield (warned if each.hinders else passed)(each.code, each.summary, each.before or each.after)


def _snapshot_checks(
    directory: Path, catalogue: Catalogue, newest: Snapshot | None, *, ports: KitPorts
) -> Iterator[KitCheck]:
    now = ports.context.clock.now()
    proven = sum(snapshot.is_proven for snapshot in catalogue.everything)
    found = count(len(catalogue.everything), "snapshot")
    holds = f"{ports.archive.store.url(ports.archive.layout.root)} has {found} ({proven} verified)"
    if catalogue.is_signed_unasked or (ports.archive.store.signatures.are_asked_for and catalogue.everything):
        yield signer_check(catalogue)
    if newest is None and catalogue.unsigned:
        yield passed("store", holds)
        yield left_out("key", "cannot test the key without a trusted snapshot")
        return
    if newest is None:
        yield failed("store", holds, hint("Take and verify a snapshot:", ShellCommand("etcd-dr snapshot save")))
        yield left_out("key", "cannot test the key without a verified snapshot")
        return
    yield passed("store", holds)
    yield judged_check("newest snapshot", judge_newest(catalogue.snapshots[-1], newest))
    age = judge_age(newest.taken_at, now=now, interval=ports.interval, thresholds=ports.terms.thresholds)
    yield judged_check("snapshot age", age)
    problem = try_key(newest, ports.archive, decoder=ports.decoder)
    if problem:
        yield _fault("key", problem)
    elif newest.summary.is_encrypted:
        yield passed("key", f"an available key decrypts {newest.id}")
    else:
        yield passed("key", f"no key is needed for {newest.id}")
    log = _read_log(ports)

    def stay_of(needed: NeededKey) -> Stay | None:
        ids = needed.snapshot_ids
        terms = ports.terms.changes
        kept = KeptLog(log, terms.keep) if terms.is_enabled and isinstance(log, ChangeLog) else None
        return expected_stay(catalogue, ids, ports.policy, now=now, interval=ports.interval, changes=kept)

    checks = (
        other_keys_check(catalogue.snapshots, ports.keys_at_hand, tried_id=newest.summary.id, stay_of=stay_of),
        judged_check("drill", judge_drills(catalogue, now=now, max_age=ports.terms.drill_max_age)),
        key_file_check(newest, closed_in(catalogue)),
    )
    yield from filter(None, checks)
    yield from _log_checks(log, catalogue, newest, ports=ports)
    then = _told(directory, "peer_urls")
    if isinstance(then, list):
        now_there = [url for member in newest.manifest.topology for url in member.peer_urls]
        yield topology_check([str(url) for url in then], now_there)


def _read_log(ports: KitPorts) -> ChangeLog | EtcdDrError | None:
    """Return the log of changes, or why it cannot be listed; None: another tool takes the backups."""
    if ports.terms.is_watched:
        return None
    try:
        return read_change_log(ports.archive)
    except EtcdDrError as error:
        return error


def _log_checks(
    log: ChangeLog | EtcdDrError | None,
    catalogue: Catalogue,
    newest: Snapshot,
    *,
    ports: KitPorts,
) -> Iterator[KitCheck]:
    """Say until when every moment can be had, and open the newest segment as a recovery would; nothing where none are recorded."""
    if isinstance(log, EtcdDrError):
        said = f"cannot list the change log, so a recovery would restore only the newest snapshot: {log}"
        yield warned("log of changes", said, log.next_step)
    if not isinstance(log, ChangeLog):
        return
    now = ports.context.clock.now()
    problem = None
    known = known_changes(log, catalogue, ports.terms.changes, seen_at=now, now=now)
    if known is None:
        return
    if log.newest is not None:
        try:
            archive = ports.archive
            read_segment(archive, log.newest.segments[-1], decoder=ports.decoder())
        except EtcdDrError as error:
            problem = error
    yield log_check(known, problem, proven_at=newest.taken_at)


def _lock_checks(archive: Archive) -> Iterator[KitCheck]:
    """Say that a recovery was left unfinished, weeks ago perhaps: another one is refused until it has ended. Then try what a recovery
    needs before it begins: found out here, and not on the night itself."""
    try:
        held = read_lock(archive)
    except EtcdDrError as error:
        yield _fault("other recoveries", error)
    else:
        if held is not None:
            name = held.recovery_id
            since = f"{held.since:%Y-%m-%d %H:%M} UTC"
            yield warned(
                "other recoveries",
                f"recovery {name}, started by {held.by} at {since}, is unfinished and blocks other recoveries",
                hint(
                    "Check the progress of that recovery:",
                    ShellCommand(f"etcd-dr recover status {name}"),
                    "If no one is working on it, either resume it or abort it:",
                    ShellCommand(f"etcd-dr recover resume {name}"),
                    ShellCommand(f"etcd-dr recover abort {name}"),
                ),
            )
    try:
        seen = archive.store.guarantees()
        problem = "" if seen.can_write else seen.detail
    except StoreError as error:
        problem = str(error)
    if not problem:
        yield passed("lock", "a recovery can write its lock and its journal to the store")
        return
    yield warned(
        "lock",
        f"cannot write to the store: {problem}",
        "With these credentials, a recovery requires --without-store, which disables protection against concurrent "
        "recoveries. Keep read-write credentials with the kit. See `etcd-dr docs permissions`.",
    )


def _told(directory: Path, key: str) -> Any:
    """Return what the kit's facts say; None: nothing, or they cannot be read."""
    try:
        return json.loads(_head(directory / FACTS_NAME))[key]
    except (OSError, ValueError, KeyError, TypeError):
        return None


def _tool_checks(newest: Snapshot | None, ports: KitPorts, *, is_in_kit: bool) -> Iterator[KitCheck]:
    """Look for etcd's programs on this machine. `is_in_kit`: the kit's archive brings them."""
    server = EtcdVersion.parse(newest.summary.etcd_version or "") if newest else None
    wanted = f"for etcd {server}" if server else "(the cluster's etcd version is unknown)"
    unpack = (
        f"The kit's archive includes the etcd binaries. Run etcd-dr from that archive, as described in {PAGE_NAME}."
    )
    for name, programs in (("restore tool", ports.restorer), ("etcd for drills", ports.host)):
        try:
            yield passed(name, f"{programs.version_for(server)} {wanted}")
        except EtcdDrError as error:
            is_needed = programs is ports.restorer and not is_in_kit
            step = unpack if is_in_kit else error.next_step
            yield _fault(name, error) if is_needed else warned(name, error.message, step)


_WITH_ARCHIVE = hint(
    "Create the kit again with a release archive:", ShellCommand("etcd-dr kit create DIRECTORY --archive FILE")
)


def _archive_check(directory: Path, newest: Snapshot | None, ports: KitPorts) -> KitCheck:
    """Unpack the program that is in the kit and start it, as one would on a machine that has nothing."""
    try:
        told = _told(directory, "archive")
        archive = KitArchive(Path(told["name"]).name, (), int(told["unpacked_bytes"]))
    except (ValueError, KeyError, TypeError):  # made without one, maybe by an earlier version
        what = "the kit does not include etcd-dr, so etcd-dr must already be installed on the recovery machine"
        return left_out("archive", what, _WITH_ARCHIVE)
    try:
        _compare_sum(directory / archive.name)
        with ports.start_program(directory / archive.name, archive) as program:
            return _judged_program(program, newest)
    except EtcdDrError as error:
        return warned("archive", str(error), error.next_step)


def _compare_sum(file: Path) -> None:
    try:
        with file.open("rb") as opened:
            digest = hashlib.file_digest(opened, "sha256").hexdigest()
        listed = file.with_name(SUMS_NAME).read_text(encoding="ascii").splitlines()
    except (OSError, ValueError) as error:
        raise FileUnreadable(
            f"cannot read the archive or its checksum: {error}", subject=file.name, next_step=_WITH_ARCHIVE
        ) from error
    if f"{digest}  {file.name}" not in listed:
        raise FileUnreadable(
            f"the archive is damaged: its checksum does not match {SUMS_NAME}",
            subject=file.name,
            next_step=_WITH_ARCHIVE,
        )


def _judged_program(program: StartedProgram, newest: Snapshot | None) -> KitCheck:
    """Judge whether a program that starts fits what is in the store."""
    found = f"etcd-dr {program.version} runs on this machine"
    if newest is None:
        return passed("archive", found)
    ours = EtcdVersion.parse(program.version)
    theirs = EtcdVersion.parse(newest.summary.tool_version)
    if ours is not None and theirs is not None and ours < theirs:
        what = f"the archive contains etcd-dr {ours}, which may not fully support snapshots taken by etcd-dr {theirs}"
        return warned("archive", what, _WITH_ARCHIVE)
    server = EtcdVersion.parse(newest.summary.etcd_version or "")
    try:
        tool = program.restorer.version_for(server)
    except EtcdDrError as error:
        return warned("archive", f"{found}, but cannot restore a snapshot: {error.message}", _WITH_ARCHIVE)
    return passed("archive", f"{found} and can restore {f'etcd {server}' if server else 'the snapshot'} with {tool}")


def _node_checks(ports: KitPorts) -> Iterator[KitCheck]:
    server = ports.terms.server
    if server is not None and server.token_file:
        name = server.distribution.name
        yield left_out(NODES_CHECK, f"{name} uses its own restore command; see {PAGE_NAME} for the steps")
        return
    nodes = ports.check_nodes()
    if not nodes:
        yield warned(
            NODES_CHECK,
            "node access was not checked, because the kit does not list the nodes",
            f"Add control_plane to {CONFIG_NAME}, or repeat this check with --ssh-node ADDRESS for each node.",
        )
    for node in nodes:
        if node.failure is not None:
            yield failed(f"node {node.name}", node.failure.message, node.failure.next_step)
        else:
            yield passed(f"node {node.name}", f"reachable ({node.place})")


def _fault(name: str, error: EtcdDrError) -> KitCheck:
    return failed(name, str(error), error.next_step)
