"""Every rule of a health round, twice: the least that makes it fire, and the nearest thing that must leave it silent.

A row is named for the finding that it brings (severity, code, member) and, behind a colon, for what is special about
it. It has the orders of fakes/health_round.py, and some of the evidence. Of `{this|that}` in the orders, the first
brings the finding and the second does not.
"""

from __future__ import annotations

import re
from typing import Any

import pytest

from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.domain.members.observation import Observation
from etcd_dr.hints import hint_parts
from fakes.clock import MORNING
from fakes.health_round import DAY, HOUR, ODD, OURS, Round, judged, told
from fakes.observations import endpoint_of
from rows import bend
from scenarios.documented_json import undocumented_evidence

Cases = dict[str, tuple[str, dict[str, Any]]]

M1, M2, M3, VIP = map(endpoint_of, ("m1", "m2", "m3", "vip"))
OF_ODD = {"snapshots": 1, "snapshot_ids": str(ODD.id)}
EITHER = re.compile(r"\{(.*?)\|(.*?)\}")

QUORUM: Cases = {
    "critical quorum.lost": (
        "{lose_quorum m2 m3|silence m2}",
        {"voters": 3, "needed": 2, "answering": 1, "silent_voters": "m2, m3"},
    ),
    "unknown quorum.unknown": ("{silence all|lose_quorum m2 m3}", {"voters": None, "answering": 0}),
    "warning quorum.no_tolerance": ("of {3|5}; silence m3", {"voters": 3, "answering": 2, "tolerance": 0}),
    "info quorum.no_tolerance: a single voter": ("of {1|3}", {}),
    "warning quorum.view_partial": ("of 5; silence {m3|} m4 m5", {"answering": 2, "needed": 3, "tolerance": None}),
    "warning quorum.even_voters": ("of {4|3 learners=1}", {"voters": 4}),
    "critical leader.none": ("{lose_quorum|silence all}", {}),
    "critical leader.several": ("status m3 leader={m3|none}", {"leaders": "m1, m3"}),
    "warning leader.several: of different terms": ("{status m3 leader=m3 raft_term=6|}", {}),
    "warning member.isolated m3": ("{status m3 leader=none|lose_quorum}", {}),
    "warning leader.changes": ("wait 59; metrics m2 leader_changes={5|4}", {"changes": 4.0}),
    "warning leader.changes: only the last hour counts": ("wait {59|61}; metrics m2 leader_changes=9", {}),
    "warning leader.changes: by terms, without metrics": ("wait 30; status all raft_term={9|5}; hide_metrics", {}),
    "warning leader.changes: by terms, since a blind round": (
        "hide_metrics; wait {5|61}; of 3; status m2 raft_term=9",
        {},
    ),
}

MEMBERSHIP: Cases = {
    "critical cluster.several_ids": (
        "{status m3 cluster_id=0xBAD|}",
        {"cluster_ids": f"bad, {OURS}", "is_clear": True},
    ),
    "critical cluster.unexpected_id": (f"marker abc {{|{OURS}}}", {"expected": "abc", "cluster_id": OURS}),
    f"critical endpoint.foreign {M2}: not one of two": ("of {3|2}; status m2 cluster_id=0xBAD", {"cluster_id": "bad"}),
    f"warning endpoint.duplicate {VIP}": (
        f"also {VIP} m2 is_configured={{True|False}}",
        {"same_as": M2, "is_member": "m2"},
    ),
    f"info endpoint.balanced {M1}": (
        "{endpoint m1 other_members=(0x102,)|}",
        {"members": "m1, m2", "heard": 3, "listed": 3},
    ),
    f"warning endpoint.proxy {M1}": ("status m1 via_proxy={True|False}", {"endpoint": M1}),
    "warning members.lists_differ m3": (
        "status m3 applied=1990; lists m3 m1 {|m2} m3",
        {"missing_here": "m2 (voter, https://m2.example:2380)", "only_here": ""},
    ),
    "warning member.never_started 104": ("lists all m1 m2 m3 {unstarted=m4|}", {"is_learner": False}),
    "warning member.forces_new_cluster m2": ("flag m2 --force-new-cluster{|=false}", {"voters": 3}),
    f"warning member.not_listed {M3}": ("lists all m1 m2 {|m3}", {}),
    "info member.learner m4": ("of 3 learners={1|0}", {"entries_behind": 0}),
    "warning member.learner_stuck m4": (
        "{|of 4; wait 6}; of 3 1; wait {8|7}; wait 7; status m4 applied=1500",
        {"entries_behind": 500},
    ),
    "warning member.learner_stuck m4: unless it was removed": (
        "of 3 1; wait 50; of 3 {1|0}; wait 5; of 3 1; wait 5",
        {},
    ),
    "warning member.learner_stuck m4: over a blind round": ("of 3 1; wait {10|1}; silence all; wait 10; of 3 1", {}),
    "warning member.never_votes m4": (
        "{of 4; metrics m4 is_learner=True|of 3 learners=1}",
        {"member_list": "voter", "metrics": "learner"},
    ),
    "warning member.never_votes m4: down, by a database": (
        "of 4; silence m4; misrecord {m4|m9} learner",
        {"member_list": "voter", "database": "learner"},
    ),
    "warning members.removed_in_database": ("misrecord m9 removed; {|restart all}", {"members": "m9 (109)"}),
    "warning members.removed_in_database: a start of an older release clears nothing": (
        "snapshot {|cluster_id=bad}; misrecord m9 removed; {version all 3.5.16; restart all|}",
        {},
    ),
    "info members.removed_in_database: 3.4 goes to 3.5 first": ("version all 3.4.23; {misrecord m9 removed|}", {}),
    "info members.learner_in_database": ("{misrecord m3 voter|}", {"members": "m3 (103)"}),
    "info members.learner_in_database: one start does not clear it": ("{misrecord m3 voter|}; restart all", {}),
}

