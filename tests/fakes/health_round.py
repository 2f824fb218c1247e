"""What one health round knows, to be bent by the orders of a row: observations, earlier rounds and the store.

    report = judged("wait 59; metrics m2 leader_changes=5")
    assert told(report.findings) == "warning leader.changes"

- It begins as three sound members (fakes/observations.py) in the morning, without a past and without a store.
- `all` names every member that answers.
- The first order about the store brings one, with a daily schedule and a sound snapshot unless others are ordered.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import timedelta
from typing import Any

from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.recording import RecordingGap, RecordingState
from etcd_dr.domain.cluster import Alarm, format_etcd_id
from etcd_dr.domain.external_backups.ledger import BadFile, ExternalBackupCluster, ExternalBackupLedger, ServerToken
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members import observation as seen
from etcd_dr.domain.members.observation import CertificateRole, Histogram, Observation, ProbeResult
from etcd_dr.domain.readiness.objectives import Objectives, ScheduleForecast
from etcd_dr.domain.retention.lifecycle import LifecycleProblem
from etcd_dr.domain.signatures import SignatureCheck, SignatureStatus
from etcd_dr.domain.snapshots import catalog as stored
from etcd_dr.domain.snapshots.hidden import HiddenCheckFailure, HiddenSnapshot
from etcd_dr.domain.snapshots.manifest import ExternalBackupLocation, KeyFileTrial, MisrecordedEntry, StageFacts
from etcd_dr.domain.snapshots.mass_deletion import MassDeletion
from etcd_dr.domain.snapshots.pin import KeyCountDrop
from etcd_dr.domain.snapshots.verification import HashKvWitness, VerificationLevel, VerificationResult
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Failure
from fakes import observations as made
from fakes.catalog import catalog_of, signed, snapshot, with_proof
from fakes.change_log import changes_known, compared, segment
from fakes.clock import MORNING
from fakes.health_report import health_report
from fakes.objectives import standing
from fakes.observations import CLUSTER_ID, endpoint_of, member_id
from rows import bend

MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)
OURS = format_etcd_id(CLUSTER_ID)
ODD = snapshot(MORNING - HOUR, revision=900, cluster_id=OURS)
"""Nobody vouches for it, or it vanished."""


def judged(orders: str) -> HealthReport:
    return bend(Round(), orders).report


def observed(orders: str) -> Observation:
    return bend(Round(), orders).seen


def told(findings: Iterable[Finding]) -> str:
    """Return findings as rows write them: severity, code and member of each."""
    return ", ".join(f"{each.severity} {each.code} {each.member or ''}".strip() for each in findings)


class Members:
    """The orders about members."""

    def __init__(self) -> None:
        self.seen = made.healthy()
        self.past: list[Observation] = []

    def of(self, voters: int, learners: int = 0) -> None:
        """Begin anew with a sound cluster; the past stays."""
        self.seen = made.healthy(voters, learners=learners)

    def wait(self, minutes: float) -> None:
        """Make what was bent so far a round of the past as well."""
        self.past = [made.earlier(each, minutes=minutes) for each in (*self.past, self.seen)]

    def silence(self, *names: str, code: str = "etcd.unreachable", step: str = "") -> None:
        names = tuple(f"m{n + 1}" for n in range(len(self.seen.endpoints))) if names == ("all",) else names
        self.seen = made.silent(self.seen, *names, failure=Failure(code, "no answer", step))

    def lose_quorum(self, *silent: str) -> None:
        self.seen = made.without_quorum(made.silent(self.seen, *silent))

    def unwatch(self, name: str) -> None:
        self.seen = made.unobserved(self.seen, name)

    def status(self, name: str, *, leader: str | None = None, applied: int | None = None, **fields: Any) -> None:
        """Change fields of `MemberStatus`; `leader` is the name of a member, or `none`."""
        if leader is not None:
            fields["leader_id"] = 0 if leader == "none" else member_id(leader)
        self._bend(name, status=fields if applied is None else {"raft_applied_index": applied, **fields})

    def version(self, name: str, version: str, **fields: Any) -> None:
        self.status(name, version=version, **fields)

    def size(self, name: str, mebibytes: int, *, used: int = 180, quota: int | None = None) -> None:
        sizes = {"db_size_bytes": mebibytes, "db_in_use_bytes": used, "db_quota_bytes": quota}
        self.status(name, **{field: size << 20 for field, size in sizes.items() if size})

    def metrics(self, name: str, **fields: Any) -> None:
        self._bend(name, metrics=fields)

    def restart(self, name: str, *, seconds_ago: float = -1) -> None:
        """By default, after the snapshot of this morning."""
        self.metrics(name, process_started_at=MORNING.timestamp() - seconds_ago)

    def hide_metrics(self, code: str = "") -> None:
        """They fail with this code; without one they are not asked for."""
        unread: ProbeResult[Any] = ProbeResult.failed(Failure(code, "no answer")) if code else ProbeResult()
        endpoints = tuple(replace(each, http=replace(each.http, metrics=unread)) for each in self.seen.endpoints)
        self.seen = replace(self.seen, endpoints=endpoints)

    def disk(self, name: str, fast: float, slow: float, *, seconds: float = 2.048, of: str = "wal_fsync") -> None:
        """It has written so often in a millisecond, and so often in these seconds."""
        self.metrics(name, **{of: _histogram(fast, slow, seconds)})

    def ping(self, name: str, *peers: str, fast: float = 0, slow: float = 30) -> None:
        """It has measured its way to these so often at a millisecond, and so often at 0.8 s."""
        self.metrics(name, peer_round_trip={member_id(peer): _histogram(fast, slow, 0.8192) for peer in peers})

    def disconnect(self, name: str, peer: str) -> None:
        self.metrics(name, active_peers={member_id(each): each != peer for each in ("m1", "m2", "m3") if each != name})

    def read(self, *names: str, seconds: float) -> None:
        for name in names:
            self._bend(name, quorum_read=ProbeResult(1000, seconds=seconds))

    def fail(self, name: str, question: str, code: str = "etcd.timeout") -> None:
        self._bend(name, **{question: ProbeResult.failed(Failure(code, "no answer"))})

    def alarm(self, kind: str, *names: str) -> None:
        """m1 tells of it."""
        self._bend("m1", alarms=ProbeResult(tuple(Alarm(member_id(name), kind) for name in names)))

    def lists(self, name: str, *rows: str, unstarted: str = "", is_learner: bool = False) -> None:
        waiting = [made.row(unstarted, has_started=False, is_learner=is_learner)] if unstarted else []
        self._bend(name, members=ProbeResult(made.member_list(*map(made.row, rows), *waiting)))

    def clocks(self, *offsets: float) -> None:
        for number, offset in enumerate(offsets, start=1):
            self._bend(f"m{number}", http={"clock": ProbeResult(seen.ClockReading(offset, 0.5))})

    def flag(self, name: str, flag: str) -> None:
        self._bend(name, http={"command_line": ProbeResult(("etcd", flag, f"--name={name}"))})

    def unready(self, name: str, check: str) -> None:
        self._bend(name, http={"ready": ProbeResult(seen.HttpChecks(is_passed=False, failed=(check,)))})

    def unhealthy(self, name: str, reason: str) -> None:
        index = int(name[1:]) - 1
        health = ProbeResult(seen.HttpHealth(is_healthy=False, reason=reason))
        self.endpoint(name, http=replace(self.seen.endpoints[index].http, health=health))

    def endpoint(self, name: str, **fields: Any) -> None:
        """Change fields of `EndpointObservation`, also of a member that is silent."""
        changed = (
            replace(each, **fields) if each.endpoint == endpoint_of(name) else each for each in self.seen.endpoints
        )
        self.seen = replace(self.seen, endpoints=tuple(changed))

    def also(self, url: str, leads_to: str = "", **fields: Any) -> None:
        """One more endpoint is asked; where it leads to no member, it is silent."""
        twins = (each for each in self.seen.endpoints if each.endpoint == endpoint_of(leads_to))
        twin = next(twins, seen.EndpointObservation(url, status=ProbeResult.failed(made.TIMED_OUT)))
        self.seen = replace(self.seen, endpoints=(*self.seen.endpoints, replace(twin, endpoint=url, **fields)))

    def shows(self, name: str, days: float, lifetime: float = 365, **fields: Any) -> None:
        """Its server certificate ends in so many days."""
        shown = made.certificate(CertificateRole.SERVER, endpoint_of(name), days=days, lifetime_days=lifetime)
        self._bend(name, http={"certificate": ProbeResult(replace(shown, **fields))})

    def own(self, role: str, days: float | None, **fields: Any) -> None:
        """One more certificate of this machine ends in so many days; None: it cannot be read."""
        lifetime = 3650 if role == "ca" else 365
        new = made.certificate(CertificateRole(role), f"/{role}.crt", days=days or 0, lifetime_days=lifetime)
        read = ProbeResult((*(self.seen.local_certificates.value or ()), replace(new, **fields)))
        unread: ProbeResult[Any] = ProbeResult.failed(Failure("config", f"{new.source}: no such file"))
        self.seen = replace(self.seen, local_certificates=unread if days is None else read)

    def _bend(self, name: str, **changes: Any) -> None:
        self.seen = made.all_bent(self.seen, **changes) if name == "all" else made.bent(self.seen, name, **changes)


def _histogram(fast: float, slow: float, seconds: float) -> Histogram:
    return Histogram(((0.001, fast), (seconds / 2, fast), (seconds, fast + slow), (float("inf"), fast + slow)))


class Round(Members):
    """The orders about the store, too. Those that bend a snapshot bend the one that was ordered last."""

    platform = ""

    def __init__(self) -> None:
        super().__init__()
        self.taken: list[stored.Snapshot] = []
        self.facts: SnapshotFacts | None = None

    @property
    def report(self) -> HealthReport:
        return health_report(self.seen, cluster="prod", history=self.past, snapshots=self.facts, platform=self.platform)

    def store(self, **fields: Any) -> None:
        """Change fields of `SnapshotFacts`."""
        if self.facts is None:
            sound = catalog_of(snapshot(MORNING, revision=900, cluster_id=OURS))
            self.facts = SnapshotFacts(store="s3://bucket", catalog=sound, interval=DAY)
            self.marker()
        self.facts = replace(self.facts, **fields)

    def store_fails(self, code: str, field: str = "failure") -> None:
        self.store(**{field: Failure(code, "no answer")})

    def hide_snapshot(self, days_ago: float) -> None:
        """Add a snapshot that delete markers hide."""
        taken = snapshot(MORNING - days_ago * DAY)
        hidden = (HiddenSnapshot(str(taken.id), taken.taken_at, hidden_at=MORNING),)
        self.store(catalog=replace(catalog_of(self._last()), hidden=hidden))

    def deny_versions(self, *, is_versioned: bool | None) -> None:
        failure = HiddenCheckFailure("store.denied", "access denied", "Grant s3:ListBucketVersions.", is_versioned)
        self.store(catalog=replace(catalog_of(self._last()), hidden_check_failure=failure))

    def lifecycle_problem(self, code: str) -> None:
        self.store(lifecycle_problems=(LifecycleProblem(code, "a rule conflicts", "Change the bucket's rule.", "old"),))

    def empty_store(self) -> None:
        self.store(catalog=catalog_of())

    def marker(self, *cluster_ids: str, days_ago: float = 30) -> None:
        ids, since = cluster_ids or (OURS,), MORNING - days_ago * DAY
        self.store(
            marker=stored.ClusterMarker(cluster="prod", etcd_cluster_ids=ids, created_at=since, created_by="test")
        )

    def stale_after(self, intervals: float) -> None:
        self.store(thresholds=Thresholds(snapshot_stale_warning_intervals=intervals))

    def snapshot(self, days_ago: float = 0, *, lead_days: float = 0, **more: Any) -> None:
        """`more` as `fakes.catalog.snapshot` takes it; `lead_days`: so far the store saw its taker's clock ahead."""
        taken = snapshot(MORNING - days_ago * DAY, **{"revision": 900, "cluster_id": OURS} | more)
        self._put(replace(taken, clock_lead=lead_days * DAY) if lead_days else taken)

    def database(self, **fields: Any) -> None:
        last = self._last()
        self._put(last.with_records(manifest=last.manifest.replace(database=last.manifest.database.replace(**fields))))

    def misrecord(self, name: str, is_really: str) -> None:
        self.database(
            misrecorded=(MisrecordedEntry(id=format_etcd_id(member_id(name)), name=name, is_really=is_really),)
        )

    def hashes(self, *hashes: int, last_compacted_at: int = 5) -> None:
        """m1, m2 and so on answered these when the snapshot was compared with them."""
        places = [*[5] * (len(hashes) - 1), last_compacted_at]
        witnesses = tuple(
            HashKvWitness(member=f"m{n + 1}", revision=900, compact_revision=places[n], live_hash=live, file_hash=1)
            for n, live in enumerate(hashes)
        )
        self._put(with_proof(self._last(), VerificationLevel.CONSISTENT, witnesses=witnesses))

    def keys_open(self, **opened: int) -> None:
        """The key file of each node opened so many of 5 values."""
        trials = tuple(KeyFileTrial(name=f"{node}/enc.yaml", tried=5, opened=count) for node, count in opened.items())
        last = self._last()
        self._put(last.with_records(manifest=last.manifest.replace(key_files=trials)))

    def drill(self, result: str = "passed", *, days_ago: float = 0) -> None:
        self._put(
            with_proof(
                self._last(), VerificationLevel.RESTORABLE, VerificationResult(result), at=MORNING - days_ago * DAY
            )
        )

    def drill_every(self, days: float) -> None:
        self.store(drill_max_age=days * DAY)

    def sign(self) -> None:
        self._put(signed(self._last()))

    def odd(self, how: str) -> None:
        """`ODD` has `vanished`, is `unreadable`, or has this `Standing`."""
        self._put(self._last())
        if how == "vanished":
            found: dict[str, Any] = {"vanished": (stored.VanishedSnapshot(str(ODD.id), "s"),)}
        elif how == "unreadable":
            found = {"unreadable": (stored.UnreadableEntry(str(ODD.id), "manifest.invalid", "is cut off"),)}
        else:
            found = {"unsigned": (replace(ODD, signature=SignatureCheck(SignatureStatus[how.upper()], "somebody")),)}
        self.store(catalog=replace(catalog_of(*self.taken), **found))

    def lose_keys(self, before: int, after: int) -> None:
        fall = KeyCountDrop(keys_before=before, before_at=MORNING - HOUR, keys_after=after, at=MORNING)
        self.store(mass_deletion=MassDeletion(fall, "20260820T020000Z-aaaa", "20260820T030000Z-bbbb"))

    def watch(self, *, bad: int = 0, fits: bool = True, clusters: str = "") -> None:
        """Another tool's files are watched: so many empty ones came after the newest good one."""
        empty: dict[str, Any] = {"size_bytes": 0, "code": "snapshot.damaged", "reason": "has 0 bytes"}
        times = [MORNING + (number + 1) * DAY for number in range(bad)]
        ledger = ExternalBackupLedger(
            store="file:///backups/",
            looking_since=MORNING,
            bad=tuple(BadFile(name=f"{at:%d}.db", modified_at=at, taken_at=at, **empty) for at in times),
            server_token=ServerToken(names=("0123456789ab",), fits=fits),
            clusters=tuple(ExternalBackupCluster(members=(name,), files=f"etcd-{name}") for name in clusters),
        )
        self.store(external_backups=ledger)

    def pad_newest(self) -> None:
        """Make the newest snapshot an external backup with trailing padding."""
        assert self.facts is not None
        *older, newest = self.facts.catalog.snapshots
        file = ExternalBackupLocation(
            store="file:///backups/", name="etcd.db", size_bytes=33312, modified_at=newest.taken_at
        )
        padding = StageFacts(name="padded", parameters={"start": 0, "bytes": 32800})
        padded = newest.with_records(manifest=newest.manifest.replace(watched=file, stages=(padding,)))
        self.store(catalog=replace(self.facts.catalog, snapshots=(*older, padded)))

    def rpo(self, hours: float, *, ages: tuple[float, ...] = (1,), share: float = 0, **outlook: float) -> None:
        """All in hours. `share` is of four hours; `outlook` is `next_in` and `gap` between two runs."""
        budget: dict[str, Any] = {"rpo_share": share, "window": 4 * HOUR} if share else {}
        next_in, gap = (outlook[name] * HOUR if name in outlook else None for name in ("next_in", "gap"))
        planned = ScheduleForecast(None if next_in is None else MORNING + next_in, gap) if outlook else None
        wanted = Objectives(rpo=hours * HOUR if hours else None, **budget)
        self.store(objectives=standing(*(age * HOUR for age in ages), objectives=wanted, outlook=planned))

    def rto(self, seconds: float, *, drilled: float | None = None) -> None:
        wanted = Objectives(rto=timedelta(seconds=seconds))
        self.store(objectives=standing(HOUR, objectives=wanted, drill_seconds=drilled))

    def record(
        self, minutes_ago: float = 1, *, agrees: bool = True, waiting_mib: int = 0, gap: str = "", fails: str = ""
    ) -> None:
        """An hour of changes, whose log ended so long ago; `gap` is `open` or `closed`."""
        base, newest = snapshot(MORNING - HOUR), snapshot(MORNING - HOUR / 2)
        log = ChangeLog.of([segment(base, until=MORNING - minutes_ago * MINUTE)])
        gaps = {"open": (MORNING - MINUTE, None), "closed": (MORNING - 2 * MINUTE, MORNING - MINUTE)}
        state = RecordingState(
            waiting_bytes=waiting_mib << 20,
            gap=RecordingGap(*gaps[gap], "etcd had compacted") if gap else None,
            failure=Failure(fails, "the user may not read all keys") if fails else None,
        )
        self.store(
            changes=changes_known(log, base, compared(newest, base, agrees=agrees), now=MORNING, recording=state)
        )

    def _last(self) -> stored.Snapshot:
        if not self.taken:
            self.snapshot()
        return self.taken.pop()

    def _put(self, taken: stored.Snapshot) -> None:
        self.taken.append(taken)
        self.store(catalog=catalog_of(*self.taken))
