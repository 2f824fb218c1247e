"""Rules together: one cause is one finding, nothing is claimed that is not certain, and advice follows the evidence.

Rows have the orders of fakes/health_round.py. Each rule by itself is in test_cluster_rules.py.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.health.findings.evaluation import should_recheck
from etcd_dr.domain.members.observation import CertificateRole, PeerCertificate, ProbeResult
from etcd_dr.hints import hint_commands
from fakes.clock import MORNING
from fakes.health_round import Round, judged, told
from fakes.observations import certificate, endpoint_of, healthy, member_id
from rows import bend, rows

SLOW_DISK, EVEN = "warning disk.slow_fsync m2", "warning quorum.even_voters"
SLOW_START = "disk m2 148 2"
"""Two slow writes while a cluster is set up are the 99th percentile of its first 150."""
SLOW_LIFE = "disk m2 100 50; wait 0.05"
SLOW_WAYS = "; ".join(f"ping m{number} m1" for number in range(2, 7))

EVERYTHING_FOUND = {
    "a healthy cluster with a past and a store": ("wait 60; store", ""),
    "one look counts no elections and no failures": ("metrics m2 leader_changes=500 proposals_failed=500", ""),
    "one look sees no growth": ("size m2 1024 used=1000", ""),
    "one look calls no learner stuck": ("of 3 learners=1", "info member.learner m4"),
    "equal members do not differ, whatever they hold": ("of 5; status all revision=5; wait 1", ""),
    "a slow start is no more than a warning": (SLOW_START, SLOW_DISK),
    "log and database lie on one disk": ("disk m2 0 1000; disk m2 0 1000 of=backend_commit", SLOW_DISK),
    "a second look clears a disk that is fast now": (f"{SLOW_START}; wait 0.05; disk m2 300 2", ""),
    "half a minute clears what was only the start": (f"{SLOW_START}; wait 0.5; disk m2 158 2", ""),
    "a blind round does not bring it back": (
        f"hide_metrics; wait 8.5; of 3; {SLOW_START}; wait 0.5; disk m2 358 2",
        "",
    ),
    "nor does an earlier process": (f"restart m2; wait 8.5; of 3; {SLOW_START}; wait 0.5; disk m2 358 2", ""),
    "two slow writes that agree are no accident": (f"{SLOW_LIFE}; disk m2 100 52", "critical disk.slow_fsync m2"),
    "one may be": (f"{SLOW_LIFE}; disk m2 100 51", SLOW_DISK),
    "and so may two of five": (f"{SLOW_LIFE}; disk m2 103 52", SLOW_DISK),
    "few writes tell where most are slow": ("disk m2 5 15", SLOW_DISK),
    "not where few are": ("disk m2 15 5", ""),
    "nor where they are too few": ("disk m2 0 19", ""),
    "one slow write of 99 is no percentile": ("disk m2 98 1", ""),
    "a slow week counts where nothing else is known": ("disk m2 500 100000", SLOW_DISK),
    "and not after fast minutes": ("disk m2 0 100000; wait 5; disk m2 500 100000", ""),
    "a slow leader is named, not its followers": (
        "of 6; read m2 m3 m4 m5 m6 seconds=1.7",
        f"{EVEN}, warning member.slow m1",
    ),
    "also by the ways to it": (f"of 6; {SLOW_WAYS}; ping m1 m2 m3 m4 m5 m6", f"{EVEN}, warning peer.slow m1"),
    "also where all lag behind it": (
        "of 6; status m1 revision=90000 applied=91000 raft_index=91000",
        f"{EVEN}, warning member.revision_lag m1",
    ),
    "clocks within the limit": ("clocks 0.4 -0.4 1.4", ""),
    "the clock that is alone is the wrong one": ("clocks 0 0 3", "warning clock.skew m3"),
    "where all members agree it is ours": ("clocks 5 5.2 4.8", "warning clock.skew"),
    "where they do not, each is named": ("clocks 5 5.2 -5", ", ".join(f"warning clock.skew m{n}" for n in (1, 2, 3))),
    "one against one is told of the member": ("of 1; clocks 5", "warning clock.skew m1, info quorum.no_tolerance"),
    "a certificate with 31 days left": ("shows m2 31", ""),
    "with 29": ("shows m2 29", "warning certificate.expiring m2"),
    "with less than 7": ("shows m2 6.9", "critical certificate.expiring m2"),
    "one for a day is fine for three quarters of it": ("shows m2 0.26 lifetime=1", ""),
    "then it warns": ("shows m2 0.24 lifetime=1", "warning certificate.expiring m2"),
    "and at last it is critical": ("shows m2 0.05 lifetime=1", "critical certificate.expiring m2"),
    "one for four weeks with ten days left": ("shows m2 10 lifetime=28", ""),
    "one certificate on all members is one problem": ("shows all 1", "critical certificate.expiring m1"),
    "an authority that signed nothing in use may end": (
        "own ca 3000; own ca -5 subject=CN=old-ca serial=old",
        "info certificate.expired /ca.crt",
    ),
    "of two with one name the key tells which": (
        "shows all 365 issuer_key_id=aa; own ca 3000 key_id=aa; own ca -5 key_id=bb serial=old",
        "info certificate.expired /ca.crt",
    ),
    "a valid certificate that is refused is the member's matter": (
        "silence m2 code=etcd.tls; own client 31",
        "warning member.unreachable m2",
    ),
    "no objectives, whatever the age": ("rpo 0 ages=[900]", ""),
    "a run that comes in time": ("rpo 2 next_in=0.5", ""),
    "a broken RTO is not at risk too": ("rto 99 drilled=100", "warning objective.rto_broken"),
    "nor the other way round": ("rto 110 drilled=100", "warning objective.rto_at_risk"),
    "an RTO with room": ("rto 200 drilled=100", ""),
}


@rows("orders, findings", EVERYTHING_FOUND)
def test_report_has_these_findings_and_no_other(orders: str, findings: str) -> None:
    assert told(judged(orders).findings) == findings


NOT_LOST = {
    "Talos tells no revision": "of 1; status m1 revision=0; snapshot 0.04 revision=1001",
    "silent members may have the rest": "lose_quorum m2 m3; snapshot 0.04 revision=1001",
    "just taken": "snapshot revision=1001",
    "just taken, and leases were granted before it": "snapshot revision=1000 entries=9000",
    "another cluster's": "snapshot 0.04 revision=1001 cluster_id=beef; snapshot",
}


@rows("orders", NOT_LOST)
def test_cluster_is_not_behind_its_snapshots_where_that_is_not_certain(orders: str) -> None:
    assert not judged(orders).by_code("data.older_than_snapshot")


FULL, ALIVE = "alarm NOSPACE m2", "size m2 99 used=95 quota=100"
TOKEN = "/var/lib/rancher/{}/server/token".format
NOT_ON_TALOS = "etcdctl|journalctl|crictl|kubeadm|systemctl"

ADVICE = {
    "refused": ("silence m3", "member.unreachable", "check whether etcd is running", ""),
    "timed out": ("silence m3 code=etcd.timeout", "member.unreachable", "a hung process", ""),
    "no TLS": ("silence m3 code=etcd.tls", "member.unreachable", "openssl s_client -connect m3.example:2379", ""),
    "denied": ("silence m3 code=etcd.denied", "member.unreachable", "etcdctl user get", ""),
    "a failure knows its way out": ("silence m3 code=etcd.tls step=--cacert", "member.unreachable", "--cacert", ""),
    "one voter lacks nobody": ("of 1", "quorum.no_tolerance", "add two more members", "missing"),
    "nor do two": ("of 2", "quorum.no_tolerance", "add another member", "missing"),
    "k3s adds no member by hand": ("of 1; platform=k3s", "quorum.no_tolerance", TOKEN("k3s"), "member add"),
    "nor does RKE2": ("of 1; platform=rke2", "quorum.no_tolerance", TOKEN("rke2"), "member add"),
    "Talos is full": (f"platform=talos; {FULL}", "alarm.nospace", "talosctl -e ", NOT_ON_TALOS),
    "Talos is corrupt": ("platform=talos; alarm CORRUPT m1", "alarm.corrupt", "talosctl -e ", NOT_ON_TALOS),
    "Talos has another alarm": ("platform=talos; alarm SOMETHING m1", "alarm.other", "talosctl -e ", NOT_ON_TALOS),
    "a file that is half free needs a defragmentation only": (
        "size m2 80 used=30 quota=100",
        "db.near_quota",
        "etcd-dr members defragment",
        "Delete|delete|compact|--quota-backend-bytes",
    ),
    "by hand where none can be spared": ("of 2; size m2 80 used=30 quota=100", "db.near_quota", "etcdctl", "etcd-dr"),
    "but not beside an alarm": (f"{FULL}; size m3 99 used=30 quota=100", "db.near_quota", "alarm.nospace", "etcdctl"),
    "what is compacted is live": (
        f"{FULL}; {ALIVE}; metrics m2 compact_revision=999",
        "alarm.nospace",
        "live data",
        "",
    ),
    "what is not may be history": (f"{FULL}; {ALIVE}", "alarm.nospace", "compaction", "live data"),
    "live data may get more room": (f"{FULL}; {ALIVE}", "alarm.nospace", "--quota-backend-bytes", ""),
    "a broken RPO": ("rpo 2 ages=[3]", "objective.rpo_broken", "etcd-dr snapshot save", ""),
    "an RTO that nobody measured": ("rto 3600", "objective.rto_unmeasured", "etcd-dr drill run", ""),
}


@rows("orders, code, says, never", ADVICE)
def test_next_step_says_this_and_none_of_those_words(orders: str, code: str, says: str, never: str) -> None:
    [finding] = judged(orders).by_code(code)

    assert says in finding.next_step
    assert [words for words in never.split("|") if words and words in finding.next_step] == []


SUMMARIES = {
    "a member's clock is ahead": ("clocks 0 3 0", "clock.skew", "3.0 s ahead of"),
    "or behind": ("clocks 0 -3 0", "clock.skew", "3.0 s behind"),
    "of ours it is the other way round": ("clocks -3 -3 -3", "clock.skew", "3.0 s ahead of"),
    "both ways": ("clocks 3 3 3", "clock.skew", "3.0 s behind"),
    "the majority is believed": (
        "hashes 1 1 2",
        "members.diverged",
        "the data on m3 differs from the data on the majority",
    ),
    "a tie names nobody": (
        "hashes 1 2",
        "members.diverged",
        "m1, m2 have different data, and there is no majority to show which copy is correct",
    ),
    "what would be lost": ("rpo 2 ages=[3]", "objective.rpo_broken", "3 h"),
}


@rows("orders, code, says", SUMMARIES)
def test_summary_says(orders: str, code: str, says: str) -> None:
    [finding] = judged(orders).by_code(code)

    assert says in finding.summary


@pytest.mark.parametrize(
    ("severities", "versions"),
    [
        ("", "3.4.38 3.5.23 3.6.5 3.7.0 built-from-source"),
        ("info", "3.4.37 3.5.20 3.5.22 3.6.4"),
        ("info info", "3.5.3 3.5.19"),
        ("warning info", "3.5.0"),
        ("warning info info", "3.5.2"),
    ],
)
def test_known_damage_is_told_for_exactly_the_versions_that_have_it(severities: str, versions: str) -> None:
    """The table in docs/reference/health-thresholds.md, at its edges."""
    for version in versions.split():
        found = judged(f"version m2 {version}").by_code("member.version_affected")
        assert [each.severity for each in found] == severities.split(), version


WHOLE_LIFE = {
    "one look": SLOW_START,
    "a second look that saw little clears nothing": f"{SLOW_START}; wait 0.05; disk m2 158 2",
    "histograms of two processes are not subtracted": "disk m2 0 100; wait 5; restart m2; disk m2 0 200",
}


@rows("orders", WHOLE_LIFE)
def test_disk_that_is_judged_by_its_whole_life_is_a_warning_and_worth_a_second_look(orders: str) -> None:
    [finding] = judged(orders).findings

    assert (told([finding]), finding.evidence["window_seconds"]) == (SLOW_DISK, None)
    assert should_recheck([finding])


def test_advice_is_no_reason_for_a_second_look() -> None:
    findings = judged("disk m2 900 100 seconds=0.032").findings

    assert told(findings) == "info disk.slow_fsync m2"
    assert not should_recheck(findings)


def test_follower_that_is_slow_by_itself_is_named_and_not_the_leader_that_waits_for_it() -> None:
    """With two of three there is no majority without it."""
    known = bend(Round(), "silence m3; read m1 m2 seconds=1.7")
    late = replace(known.seen.endpoints[1].status, seconds=1.5)
    known.endpoint("m2", status=late, status_again=late)

    assert told(known.report.by_code("member.slow")) == "warning member.slow m2"


def test_divergence_is_not_judged_while_a_member_applies() -> None:
    """etcd reads revision and index one after the other; under load they do not belong together."""
    known = bend(Round(), "status m3 revision=1001 raft_index=2001")
    known.endpoint("m3", status=healthy().endpoints[2].status)

    assert bend(known, "wait 1").report.findings == ()


def test_what_a_learner_says_of_the_leader_is_no_evidence() -> None:
    """It holds no elections, and names the last leader for ever."""
    alone = judged("of 1 learners=1; status m1 leader=none")
    lost = judged("of 2 learners=1; lose_quorum m2; status m3 leader_id=1")

    assert alone.by_code("leader.none")
    assert not alone.by_code("member.isolated")
    assert lost.quorum.verdict == "lost-may-return"


def test_learner_that_never_started_does_not_count_towards_quorum() -> None:
    [finding] = judged("lists all m1 m2 m3 unstarted=m4 is_learner=True").by_code("member.never_started")

    assert finding.evidence["is_learner"] is True
    assert "quorum" not in finding.summary


@pytest.mark.parametrize("code", ["config", "etcd.tls"])
def test_fault_of_this_machine_is_one_finding_and_no_member_is_blamed(code: str) -> None:
    report = judged(f"silence all code={code} step='Renew it.'; own client -1")

    [finding] = report.by_code("access.local_fault")
    assert finding.next_step == "Renew it."
    assert not report.by_code("member.unreachable") + report.by_code("endpoint.unreachable")
    assert report.quorum.verdict == "cannot-tell"
    assert "this machine" in report.quorum.reason


def test_silent_member_whose_pages_answer_is_said_to_live() -> None:
    known = bend(Round(), "silence m3")
    known.endpoint("m3", http=healthy().endpoints[2].http)

    [finding] = known.report.by_code("member.unreachable")

    assert finding.evidence["http"] == "answers"
    assert finding.evidence["certificate_not_after"]


def test_member_that_waits_for_a_majority_does_not_hang() -> None:
    """With passwords on, nobody can log in until there is one; /health needs no login."""
    [finding] = judged("silence m3 code=etcd.timeout; unhealthy m3 'RAFT NO LEADER'").by_code("member.unreachable")

    assert (finding.evidence["reason"], finding.evidence["error_code"]) == ("RAFT NO LEADER", "etcd.timeout")
    assert "hung" not in finding.next_step


def test_expired_peer_certificate_is_told_for_its_member_before_a_peer_reconnects() -> None:
    url, known = "https://m2.example:2380", Round()
    peer = PeerCertificate(member_id("m2"), url, ProbeResult(certificate(CertificateRole.PEER, url, days=-2)), MORNING)
    known.seen = replace(known.seen, peer_certificates=(peer,))

    assert told(known.report.findings) == "critical certificate.expired m2"
    assert "openssl s_client -connect m2.example:2380" in known.report.findings[0].next_step


def test_full_quota_is_answered_once_and_by_compacting_before_anything_else() -> None:
    """One member that keeps its free pages raises the alarm again; the leader, m1, stands still last."""
    first, *others = judged("alarm NOSPACE m1 m2 m3").by_code("alarm.nospace")
    [single] = judged(FULL).by_code("alarm.nospace")

    at = "etcdctl --endpoints=https://{}.example:2379 {}".format
    assert hint_commands(single.next_step) == [
        "etcd-dr snapshot save",
        at("m2", "compaction --physical --command-timeout=10m 1000"),
        *(at(name, "defrag --command-timeout=10m") for name in ("m2", "m3", "m1")),
        at("m2", "alarm disarm"),
    ]
    assert [bool(hint_commands(each.next_step)) for each in (first, *others)] == [True, False, False]
    assert first.member in others[1].next_step


def test_endpoint_cannot_smuggle_a_second_command_into_a_next_step() -> None:
    hostile = f"{endpoint_of('x')}/;echo $HOME"

    [finding] = judged(f"status m2 cluster_id=1; endpoint m2 endpoint='{hostile}'").by_code("endpoint.foreign")

    assert ";echo" not in finding.next_step.replace(f"'--endpoints={hostile}'", "")
