"""A new kubelet gets the fields in which the old node differed from the cluster's KubeletConfiguration."""

from __future__ import annotations

import pytest

from etcd_dr.domain.kubeadm.kubelet_patch import find_overrides, fit_overrides

CLUSTER = {"kind": "KubeletConfiguration", "syncFrequency": "0s", "featureGates": {"A": True, "B": True}, "maxPods": 50}
EXISTING = {"/sys/devices/system/cpu/cpu1", "/sys/fs/cgroup/system.slice", "/etc/dns.conf"}


def carry(changes: dict) -> tuple[dict, list[str]]:
    node = {name: value for name, value in (CLUSTER | changes).items() if value is not None}
    return fit_overrides(find_overrides(node, CLUSTER), "10.0.0.7", existing=EXISTING)


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"maxPods": 77, "systemReserved": {"memory": "1Gi"}},
        {"reservedSystemCPUs": "0-1", "cpuManagerPolicy": "static"},
        {"systemReservedCgroup": "/system", "enforceNodeAllocatable": ["system-reserved"]},
        {"resolvConf": "/etc/dns.conf", "healthzBindAddress": "0.0.0.0"},
    ],
)
def test_carries_over_a_patch_that_fits_the_machine(changes: dict) -> None:
    assert carry(changes) == (changes, [])


@pytest.mark.parametrize(
    "changes",
    [
        {"providerID": "vm://1"},
        {"tlsCertFile": "/etc/cp1.crt"},
        {"reservedSystemCPUs": "0,32", "cpuManagerPolicy": "static"},
        {"kubeReservedCgroup": "/kube", "enforceNodeAllocatable": ["kube-reserved"]},
    ],
)
def test_reports_a_patch_that_does_not_fit_the_machine(changes: dict) -> None:
    assert carry(changes) == ({}, list(changes))


@pytest.mark.parametrize(
    ("changes", "patch", "dropped"),
    [
        ({"address": "10.0.0.1"}, {"address": "10.0.0.7"}, []),
        ({"featureGates": {"A": True}}, {"featureGates": {"B": None}}, []),
        ({"maxPods": None}, {}, ["the removal of maxPods"]),
        (
            {"resolvConf": "/run/systemd/resolve/resolv.conf", "containerRuntimeEndpoint": "a", "syncFrequency": None},
            {},
            [],
        ),
    ],
)
def test_adapts_addresses_removals_and_generated_fields(changes: dict, patch: dict, dropped: list[str]) -> None:
    assert carry(changes) == (patch, dropped)


def test_a_backup_without_the_file_has_no_patch() -> None:
    assert find_overrides({}, CLUSTER) == {}