VERSIONS: Cases = {
    "critical etcd.downgrade_open": ("snapshot {|cluster_id=bad}; database downgrade_to=3.4.0", {"target": "3.4.0"}),
    "warning etcd.downgrade_open: 3.6 says itself how it is": (
        "version all 3.6.17; {status all|database} downgrade_to=3.5.0",
        {},
    ),
    "warning etcd.downgrade_open: until all are back on 3.5": (
        "{version all 3.6.17 downgrade_to=3.5.0; version m1 3.5.30 downgrade_to=None|database downgrade_to=3.5.0}",
        {},
    ),
    "warning etcd.version_held_back": (
        "version all 3.6.17 storage_version=3.5.0; restart all seconds_ago={300|30}",
        {"running": "3.6", "storage": "3.5"},
    ),
    "warning member.version_affected m2": ("version m2 {3.5.2|3.5.24}", {"version": "3.5.2"}),
    "info member.version_mixed": ("{version m2 3.5.24|}", {"m2": "3.5.24"}),
    "info member.version_mixed: patches may differ for long": ("{version m2 3.5.24|}; wait 600", {}),
    "info member.version_mixed: an upgrade has an hour": ("{version m2 3.6.8|}; wait 59", {}),
    "warning member.version_mixed: the upgrade stands still": ("version m2 3.6.8; wait 60; {|of 3}", {}),
}

