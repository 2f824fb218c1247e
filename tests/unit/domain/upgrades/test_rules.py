"""Every rule on a planned upgrade, and the outlook on the next minor version that is made of them.

A row of FIRES is the least that makes a rule fire, one of SILENT the nearest miss, one of OUTLOOKS what is known.
"""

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
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.nodes.releases import UpgradeTarget, parse_upgrade_target
from etcd_dr.domain.snapshots.manifest import Manifest, MisrecordedEntry
from etcd_dr.domain.stored_membership import RaftMembers
from etcd_dr.domain.upgrades.report import OutlookVerdict, UpgradeReport, survey_next_minor
from fakes.catalog import snapshot
from fakes.clock import MORNING
from fakes.observations import CLUSTER_ID, all_bent, all_list, healthy, member_id, row, silent
from rows import rows

W, C, N = Severity.WARNING, Severity.CRITICAL, Severity.INFO
NAMES = ("m1", "m2", "m3")
IDS = frozenset(map(member_id, NAMES))
LISTED, VOTERS = tuple(map(row, NAMES)), RaftMembers(IDS)
OWN = V2Request(7, "PUT", "/0/version", is_internal=True)
PROBE = V2Request(8, "QGET", "/", is_internal=False)


def kept(*, hours: float = 1) -> RollbackSnapshot:
    return RollbackSnapshot("s", MORNING - timedelta(hours=hours), EtcdVersion(3, 5, 36), 900, IDS)


def records(
    *, listed: Sequence[Member] = LISTED, raft: RaftMembers | None = VOTERS, then: frozenset[int] = IDS, **more: Any
) -> MemberRecords:
    """Return what lies in the directory of m1. Its raft snapshot lists the members `then`, and has v2 `content`."""
    snapshot, requests = RaftSnapshot(1, 1, VOTERS, then, more.pop("content", ())), more.pop("requests", ())
    database = DatabasePeek(1000, 2000, 5, members=tuple(listed), raft=raft, versions=StoredVersions(**more))
    return MemberRecords(member_id("m1"), database, snapshot, requests)


def survey(step: str = "3.5.36 3.6", m1: MemberRecords | None = None, *, m2: str = "", **more: Any) -> UpgradeFacts:
    """Return a sound cluster of three before a step between releases. `m1` are its files, `m2` is its release."""
    running, to = step.split()
    observed = more.pop("seen", None) or all_bent(healthy(), status={"version": running})
    version, commands = EtcdVersion.parse(running), get_platform(more.pop("platform", "systemd"))
    settings = SettingsBySource(flags=more.pop("flags", {}), variables=more.pop("variables", {}))
    members = [
        MemberUpgradeFacts("m1", member_id("m1"), version, records=m1 or records(), settings=settings),
        MemberUpgradeFacts("m2", member_id("m2"), EtcdVersion.parse(m2 or running)),
        MemberUpgradeFacts("m3", member_id("m3"), version),
    ]
    known: dict[str, Any] = {"rollback_snapshot": kept(), "has_store": True, "cluster": ClusterCheck(observed), **more}
    return UpgradeFacts(
        parse_upgrade_target(to, platform=commands), version, members, commands, requested_version=to, **known
    )


def found(seen: UpgradeFacts, code: str) -> list[Finding]:
    return [finding for finding in evaluate(seen) if finding.code == code]


TO_37, SKIPS, PATCH = "3.6.17 3.7", "3.5.36 3.7", "3.5.36 3.5.40"
ZOMBIE, LEARNER = (*LISTED, row("m9")), (*LISTED[:2], row("m3", is_learner=True))
REMOVED, ADDED = records(listed=ZOMBIE), records(listed=ZOMBIE, raft=None)
RETURNED = records(listed=ZOMBIE, raft=None, then=IDS | {member_id("m9")})
LEARNS = records(listed=LEARNER, raft=RaftMembers(IDS - {member_id("m3")}, frozenset({member_id("m3")})))
FOUR = all_list(healthy(), *ZOMBIE)
FOUR_ON_36 = all_bent(FOUR, status={"version": "3.6.17"})
ALARMED = all_bent(healthy(), alarms=ProbeResult((Alarm(member_id("m1"), "NOSPACE"),)))
V2_KEYS, PROBED, OF_37 = records(content=("/skydns",)), records(requests=(PROBE,)), records(storage="3.7.0")
NO_V2, RENAMED = {"enable-v2": "false"}, {"experimental-corrupt-check-time": "30m"}

