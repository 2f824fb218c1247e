"""The rules that check a planned upgrade, and the outlook for the next minor version that is based on them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from etcd_dr.domain.cluster import Alarm, Member, format_etcd_id
from etcd_dr.domain.database import DatabasePeek, StoredVersions
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings import member_files, upgrades
from etcd_dr.domain.health.findings.evaluation import evaluate, finding_codes
from etcd_dr.domain.health.findings.rule import Rule
from etcd_dr.domain.health.upgrade_facts import SETTINGS, MemberUpgradeFacts, RollbackSnapshot, UpgradeFacts
from etcd_dr.domain.members.member_records import DATABASE, LOG, RAFT_SNAPSHOT, MemberRecords, RaftSnapshot, V2Request
from etcd_dr.domain.members.observation import Observation, ProbeResult
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.domain.nodes.releases import UpgradeTarget, parse_upgrade_target
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.snapshots.manifest import Manifest, MisrecordedEntry
from etcd_dr.domain.stored_membership import RaftMembers
from etcd_dr.domain.upgrades.report import OutlookVerdict, UpgradeReport, survey_next_minor
from fakes.catalog import snapshot
from fakes.clock import START_TIME
from fakes.observations import (
    CLUSTER_ID,
    healthy,
    member_id,
    member_list_entry,
    with_all_responses,
    with_member_list,
    with_unreachable,
)

HOUR = timedelta(hours=1)
NAMES = ("m1", "m2", "m3")
MEMBER_IDS = frozenset(map(member_id, NAMES))
MEMBERS = tuple(map(member_list_entry, NAMES))
MEMBERS_WITH_M9 = (*MEMBERS, member_list_entry("m9"))
MEMBERS_WITH_LEARNER = (member_list_entry("m1"), member_list_entry("m2"), member_list_entry("m3", is_learner=True))
VOTERS = RaftMembers(MEMBER_IDS)
INTERNAL_REQUEST = V2Request(7, "PUT", "/0/version", is_internal=True)
HEALTH_PROBE = V2Request(8, "QGET", "/", is_internal=False)


def rollback_snapshot(*, age: timedelta = HOUR) -> RollbackSnapshot:
    return RollbackSnapshot("s", START_TIME - age, EtcdVersion(3, 5, 36), 900, MEMBER_IDS)


def records(
    *,
    database_members: Sequence[Member] = MEMBERS,
    raft: RaftMembers | None = VOTERS,
    v2_member_ids: frozenset[int] = MEMBER_IDS,
    v2_paths: tuple[str, ...] = (),
    v2_requests: tuple[V2Request, ...] = (),
    storage: str | None = None,
    downgrade_to: str | None = None,
) -> MemberRecords:
    """Return the records in the data directory of m1."""
    raft_snapshot = RaftSnapshot(1, 1, VOTERS, v2_member_ids, v2_paths)
    versions = StoredVersions(storage=storage, downgrade_to=downgrade_to)
    database = DatabasePeek(1000, 2000, 5, members=tuple(database_members), raft=raft, versions=versions)
    return MemberRecords(member_id("m1"), database, raft_snapshot, v2_requests)


def upgrade(
    running: str = "3.5.36",
    *,
    to: str = "3.6",
    m1: MemberRecords | None = None,
    m2_version: str = "",
    observation: Observation | None = None,
    platform: str = "systemd",
    flags: dict[str, str] | None = None,
    variables: dict[str, str] | None = None,
    **overrides: Any,
) -> UpgradeFacts:
    """Describe the upgrade of a healthy three-member cluster.

    `flags` and `variables` are the settings of m1. `overrides` are fields of `UpgradeFacts`.
    """
    version = EtcdVersion.parse(running)
    settings = SettingsBySource(flags=flags or {}, variables=variables or {})
    members = [
        MemberUpgradeFacts("m1", member_id("m1"), version, records=m1 or records(), settings=settings),
        MemberUpgradeFacts("m2", member_id("m2"), EtcdVersion.parse(m2_version or running)),
        MemberUpgradeFacts("m3", member_id("m3"), version),
    ]
    facts = UpgradeFacts(
        parse_upgrade_target(to, platform=get_platform(platform).advice),
        version,
        members,
        get_platform(platform).advice,
        requested_version=to,
        rollback_snapshot=rollback_snapshot(),
        has_store=True,
        cluster=ClusterCheck(observation or with_all_responses(healthy(), status={"version": running})),
    )
    return replace(facts, **overrides)


def findings_for(facts: UpgradeFacts, code: str) -> list[Finding]:
    return [finding for finding in evaluate(facts) if finding.code == code]


REMOVED_M9_IN_DATABASE = records(database_members=MEMBERS_WITH_M9)
LISTS_M9 = with_member_list(healthy(), *MEMBERS_WITH_M9)
LISTS_M9_ON_3_6 = with_all_responses(LISTS_M9, status={"version": "3.6.17"})
V2_OFF = {"enable-v2": "false"}
RENAMED_IN_3_7 = {"experimental-corrupt-check-time": "30m"}

FINDING_CASES = [
    pytest.param(
        upgrade(m1=records(downgrade_to="3.4.0")),
        "etcd.downgrade_open",
        Severity.CRITICAL,
        {"databases": "m1"},
        id="open downgrade to an older version",
    ),
    pytest.param(
        upgrade(m1=records(downgrade_to="3.5.0")),
        "etcd.downgrade_open",
        Severity.WARNING,
        {},
        id="downgrade that reached its target and will close automatically",
    ),
    pytest.param(
        upgrade(to="3.7"), "upgrade.steps", Severity.CRITICAL, {"running": "3.5.36"}, id="skipped minor version"
    ),
    pytest.param(
        upgrade(m2_version="3.6.17"),
        "upgrade.under_way",
        Severity.WARNING,
        {"m2": "3.6.17"},
        id="one member already upgraded",
    ),
    pytest.param(
        upgrade(observation=with_unreachable(healthy(), "m3")),
        "upgrade.cluster_unwell",
        Severity.CRITICAL,
        {"voters": 3},
        id="unreachable member",
    ),
    pytest.param(
        upgrade(observation=with_all_responses(healthy(), alarms=ProbeResult((Alarm(member_id("m1"), "NOSPACE"),)))),
        "upgrade.cluster_unwell",
        Severity.CRITICAL,
        {},
        id="active alarm",
    ),
    pytest.param(
        upgrade(observation=healthy(2)),
        "upgrade.cluster_unwell",
        Severity.WARNING,
        {"tolerance": 0},
        id="no fault tolerance",
    ),
    pytest.param(
        upgrade("3.6.17", to="3.7", observation=LISTS_M9_ON_3_6),
        "upgrade.cluster_unwell",
        Severity.CRITICAL,
        {},
        id="listed member is missing",
    ),
    pytest.param(
        upgrade(m1=REMOVED_M9_IN_DATABASE),
        "members.removed_in_database",
        Severity.CRITICAL,
        {"databases": "m1"},
        id="removed member before an upgrade to 3.6",
    ),
    pytest.param(
        upgrade(to="3.5.40", m1=REMOVED_M9_IN_DATABASE),
        "members.removed_in_database",
        Severity.WARNING,
        {},
        id="removed member before a patch upgrade",
    ),
    pytest.param(
        upgrade(
            m1=records(database_members=MEMBERS_WITH_M9, raft=None, v2_member_ids=MEMBER_IDS | {member_id("m9")}),
            observation=LISTS_M9,
        ),
        "members.removed_in_database",
        Severity.CRITICAL,
        {},
        id="removed member that 3.5 lists after a rollback from 3.6",
    ),
    pytest.param(
        upgrade(m1=records(database_members=MEMBERS_WITH_LEARNER)),
        "members.learner_in_database",
        Severity.CRITICAL,
        {},
        id="voter recorded as a learner",
    ),
    pytest.param(
        upgrade("3.5.25"),
        "upgrade.patch",
        Severity.WARNING,
        {"least": "3.5.32"},
        id="running patch lacks upgrade fixes",
    ),
    pytest.param(upgrade("3.5.0"), "upgrade.patch", Severity.WARNING, {}, id="running patch is zero"),
    pytest.param(
        upgrade("3.5.26"),
        "upgrade.patch",
        Severity.INFO,
        {},
        id="running patch has the fixes but is older than the upgrade guide requires",
    ),
    pytest.param(upgrade("3.6.10", to="3.7"), "upgrade.patch", Severity.WARNING, {}, id="patch too old for 3.7"),
    pytest.param(upgrade("3.4.27", to="3.5.2"), "upgrade.patch", Severity.CRITICAL, {}, id="target can lose data"),
    pytest.param(
        upgrade(to="3.6.4"), "upgrade.patch", Severity.WARNING, {"coming": "etcd 3.6.4"}, id="target can crash"
    ),
    pytest.param(upgrade(to="3.6.8"), "upgrade.patch", Severity.INFO, {}, id="target uses more memory"),
    pytest.param(
        upgrade(m1=records(v2_paths=("/skydns",))),
        "etcd.v2_content",
        Severity.CRITICAL,
        {"paths": "/skydns"},
        id="v2 keys before an upgrade to 3.6",
    ),
    pytest.param(
        upgrade(m1=records(v2_requests=(HEALTH_PROBE,))),
        "upgrade.v2_requests",
        Severity.CRITICAL,
        {"m1": "QGET / at index 8"},
        id="v2 health probe in the WAL",
    ),
    pytest.param(
        upgrade("3.6.17", to="3.7.3", m1=records(v2_requests=(INTERNAL_REQUEST,))),
        "upgrade.v2_requests",
        Severity.CRITICAL,
        {},
        id="3.7.3 rejects internal v2 requests",
    ),
    pytest.param(
        upgrade(m1=records(storage="3.7.0")),
        "upgrade.storage_version",
        Severity.CRITICAL,
        {"storage": "3.7", "running": "3.5"},
        id="storage version is newer than the target",
    ),
    pytest.param(
        upgrade(to="3.7", m1=records(storage="3.7.0")),
        "upgrade.storage_version",
        Severity.WARNING,
        {},
        id="storage version equals the target",
    ),
    pytest.param(
        upgrade(flags=V2_OFF),
        "upgrade.setting_gone",
        Severity.CRITICAL,
        {"members": "m1", "written_as": "flag"},
        id="removed flag",
    ),
    pytest.param(
        upgrade("3.6.17", to="3.7", variables=RENAMED_IN_3_7),
        "upgrade.setting_gone",
        Severity.WARNING,
        {"written_as": "variable"},
        id="renamed variable",
    ),
    pytest.param(
        upgrade(rollback_snapshot=None), "upgrade.no_way_back", Severity.WARNING, {}, id="no rollback snapshot"
    ),
    pytest.param(
        upgrade(rollback_snapshot=rollback_snapshot(age=25 * HOUR)),
        "upgrade.no_way_back",
        Severity.WARNING,
        {},
        id="stale rollback snapshot",
    ),
]


@pytest.mark.parametrize(("facts", "code", "severity", "evidence"), FINDING_CASES)
def test_reports_a_finding_with_evidence_and_a_hint(
    facts: UpgradeFacts, code: str, severity: Severity, evidence: dict[str, object]
) -> None:
    findings = findings_for(facts, code)

    assert findings[0].severity is severity
    assert evidence.items() <= findings[0].evidence.items()
    for finding in findings:
        assert finding.severity in finding_codes(UpgradeFacts)[code].severities
        assert finding.summary[-1] != "."
        assert "\n" not in finding.summary
        assert len(finding.next_step) > 20


@pytest.mark.parametrize(
    ("facts", "code"),
    [
        pytest.param(
            upgrade(to="3.7", m1=records(storage="3.7.0")),
            "upgrade.steps",
            id="the storage version requires skipping a minor version",
        ),
        pytest.param(upgrade(m2_version="3.5.30"), "upgrade.under_way", id="members differ only in the patch version"),
        pytest.param(
            upgrade(observation=with_all_responses(healthy(), alarms=ProbeResult(()))),
            "upgrade.cluster_unwell",
            id="no alarm",
        ),
        pytest.param(
            upgrade("3.6.17", to="3.7", m1=REMOVED_M9_IN_DATABASE, observation=LISTS_M9_ON_3_6),
            "upgrade.cluster_unwell",
            id="the missing member is known to be removed",
        ),
        pytest.param(
            upgrade(m1=records(database_members=MEMBERS_WITH_M9, raft=None), observation=LISTS_M9),
            "members.removed_in_database",
            id="recently added member",
        ),
        pytest.param(
            upgrade(
                m1=records(
                    database_members=MEMBERS_WITH_LEARNER,
                    raft=RaftMembers(MEMBER_IDS - {member_id("m3")}, frozenset({member_id("m3")})),
                ),
                observation=with_member_list(healthy(), *MEMBERS_WITH_LEARNER),
            ),
            "members.learner_in_database",
            id="actual learner",
        ),
        pytest.param(upgrade("3.5.0", is_patch_known=False), "upgrade.patch", id="unknown patch version"),
        pytest.param(
            upgrade("3.4.27", to="3.5", m1=records(v2_paths=("/skydns",))), "etcd.v2_content", id="3.5 accepts v2 keys"
        ),
        pytest.param(
            upgrade(m1=records(v2_requests=(INTERNAL_REQUEST,))),
            "upgrade.v2_requests",
            id="3.6 accepts internal v2 requests",
        ),
        pytest.param(
            upgrade("3.6.17", to="3.7.4", m1=records(v2_requests=(INTERNAL_REQUEST,))),
            "upgrade.v2_requests",
            id="3.7.4 accepts internal v2 requests",
        ),
        pytest.param(upgrade(m1=records(storage="3.5.0")), "upgrade.storage_version", id="current storage version"),
        pytest.param(upgrade(variables=V2_OFF), "upgrade.setting_gone", id="removed variable was disabled"),
        pytest.param(upgrade(variables=RENAMED_IN_3_7), "upgrade.setting_gone", id="3.6 still supports the setting"),
        pytest.param(upgrade(rollback_snapshot=None, has_store=False), "upgrade.no_way_back", id="no store configured"),
        pytest.param(
            upgrade(rollback_snapshot=rollback_snapshot(age=23 * HOUR)),
            "upgrade.no_way_back",
            id="recent rollback snapshot",
        ),
        pytest.param(upgrade(to="3.5.40", rollback_snapshot=None), "upgrade.no_way_back", id="patch upgrade"),
    ],
)
def test_reports_no_finding_for_a_similar_but_harmless_state(facts: UpgradeFacts, code: str) -> None:
    assert findings_for(facts, code) == []


def test_every_rule_is_registered_and_has_a_test_case() -> None:
    """A rule that is missing from ORDERED_RULES would never run."""
    rules = {name: value for name, value in (vars(member_files) | vars(upgrades)).items() if isinstance(value, Rule)}
    defined = [name for name, rule in rules.items() if rule.subject is UpgradeFacts]
    tested_codes = {case.values[1] for case in FINDING_CASES}

    assert sorted(rule.function.__name__ for rule in upgrades.ORDERED_RULES) == sorted(defined)
    assert tested_codes == set(finding_codes(UpgradeFacts))


@pytest.mark.parametrize(
    ("running", "target"),
    [("3.4.27", "3.5"), ("3.5.36", "3.6"), ("3.6.17", "3.7"), ("3.5.30", "3.5"), ("3.5.36", "3.5.40")],
)
def test_safe_upgrade_has_no_findings(running: str, target: str) -> None:
    assert evaluate(upgrade(running, to=target)) == ()


@pytest.mark.parametrize(
    ("running", "target"), [("3.5.32", "3.6"), ("3.6.11", "3.7"), ("3.4.27", "3.5.3"), ("3.5.36", "3.6.9")]
)
def test_accepts_the_oldest_safe_patch_version(running: str, target: str) -> None:
    assert findings_for(upgrade(running, to=target), "upgrade.patch") == []


def test_findings_are_listed_in_the_order_in_which_to_fix_them() -> None:
    """No member may be restarted while a downgrade is open, and the rollback snapshot is taken last."""
    m1 = records(database_members=MEMBERS_WITH_M9, v2_requests=(HEALTH_PROBE,), downgrade_to="3.4.0")
    facts = upgrade("3.5.16", m1=m1, flags={"proxy": "off"}, rollback_snapshot=None)

    assert [finding.code for finding in evaluate(facts)] == [
        "etcd.downgrade_open",
        "members.removed_in_database",
        "upgrade.patch",
        "upgrade.v2_requests",
        "upgrade.setting_gone",
        "upgrade.no_way_back",
    ]


def test_hint_explains_how_to_combine_feature_gates() -> None:
    """All feature gates share one variable, so a second assignment would override the first."""
    variables = {"experimental-initial-corrupt-check": "true", "experimental-enable-lease-checkpoint": "true"}

    first, second = findings_for(upgrade("3.6.17", to="3.7", variables=variables), "upgrade.setting_gone")

    assert "commas" in first.next_step
    assert "commas" in second.next_step


def test_hint_suggests_removing_a_setting_that_has_no_replacement() -> None:
    [finding] = findings_for(upgrade(flags={"proxy": "off"}), "upgrade.setting_gone")

    assert "remove the setting before the upgrade" in finding.next_step


def test_kubeadm_hint_sets_the_image_tag_for_the_target_version() -> None:
    first, second = findings_for(upgrade(to="3.6.4", platform="static-pod"), "upgrade.patch")

    assert "imageTag" in first.next_step
    assert "imageTag" in second.next_step


def test_kubeadm_hint_does_not_set_the_image_tag_for_an_intermediate_patch() -> None:
    """The tag would still apply during the upgrade to the next minor version."""
    [finding] = findings_for(upgrade("3.5.24", platform="static-pod"), "upgrade.patch")

    assert "imageTag" not in finding.next_step


def test_hint_disables_the_v2_api_before_clearing_v2_requests() -> None:
    """With --enable-v2, every health probe adds another v2 request to the WAL."""
    facts = upgrade(m1=records(v2_requests=(HEALTH_PROBE,)), flags={"enable-v2": "true"})

    [finding] = findings_for(facts, "upgrade.v2_requests")

    assert finding.next_step.startswith("Remove --enable-v2 first")


def test_k3s_hint_suggests_a_k3s_release_instead_of_an_etcd_binary() -> None:
    """k3s embeds etcd, so etcd cannot be replaced separately."""
    facts = upgrade("3.5.25", to="v1.34.3+k3s1", m1=REMOVED_M9_IN_DATABASE, platform="")

    for code in ("upgrade.patch", "members.removed_in_database"):
        hint = findings_for(replace(facts, platform=facts.target.platform), code)[0].next_step
        assert "k3s 1.32.12 and later patches, 1.33.8 to 1.33.10" in hint
        assert "etcd binary" not in hint


def inspected(name: str, *, flags: dict[str, str] | None = None, downgrade_to: str | None = None) -> MemberUpgradeFacts:
    """Return a member whose files and settings were all read on its node."""
    member_records = replace(records(downgrade_to=downgrade_to), member_id=member_id(name))
    return MemberUpgradeFacts(name, member_id(name), records=member_records, settings=SettingsBySource(flags or {}))


def uninspected(name: str) -> MemberUpgradeFacts:
    reasons = dict.fromkeys((DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS), "no node access")
    return MemberUpgradeFacts(name, member_id(name), uninspected=reasons)


def manifest(
    *,
    source_member: str = "m1",
    cluster_id: int = CLUSTER_ID,
    misrecorded: tuple[MisrecordedEntry, ...] | None = (),
    downgrade_to: str | None = None,
) -> Manifest:
    """Return the manifest of a snapshot that is one hour old."""
    base = snapshot(START_TIME - HOUR, cluster_id=format_etcd_id(cluster_id)).manifest
    return base.replace(
        source=base.source.replace(member_id=format_etcd_id(member_id(source_member)), member_name=source_member),
        database=base.database.replace(misrecorded=misrecorded, downgrade_to=downgrade_to),
    )


HEALTHY = healthy()
INSPECTED = tuple(map(inspected, NAMES))
UNINSPECTED = tuple(map(uninspected, NAMES))
DOWNGRADING = tuple(inspected(name, downgrade_to="3.4.0") for name in NAMES)
REMOVED_MEMBER = MisrecordedEntry(id=format_etcd_id(0xDEAD), name="", is_really="removed")


def outlook(
    members: Sequence[MemberUpgradeFacts] = UNINSPECTED, observation: Observation = HEALTHY, **options: Any
) -> UpgradeReport:
    return UpgradeReport.outlook(survey_next_minor(ClusterCheck(observation), members, **options), cluster="prod")


def assert_outlook_for_3_6(report: UpgradeReport, verdict: OutlookVerdict, *codes: str) -> None:
    assert report.minor == "3.6"
    assert report.verdict is verdict
    assert {finding.code for finding in report.findings} == set(codes)


def test_outlook_is_sound_if_every_member_was_inspected() -> None:
    assert_outlook_for_3_6(outlook(INSPECTED), OutlookVerdict.SOUND)


def test_outlook_is_unproven_if_a_member_is_unreachable() -> None:
    assert_outlook_for_3_6(outlook(INSPECTED, with_unreachable(HEALTHY, "m2")), OutlookVerdict.UNPROVEN)


@pytest.mark.parametrize("source_member", ["m1", "m9"], ids=["from a current member", "from a former member"])
def test_outlook_reports_a_removed_member_in_the_snapshot(source_member: str) -> None:
    report = outlook(newest=manifest(source_member=source_member, misrecorded=(REMOVED_MEMBER,)))

    assert_outlook_for_3_6(report, OutlookVerdict.UNSOUND, "members.removed_in_database")


@pytest.mark.parametrize("name", ["m1", "m2"], ids=["source member", "other member"])
def test_outlook_reports_a_voter_that_the_snapshot_records_as_a_learner(name: str) -> None:
    promoted = MisrecordedEntry(id=format_etcd_id(member_id(name)), name="", is_really="voter")

    report = outlook(newest=manifest(misrecorded=(promoted,)))

    assert_outlook_for_3_6(report, OutlookVerdict.UNSOUND, "members.learner_in_database")


def test_outlook_ignores_a_member_that_was_removed_after_the_snapshot() -> None:
    report = outlook(UNINSPECTED[:2], healthy(2), newest=manifest(source_member="m3"))

    assert_outlook_for_3_6(report, OutlookVerdict.UNPROVEN)


def test_outlook_ignores_a_removed_member_after_all_members_restarted() -> None:
    """A restart repairs the member list in the database."""
    restarted = with_all_responses(HEALTHY, metrics={"process_started_at": START_TIME.timestamp() - 60})

    report = outlook(observation=restarted, newest=manifest(misrecorded=(REMOVED_MEMBER,)))

    assert_outlook_for_3_6(report, OutlookVerdict.UNPROVEN)


def test_outlook_ignores_a_snapshot_of_another_cluster() -> None:
    report = outlook(newest=manifest(cluster_id=1, misrecorded=(REMOVED_MEMBER,)))

    assert_outlook_for_3_6(report, OutlookVerdict.UNPROVEN)


def test_outlook_reports_an_open_downgrade_on_the_nodes() -> None:
    report = outlook(DOWNGRADING, newest=manifest(), nodes_read_at=START_TIME)

    assert_outlook_for_3_6(report, OutlookVerdict.UNSOUND, "etcd.downgrade_open")


def test_outlook_ignores_a_downgrade_that_is_closed_in_a_newer_snapshot() -> None:
    report = outlook(DOWNGRADING, newest=manifest(), nodes_read_at=START_TIME - 2 * HOUR)

    assert_outlook_for_3_6(report, OutlookVerdict.SOUND)


@pytest.mark.parametrize("misrecorded", [(), None], ids=["member list checked", "member list not checked"])
def test_outlook_reports_an_open_downgrade_in_the_snapshot(misrecorded: tuple[()] | None) -> None:
    report = outlook(newest=manifest(downgrade_to="3.4.0", misrecorded=misrecorded))

    assert_outlook_for_3_6(report, OutlookVerdict.UNSOUND, "etcd.downgrade_open")


def test_outlook_reports_a_flag_that_the_next_version_rejects() -> None:
    report = outlook([inspected("m1"), inspected("m2", flags=V2_OFF), inspected("m3")])

    assert_outlook_for_3_6(report, OutlookVerdict.UNSOUND, "upgrade.setting_gone")


def test_removed_members_do_not_affect_an_upgrade_to_3_5() -> None:
    observation = with_all_responses(HEALTHY, status={"version": "3.4.30"})

    report = outlook(observation=observation, newest=manifest(misrecorded=(REMOVED_MEMBER,)))

    assert report.minor == "3.5"
    assert report.verdict is OutlookVerdict.UNPROVEN


def test_outlook_is_unproven_without_node_access() -> None:
    """This is the usual case inside Kubernetes. A snapshot shows only the database of its source member."""
    report = outlook(newest=manifest())

    unchecked = {(member, item) for member, item, _ in report.unchecked}
    assert report.verdict is OutlookVerdict.UNPROVEN
    assert ("m1", DATABASE) not in unchecked
    assert {("m1", LOG), ("m2", DATABASE)} <= unchecked


def test_outlook_ignores_findings_about_the_upgrade_procedure() -> None:
    """This upgrade has no rollback snapshot, skips a minor version, and has no fault tolerance."""
    database = DatabasePeek(
        1000, 2000, 5, members=(member_list_entry("m1"),), raft=RaftMembers(frozenset({member_id("m1")}))
    )
    member = replace(inspected("m1"), records=replace(records(), database=database))
    facts = survey_next_minor(ClusterCheck(healthy(1)), [member])

    report = UpgradeReport.outlook(replace(facts, has_store=True, target=UpgradeTarget((3, 7))), cluster="prod")

    assert report.verdict is OutlookVerdict.SOUND


@pytest.mark.parametrize(
    "observation",
    [
        pytest.param(with_unreachable(HEALTHY, *NAMES), id="no member responds"),
        pytest.param(with_all_responses(HEALTHY, status={"version": "3.7.4"}), id="newest known version"),
        pytest.param(Observation(START_TIME, ()), id="no endpoints"),
    ],
)
def test_no_outlook_if_the_next_minor_version_is_unknown(observation: Observation) -> None:
    assert survey_next_minor(ClusterCheck(observation), ()) is None