MEMBERS: Cases = {
    "warning member.unwatched m3": ("{unwatch|silence} m3", {"client_urls": M3}),
    "warning member.unreachable m3": (
        "{silence|unwatch} m3",
        {"endpoint": M3, "error_code": "etcd.unreachable", "stream_from": "m1, m2"},
    ),
    "warning member.unreachable m3: a peer hears it": ("{silence m3|}; disconnect m1 m3", {"stream_from": "m2"}),
    f"warning endpoint.unreachable {VIP}": (f"{{also {VIP}|silence m3}}", {"error_code": "etcd.timeout"}),
    "warning member.slow m2": ("read m2 seconds={1.0|0.99}", {"quorum_read_seconds": 1.0}),
    "warning member.not_ready m2": ("{unready m2 data_corruption|of 3 1}", {"failed_checks": "data_corruption"}),
    "warning member.not_ready m2: by /health": ("unhealthy m2 '{QGET ERROR|ALARM NOSPACE}'", {}),
    "unknown access.local_fault": ("silence all {code=config|}", {"error_code": "config"}),
    "unknown access.local_fault: our certificate has ended": ("silence all code=etcd.tls; own client {-1|1}", {}),
    "warning access.denied m2": ("fail m2 alarms {etcd.denied|etcd.timeout}", {"refused": "alarms"}),
    "info metrics.unread": ("{hide_metrics etcd.unreachable|silence all}", {"error_code": "etcd.unreachable"}),
    "warning peer.disconnected m2": ("{|silence m3}; disconnect m2 m3", {"peer": "m3"}),
    "warning peer.slow m2": ("ping m2 m3 slow={30|19}", {"peer": "m3", "p99_at_most_seconds": 0.8192}),
    "warning peer.slow m2: one slow message is no slow network": ("ping m2 m3 {fast=5 slow=25|fast=29 slow=1}", {}),
    "warning member.applied_lag m2": ("status m2 raft_index={3000|2999}", {}),
    "critical member.applied_lag m2: it refuses writes": ("{status m2 raft_index=7000|}", {}),
    "warning member.revision_lag m2": (
        "status m1 revision={11000|10999}; {status m3 revision=11000|}",
        {"revision": 1000, "newest_revision": 11_000},
    ),
    "warning member.revision_lag m1: not by a raise": ("status m1 revision=1001000 applied={14000|2040}", {}),
    "warning proposals.failing m2": ("wait 15; metrics m2 proposals_failed={5|4}", {}),
    "warning proposals.failing m2: a counter that went back counts from zero": (
        "metrics m2 proposals_failed=900; wait 5; metrics m2 proposals_failed={6|900}",
        {},
    ),
    "warning clock.skew m2": ("clocks 0 {-1.6|-1.4} 0", {"offset_seconds": -1.6}),
    "critical clock.skew m2: far off": ("clocks 0 {31|0} 0", {}),
    "critical certificate.expired m2": ("shows m2 {-1|0.1}", {"role": "server", "source": M2}),
    "critical certificate.expired /ca.crt: no leaf was seen": ("silence all code=etcd.tls; own ca {-1|1}", {}),
    "warning certificate.expiring /client.crt": ("own client {29.9|30.1}", {"role": "client"}),
    "critical certificate.expiring /ca.crt: an authority needs longer": ("own ca {29|91}", {}),
    "critical certificate.not_yet_valid m2": ("shows m2 {366|365}", {}),
    "warning certificate.unreadable": ("own client {None|300}", {}),
}

DATA: Cases = {
    "critical alarm.nospace m2": ("{alarm NOSPACE m2|}", {"told_by": M1, "member_is_listed": True}),
    "critical alarm.corrupt m3": ("status m1 errors=\"['{memberID:259  alarm:CORRUPT |etcdserver: no leader}']\"", {}),
    "critical alarm.other m2": ("{alarm UNKNOWN-7 m2|}", {}),
    "critical members.diverged": (
        "status m3 revision=999; wait 1; {|status m3 applied=1999}",
        {"m3": "revision 999 at index 2000", "m1": "revision 1000 at index 2000"},
    ),
    "warning members.diverged: seen once": ("status {m3|all} revision=999", {}),
    "warning members.diverged: not in the round before": ("wait 1; status {m3|all} revision=990", {}),
    "critical members.diverged: by hashes": ("hashes 1 1 {2|1}", {"m3": "hash 2 at revision 900"}),
    "critical members.diverged: by hashes at one place only": ("hashes 1 2 last_compacted_at={5|6}", {}),
    "warning db.near_quota m2": ("size m2 {1556|1516}", {"quota_bytes": 2 << 30}),
    "critical db.near_quota m2: the quota of its status": ("size m2 90 quota={100|200}", {}),
    "warning db.growing m2": ("wait 120; size m2 {1224|210}", {"grown_bytes": 1 << 30, "within_seconds": 7200}),
    "warning db.growing m2: a burst is not extrapolated": ("wait {31|29}; size m2 1024", {}),
    "warning db.fragmented m2": ("size m2 250 used={124|126}", {}),
    "warning db.fragmented m2: little live data": ("size m2 {103|101} used=2", {}),
    "warning db.fragmented m2: small quota": ("size m2 {13|11} used=2 quota=100", {}),
    "critical disk.slow_fsync m2": (
        "disk m2 0 0 seconds=1.024; wait 1; disk m2 {10 990|1000 0} seconds=1.024",
        {"p99_at_most_seconds": 1.024, "window_seconds": 60.0},
    ),
    "warning disk.slow_fsync m2": ("{disk m2 10 990 seconds=0.512|}", {}),
    "warning disk.slow_commit m2": ("{disk m2 10 990 of=backend_commit|}", {}),
    "critical data.older_than_snapshot": (
        "snapshot 0.04 revision={1001|1000}",
        {"revision": 1000, "snapshot_revision": 1001},
    ),
    "critical data.older_than_snapshot: by a clock that was wrong": ("snapshot {-900|0} revision=1001", {}),
    "critical data.older_than_snapshot: all lost within seconds": ("snapshot entries=1900 revision={5000|1001}", {}),
    "critical data.older_than_snapshot: under another id": ("snapshot entries=1900 {cluster_id=beef|}", {}),
    "critical data.mass_deletion": (
        "{lose_keys 2000 500|store}",
        {"keys_before": 2000, "keys_after": 500, "lost_percent": 75.0, "pinned_id": "20260820T020000Z-aaaa"},
    ),
    "info data.keys_uncounted": ("{store_fails etcd.denied keys_failure|store}", {"error_code": "etcd.denied"}),
}

