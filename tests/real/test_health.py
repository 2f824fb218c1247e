"""Health of real clusters whose members die, stand still, run full, or were never there, and whose certificates end."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from builders.command_line import Done
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.member_probe import HttpMemberProbe
from etcd_dr.adapters.programs import free_ports
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.report import HealthReport, MemberRole
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.hint_completion import HintCompleter
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.health.check_health import HealthMonitor
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from fakes.balancer import Balancer
from fakes.etcd_section import etcd_section
from fakes.events import RecordingEvents
from fakes.until import settled, until
from real.full_database import has_room
from real.member_log import start_in_vain
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster
from real.peers.talos import TalosDouble
from real.recovering_nodes import Nodes
from real.talos_site import Site

FormCluster = Callable[..., LocalCluster]
ONE_SILENT = {"quorum.no_tolerance", "member.unreachable"}


def watch(cluster: LocalCluster, *endpoints: str, asks_unconfigured: bool = True) -> HealthMonitor:
    """Return a watch over a local cluster as the operator would have it."""
    access, clock = etcd_section(endpoints or cluster.endpoints, cluster.client_tls), SystemClock()
    ports = GrpcEtcdConnector(access, clock=clock), HttpMemberProbe(access, clock=clock)
    observer = ClusterObserver(*ports, clock=clock, options=ObserveOptions(probe_unconfigured=asks_unconfigured))
    return HealthMonitor(cluster="local", observer=observer, events=RecordingEvents())


def serious(report: HealthReport) -> set[str]:
    """Return the codes that call for an action; versions, elections and a test machine that is slow do not."""
    slow = ("disk.", "member.slow", "peer.slow", "leader.changes", "proposals.")
    return {f.code for f in report.findings if f.severity.rank > Severity.INFO.rank and not f.code.startswith(slow)}


def silences(report: HealthReport) -> set[object]:
    """Return why members and endpoints do not answer."""
    return {f.evidence["error_code"] for f in report.findings if f.code.endswith(".unreachable")}


@pytest.mark.every_etcd
def test_three_members_stand_still_die_and_return(fresh_cluster: FormCluster) -> None:
    """One URL is enough to see everybody. With all dead, it cannot be told from a broken network."""
    cluster = fresh_cluster()
    (_, second, third), subject = cluster.members, watch(cluster)

    sound = until(watch(cluster, cluster.endpoints[0]).run_round, lambda r: r.quorum.tolerance == 1)
    assert (sound.quorum.verdict, sound.quorum.voters) == (QuorumVerdict.HELD, 3)
    sound = until(subject.run_round, lambda r: not serious(r))
    assert sorted(m.role for m in sound.members) == [MemberRole.FOLLOWER, MemberRole.FOLLOWER, MemberRole.LEADER]
    assert all(m.db_quota_bytes for m in sound.members)
    assert {c.role.value for c in sound.certificates} == {"server", "peer", "client", "ca"}

    third.pause()
    paused = until(subject.run_round, lambda r: r.quorum.tolerance == 0 and len(r.by_code("member.unreachable")) == 1)
    assert (paused.by_code("member.unreachable")[0].member, silences(paused)) == ("m3", {"etcd.timeout"})

    third.kill()
    second.kill()
    lost = until(subject.run_round, lambda r: serious(r) >= {"quorum.lost", "leader.none", "member.unreachable"})
    assert lost.exit_status == 2

    second.start()
    back = until(subject.run_round, lambda r: serious(r) == ONE_SILENT)
    assert (back.quorum.verdict, silences(back)) == (QuorumVerdict.HELD_WITHOUT_TOLERANCE, {"etcd.unreachable"})

    cluster.kill()
    gone = watch(cluster).run_round()
    assert (gone.quorum.verdict, gone.exit_status) == (QuorumVerdict.CANNOT_TELL, 3)


def test_member_dies_behind_a_balancer_and_comes_back_empty_as_a_cluster_of_its_own(fresh_cluster: FormCluster) -> None:
    """One address answers whichever member a connection leads to."""
    cluster = fresh_cluster()
    lost = cluster.member("m2")
    with Balancer(*(member.settings.client_port for member in cluster.members)) as balancer:
        subject = watch(cluster, f"https://{balancer.address}", asks_unconfigured=False)
        assert subject.run_round().by_code("endpoint.balanced")
        lost.wipe()
        assert all(any(member.is_reachable for member in subject.run_round().members) for _ in range(6))

    lost.settings = replace(lost.settings, initial_cluster={lost.name: lost.settings.peer_url}, cluster_token="another")
    lost.start()

    report = until(
        watch(cluster).run_round,
        lambda r: serious(r) >= {"cluster.several_ids", "endpoint.foreign", "quorum.no_tolerance"},
    )
    assert report.by_code("endpoint.foreign")[0].member == lost.endpoint


def test_full_database_raises_its_alarm_and_the_pasted_commands_make_room_that_lasts(
    fresh_cluster: FormCluster, stock_tools: StockTools
) -> None:
    cluster = fresh_cluster(quota_bytes=16 << 20)
    tls, value = cluster.client_tls, bytes(500_000)
    with cluster.gateway() as gateway:
        while has_room(gateway, b"/same", value):
            pass
        full = until(watch(cluster).run_round, lambda r: serious(r) >= {"alarm.nospace", "db.near_quota"})
        alarm, options = full.by_code("alarm.nospace")[0], f"--cacert={tls.ca} --cert={tls.certificate} --key={tls.key}"
        pasted = hint_commands(HintCompleter(etcdctl_flags=options).complete(alarm.next_step))

        environment = {"PATH": f"{stock_tools.binaries.etcdctl.parent}:/usr/bin:/bin", "ETCDCTL_API": "3"}
        for command in pasted[1:]:
            subprocess.run(["sh", "-c", command], env=environment, check=True)

        assert next(m for m in full.members if m.label == alarm.member).alarms == ("NOSPACE",)
        assert len(pasted) == 1 + 1 + 3 + 1
        assert all(has_room(gateway, b"/same", value) for _ in range(10))


def test_learner_does_not_vote_and_a_voter_that_never_started_raises_what_is_needed(fresh_cluster: FormCluster) -> None:
    cluster = fresh_cluster(flags=("--strict-reconfig-check=false",))
    cluster.add_learner()

    learning = until(watch(cluster).run_round, lambda r: r.by_code("member.learner") and r.quorum.voters)
    with cluster.gateway() as gateway:
        gateway.call("/v3/cluster/member/add", {"peerURLs": [f"https://127.0.0.1:{free_ports(1)[0]}"]})
    waiting = until(watch(cluster).run_round, lambda r: r.by_code("member.never_started") and r.quorum.tolerance == 0)

    assert ([f.member for f in learning.by_code("member.learner")], learning.quorum.voters) == (["learner"], 3)
    assert "access.denied" not in serious(learning)
    assert (waiting.quorum.voters, waiting.quorum.needed) == (4, 3)
    assert {MemberRole.LEARNER, MemberRole.NOT_STARTED} <= {m.role for m in waiting.members}


def test_pages_are_found_where_the_members_process_says(fresh_cluster: FormCluster) -> None:
    """k3s and RKE2 serve none at the client URL, and /metrics on the member's own machine alone."""
    cluster = fresh_cluster(size=1)
    [member], (pages, metrics) = cluster.members, free_ports(2)
    urls = f"--listen-client-http-urls=https://127.0.0.1:{pages}", f"--listen-metrics-urls=http://127.0.0.1:{metrics}"
    member.stop()
    member.settings = replace(member.settings, flags=(*member.settings.flags, *urls))
    member.start()

    report = until(watch(cluster).run_round, lambda r: r.members[0].is_reachable and r.quorum.verdict.has_quorum)

    assert report.members[0].db_quota_bytes
    assert report.members[0].certificate_not_after
    assert not report.by_code("metrics.unread")