FIRES: dict[str, dict[str, tuple[Severity, UpgradeFacts, dict[str, Any]]]] = {
    "etcd.downgrade_open": {
        "to an older release": (C, survey(m1=records(downgrade_to="3.4.0")), {"databases": "m1"}),
        "that has arrived, and ends by itself": (W, survey(m1=records(downgrade_to="3.5.0")), {}),
    },
    "upgrade.steps": {"a minor is skipped": (C, survey(SKIPS), {"running": "3.5.36"})},
    "upgrade.under_way": {"one member is ahead": (W, survey(m2="3.6.17"), {"m2": "3.6.17"})},
    "upgrade.cluster_unwell": {
        "one is down": (C, survey(seen=silent(healthy(), "m3")), {"voters": 3}),
        "an alarm": (C, survey(seen=ALARMED), {}),
        "none may be away": (W, survey(seen=healthy(2)), {"tolerance": 0}),
        "a listed member is missed": (C, survey(TO_37, seen=FOUR_ON_36), {}),
    },
    "members.removed_in_database": {
        "before 3.6": (C, survey(m1=REMOVED), {"databases": "m1"}),
        "before a patch": (W, survey(PATCH, REMOVED), {}),
        "that 3.5 lists as well, after a time on 3.6": (C, survey(m1=RETURNED, seen=FOUR), {}),
    },
    "members.learner_in_database": {"that votes": (C, survey(m1=records(listed=LEARNER)), {})},
    "upgrade.patch": {
        "without the repairs": (W, survey("3.5.25 3.6"), {"least": "3.5.32"}),
        "the first of its minor": (W, survey("3.5.0 3.6"), {}),
        "with the repairs, and older than the guide asks for": (N, survey("3.5.26 3.6"), {}),
        "before 3.7": (W, survey("3.6.10 3.7"), {}),
        "to one that loses data": (C, survey("3.4.27 3.5.2"), {}),
        "to one that may end": (W, survey("3.5.36 3.6.4"), {"coming": "etcd 3.6.4"}),
        "to one that needs memory": (N, survey("3.5.36 3.6.8"), {}),
    },
    "etcd.v2_content": {"before 3.6": (C, survey(m1=V2_KEYS), {"paths": "/skydns"})},
    "upgrade.v2_requests": {
        "a health probe": (C, survey(m1=PROBED), {"m1": "QGET / at index 8"}),
        "what 3.5 made itself, before 3.7.4": (C, survey("3.6.17 3.7.3", records(requests=(OWN,))), {}),
    },
    "upgrade.storage_version": {
        "newer than the coming release": (C, survey(m1=OF_37), {"storage": "3.7", "running": "3.5"}),
        "of the coming release": (W, survey(SKIPS, OF_37), {}),
    },
    "upgrade.setting_gone": {
        "a flag": (C, survey(flags=NO_V2), {"members": "m1", "written_as": "flag"}),
        "a variable": (W, survey(TO_37, variables=RENAMED), {"written_as": "variable"}),
    },
    "upgrade.no_way_back": {
        "none": (W, survey(rollback_snapshot=None), {}),
        "a stale one": (W, survey(rollback_snapshot=kept(hours=25)), {}),
    },
}
SILENT = {
    "only the release two ahead starts on the database": (survey(SKIPS, OF_37), "upgrade.steps"),
    "another patch is no upgrade under way": (survey(m2="3.5.30"), "upgrade.under_way"),
    "no alarm": (survey(seen=all_bent(healthy(), alarms=ProbeResult(()))), "upgrade.cluster_unwell"),
    "who is known to be removed is not missed": (survey(TO_37, REMOVED, seen=FOUR_ON_36), "upgrade.cluster_unwell"),
    "a member that was just added": (survey(m1=ADDED, seen=FOUR), "members.removed_in_database"),
    "a learner that is one": (survey(m1=LEARNS, seen=all_list(healthy(), *LEARNER)), "members.learner_in_database"),
    "only the minor is known": (survey("3.5.0 3.6", is_patch_known=False), "upgrade.patch"),
    "3.5 takes keys of v2": (survey("3.4.27 3.5", V2_KEYS), "etcd.v2_content"),
    "3.6 takes what 3.5 made itself": (survey(m1=records(requests=(OWN,))), "upgrade.v2_requests"),
    "so does 3.7.4": (survey("3.6.17 3.7.4", records(requests=(OWN,))), "upgrade.v2_requests"),
    "a database of the running release": (survey(m1=records(storage="3.5.0")), "upgrade.storage_version"),
    "a variable that was off": (survey(variables=NO_V2), "upgrade.setting_gone"),
    "a setting that 3.6 still knows": (survey(variables=RENAMED), "upgrade.setting_gone"),
    "no store to keep a snapshot in": (survey(rollback_snapshot=None, has_store=False), "upgrade.no_way_back"),
    "a fresh snapshot": (survey(rollback_snapshot=kept(hours=23)), "upgrade.no_way_back"),
    "a patch needs no snapshot": (survey(PATCH, rollback_snapshot=None), "upgrade.no_way_back"),
}


