"""The chart does not block the drain that precedes a kubeadm upgrade."""

from __future__ import annotations

import re

import pytest

from real.kubeadm.sites import KubeadmSite

pytestmark = [pytest.mark.suite("installation"), pytest.mark.timeout(1500)]

KUBECONFIG = "export KUBECONFIG=/etc/kubernetes/admin.conf"
OPERATOR_PODS = ("-n", "kube-system", "pods", "--selector=app.kubernetes.io/component=operator")


def test_command_in_the_notes_drains_the_only_control_plane_node(make_site, stock_program):
    site = make_site(KubeadmSite, 1)
    site.install_by_the_readme(stock_program("helm"))
    root = site.user(site.machines[0], "root")
    notes = root.succeed(f"{KUBECONFIG}\nstock-helm get notes etcd-dr -n kube-system").stdout
    [drain] = re.findall("kubectl drain .*", notes)
    assert operator_nodes(site) == ["cp1", "cp1"]

    root.succeed(f"{KUBECONFIG}\n{drain.replace('NODE', 'cp1')} --timeout=300s")

    assert "cp1" not in operator_nodes(site)
    site.cluster.kubectl("uncordon", "cp1")
    site.cluster.kubectl("-n", "kube-system", "rollout", "status", "deployment/etcd-dr", seconds=300)
    site.cluster.kubectl("-n", "kube-system", "exec", "deployment/etcd-dr", "--", "etcd-dr", "snapshot", "save")


def operator_nodes(site):
    return [pod["spec"].get("nodeName") for pod in site.cluster.get_json(*OPERATOR_PODS)["items"]]
