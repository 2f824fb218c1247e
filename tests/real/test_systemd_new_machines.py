"""One command replaces destroyed machines with machines on which etcd's systemd unit is installed but has no data."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from real.kubeadm.sites import CREDENTIALS, STORE_FLAG, SystemdSite
from real.local_nodes import TerminalSession

pytestmark = [pytest.mark.suite("systemd"), pytest.mark.timeout(1800)]


@pytest.mark.parametrize(
    ("lost", "new", "word"),
    [
        pytest.param(["etcd1", "etcd2", "etcd3"], {"etcd1": 7, "etcd2": 2, "new3": 9}, "saved", id="all"),
        pytest.param(["etcd2", "etcd3"], {"etcd2": 8, "etcd3": 9}, "last", id="majority"),
        pytest.param(["etcd3"], {"etcd3": 9}, "last", id="minority"),
        pytest.param(["etcd3"], {"etcd3": 3}, "last", id="old-address"),
    ],
)
def test_replaces_lost_machines(
    make_site: Callable[..., SystemdSite], lost: list[str], new: dict[str, int], word: str
) -> None:
    site = make_site(SystemdSite, 3)
    assert site.etcdctl("put word saved").returncode == 0
    site.install_and_save_snapshot()
    user = site.move_to_workstation()
    assert site.etcdctl("put word last").returncode == 0
    site.destroy(*lost)
    flags = " ".join(f"--new-node {machine.name}={machine.address}" for machine in site.add_machines(new))

    result = user.run_in_terminal(f"{CREDENTIALS}\netcd-dr restore {STORE_FLAG} --identity etcd-dr.key {flags}")

    assert result.status == 0, result.output
    members = json.loads(site.etcdctl("member list -w json").stdout)["members"]
    assert {member["name"]: member["peerURLs"] for member in members if not member.get("isLearner")} == {
        machine.name: [f"https://{machine.address}:2380"] for machine in site.machines
    }
    for index in range(3):
        assert site.etcdctl("get word --print-value-only", on=index).stdout.strip() == word


def test_member_that_returns_during_the_confirmation_stops_the_recovery(make_site: Callable[..., SystemdSite]) -> None:
    site = make_site(SystemdSite, 1)
    site.install_and_save_snapshot()
    user = site.move_to_workstation()
    old = site.machines.pop()
    old.run("iptables", "-A", "INPUT", "-i", "eth0", "-j", "DROP")
    [new] = site.add_machines({"new1": 7})
    restore = f"etcd-dr restore {STORE_FLAG} --identity etcd-dr.key --assume-lost etcd1 --new-node new1={new.address}"
    program, *arguments = [*user.machine.enter(), *user._shell(f"{CREDENTIALS}\n{restore}")]

    with TerminalSession(program, arguments, encoding="utf-8", timeout=600, dimensions=(50, 200)) as terminal:
        terminal.answer("Connect to these nodes", "yes")
        confirmation = terminal.confirmation()
        old.run("iptables", "-I", "INPUT", "-p", "tcp", "--dport", "2379", "-j", "ACCEPT")
        terminal.sendline(confirmation)

        assert terminal.status_after("the plan is out of date") != 0
    assert not (new.disk / "var/lib/etcd/member").exists()