SIGNATURES: Cases = {
    "critical snapshot.vanished": ("{odd vanished|sign}", OF_ODD),
    "critical signature.broken": ("snapshot 0.1; sign; {odd broken|}", OF_ODD),
    "warning signature.untrusted": ("snapshot 0.1; sign; {odd untrusted|}", OF_ODD),
    "warning signature.missing": ("snapshot {0.1|0}; sign; odd unsigned", OF_ODD),
    "info signature.older": ("snapshot {0|0.1}; sign; odd unsigned", OF_ODD),
}

STORE: Cases = {
    "warning store.unreachable": ("{store_fails store.unreachable|store}", {"error_code": "store.unreachable"}),
    "critical snapshot.hidden": ("snapshot 1; {hide_snapshot 0.5|}", {"snapshots": 1}),
    "warning snapshot.hidden: a newer one is listed": ("snapshot 0.5; {hide_snapshot 1|}", {"snapshots": 1}),
    "warning store.versions_unknown": ("{deny_versions is_versioned=True|store}", {}),
    "info store.versions_unknown: the bucket may have none": ("{deny_versions is_versioned=None|store}", {}),
    "warning store.lifecycle_expires": ("{lifecycle_problem store.lifecycle_expires|store}", {"rule_id": "old"}),
    "warning store.lifecycle_archives": ("{lifecycle_problem store.lifecycle_archives|store}", {"rule_id": "old"}),
    "info store.lifecycle_unknown": ("{lifecycle_problem store.lifecycle_unknown|store}", {}),
    "critical store.marker_damaged": ("{store_fails invalid marker_failure|store}", {"error_code": "invalid"}),
    "critical snapshot.damaged_newest": ("snapshot 0.04; snapshot {state=damaged|}", {}),
    "warning snapshot.unreadable": ("{odd unreadable|store}", {"unreadable": 1}),
    "critical snapshot.never": (
        "snapshot 0.1 state=unproven; snapshot 0.05 state=unproven; snapshot {state=unproven|}",
        {"snapshots": 3},
    ),
    "warning snapshot.never: nobody knows since when": ("{empty_store|}; store marker=None", {}),
    "info snapshot.never: the first has two intervals": ("{empty_store|}; marker days_ago=2", {}),
    "critical snapshot.never: they are over": ("{empty_store|}; marker days_ago=2.1", {}),
    "info snapshot.never: without a schedule none is due": ("{empty_store|}; store interval=None", {}),
    "warning snapshot.clock": ("snapshot {-1|-0.0014}", {"snapshot_id": str(bend(Round(), "snapshot -1").taken[0].id)}),
    "info snapshot.clock: the store knows better": ("{snapshot -1 lead_days=1|}", {}),
    "warning snapshot.stale": ("snapshot {1.5|1.49}", {"age_seconds": 1.5 * DAY.total_seconds()}),
    "critical snapshot.stale: two were missed": ("snapshot {2|0}", {}),
    "info snapshot.stale: without a schedule": ("snapshot {1|0.99}; store interval=None", {}),
    "warning snapshot.stale: by limits of the configuration": ("snapshot {1.2|1.7}; stale_after {1.2|1.8}", {}),
    "critical watch.bad_files": ("watch bad={2|0}", {}),
    "warning watch.padded": ("watch; {pad_newest|}", {"files": 1}),
    "warning watch.several_clusters": ("watch {clusters=ab|}", {}),
    "warning watch.server_token": ("watch fits={False|True}", {}),
    "critical secrets.closed": ("keys_open cp1={4|5}", {"files": "cp1/enc.yaml"}),
    "warning secrets.closed: another node has the key": ("{keys_open cp1=0 cp2=5|store}", {}),
    "warning drill.stale": ("drill days_ago={11|10}; drill_every 10", {"max_age_seconds": 864_000}),
    "warning drill.stale: never drilled": ("{drill_every 10|store}", {}),
    "info drill.stale: the first drill has time": ("{drill_every 10|}; marker days_ago={10|0}", {}),
    "critical drill.failed": ("drill {failed|passed}", {}),
    "critical objective.rpo_broken": ("rpo {0.9997|1}", {"age_seconds": 3600.0}),
    "critical objective.rpo_broken: while the store is away": ("rpo {1|3} ages=[3]; store_fails store.unreachable", {}),
    "warning objective.rpo_at_risk": ("rpo 2 next_in={1.01|1}", {"projected_seconds": 7236.0}),
    "warning objective.schedule_too_slow": ("rpo 2 gap={2.1|2}", {"schedule_seconds": 7560.0}),
    "warning objective.schedule_too_slow: while all goes well": ("rpo {1|6} ages=[0.02] next_in=0 gap=6", {}),
    "warning objective.rpo_budget_spent": ("rpo 2 ages=1,4 share={0.75|0.74}", {"missed_seconds": 3600, "breaches": 1}),
    "warning objective.rto_broken": ("rto {99|100} drilled=100", {"expected_seconds": 100.0, "basis": "drill"}),
    "warning objective.rto_at_risk": ("rto {125|126} drilled=100", {"measured_seconds": 100.0}),
    "info objective.rto_unmeasured": ("{rto 3600|rpo 0}", {"basis": "estimate"}),
    "warning changes.stopped": ("record {fails=etcd.denied|}", {"age_seconds": 60, "error_code": "etcd.denied"}),
    "warning changes.behind": ("record minutes_ago={4|3}", {"age_seconds": 240, "interval_seconds": 10.0}),
    "warning changes.gap": ("record gap={open|closed}", {"seconds": 60, "until": None}),
    "warning changes.disagrees": ("record agrees={False|True}", {"after_revision": int((MORNING - HOUR).timestamp())}),
    "warning changes.waiting": (
        "record waiting_mib={900|800}",
        {"waiting_bytes": 900 << 20, "max_waiting_bytes": 1 << 30},
    ),
    "info changes.lossy_member m2": ("record; version m2 {3.5.17|3.5.18}", {"version": "3.5.17"}),
}

