"""The hint and the summary of a finding depend on its cause and on the platform."""

from __future__ import annotations

from datetime import timedelta

import pytest

from builders.health_check import HealthCheckBuilder
from builders.snapshot_facts import HOUR
from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.hints import hint_commands


def test_refused_connection_suggests_checking_the_process() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3")

    [finding] = health.report().by_code("member.unreachable")

    assert "check whether etcd is running" in finding.next_step


def test_timeout_allows_for_a_slow_start() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3", error_code="etcd.timeout")

    [finding] = health.report().by_code("member.unreachable")

    assert "still be starting" in finding.next_step


@pytest.mark.parametrize(("is_connected", "program"), [(False, "etcd-dr restore"), (True, "journalctl")])
def test_recovery_is_suggested_only_if_the_peers_have_also_lost_the_member(is_connected: bool, program: str) -> None:
    health = HealthCheckBuilder()
    health.platform = "systemd"
    health.make_unreachable("m3")
    for name in ("m1", "m2"):
        health.set_metrics(name, active_peers={0x103: is_connected})

    [finding] = health.report().by_code("member.unreachable")

    assert hint_commands(finding.next_step)[0].startswith(program)


def test_tls_error_suggests_openssl() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3", error_code="etcd.tls")

    [finding] = health.report().by_code("member.unreachable")

    assert "openssl s_client -connect m3.example:2379" in finding.next_step


def test_denied_request_suggests_checking_the_user() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3", error_code="etcd.denied")

    [finding] = health.report().by_code("member.unreachable")

    assert "etcdctl user get" in finding.next_step


def test_hint_from_the_connection_error_is_preserved() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3", error_code="etcd.tls", hint="--cacert")

    [finding] = health.report().by_code("member.unreachable")

    assert "--cacert" in finding.next_step


def test_single_voter_needs_two_more_members() -> None:
    health = HealthCheckBuilder(voters=1)

    [finding] = health.report().by_code("quorum.no_tolerance")

    assert "add two more members" in finding.next_step
    assert "missing" not in finding.next_step


def test_two_voters_need_one_more_member() -> None:
    health = HealthCheckBuilder(voters=2)

    [finding] = health.report().by_code("quorum.no_tolerance")

    assert "add another member" in finding.next_step
    assert "missing" not in finding.next_step


def test_k3s_members_join_with_the_server_token() -> None:
    health = HealthCheckBuilder(voters=1)
    health.platform = "k3s"

    [finding] = health.report().by_code("quorum.no_tolerance")

    assert "/var/lib/rancher/k3s/server/token" in finding.next_step
    assert "member add" not in finding.next_step


def test_rke2_members_join_with_the_server_token() -> None:
    health = HealthCheckBuilder(voters=1)
    health.platform = "rke2"

    [finding] = health.report().by_code("quorum.no_tolerance")

    assert "/var/lib/rancher/rke2/server/token" in finding.next_step
    assert "member add" not in finding.next_step


def test_corrupt_alarm_on_talos_suggests_talosctl() -> None:
    health = HealthCheckBuilder()
    health.platform = "talos"
    health.raise_alarm("m1", kind="CORRUPT")

    [finding] = health.report().by_code("alarm.corrupt")

    assert "talosctl -e " in finding.next_step
    assert "etcdctl" not in finding.next_step
    assert "journalctl" not in finding.next_step
    assert "crictl" not in finding.next_step
    assert "kubeadm" not in finding.next_step
    assert "systemctl" not in finding.next_step


def test_unknown_alarm_on_talos_suggests_talosctl() -> None:
    health = HealthCheckBuilder()
    health.platform = "talos"
    health.raise_alarm("m1", kind="SOMETHING")

    [finding] = health.report().by_code("alarm.other")

    assert "talosctl -e " in finding.next_step
    assert "etcdctl" not in finding.next_step
    assert "journalctl" not in finding.next_step
    assert "crictl" not in finding.next_step
    assert "kubeadm" not in finding.next_step
    assert "systemctl" not in finding.next_step


def test_mostly_unused_database_needs_only_defragmentation() -> None:
    health = HealthCheckBuilder()
    health.set_database_size("m2", file_mib=80, used_mib=30, quota_mib=100)

    [finding] = health.report().by_code("db.near_quota")

    assert "etcd-dr members defragment" in finding.next_step
    assert "Delete" not in finding.next_step
    assert "delete" not in finding.next_step
    assert "compact" not in finding.next_step
    assert "--quota-backend-bytes" not in finding.next_step


