"""Which snapshot a selector means: an id or the beginning of one, `latest`, `latest-verified`, a time, a revision.

Rules this module keeps:
- What the user typed is parsed once (`parse_selector`, `parse_moment`) and then is a value.
- No match is never a neighbour: `select` raises SnapshotNotFound and says what there is nearby.
- A time is the newest snapshot taken at or before it, a revision the newest state at or below it; the answer says
  whether it is exact. A revision that was written twice is refused until a time says which one is meant.
- A time without a zone is UTC, and the answer says that this was assumed.
- Where the cluster began anew without its data, `latest-verified` is the last one from before, and the answer says so
  (domain/snapshots/new_beginning.py). `latest`, a time, a revision and an id mean what they name.
- Where signers are trusted by name, a snapshot that none of them vouches for is never what a word, a time or a revision
  means. By its id it is found by who only looks, keeps or removes; who would use its content is refused, unless a
  person trusts it.

Where changes are recorded, a time or a revision is a `Moment` between snapshots, which domain/changes/choosing.py
finds. Nothing of the log is loaded here: most of what people name is a snapshot.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from os.path import commonprefix
from types import MappingProxyType

from etcd_dr.domain.layout import parse_time_text, time_text
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import Catalogue, UnreadableEntry
from etcd_dr.domain.snapshots.raised_revisions import (
    History,
    histories_with,
    revision_of,
    revisions_between,
    written_in,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, for_count, long_duration
from etcd_dr.domain.text import moment as time_words
from etcd_dr.domain.timestamps import time_document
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

SHORTEST_PREFIX = 4
_MOST_NAMED = 8
_UNDELETE = hint("Restore the hidden snapshots first:", ShellCommand("etcd-dr snapshot undelete"))
_PREFIX = re.compile(r"[0-9a-ftz-]{1,40}")
_DATE = re.compile(r"\d{4}-\d{2}-\d{2}")


@dataclass(frozen=True, slots=True)
class ById:
    """A whole id, or the beginning of an id or of its token (at least 4 characters), in lower case."""

    text: str


@dataclass(frozen=True, slots=True)
class Latest:
    """The newest one; with `verified` the newest proven one."""

    verified: bool = False


@dataclass(frozen=True, slots=True)
class AtTime:
    """The newest one taken at or before `moment` (aware). `assumption` says what was read into the text."""

    moment: datetime
    assumption: str = ""


@dataclass(frozen=True, slots=True)
class AtRevision:
    """The one with the highest revision that is not above `revision`. `by`: of the history that had
    it then, where there are several."""

    revision: int
    by: datetime | None = None


Selector = ById | Latest | AtTime | AtRevision


@dataclass(frozen=True, slots=True)
class Selection:
    """The snapshot that was meant. `note` is for a person: what was assumed, how far it is from what was asked."""

    snapshot: Snapshot
    is_exact: bool = True
    note: str = ""


def parse_selector(text: str) -> Selector:
    """Return what a positional argument names: `latest`, `latest-verified`, or an id or its beginning.

    Raises UsageError for text that cannot be one.
    """
    text = text.strip().lower()
    if text in ("latest", "latest-verified"):
        return Latest(verified=text == "latest-verified")
    if not _PREFIX.fullmatch(text):
        raise UsageError(
            "invalid snapshot: expected a snapshot ID, latest or latest-verified",
            subject=repr(text[:80]),
            next_step=hint(
                "Use --at to select a time, or --revision to select a revision. To find an ID, list the snapshots:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )
    if len(text) < SHORTEST_PREFIX:
        raise UsageError(
            f"the snapshot ID is too short: specify at least {SHORTEST_PREFIX} characters",
            subject=repr(text),
            next_step=hint("To find the ID, list the snapshots:", ShellCommand("etcd-dr snapshot list")),
        )
    return ById(text)


def named_selector(snapshot: str | None, *, at: str | None, revision: int | None, now: datetime) -> Selector | None:
    """Return what is named by an id, a time or a revision; None: nothing. Raises UsageError for several.

    A time beside a revision says which history is meant.
    """
    if snapshot is not None and (at, revision) != (None, None):
        said = ["SNAPSHOT", *(["--at"] if at is not None else []), *(["--revision"] if revision is not None else [])]
        raise UsageError(
            "these arguments cannot be used together",
            subject=" and ".join(said),
            next_step="Specify either a snapshot ID, or a time or revision.",
        )
    when = parse_moment(at, now=now) if at is not None else None
    if revision is not None:
        return AtRevision(revision, by=when.moment if when is not None else None)
    return parse_selector(snapshot) if snapshot is not None else when


def parse_moment(text: str, *, now: datetime | None = None) -> AtTime:
    """Return the moment that `text` names: RFC 3339, ISO 8601, `2026-08-20 03:00`, a date, or a snapshot's time; also
    as `date` and `date +%s` print it.

    With `now` also `10m`, `10 minutes ago`, and `10:42`, which is today's, or yesterday's where that is still to come.
    A missing zone is UTC, a date alone the beginning of that day, and `assumption` says so. Raises UsageError.
    """
    text = text.strip()
    if now is not None:
        from etcd_dr.domain.snapshots.time_from_now import time_from_now  # noqa: PLC0415 - only a person says it so

        if (seen := time_from_now(text, now=now)) is not None:
            return AtTime(*seen)
    try:
        return AtTime(parse_time_text(text))
    except ValueError:
        pass
    assumptions = ["midnight"] if _DATE.fullmatch(text) else []
    try:
        parsed = datetime.fromisoformat(re.sub(r"\s+(?=[+-]\d\d:?\d\d$)", "", text))  # as stat prints it
        if parsed.tzinfo is None:
            parsed = parsed.replace(tzinfo=UTC)
            assumptions.append("UTC")
        return AtTime(parsed.astimezone(UTC), " ".join(assumptions))
    except (ValueError, OverflowError) as error:
        if (found := _as_date_prints(text)) is not None:
            return found
        raise UsageError(
            "invalid time format",
            subject=repr(text[:80]),
            next_step="Specify a time such as 2026-08-20T03:00:00Z or 2026-08-20T05:00:00+02:00.",
        ) from error


def _as_date_prints(text: str) -> AtTime | None:
    """Return the time in the words of `date`. Other words may change it: `2 days before 2026-08-20` is another day.

    Unix seconds need the `@` that `date` wants, too: without it they may be a revision.
    """
    from etcd_dr.domain.backup_names import MONTHS, ZONES, time_in_name  # noqa: PLC0415 - rare, and slow to compile

    known = {*ZONES, "T", "AM", "PM", "MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN", *map(str.upper, MONTHS)}
    if not known.issuperset(re.findall(r"[^\W\d_]+", text.upper())) or re.fullmatch(r"1\d+", text):
        return None
    found = time_in_name(text.lstrip("@").replace("/", "-"))
    has_zone = re.search(r":\d\d\s*[+\u2212-][\d:]+$", text) is not None
    if found is None or (found.is_day and ":" in text) or (found.assumption and has_zone):
        return None
    return AtTime(found.moment, "midnight UTC" if found.is_day else "UTC" if found.assumption else "")


def select(
    catalogue: Catalogue, selector: Selector, *, uses_content: bool = True, has_options: bool = True
) -> Selection:
    """Return the snapshot that is meant. `uses_content` False: nothing that it holds is used, so an id may mean any.
    `has_options` False: who asks cannot add `--trust-unsigned`, as in a request to the operator.

    Raises SnapshotNotFound, SnapshotAmbiguous, SnapshotNotVouched, and ManifestInvalid, ManifestVersionUnknown or
    StoreError for one that was named by its id and whose manifest cannot be read.
    """
    if not catalogue.snapshots and catalogue.unsigned and not isinstance(selector, ById):
        raise _not_found(catalogue, *nobody_vouches(catalogue))
    match selector:
        case ById(text):
            return Selection(_by_id(catalogue, text, uses_content=uses_content, has_options=has_options))
        case Latest(verified):
            return _latest(catalogue, verified=verified)
        case AtTime(moment, assumption):
            return _at_time(catalogue, moment, assumption)
        case AtRevision(revision, by):
            return _at_revision(catalogue, revision, by)


def trust_named(catalogue: Catalogue, ids: Iterable[str]) -> Catalogue:
    """Return the catalogue in which the snapshots of these ids can be chosen, because a person looked and said so.

    Raises UsageError for what is no id: a word such as `latest` would trust what nobody has seen. And
    as `select` for an id.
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
                    ShellCommand(f"etcd-dr snapshot list --cluster {catalogue.cluster}"),
                ),
            )
        trusted.add(str(_by_id(catalogue, selector.text, uses_content=False).id))
    return catalogue.trusting(trusted)