@pytest.mark.parametrize(("code", "name"), [(code, name) for code, cases in FIRES.items() for name in cases])
def test_rule_fires_with_its_severity_and_evidence_and_tells_what_to_do(code: str, name: str) -> None:
    severity, seen, evidence = FIRES[code][name]

    findings = found(seen, code)

    assert findings[0].severity is severity
    assert evidence.items() <= findings[0].evidence.items()
    for finding in findings:
        assert finding.severity in finding_codes(UpgradeFacts)[code].severities
        assert finding.summary[-1] != "."
        assert "\n" not in finding.summary
        assert len(finding.next_step) > 20


@rows("seen, code", SILENT)
def test_rule_stays_silent_next_to_its_limit(seen: UpgradeFacts, code: str) -> None:
    assert found(seen, code) == []


def test_every_rule_has_a_row_and_its_place_in_the_order() -> None:
    """One that is defined and not listed would never be asked."""
    rules = {name: each for name, each in (vars(member_files) | vars(upgrades)).items() if isinstance(each, Rule)}
    defined = [name for name, rule in rules.items() if rule.subject is UpgradeFacts]

    assert sorted(rule.function.__name__ for rule in upgrades.ORDERED_RULES) == sorted(defined)
    assert set(FIRES) == set(finding_codes(UpgradeFacts))


@pytest.mark.parametrize("step", ["3.4.27 3.5", "3.5.36 3.6", TO_37, "3.5.30 3.5", PATCH])
def test_nothing_stands_against_a_sound_upgrade(step: str) -> None:
    assert evaluate(survey(step)) == ()


@pytest.mark.parametrize("step", ["3.5.32 3.6", "3.6.11 3.7", "3.4.27 3.5.3", "3.5.36 3.6.9"])
def test_first_good_patch_is_not_doubted(step: str) -> None:
    assert found(survey(step), "upgrade.patch") == []


def test_findings_come_in_the_order_of_their_cure() -> None:
    """No member may be restarted while a downgrade is open; the snapshot is taken when all else is done."""
    damaged = records(listed=ZOMBIE, requests=(PROBE,), downgrade_to="3.4.0")
    seen = survey("3.5.16 3.6", damaged, flags={"proxy": "off"}, rollback_snapshot=None)

    assert [finding.code for finding in evaluate(seen)] == [
        "etcd.downgrade_open",
        "members.removed_in_database",
        "upgrade.patch",
        "upgrade.v2_requests",
        "upgrade.setting_gone",
        "upgrade.no_way_back",
    ]


GATES = {"experimental-initial-corrupt-check": "true", "experimental-enable-lease-checkpoint": "true"}
GONE, KUBEADM = "upgrade.setting_gone", {"platform": "static-pod"}