def test_defragmentation_is_manual_without_fault_tolerance() -> None:
    health = HealthCheckBuilder(voters=2)
    health.set_database_size("m2", file_mib=80, used_mib=30, quota_mib=100)

    [finding] = health.report().by_code("db.near_quota")

    assert "etcdctl" in finding.next_step
    assert "etcd-dr" not in finding.next_step


def test_quota_hint_refers_to_an_active_nospace_alarm() -> None:
    health = HealthCheckBuilder()
    health.raise_alarm("m2", kind="NOSPACE")
    health.set_database_size("m3", file_mib=99, used_mib=30, quota_mib=100)

    [finding] = health.report().by_code("db.near_quota")

    assert "alarm.nospace" in finding.next_step
    assert "etcdctl" not in finding.next_step


def test_full_compacted_database_is_attributed_to_live_data() -> None:
    health = HealthCheckBuilder()
    health.raise_alarm("m2", kind="NOSPACE")
    health.set_database_size("m2", file_mib=99, used_mib=95, quota_mib=100)
    health.set_metrics("m2", compact_revision=999)

    [finding] = health.report().by_code("alarm.nospace")

    assert "live data" in finding.next_step
    assert "--quota-backend-bytes" in finding.next_step


def test_full_uncompacted_database_needs_no_larger_quota() -> None:
    health = HealthCheckBuilder()
    health.raise_alarm("m2", kind="NOSPACE")
    health.set_database_size("m2", file_mib=99, used_mib=95, quota_mib=100)

    [finding] = health.report().by_code("alarm.nospace")

    assert "--quota-backend-bytes" not in finding.next_step
    assert "live data" not in finding.next_step


def test_missed_rpo_suggests_taking_a_snapshot() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.set_objectives(Objectives(rpo=2 * HOUR), snapshot_ages=[3 * HOUR])

    [finding] = health.report().by_code("objective.rpo_broken")

    assert "etcd-dr snapshot save" in finding.next_step


def test_unmeasured_rto_suggests_running_a_drill() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.set_objectives(Objectives(rto=timedelta(seconds=3600)))

    [finding] = health.report().by_code("objective.rto_unmeasured")

    assert "etcd-dr drill run" in finding.next_step


def test_summary_states_that_a_member_clock_is_ahead() -> None:
    health = HealthCheckBuilder()
    health.set_clock_offsets({"m1": 0, "m2": 3, "m3": 0})

    [finding] = health.report().by_code("clock.skew")

    assert "3.0 s ahead of" in finding.summary


def test_summary_states_that_a_member_clock_is_behind() -> None:
    health = HealthCheckBuilder()
    health.set_clock_offsets({"m1": 0, "m2": -3, "m3": 0})

    [finding] = health.report().by_code("clock.skew")

    assert "3.0 s behind" in finding.summary


def test_summary_states_that_the_local_clock_is_ahead() -> None:
    health = HealthCheckBuilder()
    health.set_clock_offsets({"m1": -3, "m2": -3, "m3": -3})

    [finding] = health.report().by_code("clock.skew")

    assert "3.0 s ahead of" in finding.summary


def test_summary_states_that_the_local_clock_is_behind() -> None:
    health = HealthCheckBuilder()
    health.set_clock_offsets({"m1": 3, "m2": 3, "m3": 3})

    [finding] = health.report().by_code("clock.skew")

    assert "3.0 s behind" in finding.summary


def test_summary_identifies_the_member_that_differs_from_the_majority() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.record_member_hashes({"m1": 1, "m2": 1, "m3": 2})

    [finding] = health.report().by_code("members.diverged")

    assert "the data on m3 differs from the data on the majority" in finding.summary


def test_summary_blames_no_member_if_there_is_no_majority() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.record_member_hashes({"m1": 1, "m2": 2})

    [finding] = health.report().by_code("members.diverged")

    assert "m1, m2 have different data, and there is no majority to show which copy is correct" in finding.summary


def test_summary_of_a_missed_rpo_includes_the_snapshot_age() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.set_objectives(Objectives(rpo=2 * HOUR), snapshot_ages=[3 * HOUR])

    [finding] = health.report().by_code("objective.rpo_broken")

    assert "3 h" in finding.summary
