"""Hints contain only commands that work on the cluster's platform."""

from __future__ import annotations

import subprocess

import pytest

from builders.health_check import HealthCheckBuilder
from etcd_dr.domain.platforms import PLATFORMS, get_platform
from etcd_dr.hints import hint_commands

TOOLS_MISSING_ON_TALOS = ("etcdctl", "journalctl", "crictl", "kubeadm", "systemctl")


@pytest.mark.parametrize("platform", PLATFORMS)
@pytest.mark.parametrize("down", [("m3",), ("m2", "m3"), ("m1", "m2", "m3")], ids=len)
def test_outage_hints_never_mix_journalctl_and_crictl(platform: str, down: tuple[str, ...]) -> None:
    health = HealthCheckBuilder()
    health.platform = platform
    health.make_unreachable(*down)
    health.lose_quorum()

    hints = "\n".join(finding.next_step for finding in health.report().findings)

    assert "journalctl" not in hints or "crictl" not in hints


@pytest.mark.parametrize(
    ("platform", "expected"),
    [
        ("talos", "talosctl -e 10.0.0.2 -n 10.0.0.2 logs etcd"),
        ("static-pod", "/var/log/pods/kube-system_etcd-"),
        ("systemd", "journalctl -u etcd"),
        ("", "journalctl -u etcd"),
        ("local", "etcd-dr doctor"),
    ],
)
def test_process_status_commands_match_the_platform(platform: str, expected: str) -> None:
    assert expected in get_platform(platform).advice.process_status_commands("https://10.0.0.2:2379")


@pytest.mark.parametrize("platform", ["talos", "static-pod", "systemd", "local", ""])
def test_hints_for_unreachable_members_use_only_tools_of_the_platform(platform: str) -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", "m3")
    health.platform = platform

    report = health.report()

    hints = " ".join([*(finding.next_step for finding in report.findings), report.quorum.would_tell])
    assert ("talosctl" in hints) == (platform == "talos")
    if platform == "talos":
        assert not any(tool in hints for tool in TOOLS_MISSING_ON_TALOS)
    if platform == "systemd":
        assert "crictl" not in hints
        assert "kubeadm" not in hints


@pytest.mark.parametrize("name", PLATFORMS)
def test_independent_commands_are_on_separate_lines(name: str) -> None:
    platform = get_platform(name).advice
    commands = [
        platform.process_and_log,
        platform.start_and_log,
        platform.stop_etcd,
        platform.etcdctl("https://10.0.0.2:2379", "endpoint", "hashkv"),
    ]

    assert [command for command in commands if ";" in command] == []


def test_etcdctl_runs_in_the_etcd_container_on_kubeadm() -> None:
    """kubeadm does not install etcdctl on the node, but the etcd image includes it."""
    command = get_platform("static-pod").advice.etcdctl("https://10.0.0.1:2379", "defrag")

    assert command.startswith("crictl exec $(crictl ps -q --name '^etcd$') etcdctl --cacert=/etc/kubernetes/pki/etcd/")
    assert command.endswith("--endpoints=https://10.0.0.1:2379 defrag")


@pytest.mark.parametrize(
    ("arguments", "command"),
    [
        (("defrag",), "talosctl -e 10.0.0.2 -n 10.0.0.2 etcd defrag"),
        (("alarm", "disarm"), "talosctl -e 10.0.0.2 -n 10.0.0.2 etcd alarm disarm"),
        (("member", "list", "-w", "table"), "talosctl -e 10.0.0.2 -n 10.0.0.2 etcd members"),
        (("endpoint", "status", "-w", "table"), "talosctl -e 10.0.0.2 -n 10.0.0.2 etcd status"),
    ],
)
@pytest.mark.parametrize("endpoint", ["10.0.0.2:50000", "https://10.0.0.2:2379"])
def test_etcdctl_commands_are_translated_to_talosctl(endpoint: str, arguments: tuple[str, ...], command: str) -> None:
    assert get_platform("talos").advice.etcdctl(endpoint, *arguments) == command


def test_talos_hints_omit_manual_promotion_and_downgrade_with_talosctl() -> None:
    talos = get_platform("talos").advice

    assert "promote beef" not in talos.promote_hint("beef")
    assert "runbooks/members" in talos.promote_hint("beef")
    assert talos.downgrade("enable 3.5") == "talosctl -n NODE etcd downgrade enable 3.5"
    assert talos.downgrade("cancel") == "talosctl -n NODE etcd downgrade cancel"
    assert not any(tool in talos.change_version_hint("3.5") for tool in TOOLS_MISSING_ON_TALOS)


@pytest.mark.parametrize("name", PLATFORMS)
def test_advice_is_a_complete_hint_with_valid_commands(name: str) -> None:
    platform = get_platform(name).advice
    hints = [
        platform.add_member_hint(),
        platform.rejoin_hint(),
        platform.promote_hint("beef"),
        platform.renew_certificate_hint("server"),
        platform.renew_certificate_hint("client"),
        platform.renew_all,
        platform.force_raft_snapshot_hint(),
        platform.change_version_hint("3.5.26"),
    ]
    commands = [platform.process_status_commands(), platform.start_etcd, platform.stop_etcd, platform.restart_etcd]
    commands += [command for text in hints for command in hint_commands(text)]

    syntax_check = subprocess.run(["sh", "-n"], input="\n".join(commands), capture_output=True, text=True, check=False)

    assert [text for text in hints if not text[0].isupper()] == []
    assert syntax_check.returncode == 0
    assert syntax_check.stderr == ""


def test_advice_for_a_client_certificate_renews_whichever_kubeadm_certificate_is_in_use() -> None:
    advice = get_platform("static-pod").advice.renew_certificate_hint("client")

    assert hint_commands(advice) == ["kubeadm certs renew all"]