def test_certificates_that_end_are_told_by_their_role_also_where_nobody_answers_for_them(
    fresh_cluster: FormCluster,
) -> None:
    """etcd reads them anew by itself. That of a peer shows nowhere else until one has to reconnect."""
    cluster, now = fresh_cluster(size=1, certificates_valid_for=timedelta(days=730)), datetime.now(UTC)

    def ending(role: str, *, days: float, code: str = "certificate.expired") -> HealthReport:
        issue = partial(cluster.authority.issue, role, serves=role != "client")
        issue(valid_from=now - timedelta(days=300), valid_until=now + timedelta(days=days))
        report = until(watch(cluster).run_round, lambda r: r.by_code(code) and silences(r) <= {"etcd.tls"})
        issue()
        assert [(f.severity, f.evidence["role"]) for f in report.by_code(code)] == [(Severity.CRITICAL, role)]
        return report

    assert serious(ending("peer", days=-1)) == {"certificate.expired"}
    assert serious(ending("server", days=3, code="certificate.expiring")) == {"certificate.expiring"}
    refused, ours = ending("server", days=-0.01), ending("client", days=-2)
    assert (refused.quorum.verdict, silences(refused)) == (QuorumVerdict.CANNOT_TELL, {"etcd.tls"})
    assert (ours.by_code("certificate.expired")[0].member, ours.exit_status) == (str(cluster.client_tls.certificate), 2)


def found(done: Done, code: str = "member.unreachable") -> dict[str, Any]:
    return next((each for each in done.document["findings"] if each["code"] == code), {})


def test_cause_in_the_log_of_a_silent_member_is_told_beside_its_silence(
    fresh_cluster: FormCluster, tmp_path: Path
) -> None:
    """As severe as the silence itself: what the log says is why, and no second fault. The doctor finds it, too."""
    cluster = fresh_cluster(size=3)
    start_in_vain(cluster.member("m3"), flags=("--no-such-flag=1",))
    nodes, as_json = Nodes(cluster, tmp_path), ("--no-snapshots", "-o", "json")

    told, bare = (
        found(settled(partial(nodes.cli, "health", *as_json, *more), lambda done: done.status == 1))
        for more in ((), ("--no-logs",))
    )
    doctor = nodes.cli("doctor", *as_json)

    cause = {"cause": "log.flag_unknown", "line": "flag provided but not defined: -no-such-flag"}
    assert told["summary"] == f"{bare['summary']}; the etcd log shows that a flag is invalid"
    assert (told["severity"], told["evidence"]) == (bare["severity"], bare["evidence"] | cause)
    assert str(nodes.directory / "nodes" / "m3" / "node.json") in told["next_step"]
    assert found(doctor, "log.flag_unknown")["member"] == found(doctor, "etcd.down")["member"] == "m3"


def test_cause_is_told_on_talos(talos_double: Callable[..., TalosDouble], tmp_path: Path) -> None:
    double = talos_double()
    site = Site(double, tmp_path, {"health": {}})  # one member is silent on purpose, and is asked until it shows
    machine = double.machines[2]
    machine.faults.etcd_crashes_with = "flag provided but not defined: -wrong"
    double.reboot(machine)

    done = settled(
        lambda: site("health", "--no-snapshots", "-o", "json"),
        lambda done: "flag" in found(done).get("summary", ""),
    )

    assert found(done)["evidence"]["cause"] == "log.flag_unknown"