@pytest.mark.parametrize(
    ("seen", "code", "words", "are_said"),
    [
        pytest.param(
            survey(TO_37, variables=GATES),
            GONE,
            "commas",
            [1, 1],
            id="gates are one setting: of two lines the last counts",
        ),
        pytest.param(
            survey(flags={"proxy": "off"}),
            GONE,
            "remove the setting before the upgrade",
            [1],
            id="what has no successor goes first",
        ),
        pytest.param(
            survey("3.5.36 3.6.4", **KUBEADM),
            "upgrade.patch",
            "imageTag",
            [1, 1],
            id="kubeadm is told the coming image",
        ),
        pytest.param(
            survey("3.5.24 3.6", **KUBEADM),
            "upgrade.patch",
            "imageTag",
            [0],
            id="and none that would stay with the next minor",
        ),
    ],
)
def test_advice_of_each_finding(seen: UpgradeFacts, code: str, words: str, are_said: list[bool]) -> None:
    assert [words in finding.next_step for finding in found(seen, code)] == are_said


def test_probes_are_stopped_before_the_log_is_cut() -> None:
    """With --enable-v2 each one leaves another request."""
    [finding] = found(survey(m1=PROBED, flags={"enable-v2": "true"}), "upgrade.v2_requests")

    assert finding.next_step.startswith("Remove --enable-v2 first")


def test_release_of_k3s_is_the_way_to_another_etcd() -> None:
    """Its etcd is no program of its own that could be put in place of another one."""
    seen = survey("3.5.25 v1.34.3+k3s1", REMOVED, platform="")

    for code in ("upgrade.patch", "members.removed_in_database"):
        told = found(replace(seen, platform=seen.target.platform), code)[0].next_step
        assert "k3s 1.32.12 and later patches, 1.33.8 to 1.33.10" in told
        assert "etcd binary" not in told


HOUR = timedelta(hours=1)


def read(name: str, *, flags: dict[str, str] | None = None, downgrade_to: str | None = None) -> MemberUpgradeFacts:
    """Return a member of which everything was read, on its node."""
    own = replace(records(downgrade_to=downgrade_to), member_id=member_id(name))
    return MemberUpgradeFacts(name, member_id(name), records=own, settings=SettingsBySource(flags or {}))


def from_outside(name: str) -> MemberUpgradeFacts:
    unseen = dict.fromkeys((DATABASE, RAFT_SNAPSHOT, LOG, SETTINGS), "on its node")
    return MemberUpgradeFacts(name, member_id(name), uninspected=unseen)


def stored(*wrong: tuple[int, str], source: dict[str, str] | None = None, **facts: Any) -> Manifest:
    """Return the manifest of a snapshot of m1 from an hour ago; `wrong` are ids with what these members are really."""
    one = snapshot(MORNING - HOUR, cluster_id=format_etcd_id(CLUSTER_ID)).manifest
    entries = tuple(MisrecordedEntry(id=format_etcd_id(each), name="", is_really=kind) for each, kind in wrong)
    taken_of = one.source.replace(
        **{"member_id": format_etcd_id(member_id("m1")), "member_name": "m1", **(source or {})}
    )
    return one.replace(source=taken_of, database=one.database.replace(**{"misrecorded": entries, **facts}))


SOUND, READ, OUTSIDE = healthy(), tuple(map(read, NAMES)), tuple(map(from_outside, NAMES))


def outlook(members: Sequence[MemberUpgradeFacts] = OUTSIDE, seen: Observation = SOUND, **known: Any) -> UpgradeReport:
    return UpgradeReport.outlook(survey_next_minor(ClusterCheck(seen), members, **known), cluster="prod")


