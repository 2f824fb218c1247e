"""The checks that protect Kubernetes data from `keys restore` and `keys undo`."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from datetime import timedelta
from typing import Any

import pytest

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import AccessDenied, KubernetesKeysProtected, PrefixInUse, UsageError
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.keys.kubernetes_guard import check_kubernetes_range, wait_for_quiet_prefix
from fakes.clock import FakeClock
from fakes.context import fake_context
from fakes.key_client import FakeKeyClient

OBJECT = b"k8s\0\n\x00"
TENANT = b"/tenant-a/"
POD = TENANT + b"pods/shop/web"
MASTER_LEASE = TENANT + b"masterleases/127.0.0.1"


class RestrictedKeyClient(FakeKeyClient):
    """Permits reads only under `/tenant-a/app/`, and counts all reads."""

    read_count = 0

    def read_range(self, key_range: KeyRange, **options: Any) -> Iterator[KeyVersion]:
        self.read_count += 1
        if not key_range.prefix.startswith(TENANT + b"app/"):
            raise AccessDenied("permission denied")
        yield from super().read_range(key_range, **options)


def cluster_keys(prefix: bytes = TENANT) -> dict[bytes, bytes]:
    return {prefix + name: OBJECT for name in (b"namespaces/default", b"namespaces/kube-system", b"pods/shop/web")}


def json_object(api_version: str, name: str, **metadata: object) -> bytes:
    return json.dumps({"apiVersion": api_version, "kind": "Example", "metadata": {"name": name, **metadata}}).encode()


def client_with(values: Mapping[bytes, bytes]) -> FakeKeyClient:
    client = FakeKeyClient()
    for key, value in values.items():
        client.put(key, value)
    return client


def check(
    prefix: bytes, *, source: Mapping[bytes, bytes], current: Mapping[bytes, bytes], roll_back: bool, **options: Any
) -> None:
    source_keys = client_with(source).read_range(options.get("source_range", KeyRange(prefix)))
    check_kubernetes_range(client_with(current), KeyRange(prefix), source_keys, roll_back=roll_back, **options)


def wait(
    client: FakeKeyClient,
    *,
    seconds: int,
    actions: Mapping[int, Callable[[], object]] | None = None,
    since_revision: int | None = None,
) -> float:
    """Wait on a fake clock, run each action at its second, and return the elapsed seconds."""
    clock = FakeClock()
    started_at = clock.monotonic()

    def pause(seconds: float) -> None:
        clock.advance(seconds)
        if action := (actions or {}).get(round(clock.monotonic() - started_at)):
            action()

    wait_for_quiet_prefix(
        client,
        KeyRange(TENANT),
        since_revision=since_revision or client.revision,
        quiet_period=timedelta(seconds=seconds),
        pause=pause,
        context=fake_context(clock=clock),
        report_progress=lambda _: None,
    )
    return clock.monotonic() - started_at


@pytest.mark.parametrize(
    ("name", "value"),
    [
        pytest.param(b"pods/shop/web", OBJECT, id="protobuf"),
        pytest.param(b"pods/shop/web", json_object("v1", "web", uid="1"), id="JSON"),
        pytest.param(b"secrets/shop/web", b"k8s:enc:kms:v2:vault:\xff", id="encrypted"),
        pytest.param(b"a.io/apps/web", json_object("a.io/v1", "web", uid="1", generation=1), id="custom resource"),
        pytest.param(b"a.io/apps/web", b"\xd9\xd9\xf7\xa2JapiVersion@QcreationTimestamp@", id="CBOR"),
    ],
)
@pytest.mark.parametrize("side", ["source", "current"])
def test_one_object_on_either_side_is_rejected(name: bytes, value: bytes, side: str) -> None:
    contents = {"source": {}, "current": {}, side: {TENANT + b"a": b"plain", TENANT + name: value}}

    with pytest.raises(KubernetesKeysProtected) as caught:
        check(TENANT, **contents, roll_back=False)

    assert hint_commands(caught.value.next_step) == [
        "etcd-dr objects restore -n NAMESPACE --before-deletion --etcd-prefix /tenant-a"
    ]


def test_hint_omits_the_default_etcd_prefix() -> None:
    with pytest.raises(KubernetesKeysProtected) as caught:
        check(b"", source=cluster_keys(b"/registry/"), current={}, roll_back=False)

    assert "--etcd-prefix" not in caught.value.next_step


@pytest.mark.parametrize(
    "values",
    [
        pytest.param(dict.fromkeys(cluster_keys(b"/registry/"), b'{"port": 80}'), id="service registry"),
        pytest.param({b"/manifests/pods/web": json_object("v1", "web")}, id="manifest"),
        pytest.param({b"/calico/projectcalico.org/nodes/a": json_object("projectcalico.org/v3", "a", uid="1")}),
        pytest.param({b"/a": b'{"apiVersion" "uid" \xff', b"/b": b'{"apiVersion": 1, "metadata": "uid"}'}),
    ],
)
def test_plain_data_is_accepted_only_without_the_rollback_flag(values: dict[bytes, bytes]) -> None:
    check(b"/", source=values, current=values, roll_back=False)

    with pytest.raises(UsageError, match="no Kubernetes objects"):
        check(b"/", source=values, current=values, roll_back=True)


def test_plain_data_cannot_be_restored_into_a_cluster() -> None:
    source = {b"/app/a": b"1"}

    with pytest.raises(KubernetesKeysProtected):
        check(
            TENANT + b"jobs/", source=source, current=cluster_keys(), roll_back=False, source_range=KeyRange(b"/app/")
        )


def test_plain_data_needs_few_reads_and_no_permission_outside_the_range() -> None:
    client = RestrictedKeyClient()
    for number in range(1000):
        client.put(TENANT + b"app/%d/pods/web" % number, b"plain")

    check_kubernetes_range(client, KeyRange(TENANT + b"app/"), [], roll_back=False)

    assert client.read_count < 10


@pytest.mark.parametrize(
    "current",
    [
        pytest.param({}, id="deleted tenant"),
        pytest.param(cluster_keys() | cluster_keys(b"/tenant-ab/"), id="sibling"),
        pytest.param(
            {
                TENANT + f"a.io/namespaces/{name}".encode(): json_object("a.io/v1", name, uid="1", generation=1)
                for name in ("default", "kube-system")
            },
            id="custom resources named like namespaces",
        ),
    ],
)
def test_entire_cluster_can_be_rolled_back(current: dict[bytes, bytes]) -> None:
    check(TENANT, source=cluster_keys(), current=current, roll_back=True)


@pytest.mark.parametrize("prefix", [b"", b"/", b"/tenant-a", b"/tenant-a/pods/", b"/tenant-a/namespaces/"])
def test_rollback_requires_the_exact_prefix(prefix: bytes) -> None:
    with pytest.raises(KubernetesKeysProtected) as caught:
        check(prefix, source=cluster_keys(), current=cluster_keys(), roll_back=True)

    assert "use --prefix /tenant-a/." in caught.value.next_step


@pytest.mark.parametrize("side", ["source", "current"])
def test_outer_cluster_cannot_be_rolled_back(side: str) -> None:
    contents = {"source": cluster_keys(), "current": cluster_keys()}
    contents[side] |= cluster_keys(TENANT + b"eu/")

    with pytest.raises(KubernetesKeysProtected, match="/tenant-a/eu/"):
        check(TENANT, **contents, roll_back=True)


def test_nested_cluster_can_be_rolled_back() -> None:
    values = cluster_keys() | cluster_keys(TENANT + b"eu/")

    check(TENANT + b"eu/", source=values, current=values, roll_back=True)


@pytest.mark.parametrize(("source", "is_complete"), [({}, True), ({POD: OBJECT}, True), (cluster_keys(), False)])
def test_rollback_requires_a_complete_source(source: dict[bytes, bytes], is_complete: bool) -> None:
    with pytest.raises(KubernetesKeysProtected, match="the source"):
        check(TENANT, source=source, current=cluster_keys(), roll_back=True, is_source_complete=is_complete)


def test_rollback_cannot_change_the_prefix() -> None:
    with pytest.raises(KubernetesKeysProtected, match="different prefix"):
        check(b"/copy/", source=cluster_keys(), current={}, roll_back=True, source_range=KeyRange(TENANT))


@pytest.mark.parametrize("current", [cluster_keys(), {POD: OBJECT}], ids=["finished", "interrupted"])
def test_undo_of_a_rollback_requires_the_flag_but_no_complete_source(current: dict[bytes, bytes]) -> None:
    with pytest.raises(KubernetesKeysProtected):
        check(TENANT, source={}, current=current, roll_back=False, is_undo=True)

    check(TENANT, source={}, current=current, roll_back=True, is_undo=True)


def test_expiring_leases_and_other_tenants_do_not_interrupt_the_quiet_period() -> None:
    client = client_with(cluster_keys())
    client.put(TENANT + b"events/shop/a", OBJECT, lease=1)
    actions = {3: lambda: client.delete(TENANT + b"events/shop/a"), 5: lambda: client.put(b"/tenant-ab/a", OBJECT)}

    assert wait(client, seconds=30, actions=actions) == 30


def test_short_quiet_period_still_detects_an_idle_api_server() -> None:
    client = FakeKeyClient()

    with pytest.raises(PrefixInUse):
        wait(client, seconds=1, actions={10: lambda: client.put(MASTER_LEASE, OBJECT, lease=1)})


def test_deletion_in_the_last_second_is_detected() -> None:
    client = client_with(cluster_keys())

    with pytest.raises(PrefixInUse):
        wait(client, seconds=30, actions={30: lambda: client.delete(POD)})


@pytest.mark.parametrize("is_compacted", [False, True])
def test_write_between_planning_and_the_quiet_period_is_detected(is_compacted: bool) -> None:
    client = client_with(cluster_keys())
    planned_revision = client.revision
    client.put(TENANT + b"jobs/shop/a", OBJECT)
    client.delete(TENANT + b"jobs/shop/a")
    if is_compacted:
        client.compact()

    with pytest.raises(PrefixInUse):
        wait(client, seconds=30, since_revision=planned_revision)


def test_wait_continues_until_the_master_lease_expires() -> None:
    client = FakeKeyClient()
    client.put(MASTER_LEASE, OBJECT, lease=1)

    assert wait(client, seconds=15, actions={22: lambda: client.delete(MASTER_LEASE)}) == 22


def test_master_lease_that_does_not_expire_stops_the_rollback() -> None:
    client = FakeKeyClient()
    client.put(MASTER_LEASE, OBJECT, lease=1)

    with pytest.raises(PrefixInUse, match="masterleases"):
        wait(client, seconds=15)


def test_stale_address_without_a_lease_does_not_delay_the_rollback() -> None:
    assert wait(client_with({MASTER_LEASE: OBJECT}), seconds=15) == 15
