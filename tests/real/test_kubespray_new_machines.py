"""Blank machines replace the nodes of a cluster with Kubespray's layout."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from real.kubeadm.kubespray import KubespraySite
from real.kubeadm.reprovisioning import (
    KILLED,
    assert_blank,
    last_report,
    run_as_admin,
    run_until_killed,
    succeed,
    task_commands,
)

pytestmark = [pytest.mark.suite("kubespray"), pytest.mark.timeout(2400)]


def test_replaces_all_machines_and_then_some_of_them(make_site: Callable[..., KubespraySite]) -> None:
    site = make_site(KubespraySite, 3)
    user = site.save_snapshot()

    for method, lost, new, predecessors in (
        ("restore", ["cp1", "cp2", "cp3"], {"a1": 7, "a2": 8, "a3": 9}, {"a1": "cp1", "a2": "cp2", "a3": "cp3"}),
        ("replace", ["a3"], {"b3": 3}, {"a1": "cp1", "a2": "cp2", "b3": "cp3"}),
        ("rebuild", ["a2", "b3"], {"a2": 8, "c3": 6}, {"a1": "cp1", "a2": "cp2", "c3": "cp3"}),
    ):
        succeed(user, f"restore {site.replace_machines(lost, new)}")

        assert last_report(user)["way"] == method
        site.update_worker_proxy()
        if method == "restore":  # The endpoint has changed, so the webhook's worker could not report.
            run_as_admin(site, task_commands(user, "restore the webhooks"))
        site.assert_same_cluster(predecessors)


def test_aborts_and_resumes_on_machines_at_the_old_addresses(make_site: Callable[..., KubespraySite]) -> None:
    site = make_site(KubespraySite, 2)
    user = site.save_snapshot()
    site.replace_machines(["cp1", "cp2"], {"cp1": 1, "cp2": 2})
    assert run_until_killed(user, "restore", at="kubeadm-join").status == KILLED

    succeed(user, "recover abort --yes")

    assert_blank(site, "cp1", "cp2")
    for machine in site.machines:
        assert machine.attempt("pgrep", "-x", "etcd").returncode == 1
        assert not list((machine.disk / "etc/ssl/etcd").rglob("*.pem"))
    user.succeed("rm killed-*")
    assert run_until_killed(user, "restore", at="prepare-machine").status == KILLED
    assert run_until_killed(user, "recover resume", at="kubeadm-join").status == KILLED
    succeed(user, "recover resume")
    site.assert_same_cluster({"cp1": "cp1", "cp2": "cp2"})
