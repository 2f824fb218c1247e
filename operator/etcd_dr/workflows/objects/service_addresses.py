"""Detect conflicts between a stored Service's addresses and the live cluster."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from etcd_dr.domain.objects.preparation import (
    CLUSTER_IP,
    CLUSTER_IPS,
    HEALTH_PORT,
    NODE_PORTS,
    is_address_error,
    prepare_for_create,
    with_temporary_name,
)
from etcd_dr.domain.objects.resources import ApiResource, ApiResources
from etcd_dr.domain.objects.stored import SPEC, StoredObject
from etcd_dr.errors import ApiDenied, ApiUnreachable, KubernetesError
from etcd_dr.ports.kubernetes import KubernetesObject, ObjectServer

_MAX_RANGE_BITS = 20
"""The number of host bits in the largest range that kube-apiserver accepts for --service-cluster-ip-range."""


class ServiceAddresses:
    """Checks whether a stored Service's cluster IPs and node ports are still available.

    The addresses are looked up in a cached list of all Services, so that a conflicting Service can be reported by name.
    A dry run detects conflicts with Services that the user cannot list.

    The cluster's IP ranges are checked separately, because a dry run does not validate them on Kubernetes 1.20 and
    1.37. On Kubernetes 1.33 and later, the ranges are read from ServiceCIDR objects. Older versions have a single
    range, whose size is estimated from its first address.
    """

    def __init__(self, server: ObjectServer, resources: ApiResources) -> None:
        self._server = server
        self._resource = resources.for_kind("", "Service")
        self._range_resource = resources.for_kind("networking.k8s.io", "ServiceCIDR")

    @cached_property
    def _services(self) -> dict[str, KubernetesObject]:
        listed = self._list_if_allowed(self._resource)
        return {
            f"{service['metadata'].get('namespace')}/{service['metadata']['name']}": service["spec"]
            for service in listed
        }

    def _list_if_allowed(self, resource: ApiResource | None) -> list[KubernetesObject]:
        with suppress(ApiDenied):
            return list(self._server.list(resource)) if resource is not None else []
        return []

    @cached_property
    def _owners(self) -> dict[str | int, str]:
        owners: dict[str | int, str] = {}
        for name, spec in self._services.items():
            ports = [port.get("nodePort") for port in spec.get("ports") or ()]
            addresses = spec.get("clusterIPs") or [spec.get("clusterIP")]
            owners |= {address: name for address in (*addresses, *ports, spec.get("healthCheckNodePort")) if address}
        return owners

    @cached_property
    def _ranges(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """The cluster IP ranges, or an empty tuple if they are unknown."""
        listed = self._list_if_allowed(self._range_resource)
        return tuple(
            ip_network(cidr) for service_cidr in listed for cidr in (service_cidr.get("spec") or {}).get("cidrs") or ()
        )

    def _out_of_range_reason(self, address: str) -> str:
        ranges = [network for network in self._ranges if network.version == ip_address(address).version]
        if ranges and not any(ip_address(address) in network for network in ranges):
            return f"address {address} is outside this cluster's Service ranges ({', '.join(map(str, ranges))})"
        first = self._services.get("default/kubernetes", {}).get("clusterIP")
        if self._range_resource is None and first and not _may_be_in_range(address, first):
            return f"address {address} is outside this cluster's Service range, which starts at {first}"
        return ""

    def unavailable_reason(self, stored: StoredObject) -> str:
        # The old Service can still exist while its namespace is terminating.
        service_name = f"{stored.namespace}/{stored.name}"
        addresses = dict.fromkeys((stored.body.text(SPEC, CLUSTER_IP), *stored.body.texts(SPEC, CLUSTER_IPS)))
        descriptions: dict[str | int, str] = {
            address: f"address {address}" for address in addresses if address not in ("", "None")
        }
        descriptions |= {port: f"node port {port}" for port in stored.body.numbers(SPEC, *NODE_PORTS) if port}
        descriptions |= {port: f"health check port {port}" for port in stored.body.numbers(SPEC, HEALTH_PORT) if port}
        for address, description in descriptions.items():
            if self._owners.get(address, service_name) != service_name:
                return f"{description} is now used by {self._owners[address]}"
        reasons = (
            reason
            for address in descriptions
            if isinstance(address, str) and (reason := self._out_of_range_reason(address))
        )
        return next(reasons, "")

    def dry_run_error(self, stored: StoredObject, *, namespace_exists: bool) -> str:
        if self._resource is None:
            return ""
        sent = (
            prepare_for_create(stored, live_owner_uids=())
            if namespace_exists
            else with_temporary_name(stored, token=stored.uid)
        )
        body = sent.encoded(api_version=self._resource.api_version)
        try:
            self._server.create(self._resource, sent.namespace, body, dry_run=True)
        except KubernetesError as error:
            if isinstance(error, ApiUnreachable) and error.is_gone:
                raise
            return error.message.replace(sent.name, stored.name) if is_address_error(error.message) else ""
        return ""


def _may_be_in_range(address: str, first: str) -> bool:
    """Return whether `address` could be in the Service IP range whose first usable address is `first`.

    The size of the range is unknown. However, a CIDR range always starts at a multiple of its size, so the start
    address limits how large the range can be.
    """
    candidate = ip_address(address)
    first_address = ip_address(first)
    range_start = int(first_address) - 1
    return candidate.version != first_address.version or 0 <= int(candidate) - range_start < min(
        range_start & -range_start, 1 << _MAX_RANGE_BITS
    )