CASES = QUORUM | MEMBERSHIP | VERSIONS | MEMBERS | DATA | SIGNATURES | STORE


@pytest.mark.parametrize("name", CASES)
def test_rule_fires_with_its_severity_member_and_evidence(name: str) -> None:
    """As docs/reference/findings.md promises. A watch tells what is new by identity, so no two findings share one."""
    (orders, evidence), code = CASES[name], _code(name)

    report = judged(EITHER.sub(r"\1", orders))

    found = report.by_code(code)
    assert told(found[:1]) == name.partition(": ")[0]
    assert {key: found[0].evidence.get(key) for key in evidence} == evidence
    assert undocumented_evidence(code, found[0].evidence) == set(), "run this with RECORD=1, then make pages"
    assert len({each.identity for each in report.findings}) == len(report.findings)
    for each in found:
        assert each.severity in finding_codes(ClusterCheck)[code].severities
        assert each.summary
        assert not each.summary.endswith(".")
        assert "\n" not in each.summary
        assert isinstance(hint_parts(each.next_step)[0], str)
        assert "\n\n" not in each.next_step
        assert len(each.next_step) > 20


@pytest.mark.parametrize("name", CASES)
def test_rule_stays_silent_next_to_its_limit(name: str) -> None:
    assert judged(EITHER.sub(r"\2", CASES[name][0])).by_code(_code(name)) == ()


@pytest.mark.parametrize("name", SIGNATURES)
def test_store_is_judged_where_no_member_is_configured(name: str) -> None:
    known = bend(Round(), EITHER.sub(r"\1", SIGNATURES[name][0]))
    known.seen = Observation(MORNING, ())

    assert told(known.report.by_code(_code(name))) == name


def test_every_code_has_a_case() -> None:
    """The other codes are tested in test_pod_rules.py and scenarios/test_operator_copies.py."""
    assert set(map(_code, CASES)) == {
        c for c in finding_codes(ClusterCheck) if not c.startswith(("statefulset.", "pod.", "copy."))
    }


def _code(name: str) -> str:
    return name.split()[1].rstrip(":")
