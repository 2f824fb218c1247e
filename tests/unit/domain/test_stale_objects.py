"""Detection of Kubernetes nodes, webhooks and API server addresses that may be stale after a restore."""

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
from fakes.stored_objects import encode_stored_value, key_of

Encode = Callable[[Mapping[str, Any]], bytes]
KIND = "ValidatingWebhookConfiguration"


def as_json(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document).encode()


class KubernetesDatabase:
    """Builds an etcd database of Kubernetes objects. `prefix` is the API server's key prefix."""

    def __init__(self, encode: Encode = encode_stored_value, prefix: str = "/registry") -> None:
        self.database = EtcdDatabase.with_keys(50)
        self.encode = encode
        self.prefix = prefix

    def add(self, resource: str, api_version: str, kind: str, name: str, namespace: str = "", **fields: Any) -> None:
        metadata = {"name": name, **({"namespace": namespace} if namespace else {}), **fields.pop("metadata", {})}
        document = {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}
        self.database.put(key_of(document, resource, prefix=self.prefix), self.encode(document))

    def add_node(self, name: str, *, label: str = "control-plane") -> None:
        labels = {"metadata": {"labels": {f"node-role.kubernetes.io/{label}": ""}}}
        addresses = {"addresses": [{"type": "InternalIP", "address": f"10.0.0.{name[-1]}"}]}
        self.add("minions", "v1", "Node", name, **labels, status=addresses)

    def add_webhook(self, name: str, service: str, *, policy: str = "Fail") -> None:
        client_config = {"service": {"namespace": "system", "name": service}}
        webhook = {"name": "a.example", "clientConfig": client_config, "failurePolicy": policy}
        external = {"name": "b.example", "clientConfig": {"url": "https://x"}, "failurePolicy": "Fail"}
        api_version = "admissionregistration.k8s.io/v1"
        self.add("validatingwebhookconfigurations", api_version, KIND, name, webhooks=[external, webhook])

    def add_service(self, name: str, *, ready: bool | None) -> None:
        self.add("services/specs", "v1", "Service", name, "system", spec={"type": "ClusterIP"})
        endpoint = {"addresses": ["10.1.0.1"], "conditions": {} if ready is None else {"ready": ready}}
        labels = {"metadata": {"labels": {"kubernetes.io/service-name": name}}}
        slices = ("endpointslices", "discovery.k8s.io/v1", "EndpointSlice", f"{name}-x7k2p", "system")
        self.add(*slices, **labels, endpoints=[endpoint])

    def find_stale(self) -> StaleKubernetesState:
        leases = frozenset(self.database.leases)
        return find_stale_objects(boltdb.records_with(self.database.to_bytes(), STALE_OBJECT_KEY_PARTS), leases)


@pytest.mark.parametrize("encode", [encode_stored_value, as_json], ids=["protobuf", "json"])
@pytest.mark.parametrize("prefix", ["/registry", "/k8s/prod"])
def test_finds_control_plane_nodes_and_required_webhooks_without_a_backend(encode: Encode, prefix: str) -> None:
    kubernetes = KubernetesDatabase(encode, prefix)
    kubernetes.add_node("cp1", label="control-plane")
    kubernetes.add_node("cp2", label="master")
    kubernetes.add_node("worker-3", label="worker")
    kubernetes.add_service("up", ready=True)
    kubernetes.add_service("unspecified", ready=None)
    kubernetes.add_service("down", ready=False)
    for service in ("up", "unspecified", "down", "missing"):
        kubernetes.add_webhook(f"calls-{service}", service)
    kubernetes.add_webhook("may-fail", "missing", policy="Ignore")

    stale = kubernetes.find_stale()

    assert [(node.name, node.addresses) for node in stale.nodes] == [("cp1", ("10.0.0.1",)), ("cp2", ("10.0.0.2",))]
    assert [(webhook.configuration, webhook.place, webhook.is_missing) for webhook in stale.webhooks] == [
        ("calls-down", 1, False),
        ("calls-missing", 1, True),
    ]


def test_finds_api_server_addresses_without_a_valid_lease() -> None:
    """etcd deletes the other addresses automatically when their leases expire."""
    kubernetes = KubernetesDatabase()
    kubernetes.database.leases = (77,)
    for address, lease in (("10.0.0.1", 77), ("10.0.0.2", 0), ("10.0.0.3", 78), ("fd00::4", 0), ("10.0.0.5", 0)):
        kubernetes.database.put(f"/registry/masterleases/{address}".encode(), b"k8s\0", lease=lease)
    kubernetes.database.delete(b"/registry/masterleases/10.0.0.5")
    kubernetes.database.put(b"/registry/example.com/masterleases/ns/mine", b"{}")

    addresses = [parse_masterlease_address(key) for key in kubernetes.find_stale().addresses]

    assert addresses == ["10.0.0.2", "10.0.0.3", "fd00::4"]
    assert kubernetes.find_stale().api_servers == ("10.0.0.1",)


def test_forged_record_cannot_delete_other_keys_or_inject_commands() -> None:
    """Write access to the bucket must not give control over a recovery or over commands that users paste."""
    webhook = {"kind": KIND, "configuration": "x; reboot", "place": 0, "service": "a/b", "is_missing": True}
    record = {"addresses": ["/registry/secrets/a/b", "/registry/masterleases/10.0.0.1", "$(reboot)/masterleases/::1"]}

    stale = StaleKubernetesState.model_validate({**record, "webhooks": [webhook]})

    assert stale.addresses == ("/registry/masterleases/10.0.0.1",)
    assert not fail_open_hint(stale.webhooks)


def machine(*names: str, was_inspected: bool = True) -> MachineIdentity:
    return MachineIdentity(frozenset(names), was_inspected=was_inspected)


NODES = StaleKubernetesState(
    nodes=tuple(RecordedNode(name=f"cp{n}.example", addresses=(f"10.0.0.{n}",)) for n in (1, 2, 3))
)


def test_suggests_deleting_the_node_of_a_replaced_machine() -> None:
    machines = [machine("cp1"), machine("10.0.0.2"), machine("cp4", "10.0.0.4")]

    [difference] = compare_stale_resources(NODES, machines, removes_addresses=True)

    assert difference.code == "kubernetes.gone_nodes"
    assert hint_commands(difference.after) == ["kubectl --kubeconfig FILE delete node cp3.example"]


@pytest.mark.parametrize(
    "machines",
    [
        pytest.param([machine("cp1"), machine("10.0.0.2"), machine("an-alias", "10.0.0.3")], id="all machines exist"),
        pytest.param(
            [machine("cp1"), machine("10.0.0.2"), machine("an-alias", was_inspected=False)],
            id="one machine not inspected",
        ),
        pytest.param([machine("etcd1", "10.9.0.1"), machine("etcd2", "10.9.0.2")], id="external etcd"),
        pytest.param([], id="no node access"),
    ],
)
def test_does_not_report_a_node_that_may_still_exist(machines: list[MachineIdentity]) -> None:
    """A false positive would lead the user to delete a healthy node."""
    assert list(compare_stale_resources(NODES, machines, removes_addresses=True)) == []
