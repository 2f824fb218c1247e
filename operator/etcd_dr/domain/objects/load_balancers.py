"""Names the external addresses that a recreated LoadBalancer Service may lose.

The addresses are in the Service's status, which the load balancer's controller fills in for each new Service.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import SPEC, STATUS, StoredObject
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, hint

_INGRESS = (STATUS, ObjectField(1, "loadBalancer"), ObjectField(1, "ingress"))


def describe_address_loss(stored: StoredObject) -> str:
    """Return a remark that names the old addresses, or an empty string if the object had none."""
    if stored.builtin_kind != "Service":
        return ""
    addresses = [
        ingress.text(ObjectField(1, "ip")) or ingress.text(ObjectField(2, "hostname"))
        for ingress in stored.body.parts(*_INGRESS)
    ]
    requested = stored.body.text(SPEC, ObjectField(8, "loadBalancerIP"))
    names = ", ".join(address for address in addresses if address not in ("", requested))
    return f"the load balancer may not get its old address ({names})" if names else ""


def address_warnings(recreated: Iterable[StoredObject]) -> Iterator[str]:
    for stored in recreated:
        if loss := describe_address_loss(stored):
            yield hint(
                escape_unprintable(f"Service {stored.namespace}/{stored.name}: {loss}."),
                "If the address differs after the restore, update the DNS records and clients that use it:",
                ShellCommand(escape_unprintable(f"kubectl get service {stored.name} -n {stored.namespace}")),
            )
