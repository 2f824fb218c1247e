"""A load balancer that runs as a static pod works after reprovisioning machines with new names and addresses."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from real.kubeadm.haproxy import HAPROXY_CONFIG, HaproxySite
from real.kubeadm.reprovisioning import succeed

pytestmark = [pytest.mark.suite("reprovision-endpoints"), pytest.mark.timeout(2400)]


def test_haproxy_fails_over_between_the_new_machines(make_site: Callable[..., HaproxySite]) -> None:
    site = make_site(HaproxySite, 3)
    user = site.save_snapshot()
    flags = site.replace_machines(["cp1", "cp2", "cp3"], {"new1": 7, "new2": 8, "new3": 9})

    succeed(user, f"restore {flags}")

    for machine in site.machines:
        backends = re.findall(r"server \S+ (\S+):6443", machine.run("cat", HAPROXY_CONFIG))
        assert sorted(backends) == ["10.0.0.7", "10.0.0.8", "10.0.0.9"]
    site.assert_same_cluster({"new1": "cp1", "new2": "cp2", "new3": "cp3"})

    # Kubernetes would take five minutes to move the only CoreDNS pod away from a node without power.
    site.kubectl("drain", "new1", "--pod-selector=k8s-app=kube-dns")
    site.cluster.machines["new1"].power_off()

    site.assert_works()