def _by_id(catalogue: Catalogue, text: str, *, uses_content: bool, has_options: bool = True) -> Snapshot:
    matches = _beginning_with(catalogue.snapshots, text)
    if not matches or not uses_content:  # whoever may write to the store must not make an id of ours ambiguous
        matches += _beginning_with(catalogue.unsigned, text)
    if len(matches) == 1 and uses_content and matches[0] in catalogue.unsigned:
        raise _not_vouched(catalogue, matches[0], has_options=has_options)
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise SnapshotAmbiguous(
            f"the ID prefix {text!r} matches {len(matches)} snapshots: {_names(matches)}",
            subject=catalogue.cluster,
            next_step="Specify more characters of the snapshot ID.",
            context={"matches": len(matches)},
        )
    raise _absent(catalogue, text)


def _absent(catalogue: Catalogue, text: str) -> EtcdDrError:
    """Return why no snapshot begins like this: one may be there that cannot be read, or have been there."""
    for entry in catalogue.unreadable:
        if entry.name.lower().startswith(text):
            return unreadable_error(catalogue, entry)
    for hidden in catalogue.hidden:
        if hidden.snapshot_id.lower().startswith(text) or hidden.snapshot_id.rpartition("-")[2].startswith(text):
            return _not_found(catalogue, f"snapshot {hidden.snapshot_id} is hidden by delete markers")
    for uncommitted in catalogue.uncommitted:
        if uncommitted.name.lower().startswith(text):
            return _not_found(
                catalogue, f"snapshot {uncommitted.name} is incomplete: its upload is still running or was interrupted"
            )
    for gone in catalogue.vanished:
        if gone.snapshot_id.lower().startswith(text):
            return _not_found(
                catalogue,
                f"snapshot {gone.snapshot_id} is missing from the store, but is still referenced by {gone.named_by}",
                hint(
                    "Check the older object versions in the bucket (see `etcd-dr docs runbooks/signatures`), or "
                    "choose another snapshot:",
                    ShellCommand(f"etcd-dr snapshot list --cluster {catalogue.cluster}"),
                ),
            )
    return _not_found(catalogue, f"no snapshot ID starts with {text!r}", near=_alike(catalogue, text))


