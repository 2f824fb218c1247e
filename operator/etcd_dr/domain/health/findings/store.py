"""Rules on what the store tells: snapshots in time, proven and within reach, objectives, the log of changes, who wrote
what, and backups that another tool writes.

- What is found is decided elsewhere, so that commands say the same: domain/snapshots/judgement.py,
  domain/readiness/objectives.py, domain/changes/recording.py and domain/watched/judgement.py. What is not proven does
  not count.
- The doctor runs them too. Where it makes no health round, three facts have codes of its own: `backup.store`,
  `backup.none` and `backup.old`.
- A cluster that has less than a snapshot of it is compared by revisions, which only ever grow. Later snapshots of what
  is left do not end the finding, nor does another cluster id (domain/snapshots/new_beginning.py).
- A vanished share of all keys is reported with the snapshot that still has them (domain/snapshots/tripwire.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta

from etcd_dr.domain.changes.recording import judge_changes
from etcd_dr.domain.cluster import EtcdVersion, MemberStatus, id_text
from etcd_dr.domain.documents import chosen_document, exact_time_document
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import ClusterRound, Found, listing
from etcd_dr.domain.health.observation import EndpointObservation
from etcd_dr.domain.health.report import Code, Severity
from etcd_dr.domain.nodes.report import ControlPlaneObservation
from etcd_dr.domain.readiness.objectives import RECORD_CHANGES, ObjectiveStatus
from etcd_dr.domain.snapshots import lifecycle
from etcd_dr.domain.snapshots.companions import closed_in
from etcd_dr.domain.snapshots.facts import SnapshotFacts
from etcd_dr.domain.snapshots.hidden_findings import judge_hidden
from etcd_dr.domain.snapshots.judgement import (
    Judgement,
    judge_age,
    judge_clock,
    judge_drills,
    judge_nothing_proven,
    judge_signatures,
)
from etcd_dr.domain.snapshots.new_beginning import lacks_its_data
from etcd_dr.domain.snapshots.tripwire import undo_step
from etcd_dr.domain.text import exceeding_duration, long_duration, time_since
from etcd_dr.domain.watched.judgement import judge_files, judge_padding

_SETTLED = timedelta(minutes=1)
"""By then every member that follows has applied what a snapshot has."""
_CHECKED = "The log of changes in the store, and the operator that records."
_RUNBOOK = "See what keeps it: etcd-dr docs runbooks/changes"
_MOST_NAMED = 5
_RTO_CODES = {
    ObjectiveStatus.BROKEN: "objective.rto_broken",
    ObjectiveStatus.AT_RISK: "objective.rto_at_risk",
    ObjectiveStatus.UNKNOWN: "objective.rto_unmeasured",
}


@rule.store(
    Code("snapshot.hidden", "critical, warning",
         "Delete markers hide snapshots that etcd-dr did not remove. A warning if a newer verified snapshot is still listed.",
         "Restore them with `etcd-dr snapshot undelete`, and find out who deleted them."),
    Code("store.versions_unknown", "warning, info",
         "The bucket's object versions cannot be listed, so hidden snapshots are not detected. `info` if it is also "
         "unknown whether the bucket is versioned.",
         "Grant `s3:GetBucketVersioning` and `s3:ListBucketVersions` on the bucket."),
)  # fmt: skip
def hidden_snapshots(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    finding = judge_hidden(facts.catalogue)
    if finding is None:
        return
    evidence: dict[str, str | int] = {"store": facts.store}
    if ids := finding.snapshot_ids:
        evidence |= {"snapshots": len(ids), "snapshot_ids": listing(ids[:_MOST_NAMED])}
    yield Found.of(finding, evidence=evidence)


@rule.store(
    Code(lifecycle.EXPIRES, "warning",
         "A lifecycle rule of the bucket deletes snapshots or change log segments that the configuration keeps.",
         "Exclude the cluster's prefix from the rule, or make the rule apply later."),
    Code(lifecycle.ARCHIVES, "warning",
         "A lifecycle rule of the bucket moves snapshots or change log segments that the configuration keeps to an "
         "archive storage class. A recovery cannot read them there.",
         "Exclude the cluster's prefix from the rule, or use a storage class with instant access."),
    Code(lifecycle.UNKNOWN, "info", "The bucket's lifecycle rules cannot be read.",
         "Grant `s3:GetLifecycleConfiguration` on the bucket."),
)  # fmt: skip
def lifecycle_rules(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    for problem in facts.lifecycle_problems:
        yield Found.of(
            problem, evidence={"store": facts.store, "rule_id": problem.rule_id}, about=problem.rule_id or ""
        )


@rule.store(Code("store.marker_damaged", "critical",
                   "`cluster.json`, which says whose snapshots these are, cannot be read or is another cluster's: nothing "
                   "is saved.", "Remove it if the snapshots are this cluster's; the next save writes it anew."))  # fmt: skip
def marker_damaged(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    if facts.marker_failure is not None:
        yield Found(
            f"no snapshot can be saved, because cluster.json {facts.marker_failure.message}",
            facts.marker_failure.next_step or "See what a save says: etcd-dr snapshot save",
            evidence={"store": facts.store, "error_code": facts.marker_failure.code},
        )


@rule.store(Code("snapshot.damaged_newest", "critical",
                   "A proof of the newest snapshot failed, or its data are gone or cut off.",
                   "Take another one; find out what damaged it."))  # fmt: skip
def damaged_newest(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    newest = facts.catalogue.newest
    if newest is not None and newest.is_damaged:
        yield Found(
            f"the newest snapshot is damaged: {newest.damage}",
            f"Take another one and look at how this one was damaged: etcd-dr snapshot save; etcd-dr snapshot show {newest.id}",
            evidence=chosen_document(
                facts, "store snapshot_id=catalogue.newest.id newest_proven=catalogue.newest_proven.id"
            ),
        )


@rule.cluster(Code("snapshot.never", "critical, warning, info",
                   "No snapshot is proven: `info` within two intervals of the first use and without a schedule, critical "
                   "after. For external backups with an unknown schedule, a warning after 36 hours.",
                   "`etcd-dr snapshot list` says why, `etcd-dr snapshot save` takes one."))  # fmt: skip
def never(seen: ClusterRound) -> Iterator[Found]:
    facts, judged = seen.snapshots, _nothing_proven(seen.snapshots, seen.now)
    if facts is not None and judged is not None:
        evidence = {"store": facts.store, "snapshots": len(facts.catalogue.everything)}
        evidence |= chosen_document(facts, "interval_seconds=interval since=watching_since")
        yield Found.of(judged.where_watched(is_watched=facts.is_watched), evidence=evidence)


def _nothing_proven(facts: SnapshotFacts | None, now: datetime) -> Judgement | None:
    if facts is None or facts.failure is not None or facts.catalogue.newest_proven is not None:
        return None
    return judge_nothing_proven(
        facts.catalogue,
        now=now,
        interval=facts.interval,
        thresholds=facts.thresholds,
        watching_since=facts.watching_since,
        is_external=facts.is_watched,
    )


@rule.store(Code("snapshot.clock", "warning, info",
                 "The newest proven snapshot says that it was taken at a time that is still to come. `info` where the store shows "
                 "that the clock of the machine that took it was wrong; else this machine's may be, and no age is known.",
                 "Compare the clocks of both machines: `timedatectl`. The next snapshot ends it."))  # fmt: skip
def clock(facts: SnapshotFacts, now: datetime) -> Iterator[Found]:
    judged = judge_clock(facts.catalogue, now=now)
    if judged is not None:
        keys = "store snapshot_id=catalogue.newest_proven.id said_at=catalogue.newest_proven.manifest.taken_at"
        evidence = chosen_document(facts, keys)
        yield Found.of(judged, evidence=evidence | {"now": exact_time_document(now)})


@rule.cluster(Code("snapshot.stale", "warning, critical, info",
                   "The newest proven snapshot is older than 1.5 (2) intervals of the schedule. Without a schedule none is "
                   "late, and one older than a day is `info`. An external backup with an unknown schedule is a warning after 36 hours.",
                   "`etcd-dr snapshot list` says why, `etcd-dr snapshot save` takes one."))  # fmt: skip
def stale(seen: ClusterRound) -> Iterator[Found]:
    facts, judged = seen.snapshots, _too_old(seen.snapshots, seen.now)
    if facts is not None and judged is not None and judged.age is not None:
        evidence = chosen_document(facts, "store snapshot_id=catalogue.newest_proven.id")
        evidence |= {"age_seconds": round(judged.age.total_seconds())}
        evidence |= chosen_document(facts, "interval_seconds=interval")
        yield Found.of(judged.where_watched(is_watched=facts.is_watched), evidence=evidence)


def _too_old(facts: SnapshotFacts | None, now: datetime) -> Judgement | None:
    if (
        facts is None
        or facts.failure is not None
        or facts.proven_at is None
        or facts.catalogue.new_beginning is not None
    ):
        return None  # where the cluster began anew, another snapshot brings nothing back
    judged = judge_age(
        facts.proven_at, now=now, interval=facts.interval, thresholds=facts.thresholds, is_external=facts.is_watched
    )
    return None if judged.is_well or judged.age is None else judged  # `clock` says why there is none


@rule.store(Code("snapshot.unreadable", "warning", "Manifests or proofs in the store cannot be read.",
                   "`etcd-dr snapshot list` names them."))  # fmt: skip
def unreadable(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    if number := len(facts.catalogue.unreadable):
        records = "1 manifest or proof" if number == 1 else f"{number} manifests or proofs"
        yield Found(
            f"{records} in the store cannot be read",
            "They are kept as they are; see which and why: etcd-dr snapshot list",
            evidence={"store": facts.store, "unreadable": number},
        )


@rule.store(Code("secrets.closed", "critical, warning",
                   "The EncryptionConfiguration on disk is not the one that the API server has in memory: from its next start "
                   "on, Secrets cannot be read. Tried on the newest proven snapshot; a warning where another node's file opens "
                   "them.",
                   "Restart no kube-apiserver. Put the missing key back into the file, before others of the same name, and "
                   "remove none before every Secret was written anew."))  # fmt: skip
def secrets_closed(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    closed = closed_in(facts.catalogue)
    if closed is not None:
        severity = Severity.CRITICAL if closed.is_everywhere else Severity.WARNING
        yield Found.of(closed, evidence={"files": listing(closed.files)}, severity=severity)


@rule.store(
    Code("drill.failed", "critical", "The last drill could not restore its snapshot.",
         "`etcd-dr drill list` shows what it compared. Take another snapshot, and rehearse that one."),
    Code("drill.stale", "warning, info",
         "The last drill that passed is older than `drill.max_age`, else two intervals of `drill.cron`, or none ever passed (a recovery from a snapshot counts like one): "
         "`info` while the first one has time. Silent where neither is set, and where there is nothing to rehearse.",
         "`etcd-dr drill list` shows what drills found, `etcd-dr drill run` runs one."),
)  # fmt: skip
def drills(facts: SnapshotFacts, now: datetime) -> Iterator[Found]:
    if facts.failure is not None:
        return
    stored, max_age = facts.catalogue, facts.drill_max_age
    judged = judge_drills(stored, now=now, max_age=max_age, watching_since=facts.watching_since)
    if stored.failed_drill is not None:
        about = str(stored.failed_drill[0].id)
        yield Found.of(judged, evidence={"store": facts.store, "snapshot_id": about}, about=about)
    elif max_age is not None and not judged.is_well and stored.newest_proven is not None:
        evidence = chosen_document(facts, "store drilled_at=catalogue.last_good_drill_at")
        evidence |= chosen_document(judged, "max_age_seconds=limit")
        yield Found.of(judged, evidence=evidence, code="drill.stale")


@rule.cluster(Code("store.unreachable", "warning",
                   "The store cannot be asked, so nothing is known about its snapshots.",
                   "`etcd-dr snapshot list` says why."))  # fmt: skip
def store_unreachable(seen: ClusterRound) -> Iterator[Found]:
    facts = seen.snapshots
    if facts is not None and facts.failure is not None:
        yield Found(
            f"the store cannot be asked, so the age of snapshots is not known: {facts.failure.message}",
            facts.failure.next_step or "See what it says: etcd-dr snapshot list",
            evidence={"store": facts.store, "error_code": facts.failure.code},
        )


@rule.cluster(Code("data.older_than_snapshot", "critical",
                   "The cluster that serves lacks what a snapshot of it has: it began anew, lost its data, or was restored without "
                   "raising revisions.",
                   "Delete nothing before it is clear which. `etcd-dr recover assess` shows what there is."))  # fmt: skip
def older_than_snapshot(seen: ClusterRound) -> Iterator[Found]:
    """Without a quorum a silent member may have the rest. Talos tells no revision, which is 0 then."""
    facts, statuses = seen.snapshots, [status for _, status in seen.view.statuses]
    if facts is None or not statuses or not all(s.revision for s in statuses) or not seen.quorum.verdict.is_held:
        return
    leading = max(statuses, key=lambda status: (status.revision, status.raft_applied_index))
    at, cluster_id, entries = leading.revision, leading.cluster_id, leading.raft_applied_index
    good, begun = facts.good, facts.catalogue.new_beginning
    began_anew = lacks_its_data(good, begun, cluster_id=cluster_id, revision=at, entries=entries)
    stored = good.manifest if began_anew and good else facts.highest.get(id_text(cluster_id))
    if stored is None:
        return
    before, age = stored.database.revision, time_since(stored.taken_at, now=seen.now)
    # What was saved meanwhile is ahead of what members said. No lag is half of all that was ever written.
    may_lag = at <= before <= 2 * at and stored.source.cluster_id == id_text(cluster_id)
    if may_lag and age is not None and age < _SETTLED:
        return
    if began_anew or at < before:
        keep = (
            f"Keep that snapshot: etcd-dr snapshot pin {stored.id}. If it was restored on purpose, take one and say so: etcd-dr snapshot "
            "save; etcd-dr snapshot pin latest"
        )
        if begun is not None:  # then retention keeps it
            keep = f"If it was emptied on purpose, say so: etcd-dr snapshot pin {begun.first.id}"
        yield Found(
            f"the cluster is at revision {at} and lacks what snapshot {stored.id} has, which was at {before}: it began anew on empty "
            "disks, lost its data, or was restored without raising revisions",
            "Delete nothing until it is clear which, neither snapshots nor data directories: the old data may lie on a disk that "
            f"is not mounted, or moved aside. {keep}. See what there is, and what each way back would lose: etcd-dr recover assess",
            evidence={"store": facts.store, "snapshot_id": stored.id, "snapshot_revision": before, "revision": at},
        )


@rule.store(Code("data.mass_deletion", "critical",
                   "A large share of all keys has vanished; the last good snapshot is pinned, and another one was taken.",
                   "Stop what deletes, and bring it back: etcd-dr docs runbooks/mass-deletion; acknowledge it with `etcd-dr "
                   "snapshot unpin ID`."))  # fmt: skip
def mass_deletion(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    trip = facts.trip
    if trip is None:
        return
    fall = trip.fall
    where = f", most in {' and '.join(fall.namespaces)}" if fall.namespaces else ""
    yield Found(
        f"{fall.percent:.0f} % of all keys vanished{where}: {fall.keys_before} at {fall.before_at:%H:%M}, "
        f"{fall.keys_after} at {fall.at:%Y-%m-%d %H:%M} UTC; snapshot {trip.snapshot_id} has them and is pinned",
        f"If it was not meant, stop what deletes, and {undo_step(fall)}. How to go on: etcd-dr docs mass-deletion. If it was "
        f"meant, acknowledge it by taking the pin away: etcd-dr snapshot unpin {trip.snapshot_id}",
        evidence=chosen_document(fall, "keys_before keys_after")
        | {"lost_percent": round(fall.percent, 1), "namespaces": listing(fall.namespaces) or None}
        | chosen_document(trip, "pinned_id=snapshot_id next_id"),
    )


@rule.cluster(Code("data.keys_uncounted", "info",
                   "The role may not read all keys, so they are compared from snapshot to snapshot only.",
                   "Let it read them, or set `tripwire.enabled: false`."))  # fmt: skip
def keys_uncounted(seen: ClusterRound) -> Iterator[Found]:
    failure = seen.snapshots.keys_failure if seen.snapshots is not None else None
    if failure is not None:
        yield Found(
            f"keys may not be counted, so a mass deletion is noticed with the next snapshot only: {failure.message}",
            "Let the role read all keys: etcdctl role grant-permission ROLE read '' --prefix; or turn the tripwire off "
            "(tripwire.enabled)",
            evidence={"error_code": failure.code},
        )


@rule.nodes(Code("backup.store", "warning", "It is not known which snapshots there are.",
                 "Repair the access before a disaster.", "The store."),
            Code("backup.none", "critical, warning, info",
                 "There is nothing to recover from; less than critical where `snapshot.never` is.",
                 "Take a snapshot now, before any repair.", "The catalogue of the store."),
            Code("backup.old", "warning, critical, info",
                 "The newest proven snapshot is old, by the limits of `snapshot.stale`.",
                 "A recovery loses what came after it.", "The catalogue of the store."))  # fmt: skip
def backup(seen: ControlPlaneObservation) -> Iterator[Found]:
    facts, now = seen.snapshots, seen.taken_at
    if facts is None:
        return
    if facts.failure is not None:
        yield Found(
            f"the store cannot be asked: {facts.failure.message}",
            facts.failure.next_step or "Check the store: etcd-dr snapshot list",
            evidence={"error_code": facts.failure.code},
            code="backup.store",
        )
    elif (judged := _nothing_proven(facts, now)) is not None:
        next_step = f"{judged.next_step}. If etcd does not answer: etcd-dr snapshot save --disaster-copy"
        yield Found.of(
            replace(judged, next_step=next_step), evidence={"count": len(facts.catalogue.snapshots)}, code="backup.none"
        )
    elif (judged := _too_old(facts, now)) is not None and judged.age is not None:
        evidence = chosen_document(facts, "snapshot=catalogue.newest_proven.id")
        evidence |= {"age_hours": round(judged.age / timedelta(hours=1), 1)}
        yield Found.of(judged, evidence=evidence, code="backup.old")


@rule.store(
    Code("objective.rpo_broken", "critical", "More would be lost now than `objectives.rpo` allows.",
         "See what keeps snapshots from being taken: etcd-dr docs runbooks/objectives"),
    Code("objective.rpo_at_risk", "warning",
         "`objectives.rpo` will be exceeded before the next snapshot is proven; or runs fail, or none is planned, and "
         "four fifths of it have passed.", "See what keeps snapshots from being taken: etcd-dr docs runbooks/objectives"),
)  # fmt: skip
def rpo(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    rpo = facts.objectives.rpo if facts.objectives else None
    if rpo is not None and rpo.status in (ObjectiveStatus.BROKEN, ObjectiveStatus.AT_RISK):
        keys = "snapshot_id age_seconds=age projected_seconds=projected objective_seconds=objective"
        evidence = chosen_document(rpo, keys)
        code = "objective.rpo_broken" if rpo.status is ObjectiveStatus.BROKEN else "objective.rpo_at_risk"
        yield Found(rpo.reason, rpo.next_step, evidence=evidence, code=code)


@rule.store(Code("objective.schedule_too_slow", "warning",
                   "The schedule's longest gap and the time that a snapshot takes exceed `objectives.rpo`.",
                   "Record changes between snapshots (`changes: {enabled: true}`), take snapshots more often, or allow a longer "
                   "`objectives.rpo`."))  # fmt: skip
def schedule_too_slow(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    rpo = facts.objectives.rpo if facts.objectives else None
    if rpo and rpo.schedule_is_too_slow and rpo.schedule_takes is not None and rpo.objective is not None:
        first = "Make schedule.cron closer"
        if facts.may_record:
            first = f"Record changes between snapshots, which is on with one word in etcd-dr.yaml: {RECORD_CHANGES}. Or make schedule.cron closer"
        yield Found(
            f"the schedule lets {exceeding_duration(rpo.schedule_takes, rpo.objective)} be lost even when every run succeeds; "
            f"the objective is {long_duration(rpo.objective)}",
            f"{first}, or objectives.rpo longer; see the figures: etcd-dr objectives",
            evidence={
                "schedule_seconds": rpo.schedule_takes.total_seconds(),
                "objective_seconds": rpo.objective.total_seconds(),
            },
        )


@rule.store(Code("objective.rpo_budget_spent", "warning",
                   "The RPO was missed for longer than `objectives.rpo_share` allows.",
                   "`etcd-dr objectives` shows when."))  # fmt: skip
def budget_spent(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    history = facts.objectives.history if facts.objectives else None
    if history is None or history.budget_left is None or history.budget_left > 0 or not history.missed:
        return
    yield Found(
        f"the RPO was missed for {long_duration(history.missed)} since {history.since:%Y-%m-%d}; "
        f"{long_duration(history.allowed)} were allowed",
        "See when, and what the worst gap was: etcd-dr objectives; then why: etcd-dr snapshot list",
        evidence={
            "missed_seconds": round(history.missed.total_seconds()),
            "allowed_seconds": round(history.allowed.total_seconds()),
            "breaches": history.breaches,
            "worst_seconds": round(history.worst.total_seconds()),
        },
    )


@rule.store(
    Code("objective.rto_broken", "warning",
         "A restore of today's database would take longer than `objectives.rto`.",
         "See what takes the time: etcd-dr docs runbooks/objectives"),
    Code("objective.rto_at_risk", "warning",
         "A restore would take four fifths of `objectives.rto`, or a drill after the one that measured it failed.",
         "See what takes the time: etcd-dr docs runbooks/objectives"),
    Code("objective.rto_unmeasured", "info", "No drill has measured how long a restore takes.", "`etcd-dr drill run` does."),
)  # fmt: skip
def rto(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    rto = facts.objectives.rto if facts.objectives else None
    if rto is not None and rto.status in _RTO_CODES:
        keys = "snapshot_id expected_seconds=expected measured_seconds=measured objective_seconds=objective basis"
        evidence = chosen_document(rto, keys)
        yield Found(rto.reason, rto.next_step, evidence=evidence, code=_RTO_CODES[rto.status])


@rule.store(
    Code("changes.stopped", "warning, info",
         "Changes are to be recorded between snapshots, and none are. `info` where the configuration does not ask for it, and the store "
         "has a log that ended.", _RUNBOOK, _CHECKED),
    Code("changes.behind", "warning",
         "The end of the log of changes is older than six times `changes.interval`, and than three minutes: what came later is in no store.",
         _RUNBOOK, _CHECKED),
    Code("changes.gap", "warning, info",
         "There is a time of which no moment can be had. A warning while it goes on; `info` for a day after the next snapshot ended it.",
         "Of that time there are the snapshots: `etcd-dr snapshot list`.", _CHECKED),
    Code("changes.disagrees", "warning",
         "The newest snapshot that was compared with the log of changes holds something else. That part of the log is never used.",
         "The snapshot is as good as its proofs say. What may have happened: etcd-dr docs runbooks/changes", _CHECKED),
    Code("changes.waiting", "warning",
         "Changes wait on disk for the store, and take four fifths of `changes.max_waiting_bytes`. At the limit they are given up.",
         "See what keeps the store: etcd-dr docs runbooks/store", _CHECKED),
)  # fmt: skip
def log_of_changes(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    if facts.changes is None:
        return
    proven_at = facts.proven_at or (facts.changes.times[-1].since if facts.changes.times else None)
    yield from map(Found.of, judge_changes(facts.changes, proven_at=proven_at))


@rule.member(Code("changes.lossy_member", "info",
                  "Changes are recorded, and the member's version may leave out some of them after a compaction: etcd before 3.4.36 and "
                  "3.5.18. The next snapshot finds it, and makes a gap of it.",
                  "Upgrade the members to a newer patch version."))  # fmt: skip
def lossy_member(seen: ClusterRound, _endpoint: EndpointObservation, status: MemberStatus) -> Iterator[Found]:
    known = seen.snapshots.changes if seen.snapshots is not None else None
    version = EtcdVersion.parse(status.version)
    if known is None or not known.terms.is_enabled or version is None or not version.may_lose_events:
        return
    yield Found(
        f"etcd {version} may leave out changes after a compaction without an error; the next snapshot finds that, and a gap is left",
        "Upgrade it to the newest patch version of its minor version",
        evidence={"version": str(version)},
    )


@rule.store(
    Code("snapshot.vanished", "critical",
         "A signed record names a snapshot that is not there any more, and nobody says to have removed it.",
         "Look for it among the older versions of the bucket's objects, and find out who may delete there: etcd-dr docs runbooks/signatures"),
    Code("signature.broken", "critical",
         "A snapshot's signature is not about the bytes that are there, or not about this place: it was changed or copied.",
         "Use it for nothing before it is clear who wrote to the store: etcd-dr docs runbooks/signatures"),
    Code("signature.untrusted", "warning", "A snapshot is signed by a key that is not trusted.",
         "Add the key to `trust.signers` if it is yours."),
    Code("signature.missing", "warning", "Snapshots came without a signature since others are signed.",
         "Give a key to what takes them, `trust.signing_key`, and find out who else can write to the store."),
    Code("signature.older", "info", "Snapshots from before signing began are chosen by nothing, unless somebody vouches for them.",
         "`etcd-dr snapshot sign --all` does, after a look."),
)  # fmt: skip
def signatures(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    for judged in judge_signatures(facts.catalogue):
        ids = judged.snapshot_ids
        evidence = {"store": facts.store, "snapshots": len(ids), "snapshot_ids": listing(ids[:_MOST_NAMED])}
        yield Found.of(judged, evidence=evidence)


@rule.store(
    Code("watch.bad_files", "critical, warning, info",
         "The newest files that another tool wrote are no good backups: empty, cut off, or encrypted for a key that is not here. A "
         "warning for one, `info` while a newer one is good.", "`etcd-dr watch` shows each file with what is wrong."),
    Code("watch.padded", "warning, info",
         "An external backup is intact, but `etcdutl snapshot restore` rejects it because of extra bytes before or after the "
         "snapshot. `info` if the newest good backup is not affected.",
         "Run the command in the finding to write a clean copy, and fix the job that adds the bytes."),
    Code("watch.several_clusters", "warning",
         "The files are of clusters that have no member in common: several write to one folder, or all nodes were replaced.",
         "Give each cluster a folder of its own, and watch that: `prefix` of the store."),
    Code("watch.server_token", "warning, info",
         "A restore of k3s or RKE2 needs the server token beside the backup: the one in `watch.token_file` does not open it, or none was "
         "compared (`info`).", "Keep a copy of the token outside the cluster, and compare it: `etcd-dr watch --token-file FILE`."),
)  # fmt: skip
def watched_files(facts: SnapshotFacts, _now: datetime) -> Iterator[Found]:
    if facts.watched is None or facts.failure is not None:
        return
    yield from map(Found.of, judge_files(facts.watched, good_at=facts.proven_at))
    yield from map(Found.of, judge_padding(facts.catalogue))
