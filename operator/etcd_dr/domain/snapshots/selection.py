"""Selects a snapshot by ID, ID prefix, `latest`, `latest-verified`, time or revision.

- If no snapshot matches, the error lists the closest snapshots, but none of them is selected automatically.
- A time or revision selects the newest state at or before that point. If a revision number was reused after a restore,
  the user must also specify a time.
- `latest-verified` selects from the history that the user most likely wants (`timeline.py`). `latest` selects the
  snapshot that was taken last, so that it can be inspected, pinned or deleted.
- If trusted signers are configured, an unsigned snapshot can be selected only by ID. It can be shown, pinned or
  deleted, but the user must trust it explicitly to use its content.

This module does not use the change log. See `select_restore_point` for point-in-time recovery.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from types import MappingProxyType

from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.layout import format_compact_time
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog, UnreadableEntry
from etcd_dr.domain.snapshots.clones import describe_machines, describe_rivals
from etcd_dr.domain.snapshots.data_age import describe_older_data
from etcd_dr.domain.snapshots.ordering import is_time_upper_bound
from etcd_dr.domain.snapshots.relative_time import parse_absolute_time, parse_relative_time
from etcd_dr.domain.snapshots.revision_bump import revision_of, revisions_between, written_ranges
from etcd_dr.domain.snapshots.revision_ranges import RevisionRange, revision_ranges
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import ACCEPT_HINT
from etcd_dr.domain.text import common_prefix, format_count, format_duration, format_timestamp, singular_or_plural
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import (
    EtcdDrError,
    ManifestInvalid,
    ManifestVersionUnknown,
    RevisionAmbiguous,
    SnapshotAmbiguous,
    SnapshotNotFound,
    SnapshotNotVouched,
    StoreError,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.redaction import redact_keys

MIN_PREFIX_LENGTH = 4
_MAX_LISTED_SNAPSHOTS = 8
_UNDELETE = hint("Restore the hidden snapshots first:", ShellCommand("etcd-dr snapshot undelete"))
ALIASES = ("latest", "latest-verified")
_PREFIX = re.compile(r"[0-9a-ftz-]{1,40}")


@dataclass(frozen=True, slots=True)
class ById:
    """Selects a snapshot by ID or token prefix, which must be lowercase and at least four characters long."""

    text: str


@dataclass(frozen=True, slots=True)
class Latest:
    verified: bool = False


@dataclass(frozen=True, slots=True)
class AtTime:
    """Selects the latest state at or before `timestamp`. `assumption` notes any defaults used in parsing.

    `is_relative` is true for a time such as `10m`, which means something else whenever the command is repeated.
    """

    timestamp: datetime
    assumption: str = ""
    is_relative: bool = field(default=False, compare=False)


@dataclass(frozen=True, slots=True)
class AtRevision:
    """Selects the latest state at or before a revision.

    The `by` timestamp disambiguates revision numbers that were reused after a restore.
    """

    revision: int
    by: datetime | None = None


Selector = ById | Latest | AtTime | AtRevision


@dataclass(frozen=True, slots=True)
class SnapshotSelection:
    snapshot: Snapshot
    is_exact: bool = True
    note: str = ""


def is_snapshot_id(text: str) -> bool:
    """Return whether `text` is a valid snapshot ID or ID prefix."""
    return len(text) >= MIN_PREFIX_LENGTH and _PREFIX.fullmatch(text.lower()) is not None


def parse_selector(text: str) -> Selector:
    text = redact_keys(text).strip().lower()
    if text in ALIASES:
        return Latest(verified=text == "latest-verified")
    if not _PREFIX.fullmatch(text):
        raise UsageError(
            "invalid snapshot: expected a snapshot ID, latest or latest-verified",
            subject=repr(text[:80]),
            next_step=hint(
                "To find an ID, list the snapshots:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )
    if len(text) < MIN_PREFIX_LENGTH:
        raise UsageError(
            f"the snapshot ID is too short: specify at least {MIN_PREFIX_LENGTH} characters",
            subject=repr(text),
            next_step=hint("To find the ID, list the snapshots:", ShellCommand("etcd-dr snapshot list")),
        )
    return ById(text)


def selector_from_options(
    snapshot: str | None, *, at: str | None, revision: int | None, now: datetime
) -> Selector | None:
    if snapshot is not None and (at, revision) != (None, None):
        arguments = ["SNAPSHOT"]
        if at is not None:
            arguments.append("--at")
        if revision is not None:
            arguments.append("--revision")
        raise UsageError(
            "these arguments cannot be used together",
            subject=" and ".join(arguments),
            next_step="Specify either a snapshot ID, or a time or revision.",
        )
    when = parse_time_selector(at, now=now) if at is not None else None
    if revision is not None:
        return AtRevision(revision, by=when.timestamp if when is not None else None)
    return parse_selector(snapshot) if snapshot is not None else when


def parse_time_selector(text: str, *, now: datetime | None = None) -> AtTime:
    """Parse a timestamp in ISO 8601, snapshot ID or `date` format, or raise UsageError.

    Relative times such as `10m` require `now`. The time zone defaults to UTC.
    """
    text = text.strip()
    if now is not None and (relative := parse_relative_time(text, now=now)) is not None:
        return AtTime(*relative, is_relative=parse_relative_time(text, now=now + timedelta(seconds=1)) != relative)
    if (absolute := parse_absolute_time(text)) is None:
        raise UsageError(
            "invalid time format",
            subject=repr(text[:80]),
            next_step="Specify a time such as 2026-08-20T03:00:00Z or 2026-08-20T05:00:00+02:00.",
        )
    return AtTime(*absolute)


def select(
    catalog: Catalog, selector: Selector, *, uses_content: bool = True, has_options: bool = True
) -> SnapshotSelection:
    """Return the snapshot that matches the selector.

    If `uses_content` is false, unsigned snapshots can be selected by ID. Pass `has_options=False` to omit
    `--trust-unsigned` from error hints, because operator requests do not support that flag.

    Raises SnapshotNotFound, SnapshotAmbiguous or SnapshotNotVouched if no snapshot can be selected. If an ID refers to
    an unreadable manifest, raises ManifestInvalid, ManifestVersionUnknown or StoreError.
    """
    if not catalog.snapshots and catalog.unsigned and not isinstance(selector, ById):
        raise _not_found(catalog, *describe_all_unsigned(catalog))
    match selector:
        case ById(text):
            return SnapshotSelection(_by_id(catalog, text, uses_content=uses_content, has_options=has_options))
        case Latest(verified):
            return _latest(catalog, verified=verified)
        case AtTime(timestamp, assumption):
            return _at_time(catalog, timestamp, assumption)
        case AtRevision(revision, by):
            return _at_revision(catalog, revision, by)


def trust_snapshots(catalog: Catalog, ids: Iterable[str]) -> Catalog:
    """Return a catalog that trusts the snapshots specified with `--trust-unsigned`.

    Keywords such as `latest` are rejected, because they could match a snapshot that the user has not inspected.
    """
    trusted = set()
    for text in ids:
        selector = parse_selector(text)
        if not isinstance(selector, ById):
            raise UsageError(
                "this option requires a snapshot ID. Inspect the snapshot before you trust it",
                subject=f"--trust-unsigned {text[:80]}",
                next_step=hint(
                    "To find the ID, list the snapshots:",
                    ShellCommand(f"etcd-dr snapshot list --cluster {catalog.cluster}"),
                ),
            )
        trusted.add(str(_by_id(catalog, selector.text, uses_content=False).id))
    return catalog.with_trusted(trusted)


def _by_id(catalog: Catalog, text: str, *, uses_content: bool, has_options: bool = True) -> Snapshot:
    matches = _match_prefix(catalog.trusted, text)
    if not matches or not uses_content:  # A forged snapshot must not make the ID of a trusted one ambiguous.
        matches += _match_prefix(catalog.unsigned, text)
    if len(matches) == 1 and uses_content and matches[0] in catalog.unsigned:
        raise _untrusted_error(catalog, matches[0], has_options=has_options)
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise SnapshotAmbiguous(
            f"the ID prefix {text!r} matches {len(matches)} snapshots: {_format_snapshots(matches)}",
            subject=catalog.cluster,
            next_step="Specify more characters of the snapshot ID.",
            context={"matches": len(matches)},
        )
    raise _no_match_error(catalog, text)


def _no_match_error(catalog: Catalog, text: str) -> EtcdDrError:
    for entry in catalog.unreadable:
        if entry.name.lower().startswith(text):
            return unreadable_error(catalog, entry)
    for hidden in catalog.hidden:
        if hidden.snapshot_id.lower().startswith(text) or hidden.snapshot_id.rpartition("-")[2].startswith(text):
            return _not_found(catalog, f"snapshot {hidden.snapshot_id} is hidden because it was deleted")
    for uncommitted in catalog.uncommitted:
        if uncommitted.name.lower().startswith(text):
            return _not_found(
                catalog, f"snapshot {uncommitted.name} is incomplete: its upload is still running or was interrupted"
            )
    for missing in catalog.vanished:
        if missing.snapshot_id.lower().startswith(text):
            return _not_found(
                catalog,
                f"snapshot {missing.snapshot_id} is missing from the store, but is still referenced by "
                f"{missing.named_by}",
                hint(
                    "Check the older object versions in the bucket (see `etcd-dr docs runbooks/signatures`), or "
                    "choose another snapshot:",
                    ShellCommand(f"etcd-dr snapshot list --cluster {catalog.cluster}"),
                ),
            )
    return _not_found(catalog, f"no snapshot ID starts with {text!r}", near=_closest_matches(catalog, text))


def _match_prefix(snapshots: Iterable[Snapshot], text: str) -> list[Snapshot]:
    return [
        snapshot
        for snapshot in snapshots
        if _lowercase_id(snapshot).startswith(text) or snapshot.id.token.startswith(text)
    ]


def _untrusted_error(catalog: Catalog, snapshot: Snapshot, *, has_options: bool) -> SnapshotNotVouched:
    signature = snapshot.signature
    if signature.status is SignatureStatus.BROKEN:
        next_step = hint("Choose another snapshot:", ShellCommand(f"etcd-dr snapshot list --cluster {catalog.cluster}"))
    else:
        next_step = hint(
            "Inspect the snapshot. If it is yours, sign it on a machine that has the signing key:",
            ShellCommand(f"etcd-dr snapshot sign --cluster {catalog.cluster} {snapshot.id}"),
        )
    trust_hint = (
        f"\nIf you know where the snapshot came from, add --trust-unsigned {snapshot.id} to trust it for this "
        "command only."
    )
    return SnapshotNotVouched(
        f"the snapshot has no trusted signature ({signature.summary}). Anyone with write access to the store could "
        "have forged it, and a recovery would load the forged data into the cluster",
        subject=str(snapshot.id),
        next_step=next_step + (trust_hint if has_options else ""),
        context={"standing": signature.status.value, "signer": signature.signer or None},
    )


def unreadable_error(catalog: Catalog, entry: UnreadableEntry) -> EtcdDrError:
    kinds = {kind.code: kind for kind in (ManifestInvalid, ManifestVersionUnknown)}
    arguments = f"--cluster {catalog.cluster} {entry.name}"
    if entry.code == ManifestVersionUnknown.code:
        next_step = hint(
            "A different version of etcd-dr wrote this snapshot. Use that version or a later one. Show the "
            "installed version:",
            ShellCommand("etcd-dr version"),
        )
    elif entry.code == ManifestInvalid.code:
        next_step = hint(
            "Choose another snapshot:",
            ShellCommand(f"etcd-dr snapshot list --cluster {catalog.cluster}"),
            "To delete the remaining objects of this snapshot, run:",
            ShellCommand(f"etcd-dr snapshot delete --corrupt {arguments}"),
        )
    else:
        next_step = hint(
            "The store did not return the manifest. Try again:", ShellCommand(f"etcd-dr snapshot show {arguments}")
        )
    return kinds.get(entry.code, StoreError)(
        f"the snapshot exists, but its manifest cannot be read: {entry.reason}",
        subject=entry.name,
        next_step=next_step,
        context={"error_code": entry.code},
    )


def _latest(catalog: Catalog, *, verified: bool) -> SnapshotSelection:
    selected = catalog.newest_verified if verified else catalog.newest
    if selected is not None:
        return SnapshotSelection(selected, note=describe_skipped(catalog, after=selected))
    if not verified or catalog.newest is None:
        problem = (
            "all snapshots are hidden because they were deleted" if catalog.hidden else "no complete snapshot was found"
        )
        raise _not_found(catalog, problem)

    if len(catalog.snapshots) == 1:
        problem = "the only snapshot is not verified"
    else:
        problem = f"none of the {len(catalog.snapshots)} snapshots is verified"
    if all(snapshot.is_damaged for snapshot in catalog.snapshots):
        next_step = hint(
            "If any members are still running, take a new snapshot now:",
            ShellCommand(f"etcd-dr snapshot save --cluster {catalog.cluster}"),
        )
    else:
        next_step = hint(
            "Verify the newest snapshot:", ShellCommand(f"etcd-dr snapshot verify --cluster {catalog.cluster} latest")
        )
    raise _not_found(catalog, problem, next_step, near=[catalog.newest])


def describe_all_unsigned(catalog: Catalog) -> tuple[str, str]:
    number = len(catalog.unsigned)
    message = (
        "the only snapshot has no trusted signature"
        if number == 1
        else f"none of the {number} snapshots has a trusted signature"
    )
    sign = f"etcd-dr snapshot sign --cluster {catalog.cluster} --all"
    next_step = hint("If the snapshots are yours, sign them on a machine that has the signing key:", ShellCommand(sign))
    return message, next_step


def describe_skipped(catalog: Catalog, *, after: Snapshot, until: datetime | None = None) -> str:
    notes = []
    last = format_compact_time(until) if until is not None else ""
    hidden = [
        snapshot.snapshot_id
        for snapshot in catalog.hidden
        if snapshot.snapshot_id != after.summary.id
        and after.taken_at <= snapshot.taken_at
        and (until is None or snapshot.taken_at <= until)
    ]
    if hidden:
        notes.append(
            hint(f"deletions hide {format_count(len(hidden), 'newer snapshot')} (newest: {hidden[-1]}).", _UNDELETE)
        )
    lost_ids = catalog.lost_ids.difference(hidden)
    missing = sorted(
        snapshot_id
        for snapshot_id in lost_ids
        if snapshot_id > str(after.id) and (not last or snapshot_id[: len(last)] <= last)
    )
    if missing:
        others = f" (and {len(missing) - 1} more)" if len(missing) > 1 else ""
        notes.append(
            f"the newer snapshot {missing[-1]}{others} is missing from the store. Check the older object versions in "
            "the bucket"
        )
    unreadable = [entry for entry in catalog.unreadable_after(after) if not last or entry.name[: len(last)] <= last]
    if unreadable:
        notes.append(f"cannot read the newer snapshot {unreadable[-1].name}: {unreadable[-1].reason}")
    notes += _timeline_notes(catalog, after, until)
    if until is None and (move := catalog.move) is not None:
        notes.append(move.description)
    number = sum(
        snapshot.order > after.order and (until is None or snapshot.taken_at <= until) for snapshot in catalog.unsigned
    )
    if number:
        notes.append(f"skipped {format_count(number, 'newer snapshot')} without a trusted signature")
    return hint(*notes)


def _timeline_notes(catalog: Catalog, selected: Snapshot, until: datetime | None) -> Iterator[str]:
    loss = catalog.timeline.loss
    if loss is not None and catalog.has_cluster_data(selected) and (until is None or loss.first.taken_at <= until):
        yield hint(
            f"{loss.description}.",
            "Snapshots taken after the loss are skipped unless you specify an ID.",
            ACCEPT_HINT,
        )
    if until is None and not catalog.is_located:
        for clone in catalog.possible_moves:
            if clone not in catalog.rivals:
                machines = describe_machines(clone.tip)
                yield f"skipped the newer snapshot {clone.tip.id}, which is from a clone on {machines}"
        if catalog.rivals:
            yield describe_rivals(catalog.rivals)
    if catalog.left_behind and selected.order > catalog.left_behind[-1].order:
        yield (
            f"snapshot {selected.id} is from another address than the running member has, so it may be from a copy of "
            f"that member. The last snapshot from the member's address is {catalog.left_behind[-1].id}"
        )
    newest = catalog.newest
    is_skipped = until is None and newest is not None and newest is not selected and catalog.has_cluster_data(newest)
    if newest is not None and is_skipped and newest.summary.is_safety_snapshot:
        yield f"skipped the safety snapshot {newest.id}, which has the data that a rollback was about to discard"


def _at_time(catalog: Catalog, timestamp: datetime, assumption: str) -> SnapshotSelection:
    candidates = [snapshot for snapshot in catalog.snapshots if snapshot.taken_at <= timestamp]
    if not candidates:
        assumption_note = f" (assuming {assumption})" if assumption else ""
        raise _not_found(
            catalog,
            f"no snapshot was taken at or before {format_rfc3339(timestamp)}{assumption_note}",
            near=catalog.snapshots[:1],
        )
    outdated_ids = catalog.tree.outdated_ids  # An earlier snapshot has newer data than these.
    candidates = [s for s in candidates if not (s.summary.may_lag and s.summary.id in outdated_ids)] or candidates
    selected = candidates[-1]
    if selected.corrected_order is not None:  # Its date may be too early.
        selected = max(reversed(candidates), key=lambda snapshot: snapshot.taken_at)
    earlier = timestamp - selected.taken_at
    notes = [f"interpreted the time as {format_rfc3339(timestamp)} (assuming {assumption})"] if assumption else []
    if earlier:
        bound = "at least " if is_time_upper_bound(selected) else ""
        notes.append(f"the snapshot was taken {bound}{format_duration(earlier)} before {format_rfc3339(timestamp)}")
    if (older := describe_older_data(selected)) and not (earlier and is_time_upper_bound(selected)):
        notes.append(f"the snapshot may lack writes from before it was taken: {older}")
    if newer := describe_skipped(catalog, after=selected, until=timestamp):
        notes.append(newer)
    return SnapshotSelection(selected, is_exact=selected.current_at == timestamp, note=hint(*notes))


def _at_revision(catalog: Catalog, revision: int, by: datetime | None) -> SnapshotSelection:
    history = find_unique_history(catalog, revision, at=by)
    candidates = [
        snapshot
        for snapshot in catalog.snapshots
        if revision_of(snapshot) <= revision and (by is None or snapshot.taken_at <= by)
    ]
    if history is not None:
        earlier = candidates[-1:]
        # By the specified time, the cluster may have had a later history that is not known to contain the revision.
        is_excluded = history.excludes if by is None else partial(history.supersedes, at=by)
        candidates = [snapshot for snapshot in candidates if not is_excluded(snapshot, revision_of(snapshot))]
        if earlier and not candidates and by is None and history.written.after > INITIAL_REVISION:
            raise _unknown_origin_error(catalog, revision, before=earlier[0], after=history.snapshots[0])
    if not candidates:
        lowest = sorted(catalog.snapshots, key=revision_of)[:1]
        raise _not_found(catalog, f"no snapshot was taken at or before revision {revision}", near=lowest)
    selected = (
        candidates[-1]
        if by is not None
        else max(candidates, key=lambda snapshot: (revision_of(snapshot), snapshot.order))
    )
    at = revision_of(selected)
    if at == revision:
        return SnapshotSelection(selected)
    missing = revisions_between(written_ranges(catalog.snapshots), after=at, up_to=revision)
    distance = (
        f"{format_count(missing, 'revision')} before {revision}" if missing else "before a recovery bumped the revision"
    )
    return SnapshotSelection(selected, is_exact=False, note=f"the snapshot is at revision {at}, {distance}")


def _unknown_origin_error(catalog: Catalog, revision: int, *, before: Snapshot, after: Snapshot) -> RevisionAmbiguous:
    choices = [
        (f"{label}, revision {revision_of(snapshot)}", f"--at {format_rfc3339(snapshot.taken_at)}")
        for label, snapshot in (("before the restore, possibly with discarded data", before), ("after it", after))
    ]
    return RevisionAmbiguous(
        f"revision {revision} was written after a restore, and before the first snapshot of the restored cluster. That "
        "restore may have discarded the data of the earlier snapshots",
        subject=catalog.cluster,
        choices=choices,
    )


def find_unique_history(
    catalog: Catalog,
    revision: int,
    *,
    at: datetime | None = None,
    logged: Mapping[str, int] = MappingProxyType({}),
    revision_time: Callable[[Sequence[Snapshot]], datetime | None] = lambda _: None,
) -> RevisionRange | None:
    """Return the cluster history that contains the revision, or None.

    Raises RevisionAmbiguous if several histories match, so that an abandoned history is never restored by accident. The
    `revision_time` callback takes a history's snapshots and looks up the revision's timestamp in the change log.

    The current history may have reached any revision since its last backup, unless the cluster has lost all its data.

    If `at` is specified, returns the matching history that had the last snapshot by that time, and never raises.
    """
    ranges = revision_ranges(catalog.tree, catalog.snapshots, logged=logged)
    histories = [history for history in ranges if history.written.after < revision <= history.written.up_to]
    if at is not None:
        last_orders = {history: last.order for history in histories if (last := history.last_by(at)) is not None}
        return max(last_orders, key=last_orders.__getitem__, default=None)
    head = catalog.timeline.head
    is_emptied = (loss := catalog.timeline.loss) is not None and loss.fork.shared_revision is None
    current = next((history for history in ranges if head is not None and head.tip in history), None)
    if current is not None and revision > current.written.up_to and not is_emptied:
        is_newest = all(history.snapshots[0].order < current.snapshots[0].order for history in histories)
        histories += [current] if is_newest else []
    if len(histories) < 2:
        return histories[0] if histories else None
    choices: list[tuple[str, str]] = []
    for history in histories:
        nearest = min(
            history.snapshots,
            key=lambda snapshot: (revision_of(snapshot) > revision, abs(revision_of(snapshot) - revision)),
        )
        by = revision_time(history.snapshots)
        available_revision = revision_of(nearest)
        option = f"--at {format_rfc3339(by or nearest.taken_at)}"
        if by is not None:
            option = f"--at-revision {revision} {option}"
            available_revision = revision
        since = (
            f"after the restore (snapshots since {format_timestamp(history.snapshots[0].taken_at)})"
            if choices
            else "before the restore"
        )
        choices.append((f"{since}, revision {available_revision}", option))
    raise RevisionAmbiguous(
        f"revision {revision} is ambiguous: it may exist in {len(choices)} histories. Revision numbers are reused "
        "after the cluster was restored to an older revision or bootstrapped again",
        subject=catalog.cluster,
        choices=choices,
    )


def _closest_matches(catalog: Catalog, text: str) -> list[Snapshot]:

    def prefix_length(snapshot: Snapshot) -> int:
        names = (_lowercase_id(snapshot), snapshot.id.token)
        return max(len(common_prefix([text, name])) for name in names)

    longest = max(map(prefix_length, catalog.snapshots), default=0)
    if longest < MIN_PREFIX_LENGTH:
        return list(catalog.snapshots[-1:])
    return [snapshot for snapshot in catalog.snapshots if prefix_length(snapshot) == longest]


def _lowercase_id(snapshot: Snapshot) -> str:
    return str(snapshot.id).lower()


def _not_found(
    catalog: Catalog, message: str, next_step: str = "", *, near: Sequence[Snapshot] = ()
) -> SnapshotNotFound:
    closest = (
        f". Closest {singular_or_plural(len(near), 'match', 'matches')}: {_format_snapshots(near)}" if near else ""
    )
    listing = f"etcd-dr snapshot list --cluster {catalog.cluster}"
    if catalog.hidden:
        next_step = hint(_UNDELETE, next_step)
    return SnapshotNotFound(
        f"{message}{closest}",
        subject=catalog.cluster,
        next_step=next_step or hint("List the available snapshots:", ShellCommand(listing)),
        context={"snapshots": len(catalog.snapshots), "unreadable": len(catalog.unreadable)},
    )


def _format_snapshots(snapshots: Sequence[Snapshot]) -> str:
    descriptions = [
        f"{snapshot.id} (revision {snapshot.summary.revision})" for snapshot in snapshots[:_MAX_LISTED_SNAPSHOTS]
    ]
    more = len(snapshots) - len(descriptions)
    return ", ".join(descriptions) + (f" and {more} more" if more else "")