def _beginning_with(snapshots: Iterable[Snapshot], text: str) -> list[Snapshot]:
    return [s for s in snapshots if _spelled(s).startswith(text) or s.id.token.startswith(text)]


def _not_vouched(catalogue: Catalogue, snapshot: Snapshot, *, has_options: bool) -> SnapshotNotVouched:
    """Return the refusal to use what a snapshot holds that no trusted signer vouches for."""
    vouching = snapshot.vouching
    if vouching.standing is Standing.BROKEN:
        first = hint("Choose another snapshot:", ShellCommand(f"etcd-dr snapshot list --cluster {catalogue.cluster}"))
    else:
        first = hint(
            "Inspect the snapshot. If it is yours, sign it on a machine that has the signing key:",
            ShellCommand(f"etcd-dr snapshot sign --cluster {catalogue.cluster} {snapshot.id}"),
        )
    once = (
        f"\nIf you know where the snapshot came from, add --trust-unsigned {snapshot.id} to trust it for this "
        "command only."
    )
    return SnapshotNotVouched(
        f"the snapshot has no trusted signature ({vouching.summary}). Anyone with write access to the store could "
        "have forged it, and a recovery would load the forged data into the cluster",
        subject=str(snapshot.id),
        next_step=first + (once if has_options else ""),
        context={"standing": vouching.standing.value, "signer": vouching.signer or None},
    )


def unreadable_error(catalogue: Catalogue, entry: UnreadableEntry) -> EtcdDrError:
    """Return the error of a snapshot that is there and whose manifest cannot be read."""
    kinds = {kind.code: kind for kind in (ManifestInvalid, ManifestVersionUnknown)}
    place = f"--cluster {catalogue.cluster} {entry.name}"
    if entry.code == ManifestVersionUnknown.code:
        next_step = hint(
            "A different version of etcd-dr wrote this snapshot. Use that version or a later one. Show the "
            "installed version:",
            ShellCommand("etcd-dr version"),
        )
    elif entry.code == ManifestInvalid.code:
        next_step = hint(
            "Choose another snapshot:",
            ShellCommand(f"etcd-dr snapshot list --cluster {catalogue.cluster}"),
            "To delete the remaining objects of this snapshot, run:",
            ShellCommand(f"etcd-dr snapshot delete --broken {place}"),
        )
    else:
        next_step = hint(
            "The store did not return the manifest. Try again:", ShellCommand(f"etcd-dr snapshot show {place}")
        )
    return kinds.get(entry.code, StoreError)(
        f"the snapshot exists, but its manifest cannot be read: {entry.reason}",
        subject=entry.name,
        next_step=next_step,
        context={"error_code": entry.code},
    )


