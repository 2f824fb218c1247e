"""Next steps name commands that work on the cluster's platform, and only such."""

from __future__ import annotations

import subprocess

import pytest

from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.hints import hint_commands
from fakes.health_round import judged

TALOS_HAS_NO = ("etcdctl", "journalctl", "crictl", "kubeadm", "systemctl")


@pytest.mark.parametrize(
    ("platform", "word"),
    [
        ("talos", "talosctl -e 10.0.0.2 -n 10.0.0.2 service etcd"),
        ("static-pod", "/var/log/pods/kube-system_etcd-"),
        ("systemd", "systemctl status etcd"),
        ("", "journalctl -u etcd"),
        ("local", "journalctl -u etcd"),
    ],
)
def test_process_is_seen_as_the_platform_shows_it(platform: str, word: str) -> None:
    """A silent member's next step is the first thing that anybody pastes."""
    assert word in get_platform(platform).process_status_commands("https://10.0.0.2:2379")


@pytest.mark.parametrize("platform", ["talos", "static-pod", "systemd", "local", ""])
def test_no_finding_of_a_silent_cluster_names_another_platform(platform: str) -> None:
    """Whatever a dead member is told by, its commands exist where it runs."""
    report = judged(f"silence m2 m3; platform={platform}")

    said = " ".join([*(f.next_step for f in report.findings), report.quorum.would_tell])
    assert ("talosctl" in said) == (platform == "talos")
    assert not (platform == "talos" and any(word in said for word in TALOS_HAS_NO))
    assert not (platform == "systemd" and ("crictl" in said or "kubeadm" in said))


@pytest.mark.parametrize("name", ["talos", "static-pod", "systemd", "local", "pods", "k3s", "rke2", ""])
def test_independent_commands_are_on_separate_lines(name: str) -> None:
    platform = get_platform(name)
    commands = [
        platform.process_and_log,
        platform.start_and_log,
        platform.stop_etcd,
        platform.clear_nospace_commands(),
        platform.etcdctl("https://10.0.0.2:2379", "endpoint", "hashkv"),
    ]

    assert [command for command in commands if ";" in command] == []


def test_etcdctl_of_kubeadm_runs_in_the_container() -> None:
    """kubeadm installs no etcdctl on a node; etcd's image has one."""
    command = get_platform("static-pod").etcdctl("https://10.0.0.1:2379", "defrag")

    assert command.startswith("crictl exec $(crictl ps -q --name '^etcd$') etcdctl --cacert=/etc/kubernetes/pki/etcd/")
    assert command.endswith("--endpoints=https://10.0.0.1:2379 defrag")


@pytest.mark.parametrize(
    ("words", "command"),
    [
        (("defrag",), "talosctl -e 10.0.0.2 -n 10.0.0.2 etcd defrag"),
        (("alarm", "disarm"), "talosctl -e 10.0.0.2 -n 10.0.0.2 etcd alarm disarm"),
        (("member", "list", "-w", "table"), "talosctl -e 10.0.0.2 -n 10.0.0.2 etcd members"),
        (("endpoint", "status", "-w", "table"), "talosctl -e 10.0.0.2 -n 10.0.0.2 etcd status"),
    ],
)
@pytest.mark.parametrize("endpoint", ["10.0.0.2:50000", "https://10.0.0.2:2379"])
def test_talosctl_has_the_same_in_its_own_words(endpoint: str, words: tuple[str, ...], command: str) -> None:
    """Also where the endpoint is a Talos node and no etcd URL."""
    assert get_platform("talos").etcdctl(endpoint, *words) == command


def test_talos_promotes_no_learner_by_hand_and_goes_back_with_talosctl() -> None:
    talos = get_platform("talos")

    assert "promote beef" not in talos.promote_hint("beef")
    assert "remove-member beef" in talos.promote_hint("beef")
    assert talos.downgrade("enable 3.5") == "talosctl -n NODE etcd downgrade enable 3.5"
    assert talos.downgrade("cancel") == "talosctl -n NODE etcd downgrade cancel"
    assert not any(word in talos.change_version_hint("3.5") for word in TALOS_HAS_NO)


@pytest.mark.parametrize("name", ["talos", "static-pod", "systemd", "local", "pods", "k3s", "rke2", ""])
def test_advice_is_a_complete_hint_with_valid_commands(name: str) -> None:
    platform = get_platform(name)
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
    assert (syntax_check.returncode, syntax_check.stderr) == (0, "")
