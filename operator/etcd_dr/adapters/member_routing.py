"""Resolves connection settings and network routes for etcd members, including those running in pods."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from etcd_dr.adapters.connections import Endpoint, TunneledEtcd, parse_endpoint
from etcd_dr.config.connections import EtcdInPods, EtcdSection

if TYPE_CHECKING:
    from etcd_dr.adapters.kubeadm.members import KubeadmMembers
    from etcd_dr.adapters.pods.members import StatefulSetMembers


def statefulset_members(section: EtcdSection) -> StatefulSetMembers | None:
    """Return the members of the configured StatefulSet, or None if etcd does not run in a StatefulSet.

    The first call reads the StatefulSet from the Kubernetes API.
    """
    if not isinstance(section, EtcdInPods):
        return None
    from etcd_dr.adapters.pods.members import get_shared_members  # noqa: PLC0415 - kubernetes is slow to import

    return get_shared_members(section)


def kubeadm_members(section: EtcdSection) -> KubeadmMembers | None:
    """Return the members that this kubeadm node leads to, or None if no setting has to be read from the node."""
    if not section.kubeadm or (section.endpoints and section.cacert and section.cert):
        return None
    from etcd_dr.adapters.kubeadm.members import get_kubeadm_members  # noqa: PLC0415 - yaml is slow to import

    return get_kubeadm_members(section)


def resolve_etcd_settings(section: EtcdSection) -> EtcdSection:
    """Return the connection settings, with unset values filled in from the StatefulSet or the kubeadm node.

    Raises ConfigError or MemberNotAsked if discovery failed.
    """
    members = statefulset_members(section) or kubeadm_members(section)
    return section if members is None else members.section()


def resolve_endpoint(section: EtcdSection, url: str) -> Endpoint:
    members = statefulset_members(section)
    endpoint = parse_endpoint(url)
    if isinstance(section, TunneledEtcd):
        return replace(endpoint, tunnel=section.tunnel_to(endpoint))
    return endpoint if members is None else members.locate(endpoint)