def _latest(catalogue: Catalogue, *, verified: bool) -> Selection:
    found = catalogue.newest_proven if verified else catalogue.newest
    if found is not None:
        return Selection(found, note=passed_over(catalogue, after=found))
    if not verified or catalogue.newest is None:
        problem = "all snapshots are hidden by delete markers" if catalogue.hidden else "no complete snapshot was found"
        raise _not_found(catalogue, problem)
    raise _not_found(
        catalogue,
        "the only snapshot is not verified"
        if len(catalogue.snapshots) == 1
        else f"none of the {len(catalogue.snapshots)} snapshots is verified",
        near=[catalogue.newest],
        next_step=hint(
            "If any members are still running, take a new snapshot now:",
            ShellCommand(f"etcd-dr snapshot save --cluster {catalogue.cluster}"),
        )
        if all(snapshot.is_damaged for snapshot in catalogue.snapshots)
        else hint(
            "Verify the newest snapshot:", ShellCommand(f"etcd-dr snapshot verify --cluster {catalogue.cluster} latest")
        ),
    )


def nobody_vouches(catalogue: Catalogue) -> tuple[str, str]:
    """Return what is wrong with a catalogue in which nothing can be chosen, though it has snapshots, and what to do."""
    number = len(catalogue.unsigned)
    what = (
        "the only snapshot has no trusted signature"
        if number == 1
        else f"none of the {number} snapshots has a trusted signature"
    )
    sign = f"etcd-dr snapshot sign --cluster {catalogue.cluster} --all"
    return (what), hint(
        "If the snapshots are yours, sign them on a machine that has the signing key:", ShellCommand(sign)
    )


def passed_over(catalogue: Catalogue, *, after: Snapshot, until: datetime | None = None) -> str:
    """Say which snapshots would have been nearer to what was asked for, had they not vanished, or
    were somebody to vouch for them."""
    told = []
    last = time_text(until) if until is not None else ""
    hidden = [
        snapshot.snapshot_id
        for snapshot in catalogue.hidden
        if snapshot.snapshot_id != after.summary.id
        and after.taken_at <= snapshot.taken_at
        and (until is None or snapshot.taken_at <= until)
    ]
    if hidden:
        told.append(
            hint(f"delete markers hide {count(len(hidden), 'newer snapshot')} (newest: {hidden[-1]}).", _UNDELETE)
        )
    lost_ids = catalogue.lost_ids.difference(hidden)
    gone = sorted(each for each in lost_ids if each > str(after.id) and (not last or each[: len(last)] <= last))
    if gone:
        others = f" (and {len(gone) - 1} more)" if len(gone) > 1 else ""
        told.append(
            f"the newer snapshot {gone[-1]}{others} is missing from the store. Check the older object versions in "
            "the bucket"
        )
    begun = catalogue.new_beginning
    if begun is not None and not begun.lacks_data(after) and (until is None or begun.first.taken_at <= until):
        told.append(
            hint(
                f"{begun.words}.",
                "Snapshots taken after the loss are skipped unless you specify an ID. If the data was deleted "
                "intentionally, pin the first snapshot of the new cluster to confirm:",
                ShellCommand(f"etcd-dr snapshot pin {begun.first.id}"),
            )
        )
    number = sum(s.order > after.order and (until is None or s.taken_at <= until) for s in catalogue.unsigned)
    if number:
        told.append(f"skipped {count(number, 'newer snapshot')} without a trusted signature")
    return hint(*told)


def _at_time(catalogue: Catalogue, moment: datetime, assumption: str) -> Selection:
    candidates = [s for s in catalogue.snapshots if s.taken_at <= moment]
    if not candidates:
        read = f" (assuming {assumption})" if assumption else ""
        raise _not_found(
            catalogue, f"no snapshot was taken at or before {time_document(moment)}{read}", near=catalogue.snapshots[:1]
        )
    found = candidates[-1]
    earlier = moment - found.taken_at
    notes = [f"interpreted the time as {time_document(moment)} (assuming {assumption})"] if assumption else []
    if earlier:
        notes.append(f"the snapshot was taken {long_duration(earlier)} before {time_document(moment)}")
    if newer := passed_over(catalogue, after=found, until=moment):
        notes.append(newer)
    return Selection(found, is_exact=not earlier, note=hint(*notes))


