"""The readiness verdict, which states whether the cluster could be recovered right now.

Each case changes a few facts about a cluster that is otherwise ready. The current time is 03:30.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from builders.readiness import readiness_facts
from etcd_dr.config.layers import resolve_all
from etcd_dr.config.load import parse_config
from etcd_dr.documents.readiness import ReadinessDocument
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.findings.evaluation import evaluate_readiness
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.nodes.report import NodeAccess
from etcd_dr.domain.readiness.objectives import Objectives, RtoBasis
from etcd_dr.domain.readiness.ownership import RunningCluster
from etcd_dr.domain.readiness.verdict import ReadinessSettings, ReadinessVerdict
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.domain.snapshots.manifest import (
    ControlPlaneFileEntry,
    ControlPlaneFilesFacts,
    MissingControlPlaneFile,
    StageFacts,
    TopologyMember,
)
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY, MassDeletionThresholds
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.verification import (
    DrillRecord,
    FailedDryRun,
    PassedDryRun,
    VerificationLevel,
    VerificationOrigin,
    VerificationResult,
)
from etcd_dr.errors import Failure
from etcd_dr.workflows.readiness.settings import drill_max_age, objectives_of, readiness_settings
from fakes.catalog import catalog_of, snapshot, utc_time, with_verification

NOW = utc_time("2026-08-20 03:30")
DIGEST = Digest.of_sha256(b"0" * 32)
PHASES = {"fetching": 10.0, "verifying": 5.0, "restoring": 5.0, "starting": 10.0, "comparing": 99.0}
MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
ALICE = frozenset({"age1alice"})
BOB = frozenset({"age1bob"})
CAROL = frozenset({"age1carol"})
ACCESSIBLE = NodeAccess("cp1", "ssh cp1")
INACCESSIBLE = NodeAccess("cp2", "ssh cp2", Failure("node.denied", "login denied", "Check the key."))
UNREACHABLE = Failure("store.unreachable", "connection refused", "See: etcd-dr snapshot list")
SA_KEY = "cp1/etc/kubernetes/pki/sa.key"
K3S_TOKEN = "/var/lib/rancher/k3s/server/token"
K3S_SETTINGS = ReadinessSettings(server=DistributionServer(K3S))


def control_plane_files(*, missing: str = "", stored: str = "") -> ControlPlaneFilesFacts:
    return ControlPlaneFilesFacts(
        plain_digest=DIGEST,
        plain_size_bytes=1,
        stored_digest=DIGEST,
        stored_size_bytes=1,
        stages=(),
        files=(ControlPlaneFileEntry(name=stored, size_bytes=1),) if stored else (),
        missing=(MissingControlPlaneFile(name=missing, reason="not found"),) if missing else (),
    )


def drilled(
    base: Snapshot, result: VerificationResult = VerificationResult.PASSED, *, days_ago: int = 0, **fields: object
) -> Snapshot:
    record = DrillRecord(phases=PHASES, rto_seconds=30.0)
    return with_verification(
        base, VerificationLevel.RESTORABLE, result, at=NOW - days_ago * DAY, drill=record, **fields
    )


def basic_snapshot(
    at: str = "03:00", *, recipients: frozenset[str] = frozenset(), state: str = "verified", **manifest_fields: object
) -> Snapshot:
    """Return a snapshot with control-plane files that was never compared with the cluster, decrypted or drilled."""
    stages = (StageFacts(name="zstd"), StageFacts(name="age", parameters={"recipients": tuple(sorted(recipients))}))
    base = snapshot(f"2026-08-20 {at}", stages=stages if recipients else (), state=state)
    return base.with_records(
        manifest=base.manifest.replace(**{"control_plane_files": control_plane_files()} | manifest_fields)
    )


def good_snapshot(at: str = "03:00", **options: object) -> Snapshot:
    """Return a snapshot that passed every verification, including a drill."""
    return drilled(with_verification(basic_snapshot(at, **options), VerificationLevel.CONSISTENT, at=NOW))


def snapshot_with_keys(at: str, *, count: int, reason: str = "on-demand") -> Snapshot:
    database = basic_snapshot(at).manifest.database.replace(live_keys=count)
    return good_snapshot(at, reason=reason, database=database, expects=Expectations(events=0))


def make_facts(*snapshots: Snapshot, **overrides: object) -> ReadinessFacts:
    """Describe a cluster with an hourly schedule and a store that was just read. The default is two good snapshots."""
    defaults = {
        "catalog": catalog_of(*snapshots or (good_snapshot("02:00"), good_snapshot())),
        "read_at": NOW - timedelta(seconds=30),
        "schedule_gap": HOUR,
        "next_start_at": NOW + 30 * MINUTE,
        "node_access": (ACCESSIBLE,),
        "running": RunningCluster(1, (), is_registered=True),
    }
    return readiness_facts(now=NOW, **defaults | overrides)


def assert_verdict(facts: ReadinessFacts, verdict: ReadinessVerdict, *, reasons: list[str]) -> None:
    """Check the verdict and the codes of its reasons, in order. Notes are ignored."""
    readiness = evaluate_readiness(facts)
    assert readiness.verdict is verdict
    assert [reason.code for reason in readiness.reasons if reason.severity is not Severity.INFO] == reasons


OLDER = good_snapshot("02:10")
DAMAGED = basic_snapshot(state="damaged")


@pytest.mark.parametrize(
    ("facts", "reasons"),
    [
        pytest.param(make_facts(catalog=catalog_of()), ["snapshot.none"], id="empty store"),
        pytest.param(
            make_facts(catalog=catalog_of(), store_failure=UNREACHABLE),
            ["snapshot.none", "store.unreachable"],
            id="empty store that became unreachable",
        ),
        pytest.param(
            make_facts(replace(good_snapshot(), data=DataPresence.MISSING)),
            ["snapshot.none_proven"],
            id="data deleted after verification",
        ),
        pytest.param(make_facts(node_access=(INACCESSIBLE,)), ["nodes.no_access"], id="no accessible node"),
    ],
)
def test_cluster_is_not_recoverable(facts: ReadinessFacts, reasons: list[str]) -> None:
    assert_verdict(facts, ReadinessVerdict.NO, reasons=reasons)


@pytest.mark.parametrize("state", ["unverified", "stored", "damaged", "diverged", "inconclusive"])
def test_cluster_is_not_recoverable_without_a_verified_snapshot(state: str) -> None:
    assert_verdict(make_facts(basic_snapshot(state=state)), ReadinessVerdict.NO, reasons=["snapshot.none_proven"])


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        pytest.param(make_facts(store_failure=UNREACHABLE), "store.unreachable", id="store unreachable"),
        pytest.param(make_facts(catalog=None, read_at=None), "store.not_asked", id="store not read yet"),
        pytest.param(make_facts(read_at=NOW - HOUR), "store.reading_old", id="store last read an hour ago"),
    ],
)
def test_verdict_is_unknown_without_a_current_catalog(facts: ReadinessFacts, reason: str) -> None:
    assert_verdict(facts, ReadinessVerdict.UNKNOWN, reasons=[reason])


def test_most_severe_reason_comes_first() -> None:
    facts = make_facts(OLDER, DAMAGED, failures=1, store_failure=UNREACHABLE)

    assert_verdict(
        facts, ReadinessVerdict.UNKNOWN, reasons=["store.unreachable", "snapshot.newest_damaged", "snapshot.failing"]
    )


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        pytest.param(make_facts(OLDER, DAMAGED), "snapshot.newest_damaged", id="newest snapshot damaged"),
        pytest.param(
            make_facts(OLDER, basic_snapshot(state="stored")),
            "snapshot.newest_unproven",
            id="newest snapshot unverified",
        ),
        pytest.param(make_facts(good_snapshot("01:59")), "snapshot.stale", id="hourly snapshot is 91 minutes old"),
        pytest.param(make_facts(schedule_gap=None, next_start_at=None), "schedule.none", id="no schedule"),
        pytest.param(make_facts(failures=3), "snapshot.failing", id="failed runs"),
        pytest.param(make_facts(quorum=Quorum(QuorumVerdict.LOST_MAY_RETURN, "1 of 3")), "quorum.lost", id="no quorum"),
        pytest.param(make_facts(basic_snapshot()), "drill.never", id="no drill"),
        pytest.param(
            make_facts(drilled(basic_snapshot(), VerificationResult.INCONCLUSIVE)),
            "drill.never",
            id="inconclusive drill",
        ),
        pytest.param(
            make_facts(drilled(basic_snapshot(), days_ago=10), settings=ReadinessSettings(drill_max_age=8 * DAY)),
            "drill.stale",
            id="drill older than the maximum age",
        ),
        pytest.param(
            make_facts(
                drilled(good_snapshot("02:00"), VerificationResult.FAILED), drilled(basic_snapshot(), days_ago=3)
            ),
            "drill.failed",
            id="newest drill failed on an older snapshot",
        ),
        pytest.param(
            make_facts(good_snapshot(control_plane_files=control_plane_files(missing=SA_KEY))),
            "companions.missing",
            id="one control-plane file missing",
        ),
        pytest.param(
            make_facts(
                good_snapshot(control_plane_files=None), settings=ReadinessSettings(keeps_control_plane_files=True)
            ),
            "companions.missing",
            id="control-plane files configured but not stored",
        ),
        pytest.param(
            make_facts(good_snapshot(control_plane_files=None), settings=K3S_SETTINGS),
            "restore.server_token",
            id="k3s server token not stored",
        ),
        pytest.param(make_facts(node_access=()), "nodes.not_checked", id="unknown nodes"),
        pytest.param(make_facts(node_access=(ACCESSIBLE, INACCESSIBLE)), "nodes.no_access", id="one inaccessible node"),
        pytest.param(
            make_facts(objectives=Objectives(rto=timedelta(seconds=29))),
            "objective.rto",
            id="RTO broken",
        ),
        pytest.param(make_facts(objectives=Objectives(rpo=15 * MINUTE)), "objective.rpo", id="RPO broken"),
    ],
)
def test_cluster_is_recoverable_with_a_warning(facts: ReadinessFacts, reason: str) -> None:
    assert_verdict(facts, ReadinessVerdict.YES_BUT, reasons=[reason])


@pytest.mark.parametrize(
    "facts",
    [
        pytest.param(make_facts(good_snapshot("01:59"), schedule_gap=DAY), id="daily snapshot is 91 minutes old"),
        pytest.param(make_facts(quorum=Quorum(QuorumVerdict.HELD, "3 of 3")), id="cluster has quorum"),
        pytest.param(make_facts(drilled(basic_snapshot(), days_ago=10)), id="drill is ten days old"),
        pytest.param(
            make_facts(good_snapshot("02:00"), good_snapshot(control_plane_files=None)),
            id="control-plane files not configured",
        ),
        pytest.param(
            make_facts(
                good_snapshot(control_plane_files=control_plane_files(stored=f"local{K3S_TOKEN}")),
                settings=K3S_SETTINGS,
            ),
            id="k3s server token stored as a control-plane file",
        ),
    ],
)
def test_cluster_is_recoverable_without_warnings(facts: ReadinessFacts) -> None:
    assert_verdict(facts, ReadinessVerdict.YES, reasons=[])


NEVER_DECRYPTED = drilled(basic_snapshot(recipients=ALICE | BOB), made_from=VerificationOrigin.SCRATCH)


def test_verifying_the_scratch_copy_does_not_test_the_key() -> None:
    assert_verdict(make_facts(NEVER_DECRYPTED), ReadinessVerdict.YES_BUT, reasons=["key.never_tried"])


def test_configured_key_needs_no_recorded_test() -> None:
    assert_verdict(make_facts(NEVER_DECRYPTED, available_keys=AvailableKeys(BOB)), ReadinessVerdict.YES, reasons=[])


def test_verifying_the_stored_snapshot_tests_the_key() -> None:
    facts = make_facts(with_verification(NEVER_DECRYPTED, VerificationLevel.INTACT, at=NOW))

    assert_verdict(facts, ReadinessVerdict.YES, reasons=[])


@pytest.mark.parametrize("recipients", [ALICE, ALICE | BOB], ids=["subset of the recipients", "same recipients"])
def test_decrypting_an_older_snapshot_tests_the_key(recipients: frozenset[str]) -> None:
    facts = make_facts(good_snapshot("02:00", recipients=recipients), NEVER_DECRYPTED)

    assert_verdict(facts, ReadinessVerdict.YES, reasons=[])


def test_decrypting_a_snapshot_with_an_additional_recipient_does_not_test_the_key() -> None:
    facts = make_facts(good_snapshot("02:00", recipients=BOB | CAROL), NEVER_DECRYPTED)

    assert_verdict(facts, ReadinessVerdict.YES_BUT, reasons=["key.never_tried"])


@pytest.mark.parametrize(
    "keys",
    [
        pytest.param(AvailableKeys(), id="operator without keys"),
        pytest.param(AvailableKeys(next_recipients=CAROL), id="operator without keys and with a new recipient"),
        pytest.param(AvailableKeys(BOB), id="matching key"),
        pytest.param(AvailableKeys(CAROL, opaque_identities=("/stick/key",)), id="key with an unknown recipient"),
    ],
)
def test_does_not_warn_unless_the_available_keys_are_certainly_wrong(keys: AvailableKeys) -> None:
    facts = make_facts(good_snapshot(recipients=ALICE | BOB), available_keys=keys)

    assert_verdict(facts, ReadinessVerdict.YES, reasons=[])


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        pytest.param(AvailableKeys(CAROL), "key.not_at_hand", id="newest snapshot"),
        pytest.param(AvailableKeys(BOB, next_recipients=CAROL), "key.next_not_at_hand", id="next snapshot"),
    ],
)
def test_warns_if_the_available_keys_cannot_decrypt_a_snapshot(keys: AvailableKeys, reason: str) -> None:
    facts = make_facts(good_snapshot(recipients=ALICE | BOB), available_keys=keys)

    assert_verdict(facts, ReadinessVerdict.YES_BUT, reasons=[reason])


BEFORE_DELETION = snapshot_with_keys("02:00", count=4000)
AFTER_DELETION = snapshot_with_keys("03:00", count=1000)
KEY_DROP = KeyCountDrop(keys_before=2000, before_at=NOW - 80 * MINUTE, keys_after=500, at=NOW - 80 * MINUTE)
AUTO_PINNED = replace(
    good_snapshot("02:00"), pin=Pin(at=KEY_DROP.at, by=PINNED_BY, reason="mass deletion", fall=KEY_DROP)
)


def test_detects_a_mass_deletion_between_the_two_newest_snapshots() -> None:
    facts = make_facts(BEFORE_DELETION, AFTER_DELETION, mass_deletion=MassDeletionThresholds())

    assert_verdict(facts, ReadinessVerdict.YES_BUT, reasons=["data.mass_deletion"])


def test_leaves_mass_deletion_detection_for_scheduled_snapshots_to_the_operator() -> None:
    scheduled = snapshot_with_keys("03:00", count=1000, reason="scheduled")
    facts = make_facts(BEFORE_DELETION, scheduled, mass_deletion=MassDeletionThresholds())

    assert_verdict(facts, ReadinessVerdict.YES, reasons=[])


def test_ignores_key_counts_if_mass_deletion_detection_is_disabled() -> None:
    assert_verdict(make_facts(BEFORE_DELETION, AFTER_DELETION), ReadinessVerdict.YES, reasons=[])


def test_warns_if_a_snapshot_was_pinned_because_of_a_mass_deletion() -> None:
    assert_verdict(make_facts(AUTO_PINNED, good_snapshot()), ReadinessVerdict.YES_BUT, reasons=["data.mass_deletion"])


def test_mass_deletion_warning_expires() -> None:
    facts = make_facts(AUTO_PINNED, good_snapshot(), settings=ReadinessSettings(mass_deletion_hold=5 * MINUTE))

    assert_verdict(facts, ReadinessVerdict.YES, reasons=[])


KEY_ROTATION = (good_snapshot("02:00", recipients=ALICE | BOB), good_snapshot(recipients=CAROL))


@pytest.mark.parametrize(
    ("facts", "notes"),
    [
        pytest.param(make_facts(), [], id="ready cluster"),
        pytest.param(make_facts(objectives=Objectives(rto=HOUR, rpo=2 * HOUR)), [], id="objectives met"),
        pytest.param(make_facts(node_access=None), ["nodes.not_checked"], id="the operator does not check node access"),
        pytest.param(
            make_facts(objectives=Objectives(rto=timedelta(seconds=31))),
            ["objective.rto"],
            id="RTO at risk",
        ),
        pytest.param(make_facts(objectives=Objectives(rpo=45 * MINUTE)), ["objective.rpo"], id="RPO at risk"),
        pytest.param(make_facts(*KEY_ROTATION), ["key.of_older"], id="older snapshots need another key"),
        pytest.param(
            make_facts(*KEY_ROTATION, available_keys=AvailableKeys(CAROL)),
            ["key.of_older"],
            id="only the new key is available",
        ),
        pytest.param(
            make_facts(
                snapshot("2026-08-19 03:00", state="damaged", pinned=True), good_snapshot("02:00"), good_snapshot()
            ),
            ["pin.damaged"],
            id="pinned snapshot damaged",
        ),
        pytest.param(
            make_facts(drilled(basic_snapshot("01:00", state="stored")), basic_snapshot(control_plane_files=None)),
            ["companions.not_kept", "snapshot.not_compared", "snapshot.only_one"],
            id="several notes",
        ),
    ],
)
def test_notes_do_not_affect_the_verdict(facts: ReadinessFacts, notes: list[str]) -> None:
    readiness = evaluate_readiness(facts)

    assert readiness.verdict is ReadinessVerdict.YES
    assert [reason.code for reason in readiness.reasons if reason.code != "signature.not_asked"] == notes
    assert all(reason.severity is Severity.INFO for reason in readiness.reasons)


@pytest.mark.parametrize(
    ("facts", "detail"),
    [
        pytest.param(make_facts(store_failure=UNREACHABLE), "last read 2026-08-20 03:29:30 UTC", id="last read time"),
        pytest.param(make_facts(AUTO_PINNED, good_snapshot()), str(AUTO_PINNED.id), id="pinned snapshot"),
        pytest.param(
            make_facts(good_snapshot(control_plane_files=control_plane_files(missing=SA_KEY))),
            SA_KEY,
            id="missing file",
        ),
    ],
)
def test_reason_includes_the_relevant_detail(facts: ReadinessFacts, detail: str) -> None:
    assert detail in evaluate_readiness(facts).reasons[0].summary


def test_hint_suggests_pinning_the_last_snapshot_before_a_mass_deletion() -> None:
    facts = make_facts(BEFORE_DELETION, AFTER_DELETION, mass_deletion=MassDeletionThresholds())

    assert f"etcd-dr snapshot pin {BEFORE_DELETION.id}" in evaluate_readiness(facts).reasons[0].next_step


def test_hint_includes_the_path_of_the_k3s_server_token() -> None:
    facts = make_facts(good_snapshot(control_plane_files=None), settings=K3S_SETTINGS)

    assert K3S_TOKEN in evaluate_readiness(facts).reasons[0].next_step


def test_projects_the_data_loss_until_the_next_scheduled_snapshot() -> None:
    scheduled = evaluate_readiness(make_facts())
    unscheduled = evaluate_readiness(make_facts(schedule_gap=None, next_start_at=None))

    assert scheduled.rpo.age == 30 * MINUTE
    assert scheduled.rpo.projected == HOUR
    assert unscheduled.rpo.projected is None


def test_data_loss_is_the_age_of_the_snapshot_that_a_recovery_would_use() -> None:
    readiness = evaluate_readiness(make_facts(OLDER, DAMAGED))

    assert readiness.source == OLDER
    assert readiness.rpo.age == 80 * MINUTE


def test_empty_store_has_no_source_and_no_estimates() -> None:
    readiness = evaluate_readiness(make_facts(catalog=catalog_of()))

    assert readiness.source is None
    assert readiness.rpo is None
    assert readiness.estimate is None


def test_summary_of_a_ready_cluster_is_yes() -> None:
    assert evaluate_readiness(make_facts()).summary == "yes"


def test_reports_an_unreachable_store_and_keeps_the_last_known_source() -> None:
    readiness = evaluate_readiness(make_facts(OLDER, DAMAGED, failures=1, store_failure=UNREACHABLE))

    assert readiness.summary.startswith("unknown: cannot read the store")
    assert readiness.source == OLDER


def test_recovery_time_is_the_drill_time_plus_the_work_on_the_nodes() -> None:
    estimate = evaluate_readiness(make_facts(good_snapshot())).estimate

    assert estimate.restore_seconds == 30.0
    assert estimate.nodes_seconds == 20.0
    assert estimate.seconds == 50.0
    assert estimate.basis is RtoBasis.DRILL


def test_recovery_time_is_estimated_from_typical_rates_without_a_drill() -> None:
    estimate = evaluate_readiness(make_facts(basic_snapshot())).estimate

    assert estimate.basis is RtoBasis.ESTIMATE
    assert estimate.drilled_at is None


def test_three_nodes_take_longer_to_recover_than_one() -> None:
    """Data directories are built and installed two at a time."""
    database = basic_snapshot().manifest.database.replace(size_bytes=1_000_000_000)
    members = tuple(TopologyMember(id=str(n), name=f"m{n}", peer_urls=(), client_urls=()) for n in range(3))

    one_node = evaluate_readiness(make_facts(good_snapshot(database=database))).estimate
    three_nodes = evaluate_readiness(make_facts(good_snapshot(database=database, topology=members))).estimate

    assert three_nodes.nodes_seconds > one_node.nodes_seconds


def test_json_document_uses_null_for_unknown_values() -> None:
    ready = ReadinessDocument.of(evaluate_readiness(make_facts())).to_dict()
    unknown = ReadinessDocument.of(evaluate_readiness(make_facts(catalog=None, read_at=None))).to_dict()

    assert set(ready) == set(unknown)
    assert (ready["recoverable"], ready["exit_status"]) == ("yes", 0)
    assert ready["as_of"] == "2026-08-20T03:29:30Z"
    assert (unknown["recoverable"], unknown["exit_status"]) == ("unknown", 3)
    assert unknown["loss_seconds"] is None


CONFIG = """
clusters:
  - name: prod
    store: main
    etcd: {endpoints: [https://10.0.0.1:2379]}
    drill: {max_age: 30d}
    objectives: {rto: 15m, rpo: 2h}
    control_plane_files: {files: [/etc/kubernetes/pki/ca.crt]}
    control_plane: {platform: static-pod, nodes: [{name: cp1, address: 10.0.0.1}]}
stores:
  - {name: main, directory: {path: /var/backups}}
"""


def test_settings_come_from_the_configuration() -> None:
    (target,) = resolve_all(parse_config(CONFIG, {}, subject="the test"))

    settings = readiness_settings(target, now=NOW, reading_interval=10 * MINUTE)

    assert settings.platform == "static-pod"
    assert settings.keeps_control_plane_files
    assert objectives_of(target).rto == 15 * MINUTE
    assert objectives_of(target).rpo == 2 * HOUR
    assert settings.reading_max_age == 40 * MINUTE


def test_catalog_stays_current_for_at_least_two_minutes() -> None:
    """A store that takes ten seconds to respond must not become unknown because it is polled every second."""
    (target,) = resolve_all(parse_config(CONFIG, {}, subject="the test"))

    assert readiness_settings(target, now=NOW, reading_interval=timedelta(seconds=1)).reading_max_age == 2 * MINUTE


@pytest.mark.parametrize(
    ("drill_yaml", "age"),
    [
        ("max_age: 30d", 30 * DAY),
        ('max_age: 30d, cron: "0 4 * * *"', 30 * DAY),
        ('cron: "0 4 * * *"', 2 * DAY),
        ("", None),
    ],
)
def test_maximum_drill_age_is_configured_or_derived_from_the_schedule(drill_yaml: str, age: timedelta | None) -> None:
    """Health, readiness, the kit and the metrics share this limit. It tolerates one failed scheduled drill."""
    (target,) = resolve_all(parse_config(CONFIG.replace("max_age: 30d", drill_yaml), {}, subject="the test"))

    assert drill_max_age(target, now=NOW) == readiness_settings(target, now=NOW).drill_max_age == age


ONLY_ENDPOINTS = ReadinessSettings(has_only_endpoints=True)


def after_failed_dry_run(reason: str) -> Snapshot:
    failure = FailedDryRun(at=NOW, by="root@cp1", reason=reason)
    return with_verification(
        good_snapshot(), VerificationLevel.INTACT, VerificationResult.INCONCLUSIVE, at=NOW, failed_dry_run=failure
    )


def test_operator_warns_if_only_endpoints_are_configured() -> None:
    facts = make_facts(node_access=None, settings=ONLY_ENDPOINTS)

    assert_verdict(facts, ReadinessVerdict.YES_BUT, reasons=["nodes.not_checked"])


@pytest.mark.parametrize(
    ("settings", "reason", "verdict", "code"),
    [
        (ONLY_ENDPOINTS, "nodes: none were found", ReadinessVerdict.NO, "nodes.no_access"),
        (ONLY_ENDPOINTS, "key: none was specified", ReadinessVerdict.YES_BUT, "dry_run.failed"),
        (ReadinessSettings(), "nodes: none were found", ReadinessVerdict.YES_BUT, "dry_run.failed"),
    ],
)
def test_dry_run_without_nodes_means_no_only_if_none_are_configured(
    settings: ReadinessSettings, reason: str, verdict: ReadinessVerdict, code: str
) -> None:
    facts = make_facts(OLDER, after_failed_dry_run(reason), node_access=None, settings=settings)

    assert_verdict(facts, verdict, reasons=[code])
    assert evaluate_readiness(facts).backup_verdict is not ReadinessVerdict.NO


@pytest.mark.parametrize(("by", "verdict"), [("root@cp1", ReadinessVerdict.NO), ("root@cp2", ReadinessVerdict.YES_BUT)])
def test_dry_run_without_nodes_does_not_mean_no_if_another_machine_has_passed(
    by: str, verdict: ReadinessVerdict
) -> None:
    at = NOW - timedelta(minutes=1)
    passed = with_verification(
        OLDER, VerificationLevel.INTACT, VerificationResult.PASSED, at=at, dry_run=PassedDryRun(at=at, by=by)
    )

    facts = make_facts(passed, after_failed_dry_run("nodes: none"), node_access=None, settings=ONLY_ENDPOINTS)

    assert evaluate_readiness(facts).verdict is verdict
