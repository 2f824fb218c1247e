"""What a Kubernetes database has that may be gone from the world: found in its records, and told only where that is sure."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

import pytest

from etcd_dr import boltdb
from etcd_dr.domain.nodes.environment import MachineIdentity, compare_stale_resources
from etcd_dr.domain.objects.stale import STALE_OBJECT_KEY_PARTS, find_stale_objects
from etcd_dr.domain.stale_state import RecordedNode, StaleKubernetesState, fail_open_hint, parse_masterlease_address
from etcd_dr.hints import hint_commands
from fakes.etcd_database import EtcdDatabase
from fakes.stored_objects import key_of, stored

Write = Callable[[Mapping[str, Any]], bytes]
KIND = "ValidatingWebhookConfiguration"


def as_json(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document).encode()


class Kubernetes:
    """A database in the making. `write` makes the values; `prefix` is the API server's."""

    def __init__(self, write: Write = stored, prefix: str = "/registry") -> None:
        self.database = EtcdDatabase.of_keys(50)
        self.write, self.prefix = write, prefix

    def add(self, resource: str, api_version: str, kind: str, name: str, namespace: str = "", **more: Any) -> None:
        metadata = {"name": name, **({"namespace": namespace} if namespace else {}), **more.pop("metadata", {})}
        document = {"apiVersion": api_version, "kind": kind, "metadata": metadata, **more}
        self.database.put(key_of(document, resource, prefix=self.prefix), self.write(document))

    def add_node(self, name: str, *, label: str = "control-plane") -> None:
        labels = {"metadata": {"labels": {f"node-role.kubernetes.io/{label}": ""}}}
        addresses = {"addresses": [{"type": "InternalIP", "address": f"10.0.0.{name[-1]}"}]}
        self.add("minions", "v1", "Node", name, **labels, status=addresses)

    def add_webhook(self, name: str, service: str, *, policy: str = "Fail") -> None:
        called = {"service": {"namespace": "system", "name": service}}
        webhook = {"name": "a.example", "clientConfig": called, "failurePolicy": policy}
        harmless = {"name": "b.example", "clientConfig": {"url": "https://x"}, "failurePolicy": "Fail"}
        api_version = "admissionregistration.k8s.io/v1"
        self.add("validatingwebhookconfigurations", api_version, KIND, name, webhooks=[harmless, webhook])

    def add_service(self, name: str, *, ready: bool | None) -> None:
        self.add("services/specs", "v1", "Service", name, "system", spec={"type": "ClusterIP"})
        endpoint = {"addresses": ["10.1.0.1"], "conditions": {} if ready is None else {"ready": ready}}
        labels = {"metadata": {"labels": {"kubernetes.io/service-name": name}}}
        slices = ("endpointslices", "discovery.k8s.io/v1", "EndpointSlice", f"{name}-x7k2p", "system")
        self.add(*slices, **labels, endpoints=[endpoint])

    def left(self) -> StaleKubernetesState:
        leases = frozenset(self.database.leases)
        return find_stale_objects(boltdb.records_with(self.database.to_bytes(), STALE_OBJECT_KEY_PARTS), leases)


@pytest.mark.parametrize("write", [stored, as_json])
@pytest.mark.parametrize("prefix", ["/registry", "/k8s/prod"])
def test_everything_is_found_in_any_form_and_below_any_prefix(write: Write, prefix: str) -> None:
    """Of webhooks only those that must answer and cannot; of nodes only those of the control plane."""
    kubernetes = Kubernetes(write, prefix)
    for name, label in (("cp1", "control-plane"), ("cp2", "master"), ("worker-3", "worker")):
        kubernetes.add_node(name, label=label)
    kubernetes.add_service("up", ready=True)
    kubernetes.add_service("unsaid", ready=None)
    kubernetes.add_service("down", ready=False)
    for service in ("up", "unsaid", "down", "missing"):
        kubernetes.add_webhook(f"of-{service}", service)
    kubernetes.add_webhook("may-fail", "missing", policy="Ignore")

    found = kubernetes.left()

    assert [(node.name, node.addresses) for node in found.nodes] == [("cp1", ("10.0.0.1",)), ("cp2", ("10.0.0.2",))]
    assert [(each.configuration, each.place, each.is_missing) for each in found.webhooks] == [
        ("of-down", 1, False),
        ("of-missing", 1, True),
    ]


def test_addresses_without_a_lease_are_those_that_stay() -> None:
    """etcd removes the others by itself; a lease that is not there removes nothing. What was deleted is no more."""
    kubernetes = Kubernetes()
    kubernetes.database.leases = (77,)
    for address, lease in (("10.0.0.1", 77), ("10.0.0.2", 0), ("10.0.0.3", 78), ("fd00::4", 0), ("10.0.0.5", 0)):
        kubernetes.database.put(f"/registry/masterleases/{address}".encode(), b"k8s\0", lease=lease)
    kubernetes.database.delete(b"/registry/masterleases/10.0.0.5")
    kubernetes.database.put(b"/registry/example.com/masterleases/ns/mine", b"{}")

    assert [parse_masterlease_address(key) for key in kubernetes.left().addresses] == [
        "10.0.0.2",
        "10.0.0.3",
        "fd00::4",
    ]


def test_record_in_the_store_can_have_no_other_key_removed_and_writes_no_command() -> None:
    """Whoever may write to the bucket must not steer a recovery, or what is pasted into a shell."""
    webhook = {"kind": KIND, "configuration": "x; reboot", "place": 0, "service": "a/b", "is_missing": True}
    said = {"addresses": ["/registry/secrets/a/b", "/registry/masterleases/10.0.0.1", "$(reboot)/masterleases/::1"]}

    found = StaleKubernetesState.model_validate({**said, "webhooks": [webhook]})

    assert found.addresses == ("/registry/masterleases/10.0.0.1",)
    assert not fail_open_hint(found.webhooks)


def machine(*names: str, was_seen: bool = True) -> MachineIdentity:
    return MachineIdentity(frozenset(names), was_inspected=was_seen)


NODES = StaleKubernetesState(
    nodes=tuple(RecordedNode(name=f"cp{n}.example", addresses=(f"10.0.0.{n}",)) for n in (1, 2, 3))
)


@pytest.mark.parametrize(
    ("machines", "gone"),
    [
        ([machine("cp1"), machine("10.0.0.2"), machine("root-of-3", "10.0.0.3")], ""),
        ([machine("cp1"), machine("10.0.0.2"), machine("cp4", "10.0.0.4")], "cp3.example"),
        ([machine("cp1"), machine("10.0.0.2"), machine("an-alias", was_seen=False)], ""),
        ([machine("etcd1", "10.9.0.1"), machine("etcd2", "10.9.0.2")], ""),
        ([], ""),
    ],
    ids=["all there", "one replaced", "one not seen", "etcd elsewhere", "no way to the nodes"],
)
def test_node_is_called_gone_only_where_that_is_sure(machines: list[MachineIdentity], gone: str) -> None:
    """A wrong alarm here would end with a healthy node deleted."""
    found = [*compare_stale_resources(NODES, machines, removes_addresses=True)]

    assert [each.code for each in found] == ["kubernetes.gone_nodes"] * bool(gone)
    assert all(hint_commands(each.after) == [f"kubectl --kubeconfig FILE delete node {gone}"] for each in found)