def _at_revision(catalogue: Catalogue, revision: int, by: datetime | None) -> Selection:
    own = need_one_history(catalogue, revision) if by is None else None
    candidates = [s for s in catalogue.snapshots if revision_of(s) <= revision and (by is None or s.taken_at <= by)]
    candidates = [s for s in candidates if own is None or not own.leaves_out(s, revision_of(s))]
    if not candidates:
        lowest = sorted(catalogue.snapshots, key=revision_of)[:1]
        raise _not_found(catalogue, f"no snapshot was taken at or before revision {revision}", near=lowest)
    found = candidates[-1] if by is not None else max(candidates, key=lambda s: (revision_of(s), s.order))
    at = revision_of(found)
    if at == revision:
        return Selection(found)
    missing = revisions_between(written_in(catalogue.snapshots), after=at, up_to=revision)
    distance = f"{count(missing, 'revision')} before {revision}" if missing else "before a recovery bumped the revision"
    return Selection(found, is_exact=False, note=f"the snapshot is at revision {at}, {distance}")


def need_one_history(
    catalogue: Catalogue,
    revision: int,
    *,
    logged: Mapping[str, int] = MappingProxyType({}),
    built: Callable[[Sequence[Snapshot]], datetime | None] = lambda _: None,
) -> History | None:
    """Return the history that has a revision; None: none has.

    Raises RevisionAmbiguous where several have it: nobody is given the one that was abandoned without a word.

    `logged` as in `histories_with`; `built` returns when the log of changes has the revision behind some snapshots.
    """
    histories = histories_with(revision, catalogue.snapshots, logged=logged)
    if len(histories) < 2:
        return histories[0] if histories else None
    ways: list[tuple[str, str]] = []
    for history in histories:
        nearest = min(
            history.snapshots, key=lambda each: (revision_of(each) > revision, abs(revision_of(each) - revision))
        )
        by = built(history.snapshots)
        found = revision_of(nearest)
        option = f"--at {time_document(by or nearest.taken_at)}"
        if by is not None:
            option = f"--at-revision {revision} {option}"
            found = revision
        since = (
            f"after the restore (snapshots since {time_words(history.snapshots[0].taken_at)})"
            if ways
            else "before the restore"
        )
        ways.append((f"{since}, revision {found}", option))
    raise RevisionAmbiguous(
        f"revision {revision} is ambiguous: it exists in {len(ways)} histories. Revision numbers were reused after "
        "the cluster was restored to an older revision or bootstrapped again",
        subject=catalogue.cluster,
        ways=ways,
    )


def _alike(catalogue: Catalogue, text: str) -> list[Snapshot]:
    """Return the snapshots that share the longest beginning with `text`; none when they share nothing to speak of."""

    def shared(snapshot: Snapshot) -> int:
        return max(len(commonprefix([text, name])) for name in (_spelled(snapshot), snapshot.id.token))  # noqa: RUF071 - no paths

    longest = max(map(shared, catalogue.snapshots), default=0)
    if longest < SHORTEST_PREFIX:
        return list(catalogue.snapshots[-1:])
    return [s for s in catalogue.snapshots if shared(s) == longest]


def _spelled(snapshot: Snapshot) -> str:
    return str(snapshot.id).lower()


def _not_found(
    catalogue: Catalogue, message: str, next_step: str = "", *, near: Sequence[Snapshot] = ()
) -> SnapshotNotFound:
    closest = f". Closest {for_count(len(near), 'match', 'matches')}: {_names(near)}" if near else ""
    listing = f"etcd-dr snapshot list --cluster {catalogue.cluster}"
    if catalogue.hidden:
        next_step = hint(_UNDELETE, next_step)
    return SnapshotNotFound(
        f"{message}{closest}",
        subject=catalogue.cluster,
        next_step=next_step or hint("List the available snapshots:", ShellCommand(listing)),
        context={"snapshots": len(catalogue.snapshots), "unreadable": len(catalogue.unreadable)},
    )


def _names(snapshots: Sequence[Snapshot]) -> str:
    named = [f"{s.id} (revision {s.summary.revision})" for s in snapshots[:_MOST_NAMED]]
    more = len(snapshots) - len(named)
    return ", ".join(named) + (f" and {more} more" if more else "")
