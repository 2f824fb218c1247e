"""Health of members that go away, come back, differ and age, as a watch tells it round after round.

A row has the orders of `HealthWorld`, the verdict on quorum, and every finding of the round that follows.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

from etcd_dr.domain.cluster import Alarm, format_etcd_id
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.errors import Failure
from etcd_dr.workflows.health.check_health import MAX_FIRST_CHECK_SECONDS, RECHECK_AFTER_SECONDS
from fakes.catalog import catalog_of, snapshot
from fakes.clock import MORNING
from fakes.health_round import told
from rows import bend, rows
from scenarios.health_world import HealthWorld, codes

M2, CUT_OFF = "https://m2.example:2379", "warning member.isolated m3, warning member.not_ready m3"
JUST_HELD, LOST = "held-without-tolerance", "lost-may-return"
NO_TOLERANCE, NO_QUORUM = "warning quorum.no_tolerance", "critical quorum.lost, critical leader.none"
ELECTION = "; ".join(f"cluster.m{number}.leader_changes=1" for number in (1, 2, 3))
OLD = "; ".join(f"cluster.m{number}.version=3.4.23" for number in (1, 2, 3))
ANEW = "cluster.m2.cluster_id=0xF00; cluster.m2.revision=1; cluster.m2.raft_index=5; cluster.m2.raft_applied_index=5"


def each(finding: str, *names: str) -> str:
    return ", ".join(f"{finding} {name}" for name in names)


def silent(*names: str) -> str:
    return each("warning member.unreachable", *names)


SITUATIONS = {
    "the leader has died": ("stop m1", LOST, f"{NO_QUORUM}, {silent('m1')}"),
    "and has a successor": ("stop m1; round; cluster.leader=m3", JUST_HELD, f"{NO_TOLERANCE}, {silent('m1')}"),
    "an election that ends amid a round is no doubt": (ELECTION, "held", ""),
    "the survivor's list names the others": (
        "stop m1; cluster.m2.hangs=True",
        LOST,
        f"{NO_QUORUM}, {silent('m1', 'm2')}",
    ),
    "a member that comes back empty is of another cluster": (
        ANEW,
        JUST_HELD,
        f"critical cluster.several_ids, critical endpoint.foreign {M2}, warning member.unwatched m2, {NO_TOLERANCE}",
    ),
    "two of five confirm a leader": (
        "grow m4 m5; refuse_tls m3 m4 m5",
        "held",
        f"warning quorum.view_partial, {silent('m3', 'm4', 'm5')}",
    ),
    "one answers us and nobody else": (
        "cluster.m3.is_partitioned=True",
        JUST_HELD,
        f"{NO_TOLERANCE}, {CUT_OFF}, {each('warning peer.disconnected', 'm1', 'm2')}",
    ),
    "a member whose server certificate ended still votes": (
        "refuse_tls m2; show m2 server days=-1",
        "held",
        f"critical certificate.expired {M2}, {silent('m2')}",
    ),
    "a renewed one clears its finding": ("show m2 peer days=3; round; show m2 peer; clock.advance 3600", "held", ""),
    "a clock is far off": ("probe.clock_offsets.update m3=-45", "held", "critical clock.skew m3"),
    "3.4.23 has no /livez and /readyz": (OLD, "held", each("info member.version_affected", "m1", "m2", "m3")),
    "no entry explains a distance under load": (
        "keep_writing; cluster.m3.revision=800",
        "held",
        "warning members.diverged",
    ),
    "and twice it is certain": ("keep_writing; cluster.m3.revision=800; round", "held", "critical members.diverged"),
    "busy members do not differ": ("keep_writing 50", "held", ""),
    "nor the second time": ("keep_writing 50; round", "held", ""),
    "nor does one that lags": (
        "keep_writing; cluster.m3.revision=700; cluster.m3.raft_applied_index=1600; round",
        "held",
        "",
    ),
}


@rows("orders, verdict, findings", SITUATIONS)
def test_round_finds_this_and_leaves_no_connection_open(orders: str, verdict: str, findings: str) -> None:
    world = bend(HealthWorld(), orders)

    report = world.round()

    assert report.quorum.verdict == verdict
    assert sorted(told(report.findings).split(", ")) == sorted(findings.split(", "))
    assert not +world.cluster.open_connections


def test_log_tells_each_finding_once_and_a_round_at_its_severity_only_when_something_changes() -> None:
    world = bend(HealthWorld(), "round; stop m2; round; round; cluster.m2.start; round")

    assert [t.fields["code"] for t in world.events.of("health.raised")] == ["quorum.no_tolerance", "member.unreachable"]
    assert len(world.events.of("health.cleared")) == 2

    bend(world, "stop m1 m2; round; round; cluster.m1.start; round")

    checked = world.events.of("health.checked")[4:]
    assert [line.level for line in checked] == ["error", "info", "warning"]
    assert [line.fields["severity"] for line in checked] == ["critical", "critical", "warning"]


def test_finding_that_got_worse_is_told_again() -> None:
    world = bend(HealthWorld(), "cluster.m3.revision=993; round; round")

    assert [t.fields["severity"] for t in world.events.of("health.raised")] == ["warning", "critical"]


def test_two_certificates_of_one_member_are_two_findings_and_renewing_one_clears_one() -> None:
    world = bend(HealthWorld(), "show m2 server days=3; show m2 peer days=3; round; show m2 server; round after=3600")

    assert (len(world.events.of("health.raised")), len(world.events.of("health.cleared"))) == (2, 1)


def test_survivor_tells_why_each_other_is_silent_and_of_an_alarm_whose_list_hangs() -> None:
    """The next step is to bring members back: a lost quorum is no lost data."""
    report = bend(HealthWorld(), "cluster.raise_alarm m3 NOSPACE; stop m1; cluster.m2.hangs=True").round()

    [lost], [alarm] = report.by_code("quorum.lost"), report.by_code("alarm.nospace")
    assert lost.evidence["silent_voters"] == "m1, m2"
    assert lost.next_step.startswith("Bring the voting members back online")
    why = {f.member: f.evidence["error_code"] for f in report.by_code("member.unreachable")}
    assert why == {"m1": "etcd.unreachable", "m2": "etcd.timeout"}
    assert (alarm.member, alarm.evidence["told_by"]) == ("m3", "https://m3.example:2379")


def test_where_nobody_lets_us_in_members_are_their_endpoints_and_nothing_stays_open() -> None:
    world = bend(HealthWorld(), "stop m1; cluster.m2.denies=True; refuse_tls m3")

    report = world.round()

    assert (report.quorum.verdict, report.exit_status) == ("cannot-tell", 3)
    assert {m.label for m in report.members} == set(world.cluster.endpoints)
    assert not +world.cluster.open_connections


def test_alarm_of_a_removed_member_is_said_to_be_one() -> None:
    """Alarms outlive their members (etcd#14379)."""
    world = HealthWorld()
    world.cluster.raised_alarms.append(Alarm(0xDEAD, "NOSPACE"))

    [alarm] = world.round().by_code("alarm.nospace")

    assert (alarm.member, alarm.evidence["member_is_listed"]) == ("dead", False)


def waiting(**shown: object) -> Finding:
    """Return what is found of m3, which answers no question and shows such a certificate to its peers."""
    world = bend(HealthWorld(), "wait_for_peers m3")
    world.show("m3", "peer", **shown)  # type: ignore[arg-type]  # fields of a certificate
    [finding] = world.round().by_code("member.unreachable")
    return finding


def test_peer_certificate_explains_a_silent_member_and_a_sound_one_leaves_it_open() -> None:
    """A member that waits for a majority and one whose disk hangs look the same from here."""
    expired, foreign, sound = waiting(days=-2), waiting(issuer="CN=other", issuer_key_id="0ddca"), waiting()

    assert "2026-08-18T03:00:00Z" in str(expired.evidence["peer_certificate"])
    assert "disk" not in expired.next_step
    assert "CN=other" in str(foreign.evidence["peer_certificate"])
    assert "peer_certificate" not in sound.evidence
    assert all(word in sound.next_step for word in ("majority", "disk"))


def test_elections_within_the_hour_add_up() -> None:
    world, found = HealthWorld(), []
    for changes in range(1, 6):
        world.metrics("m2", leader_changes=changes)
        found.append(codes(world.round(after=600)))

    assert found == [set()] * 4 + [{"leader.changes"}]


def test_peer_certificates_are_looked_at_once_an_hour_and_remembered() -> None:
    """A visit may end up in a member's log; the finding stays meanwhile."""
    world, looks = bend(HealthWorld(), "show m2 peer days=3"), []
    for seconds in (30, 30, 3569, 1):
        assert codes(world.round(after=seconds)) == {"certificate.expiring"}
        looks.append(world.probe.calls.count(("certificate", "https://m2.example:2380")))

    assert looks == [1, 1, 1, 2]


def test_snapshots_age_with_the_schedule_and_the_store_may_be_away() -> None:
    world = HealthWorld()
    taken = snapshot(MORNING, revision=1, cluster_id=format_etcd_id(world.cluster.cluster_id))
    facts = SnapshotFacts("s3://b", catalog_of(taken), interval=timedelta(hours=6))

    found = [told(world.round(after=hours * 3600, stored=facts).findings) for hours in (0, 9, 3)]
    away = world.round(stored=replace(facts, failure=Failure("store.unreachable", "no route to host")))

    assert found == ["", "warning snapshot.stale", "critical snapshot.stale"]
    assert codes(away) == {"store.unreachable"}


def test_unchanging_cluster_has_nothing_to_tell_for_longer_than_any_rule_looks_back() -> None:
    world = HealthWorld()

    assert all(world.round(after=600).findings == () for _ in range(27))
    assert {t.event for t in world.events.told} == {"health.checked"}


SINGLE_LOOKS = {
    "nobody waits for an answer that is there": ("", None, ""),
    "a dead member does not come back in a moment": ("stop m3", None, f"{NO_TOLERANCE}, {silent('m3')}"),
    "one that was just restarted hears of the leader": (
        "cluster.m3.is_partitioned=True",
        "cluster.m3.is_partitioned=False",
        "",
    ),
    "what stays is proven": ("cluster.m3.revision=993", "", "critical members.diverged"),
}


@rows("orders, meanwhile, findings", SINGLE_LOOKS)
def test_one_call_makes_a_second_round_where_only_two_can_tell(
    orders: str, meanwhile: str | None, findings: str
) -> None:
    """`meanwhile` happens in the pause between the two; None: there is none."""
    world, pauses = bend(HealthWorld(), orders), []

    def pause(seconds: float) -> None:
        pauses.append(seconds)
        bend(world, f"clock.advance {seconds}; {meanwhile}")

    assert told(world.watch.check(pause=pause).findings) == findings
    assert pauses == ([] if meanwhile is None else [RECHECK_AFTER_SECONDS])


def test_slow_first_look_is_the_only_one() -> None:
    """Monitoring ends a check that takes longer than it allows."""
    world, pauses = bend(HealthWorld(), "cluster.m3.revision=993"), list[float]()
    world.probe.local_certificates = lambda: world.clock.advance(MAX_FIRST_CHECK_SECONDS + 0.1) or world.probe.own

    report = world.watch.check(pause=pauses.append)

    assert (told(report.findings), pauses) == ("warning members.diverged", [])
