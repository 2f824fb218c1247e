"""A power cut on real kubeadm nodes that have no store and no configuration."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from real.kubeadm.disasters import tear_last_transaction
from real.kubeadm.machines import Machine
from real.kubeadm.sites import KubeadmSite

pytestmark = [pytest.mark.suite("restore"), pytest.mark.timeout(1800)]


def has_etcd_crashed(machine: Machine) -> bool:
    return bool(machine.run("sh", "-c", "grep -ls panic /var/log/pods/kube-system_etcd-*/etcd/*.log || :"))


@pytest.mark.parametrize("size", [1, 3])
def test_one_command_recovers_kubernetes_from_torn_databases(make_site: Callable[..., KubeadmSite], size: int) -> None:
    site = make_site(KubeadmSite, size)
    cluster = site.cluster
    cluster.kubectl("create", "configmap", "last", "--from-literal=word=acknowledged")
    cluster.cut_power()
    tear_last_transaction(*site.machines)
    cluster.boot()
    for machine in site.machines:
        machine.wait_for("etcd to crash", partial(has_etcd_crashed, machine), seconds=300)
    site.install(site.machines[0])

    result = site.node_user().run_in_terminal("etcd-dr restore")

    assert result.status == 0, result.output
    assert "the data is built from" in result.output, result.output
    assert "data loss: none found" in result.output
    assert "a test pod ran on" in result.output
    assert cluster.get_json("configmap", "last")["data"] == {"word": "acknowledged"}
    cluster.wait_until_pods_run()
