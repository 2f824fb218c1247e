"""How the snapshots and drills of a cluster stand: each fact is decided here, once, with its limit.

- What `health` and `doctor` find, the reasons of `readiness`, the checks of a kit and notifications are views of a
  judgement: each gives it a code or a name, and its weight for the question that it answers. None compares an age with
  a limit itself.
- `severity` is what a person on call should hear. Nothing is late that was never asked for: without a schedule an old
  snapshot is worth a word and no alarm, and so is a first snapshot or drill that has had no time to come.
- External backups are the exception. They have a schedule even if etcd-dr does not know it, so an old one is a warning.
- Damage is what proofs say (catalogue.py). Judged elsewhere are key files (companions.py), vanished keys (tripwire.py),
  and objectives (domain/readiness/objectives.py).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Self

from etcd_dr.domain.health.report import Severity, Thresholds
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import Catalogue, Snapshot
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.snapshots.new_beginning import open_beginning
from etcd_dr.domain.snapshots.proof import Proof
from etcd_dr.domain.text import COMPARE_CLOCKS, ahead_words, count, hours, is_ahead, likely_wrong, moment, time_since

CATCH_UP = timedelta(minutes=15)
"""How long the first snapshot after a pause may take; the alerts on its age wait as long
(charts/etcd-dr/files/alerts.yaml)."""
_AGE_WITHOUT_SCHEDULE = timedelta(days=1)
_ASSUMED_EXTERNAL_INTERVAL = timedelta(days=1)
_DRILL_AGE_WITHOUT_SETTINGS = timedelta(days=90)
_TAKE_ONE = "See why: etcd-dr snapshot list; then take one: etcd-dr snapshot save"
_REHEARSE = "Rehearse a recovery where the key is: etcd-dr drill run"
_SIGN = (
    "Vouch for those that are yours, where the signing key is: etcd-dr snapshot sign --all; and give a key to what takes the next "
    "ones (trust.signing_key)"
)
SEE_THE_OTHER_TOOL = "See what the tool that writes them left last: etcd-dr watch; then look at its own log"

_MEMORY = timedelta(days=30)
"""Changes are told for so long."""
_SETTLED = timedelta(hours=1)
"""A member that is being replaced is missing for a while."""
_MOST_NAMES = 3
_DIGITS = re.compile(r"\d+")  # kubelets name their certificates by the date


@dataclass(frozen=True, slots=True)
class Judgement:
    """A fact with its reason. `severity` OK: all is well. `limit` is what `age` was compared with;
    None: neither is known.

    `code` is that of the finding and of the reason, where only one fits; `snapshot_ids` are those
    that it is about, newest first.
    """

    severity: Severity
    summary: str
    next_step: str = ""
    code: str = ""
    snapshot_ids: tuple[str, ...] = ()
    age: timedelta | None = None
    limit: timedelta | None = None

    @property
    def is_well(self) -> bool:
        return self.severity is Severity.OK

    def where_watched(self, *, is_watched: bool) -> Self:
        """Return it for a cluster whose snapshots another tool takes: then none can be taken here."""
        takes_one = "etcd-dr snapshot save" in self.next_step
        return replace(self, next_step=SEE_THE_OTHER_TOOL) if is_watched and takes_one else self


def judge_newest(newest: Snapshot, proven: Snapshot) -> Judgement:
    """Judge whether a recovery would begin with the newest snapshot. `proven` is the newest proven one."""
    if newest.is_proven:
        return Judgement(Severity.OK, f"the newest snapshot is proven: {newest.id}")
    behind = f"a recovery would begin with one {hours(newest.taken_at - proven.taken_at)} older"
    if newest.is_damaged:
        summary = f"the newest snapshot is damaged ({newest.damage}); {behind}"
        next_step = f"Take another: etcd-dr snapshot save; then look at the damage: etcd-dr snapshot show {newest.id}"
        return Judgement(Severity.CRITICAL, summary, next_step=next_step)
    return Judgement(
        Severity.INFO,
        f"the newest snapshot is not proven; {behind}",
        next_step=f"Prove it: etcd-dr snapshot verify {newest.id}",
    )


def judge_clock(catalogue: Catalogue, *, now: datetime) -> Judgement | None:
    """Judge the newest proven snapshot's own word on when it was taken; None: it can be true, or there is none.

    Where the store shows the wrong clock, the store's time counts.
    """
    newest = catalogue.newest_proven
    if newest is None or not is_ahead(newest.manifest.taken_at, now=now):
        return None
    said_at, taken_at = newest.manifest.taken_at, newest.taken_at
    told = f"snapshot {newest.id} says that it was taken at {ahead_words(said_at, now=now)}"
    if is_ahead(taken_at, now=now):
        whose = likely_wrong(said_at, others=catalogue.snapshots[0].taken_at, now=now)
        return Judgement(
            Severity.WARNING,
            f"{told}: {whose}, and what would be lost is not known",
            next_step=f"{COMPARE_CLOCKS}; then take another: etcd-dr snapshot save",
            code="snapshot.clock",
        )
    return Judgement(
        Severity.INFO,
        f"{told}, and the store got it at {moment(taken_at)}: the clock of the machine that took it was wrong",
        next_step="The store's time counts. See that the clock is right there: timedatectl; then take another: "
        "etcd-dr snapshot save",
        code="snapshot.clock",
    )


def is_catching_up(woke_at: datetime, *, now: datetime, interval: timedelta | None, failures: int) -> bool:
    """Tell whether the first snapshot after a pause is on its way, so that nobody is woken for the age of the newest.

    `interval` None: no schedule takes one. `failures`: runs that failed in a row.
    """
    return interval is not None and not failures and now - woke_at < CATCH_UP


def _external_age_limit(thresholds: Thresholds) -> timedelta:
    """Return the age at which an external backup with an unknown schedule becomes a warning."""
    return _ASSUMED_EXTERNAL_INTERVAL * thresholds.snapshot_stale_warning_intervals


def judge_age(
    taken_at: datetime, *, now: datetime, interval: timedelta | None, thresholds: Thresholds, is_external: bool = False
) -> Judgement:
    """Evaluate the age of the newest verified snapshot.

    `interval` is the longest time between two runs, or None if no schedule is known. `is_external` means that another
    tool takes the snapshots.
    """
    age = time_since(taken_at, now=now)
    if age is None:
        summary = f"the age of the newest proven snapshot is not known: it is of {ahead_words(taken_at, now=now)}"
        return Judgement(Severity.WARNING, summary, next_step=COMPARE_CLOCKS)
    limit, severity, wanted = _AGE_WITHOUT_SCHEDULE, Severity.INFO, "no schedule takes another"
    if interval:
        limit, wanted = interval * thresholds.snapshot_stale_warning_intervals, f"one is due every {hours(interval)}"
        is_critical = age >= interval * thresholds.snapshot_stale_critical_intervals
        severity = Severity.CRITICAL if is_critical else Severity.WARNING
    elif is_external:
        limit = _external_age_limit(thresholds)
        severity = Severity.WARNING
        wanted = f"the backup schedule is unknown, so the limit is {hours(limit)}"
    summary = f"the newest proven snapshot is {hours(age)} old"
    if age < limit:
        return Judgement(Severity.OK, summary, age=age, limit=limit)
    return Judgement(severity, f"{summary}; {wanted}", next_step=_TAKE_ONE, age=age, limit=limit)


def judge_nothing_proven(
    catalogue: Catalogue,
    *,
    now: datetime,
    interval: timedelta | None,
    thresholds: Thresholds,
    watching_since: datetime | None = None,
    is_external: bool = False,
) -> Judgement:
    """Judge a store in which no snapshot is proven. `watching_since`: since when snapshots are due.

    That nothing can be chosen because nothing is signed is told as that there is nothing to recover from.
    """
    snapshots, unsigned = catalogue.snapshots, len(catalogue.unsigned)
    damaged = sum(each.is_damaged for each in snapshots)
    severity, age, limit = Severity.INFO, None, None
    summary, next_step = "there is no snapshot yet", _TAKE_ONE
    if catalogue.hidden:
        summary, next_step = "no snapshot is visible", "Restore the hidden snapshots: etcd-dr snapshot undelete"
    if len(snapshots) == 1:
        summary = "the only snapshot is damaged" if damaged else "the only snapshot is not proven"
    elif snapshots:
        number = len(snapshots)
        summary = (
            f"all {number} snapshots are damaged" if damaged == number else f"none of {number} snapshots is proven"
        )
    elif unsigned:
        which = "the only snapshot" if unsigned == 1 else f"any of the {unsigned} snapshots"
        severity, next_step = Severity.WARNING, _SIGN
        summary = f"no trusted signer vouches for {which}, so none can be restored by itself"
    if interval:
        limit = interval * thresholds.snapshot_stale_critical_intervals
        age = time_since(watching_since, now=now) if watching_since is not None else None
        if age is None:
            severity = Severity.WARNING
        elif age > limit:
            severity = Severity.CRITICAL
    elif is_external and watching_since is not None and now - watching_since >= _external_age_limit(thresholds):
        severity = Severity.WARNING
    return Judgement(severity, summary, next_step=next_step, age=age, limit=limit)


def judge_failed_drill(snapshot: Snapshot, proof: Proof) -> Judgement:
    """Judge the last drill, which failed: what it was to restore is no snapshot to rely on."""
    return Judgement(
        Severity.CRITICAL,
        f"the last drill could not restore snapshot {snapshot.id}: {proof.detail}",
        "See what was found, then rehearse a new one: etcd-dr drill list; etcd-dr snapshot save; etcd-dr drill run",
        code="drill.failed",
    )


def judge_drills(
    catalogue: Catalogue, *, now: datetime, max_age: timedelta | None, watching_since: datetime | None = None
) -> Judgement:
    """Judge when a drill last passed. `max_age` None: nobody said (90 days). A recovery that ended
    well shows as much as a drill."""
    if catalogue.failed_drill is not None:
        return judge_failed_drill(*catalogue.failed_drill)
    good_at, recovered_at = catalogue.last_good_drill_at, catalogue.recovered_at
    limit, last = max_age or _DRILL_AGE_WITHOUT_SETTINGS, "the last good drill was"
    if recovered_at is not None and (good_at is None or recovered_at > good_at):
        last, good_at = "a recovery last restored a snapshot", recovered_at
    if good_at is None:
        watched = time_since(watching_since, now=now) if watching_since is not None else None
        severity = Severity.INFO if watched is not None and watched <= limit else Severity.WARNING
        summary = "no snapshot was ever restored: no drill has passed"
        return Judgement(severity, summary, _REHEARSE, code="drill.never", limit=limit)
    age = time_since(good_at, now=now)
    if age is not None and age <= limit:
        return Judgement(Severity.OK, f"{last} {hours(age)} ago", age=age, limit=limit)
    summary = f"when a drill last passed is not known: its proof is of {ahead_words(good_at, now=now)}"
    if age is not None:
        summary = f"{last} {hours(age)} ago; a drill is wanted every {hours(limit)}"
    return Judgement(Severity.WARNING, summary, _REHEARSE, code="drill.stale", age=age, limit=limit)


def judge_signatures(catalogue: Catalogue) -> tuple[Judgement, ...]:
    """Return what is to be said of who signed the snapshots, the weightiest first.

    - Nothing is found where no signer is trusted by name: then nobody is asked to vouch, and readiness says that in one
      line.
    - Signing has begun with the first snapshot that was signed when it was taken. What is older and not signed is from
      an earlier release: a calm line. What is newer was written by somebody who has no key, and that is either a
      mistake or an attack.
    - A snapshot for which no trusted signer vouches harms nothing by itself: no rule chooses it. It is told because
      nobody may restore it, and because somebody wrote it.
    - A next step that vouches for several at once is only given where none can be a stranger's; one that removes, where
      nothing is left.
    """
    found = [*_vanished(catalogue), *_refused(catalogue), *_unsigned(catalogue)]
    return tuple(sorted(found, key=lambda each: -each.severity.rank))


def _signing_began_at(catalogue: Catalogue) -> datetime | None:
    """Return when the first snapshot was taken that was signed then, and not later by somebody who
    looked; None: none was."""
    signed = (
        s.taken_at for s in catalogue.snapshots if s.vouching.standing is Standing.SIGNED and not s.vouching.is_later
    )
    return min(signed, default=None)


def count_unsigned(catalogue: Catalogue) -> dict[str, int]:
    """Return how many snapshots no trusted signer vouches for, by the reason: the last word of its code."""
    found = {each.code.removeprefix("signature."): len(each.snapshot_ids) for each in judge_signatures(catalogue)}
    counted = {reason: found.get(reason, 0) for reason in ("missing", "untrusted", "broken")}
    return {**counted, "older": len(catalogue.unsigned) - sum(counted.values())}


def _unsigned(catalogue: Catalogue) -> Iterator[Judgement]:
    unsigned = [s for s in reversed(catalogue.unsigned) if s.vouching.standing is Standing.UNSIGNED]
    if not unsigned or catalogue.newest is None:
        return
    began_at = _signing_began_at(catalogue)
    when = f"since signing began, {moment(began_at)}" if began_at else "after the last one that somebody vouches for"
    begins = began_at or catalogue.newest.taken_at
    new, old = ([s for s in unsigned if (s.taken_at >= begins) is is_new] for is_new in (True, False))
    if new:
        yield Judgement(
            Severity.WARNING,
            f"{count(len(new), 'snapshot')} came without a signature {when}: what took {_them(new)} has no key, or is not yours",
            f"See where {_them(new)} came from: etcd-dr snapshot show {new[0].id}. What takes yours needs a key "
            f"(trust.signing_key); vouch for what it took by the id: etcd-dr snapshot sign {new[0].id}",
            code="signature.missing",
            snapshot_ids=_ids(new),
        )
    if old:
        yield Judgement(
            Severity.INFO,
            f"{count(len(old), 'snapshot')} from before signing began: nothing restores {_them(old)} by itself",
            "Vouch for those that are yours, where the signing key is: etcd-dr snapshot sign --all",
            code="signature.older",
            snapshot_ids=_ids(old),
        )


def _refused(catalogue: Catalogue) -> Iterator[Judgement]:
    broken = [s for s in reversed(catalogue.unsigned) if s.vouching.standing is Standing.BROKEN]
    untrusted = [s for s in reversed(catalogue.unsigned) if s.vouching.standing is Standing.UNTRUSTED]
    if broken:
        yield Judgement(
            Severity.CRITICAL,
            f"the signature of {_named(broken)} is not about what is there: it was changed, or copied from another place",
            f"Use {_them(broken)} for nothing before it is clear who wrote to the store: etcd-dr snapshot show {broken[0].id}",
            code="signature.broken",
            snapshot_ids=_ids(broken),
        )
    if untrusted:
        signers = ", ".join(dict.fromkeys(s.vouching.signer for s in untrusted))
        yield Judgement(
            Severity.WARNING,
            f"{_named(untrusted)} {'is' if len(untrusted) == 1 else 'are'} signed by {signers}: not trusted here",
            "If the key is yours, add its public key to trust.signers; after a change of keys both stand there. "
            "Else find out who can write to the store: etcd-dr snapshot list",
            code="signature.untrusted",
            snapshot_ids=_ids(untrusted),
        )


def _vanished(catalogue: Catalogue) -> Iterator[Judgement]:
    """What was replaced has vanished, too, but its data may still be there: that it is broken says
    enough, and nothing may remove it."""
    told_elsewhere = {str(s.id) for s in catalogue.unsigned if s.vouching.standing is Standing.BROKEN}
    vanished = [each for each in catalogue.vanished if each.snapshot_id not in told_elsewhere]
    lost = [each for each in vanished if each.snapshot_id in catalogue.lost_ids]
    if not vanished:
        return
    last = (lost or vanished)[-1]
    others = f" and {len(vanished) - 1} more" if len(vanished) > 1 else ""
    if lost:
        summary = f"snapshot {last.snapshot_id}{others} vanished from the store: {last.named_by} still names it, and nobody says to have removed it"
        next_step = f"Once that is clear, say so: etcd-dr snapshot delete {last.snapshot_id}"
    else:
        summary = f"the manifest of snapshot {last.snapshot_id}{others} was replaced: {last.named_by} names another one"
        next_step = "Its data may be whole: put that version of manifest.json back"
    yield Judgement(
        Severity.CRITICAL,
        summary,
        f"Look for it among the bucket's older versions (etcd-dr docs runbooks/signatures). {next_step}",
        code="snapshot.vanished",
        snapshot_ids=tuple(each.snapshot_id for each in reversed(vanished)),
    )


def _named(snapshots: Sequence[Snapshot]) -> str:
    return f"snapshot {snapshots[0].id}" if len(snapshots) == 1 else f"{len(snapshots)} snapshots"


def _them(snapshots: Sequence[Snapshot]) -> str:
    return "it" if len(snapshots) == 1 else "them"


def _ids(snapshots: Sequence[Snapshot]) -> tuple[str, ...]:
    return tuple(str(each.id) for each in snapshots)


def changes_in(snapshots: Sequence[Snapshot]) -> Iterator[Judgement]:
    """Yield what the newest snapshot no longer has that others of the last month had, and a recovery
    from it would show too late.

    - Ordinary life says nothing here: an upgrade, scaling that leaves room for a failure, a node replaced, certificates
      renewed, a key changed, a database made smaller by a defragmentation.
    - One older snapshot is compared, the oldest of the last 30 days. So the answer takes no longer where thousands are
      kept.
    - Only proven ones are, and no imported files, of which most of this is not known. `snapshots` are oldest first.
    """
    newest = next(filter(_is_compared, reversed(snapshots)), None)
    if newest is None:
        return
    since = newest.taken_at - _MEMORY
    first = next(place for place, each in enumerate(snapshots) if each.taken_at >= since and _is_compared(each))
    recent = snapshots[first:]
    yield from _alarms(newest.manifest)
    yield from _began_anew(snapshots)
    yield from _lost_companions(recent, newest)
    yield from _lost_tolerance(recent, newest)
    yield from _lost_login(recent[0].manifest, newest.manifest)
    yield from _in_clear(recent)


def _is_compared(snapshot: Snapshot) -> bool:
    return snapshot.is_proven and snapshot.manifest.source.kind != "import"


def _alarms(newest: Manifest) -> Iterator[Judgement]:
    kinds = sorted({alarm.partition(":")[0] for alarm in newest.database.alarms})
    if kinds:
        yield Judgement(
            Severity.WARNING if "CORRUPT" in kinds else Severity.INFO,
            f"the newest snapshot has the alarm {' and '.join(kinds)} in it: a cluster that is restored from it by hand refuses "
            "writes",
            "A recovery ends it by itself: etcd-dr recover run. Otherwise, once the cause is gone: etcdctl alarm disarm",
            code="snapshot.alarm",
        )


def _began_anew(snapshots: Sequence[Snapshot]) -> Iterator[Judgement]:
    begun = open_beginning(snapshots)
    if begun is not None:
        yield Judgement(
            Severity.WARNING,
            f"{begun.words}; a recovery would begin with that one",
            f"To have the data back: etcd-dr recover plan --snapshot {begun.last.id} --roll-back. If it was emptied on purpose, say so: "
            f"etcd-dr snapshot pin {begun.first.id}",
            code="cluster.began_anew",
        )


def _lost_companions(recent: Sequence[Snapshot], newest: Snapshot) -> Iterator[Judgement]:
    """Compare paths on whatever node: a node that was replaced has the same files under another name."""
    if _names(recent[0].manifest) <= _names(newest.manifest):
        return
    before, kept = _companions(recent[0].manifest), newest.manifest.companions
    reported = {_path(each.name) for each in kept.missing} if kept is not None else set()
    lost = before.keys() - _companions(newest.manifest).keys() - reported
    if not lost:
        return
    names = sorted(before[path] for path in lost)
    more = f" and {len(names) - _MOST_NAMES} more" if len(names) > _MOST_NAMES else ""
    last = next(each for each in reversed(recent) if each.is_proven and lost <= _companions(each.manifest).keys())
    yield Judgement(
        Severity.WARNING if any(name.endswith(".key") for name in names) else Severity.INFO,
        f"files beside the database are no longer kept, and {last.id} is the last snapshot with them: "
        f"{', '.join(names[:_MOST_NAMES])}{more}",
        f"See whether the nodes still have them, and whether companions in etcd-dr.yaml asks for them. Until then keep that "
        f"snapshot: etcd-dr snapshot pin {last.id}",
        code="companions.fewer",
    )


def _names(manifest: Manifest) -> set[str]:
    return {each.name for each in manifest.companions.files} if manifest.companions is not None else set()


def _companions(manifest: Manifest) -> dict[str, str]:
    """Return the names of the companions by what they are on any node."""
    return {_path(name): name for name in sorted(_names(manifest), reverse=True)}


def _path(name: str) -> str:
    return _DIGITS.sub("0", name.partition("/")[2])


def _lost_tolerance(recent: Sequence[Snapshot], newest: Snapshot) -> Iterator[Judgement]:
    until = newest.taken_at - _SETTLED
    settled = next((each for each in reversed(recent) if each.taken_at <= until and _is_compared(each)), newest)
    before, then, now = (_voters(each.manifest) for each in (recent[0], settled, newest))
    if before >= 3 > max(then, now) and now:
        yield Judgement(
            Severity.INFO,
            f"the cluster had {before} voting members on {recent[0].taken_at.astimezone(UTC):%Y-%m-%d} and has "
            f"{now}: the next failure ends it",
            "If that was not meant, add the others again: etcd-dr members; etcd-dr recover assess",
            code="members.fewer",
        )


def _voters(manifest: Manifest) -> int:
    return sum(not member.is_learner for member in manifest.topology)


def _lost_login(before: Manifest, newest: Manifest) -> Iterator[Judgement]:
    if before.database.auth_enabled and not newest.database.auth_enabled:
        yield Judgement(
            Severity.INFO,
            f"etcd asked for a login when {before.id} was taken, and asks for none now",
            "If that was not meant, see who may do what, then switch it on: etcdctl user list; etcdctl auth enable",
            code="auth.switched_off",
        )


def _in_clear(recent: Sequence[Snapshot]) -> Iterator[Judgement]:
    """Those from before the first encrypted one are as they were meant."""
    places = [place for place, each in enumerate(recent) if each.is_encrypted]
    clear = [each for each in recent[places[0] :] if not each.is_encrypted] if places else []
    if clear:
        yield Judgement(
            Severity.INFO,
            f"{count(len(clear), 'snapshot')} among encrypted ones can be read by everybody who may read the store, with every "
            f"Secret; the newest is {clear[-1].id}",
            f"See what is configured: etcd-dr config check. Once an encrypted one is there, remove it: etcd-dr snapshot delete {clear[-1].id}",
            code="encryption.off",
        )