DEAD, M3 = (0xDEAD, "removed"), {"member_id": format_etcd_id(member_id("m3")), "member_name": "m3"}
RESTARTED = all_bent(SOUND, metrics={"process_started_at": MORNING.timestamp() - 60})
GOING_BACK = {"members": [read(name, downgrade_to="3.4.0") for name in NAMES], "newest": stored()}
WITH_FLAG = [read("m1"), read("m2", flags={"enable-v2": "false"}), read("m3")]
IS_REMOVED, IS_LEARNER, OPEN = "members.removed_in_database", "members.learner_in_database", "etcd.downgrade_open"
OUTLOOKS = {
    "everything was seen": ({"members": READ}, "sound"),
    "nobody knows what a silent member runs": ({"members": READ, "seen": silent(SOUND, "m2")}, "unproven"),
    "a removed member in the snapshot": ({"newest": stored(DEAD)}, IS_REMOVED),
    "a promoted member in the snapshot": ({"newest": stored((member_id("m2"), "voter"))}, IS_LEARNER),
    "the snapshot's own member was promoted": ({"newest": stored((member_id("m1"), "voter"))}, IS_LEARNER),
    "one was removed since": ({"members": OUTSIDE[:2], "seen": healthy(2), "newest": stored(source=M3)}, "unproven"),
    "all were restarted since, which is the cure": ({"seen": RESTARTED, "newest": stored(DEAD)}, "unproven"),
    "a snapshot of another cluster": ({"newest": stored(DEAD, source={"cluster_id": "1"})}, "unproven"),
    "of one that is gone": ({"newest": stored(DEAD, source={"member_id": "beef", "member_name": "old"})}, IS_REMOVED),
    "a downgrade on the nodes": ({**GOING_BACK, "nodes_read_at": MORNING}, OPEN),
    "that a newer snapshot has no more": ({**GOING_BACK, "nodes_read_at": MORNING - 2 * HOUR}, "sound"),
    "a downgrade in the snapshot": ({"newest": stored(downgrade_to="3.4.0")}, OPEN),
    "in one that tells nothing of members": ({"newest": stored(downgrade_to="3.4.0", misrecorded=None)}, OPEN),
    "a flag that ends the next version": ({"members": WITH_FLAG}, "upgrade.setting_gone"),
}


@rows("known, expected", OUTLOOKS)
def test_outlook(known: dict[str, Any], expected: str) -> None:
    """`expected` is the verdict, or the one finding that makes it unsound."""
    report = outlook(**known)

    verdict, codes = ("unsound", {expected}) if "." in expected else (expected, set())
    assert (report.minor, report.verdict.value, {each.code for each in report.findings}) == ("3.6", verdict, codes)


def test_removed_members_harm_nobody_before_3_6() -> None:
    report = outlook(seen=all_bent(SOUND, status={"version": "3.4.30"}), newest=stored(DEAD))

    assert (report.minor, report.verdict) == ("3.5", OutlookVerdict.UNPROVEN)


def test_unproven_where_nobody_can_look_at_the_nodes() -> None:
    """What most clusters have from inside Kubernetes: one sound snapshot proves one member."""
    report = outlook(newest=stored())

    unseen = {(member, place) for member, place, _ in report.unchecked}
    assert report.verdict is OutlookVerdict.UNPROVEN
    assert ("m1", DATABASE) not in unseen
    assert {("m1", LOG), ("m2", DATABASE)} <= unseen


def test_what_is_done_on_the_day_is_no_reason_against_the_version() -> None:
    """No snapshot is kept for the way back, a minor would be skipped, and a single member cannot be spared."""
    alone = DatabasePeek(1000, 2000, 5, members=(row("m1"),), raft=RaftMembers(frozenset({member_id("m1")})))
    member = replace(READ[0], records=replace(READ[0].records, database=alone))
    survey = survey_next_minor(ClusterCheck(healthy(1)), [member])

    report = UpgradeReport.outlook(replace(survey, has_store=True, target=UpgradeTarget((3, 7))), cluster="prod")

    assert report.verdict is OutlookVerdict.SOUND


@pytest.mark.parametrize(
    "seen",
    [
        pytest.param(silent(SOUND, *NAMES), id="no member answers"),
        pytest.param(all_bent(SOUND, status={"version": "3.7.4"}), id="nothing is known of what follows"),
        pytest.param(Observation(MORNING, ()), id="there are backups alone"),
    ],
)
def test_nothing_is_said_where_no_next_minor_is_known(seen: Observation) -> None:
    assert survey_next_minor(ClusterCheck(seen), ()) is None
