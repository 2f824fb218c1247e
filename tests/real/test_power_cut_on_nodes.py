"""A power cut on real kubeadm nodes that have no store and no configuration."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from real.kubeadm.disasters import tear_last_transaction
from real.kubeadm.machines import Machine
from real.kubeadm.reprovisioning import KILLED, mortal_program
from real.kubeadm.sites import KubeadmSite

pytestmark = [pytest.mark.suite("restore"), pytest.mark.timeout(1800)]


def has_etcd_crashed(machine: Machine) -> bool:
    return bool(machine.run("sh", "-c", "grep -ls panic /var/log/pods/kube-system_etcd-*/etcd/*.log || :"))


def cut_power_after_a_write(site: KubeadmSite, configmap: str) -> None:
    site.cluster.kubectl("create", "configmap", configmap, "--from-literal=word=acknowledged")
    site.cluster.cut_power()
    tear_last_transaction(*site.machines)
    for machine in site.machines:
        for log in machine.disk.glob("var/log/pods/kube-system_etcd-*/etcd/*.log"):
            log.write_bytes(b"")
    site.cluster.boot()
    for machine in site.machines:
        machine.wait_for("etcd to crash", partial(has_etcd_crashed, machine), seconds=300)


@pytest.mark.parametrize("size", [1, 3])
def test_one_command_recovers_kubernetes_from_torn_databases(make_site: Callable[..., KubeadmSite], size: int) -> None:
    site = make_site(KubeadmSite, size)
    cut_power_after_a_write(site, "last")
    site.install(site.machines[0])
    user = site.node_user()

    result = user.run_in_terminal("etcd-dr restore")

    assert result.status == 0, result.output
    assert "the data is built from" in result.output, result.output
    assert "data loss: none found" in result.output
    assert "a test pod ran on" in result.output
    assert site.cluster.get_json("configmap", "last")["data"] == {"word": "acknowledged"}
    site.cluster.wait_until_pods_run()

    # The second power cut hits a WAL that lacks the first writes. Its recovery is killed and resumed without a store.
    cut_power_after_a_write(site, "later")
    for command, step in (("restore", "fetch-survivor"), ("recover resume", "set-data-aside")):
        killed = user.run_in_terminal(f"{mortal_program(user, at=step)} {command} || exit")
        assert killed.status == KILLED, killed.output

    result = user.run_in_terminal("etcd-dr recover resume")

    assert result.status == 0, result.output
    assert "a test pod ran on" in result.output
    for configmap in ("last", "later"):
        assert site.cluster.get_json("configmap", configmap)["data"] == {"word": "acknowledged"}
