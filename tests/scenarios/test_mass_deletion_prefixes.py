"""The mass-deletion alert for keys that do not belong to Kubernetes."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

from builders.operator import OperatorHarness
from etcd_dr.adapters.webhook_payloads import slack_body
from etcd_dr.config.cluster import MassDeletionSection, SnapshotSection
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.keys.ranges import unescape_bytes
from etcd_dr.domain.operator.notifications import (
    ConditionChange,
    Notification,
    NotificationItem,
    ReceiverPreferences,
    decide_notifications,
)
from etcd_dr.domain.snapshots.pin import Pin
from etcd_dr.errors import AccessDenied, ObjectLocked, StoreError
from etcd_dr.hints import hint_commands
from etcd_dr.operator.object_counts import SnapshotObjectCounter
from etcd_dr.workflows.snapshots.removal import unpin_snapshot


def numbered(prefix: bytes, count: int = 100) -> list[bytes]:
    return [prefix + b"%04d" % number for number in range(count)]


ROUTES = numbered(b"/apisix/routes/")


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    """Return an operator for an empty etcd. It encrypts its snapshots and keeps only the last one."""
    operator = OperatorHarness(tmp_path, keys=0, keep_last=1)
    operator.configure(mass_deletion=MassDeletionSection(min_keys=50))
    return operator


def put_keys(operator: OperatorHarness, keys: Iterable[bytes], *, lease: int = 0) -> None:
    operator.database.transact([(key, b"value") for key in keys], lease=lease)


def delete_keys(operator: OperatorHarness, keys: Iterable[bytes]) -> int:
    """Delete keys in one transaction, and return the revision before it."""
    return operator.database.transact([(key, None) for key in keys]) - 1


def add_kubernetes(operator: OperatorHarness, prefix: bytes) -> list[bytes]:
    """Create a Kubernetes cluster, and return the keys of the ConfigMaps in its namespace `shop`."""
    for name in ("default", "kube-system"):
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "uid": name}}
        operator.database.put(prefix + b"/namespaces/" + name.encode(), json.dumps(namespace).encode())
    config_map = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "shop"}}
    keys = numbered(prefix + b"/configmaps/shop/")
    operator.database.transact([(key, json.dumps(config_map).encode()) for key in keys])
    return keys


def run_scheduled_snapshot(operator: OperatorHarness) -> str:
    operator.set_database(operator.database)
    operator.run_next_slot()
    return newest_id(operator)


def newest_id(operator: OperatorHarness) -> str:
    return str(operator.catalog.newest.id)


def check_for_alert(operator: OperatorHarness) -> Finding:
    operator.set_database(operator.database)
    operator.controller.refresh()
    operator.check_for_mass_deletion()
    [finding] = operator.scope.state.report.by_code("data.mass_deletion")
    return finding


def stored_pin(operator: OperatorHarness) -> bytes:
    return operator.store.get(operator.layout.pin(operator.catalog.snapshots[0].id), limit_bytes=10_000)


def restore_commands(finding: Finding) -> list[str]:
    return [command for command in hint_commands(finding.next_step) if " restore " in command]


@pytest.mark.parametrize(
    ("keys", "selection"),
    [
        (ROUTES, "--prefix /apisix/routes/"),
        ([*ROUTES, b"/apisix/upstreams/1"], "--prefix /apisix/"),
        (numbered(b"by-dev/meta/segment-"), "--prefix by-dev/meta/"),
        (numbered(b"session:eu:"), "--prefix session:eu:"),
        (numbered(b"user"), "--prefix user"),
        (numbered(b"/registry/services/web/"), "--prefix /registry/services/web/"),
        ([b"/team-%d/config" % number for number in range(100)], "--prefix /team-"),
        ([bytes([number, 1]) for number in range(100)], "--all"),
    ],
)
def test_alert_selects_the_deleted_keys_before_the_deletion(
    operator: OperatorHarness, keys: list[bytes], selection: str
) -> None:
    put_keys(operator, [*keys, b"/other/key"])
    run_scheduled_snapshot(operator)

    revision = delete_keys(operator, keys)

    assert restore_commands(check_for_alert(operator)) == [
        f"etcd-dr keys restore {selection} --from {newest_id(operator)} --at-revision {revision}"
    ]


def test_each_prefix_has_its_own_command_in_slack(operator: OperatorHarness) -> None:
    counts = {"/apisix/": 100, "/skydns/": 80, "/service/": 60, "/small/": 40}
    groups = {prefix: numbered(prefix.encode(), count) for prefix, count in counts.items()}
    for keys in groups.values():
        put_keys(operator, keys)
    run_scheduled_snapshot(operator)
    revisions = {prefix: delete_keys(operator, keys) for prefix, keys in groups.items()}

    alert = check_for_alert(operator)

    item = NotificationItem(ConditionChange.RAISED, alert, operator.clock.now())
    message = slack_body(Notification("prod", operator.clock.now(), (item,)))["text"]
    assert "mostly under /apisix/ and /skydns/ and /service/" in message
    for prefix in ("/apisix/", "/skydns/", "/service/"):
        assert f"--prefix {prefix} --from {newest_id(operator)} --at-revision {revisions[prefix]}`" in message
    assert "40 other deleted keys" in alert.next_step


@pytest.mark.parametrize("batch_size", [1, 100])
def test_earlier_routine_deletion_does_not_select_outdated_values(operator: OperatorHarness, batch_size: int) -> None:
    put_keys(operator, [*ROUTES, b"/apisix/retired"])
    run_scheduled_snapshot(operator)
    delete_keys(operator, [b"/apisix/retired"])
    put_keys(operator, ROUTES[:10])
    revision = operator.database.revision

    for start in range(0, 100, batch_size):
        delete_keys(operator, ROUTES[start : start + batch_size])

    [command] = restore_commands(check_for_alert(operator))
    assert command.endswith(f"--prefix /apisix/routes/ --from {newest_id(operator)} --at-revision {revision}")


@pytest.mark.parametrize(
    "prefix", [b"\xff\x00\x1b[2J/", b"/a'`$(id)`\n  b/", b"/<b>@here/", b"--yes/", b"/etcd-dr health\\/"]
)
def test_special_characters_are_escaped_reversibly(operator: OperatorHarness, prefix: bytes) -> None:
    put_keys(operator, numbered(prefix))
    run_scheduled_snapshot(operator)
    delete_keys(operator, numbered(prefix))

    alert = check_for_alert(operator)

    [command] = restore_commands(alert)
    text, flag = shlex.split(command)[4:6]
    assert unescape_bytes(text) == prefix
    assert flag == "--escaped"
    assert text in alert.summary
    assert text.isprintable()
    assert not text.startswith("-")
    assert set(text).isdisjoint("'`$<@ ")


def test_expired_leases_are_reported_without_a_restore_command(operator: OperatorHarness) -> None:
    put_keys(operator, ROUTES, lease=7)
    run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)

    alert = check_for_alert(operator)

    assert "mostly keys with a lease" in alert.summary
    assert restore_commands(alert) == []


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("affected", [["keys"], ["objects"], ["keys", "objects"]])
def test_shared_etcd_gets_advice_for_the_affected_data(
    operator: OperatorHarness, affected: list[str], is_compacted: bool
) -> None:
    data = {"keys": ROUTES, "objects": add_kubernetes(operator, b"/apisix/k8s")}
    put_keys(operator, ROUTES)
    run_scheduled_snapshot(operator)
    delete_keys(operator, data["objects"][:1])
    for kind in affected:
        delete_keys(operator, data[kind])
    if is_compacted:
        operator.database.compact(operator.database.revision)

    alert = check_for_alert(operator)

    assert [command.split()[1] for command in restore_commands(alert)] == affected
    assert alert.evidence.get("prefixes") == ("/apisix/routes/" if "keys" in affected else None)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_prefix_is_found_without_permission_to_count_keys(operator: OperatorHarness, is_compacted: bool) -> None:
    for member in operator.cluster.members:
        member.errors["count_keys"] = AccessDenied("permission denied")
    put_keys(operator, ROUTES)
    pinned_id = run_scheduled_snapshot(operator)
    revision = delete_keys(operator, ROUTES)
    if is_compacted:
        operator.database.compact(operator.database.revision)

    later_id = run_scheduled_snapshot(operator)

    source = pinned_id if is_compacted else f"{later_id} --at-revision {revision}"
    assert restore_commands(check_for_alert(operator)) == [
        f"etcd-dr keys restore --prefix /apisix/routes/ --from {source}"
    ]


def test_prefix_is_unknown_if_the_history_was_compacted_while_the_operator_was_down(operator: OperatorHarness) -> None:
    put_keys(operator, [*ROUTES, b"/jobs/done/today/1"])
    pinned_id = run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)
    operator.database.compact(operator.database.revision)
    delete_keys(operator, [b"/jobs/done/today/1"])
    operator.restart()

    alert = check_for_alert(operator)

    assert "under an unknown prefix" in alert.summary
    assert restore_commands(alert) == [f"etcd-dr keys restore --prefix PREFIX --from {pinned_id}"]


@pytest.mark.parametrize("names_in_clear", [False, True])
def test_pin_of_an_encrypted_snapshot_has_key_names_only_if_allowed(
    operator: OperatorHarness, names_in_clear: bool
) -> None:
    operator.configure(snapshot=SnapshotSection(plaintext_names=names_in_clear))
    keys = numbered(b"/customers/eu/acme/")
    put_keys(operator, keys)
    run_scheduled_snapshot(operator)
    revision = delete_keys(operator, keys)
    operator.restart()

    first_alert = check_for_alert(operator)
    operator.restart()
    [later_command] = restore_commands(check_for_alert(operator))

    selection = "--prefix /customers/eu/acme/" if names_in_clear else "--prefix PREFIX"
    assert "/customers/eu/acme/" in first_alert.summary
    assert (b"acme" in stored_pin(operator)) is names_in_clear
    assert later_command.endswith(f"{selection} --from {newest_id(operator)} --at-revision {revision}")


def test_retention_keeps_the_history_until_the_deletion_is_acknowledged(operator: OperatorHarness) -> None:
    put_keys(operator, ROUTES)
    run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)
    first_alert = check_for_alert(operator)

    run_scheduled_snapshot(operator)
    later_alert = check_for_alert(operator)
    unpin_snapshot(operator.archive, operator.catalog.snapshots[0].id)
    run_scheduled_snapshot(operator)

    assert later_alert.next_step == first_alert.next_step
    assert len(operator.catalog.snapshots) == 1


def test_command_uses_the_pinned_snapshot_if_the_history_was_deleted(operator: OperatorHarness) -> None:
    put_keys(operator, ROUTES)
    pinned_id = run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)
    check_for_alert(operator)

    operator.store.delete(operator.layout.manifest(operator.catalog.newest.id))

    assert restore_commands(check_for_alert(operator)) == [
        f"etcd-dr keys restore --prefix /apisix/routes/ --from {pinned_id}"
    ]


@pytest.mark.parametrize(("prefix", "names"), [("a\n  b", None), (r"a\x0a", (r"a\x0a",)), ("\\q", None), (7, None)])
def test_invalid_prefix_in_a_pin_does_not_hide_the_deletion(prefix: object, names: tuple[str, ...] | None) -> None:
    at = "2026-08-20T03:00:00Z"
    loss = {"prefixes": [{"prefix": prefix, "keys": 9}]}
    fall = {"keys_before": 9, "before_at": at, "keys_after": 0, "at": at, "key_loss": loss}

    drop = Pin.model_validate({"at": at, "by": "operator", "fall": fall}).fall

    assert drop.lost == 9
    assert (drop.key_loss.names if drop.key_loss else None) == names


@pytest.mark.parametrize("is_compacted", [False, True])
def test_routine_deletion_by_another_tenant_does_not_widen_the_prefix(
    operator: OperatorHarness, is_compacted: bool
) -> None:
    put_keys(operator, [*numbered(b"/tenants/a/"), b"/tenants/b/retired"])
    run_scheduled_snapshot(operator)
    delete_keys(operator, numbered(b"/tenants/a/"))
    delete_keys(operator, [b"/tenants/b/retired"])
    if is_compacted:
        operator.database.compact(operator.database.revision)

    alert = check_for_alert(operator)

    assert alert.evidence["prefixes"] == "/tenants/a/"
    assert "1 other deleted key" in alert.next_step


@pytest.mark.parametrize("error", [ObjectLocked("locked"), StoreError("access denied")])
def test_alert_names_the_prefix_if_the_store_rejects_the_pin_update(
    operator: OperatorHarness, monkeypatch: pytest.MonkeyPatch, error: StoreError
) -> None:
    put_keys(operator, ROUTES)
    run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)
    pin_key = operator.layout.pin(operator.catalog.newest.id)
    put = operator.store.put
    pins = []

    def put_pin_once(key: str, body: bytes, **options: bool) -> object:
        if key == pin_key:
            pins.append(body)
            if len(pins) > 1:
                raise error
        return put(key, body, **options)

    monkeypatch.setattr(operator.store, "put", put_pin_once)

    alerts = [check_for_alert(operator), check_for_alert(operator)]

    assert [alert.evidence["prefixes"] for alert in alerts] == ["/apisix/routes/"] * 2
    assert len(pins) == 2


def test_pin_is_not_rewritten_while_an_earlier_snapshot_is_running(operator: OperatorHarness) -> None:
    put_keys(operator, ROUTES)
    run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)

    with operator.scope.snapshot_lock:
        check_for_alert(operator)
        first_pin = stored_pin(operator)
        check_for_alert(operator)
        assert stored_pin(operator) == first_pin

    assert check_for_alert(operator).evidence["prefixes"] == "/apisix/routes/"


def test_prefix_is_found_if_the_deletion_is_detected_just_before_a_snapshot_finishes(
    operator: OperatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_keys(operator, ROUTES)
    run_scheduled_snapshot(operator)
    revision = delete_keys(operator, ROUTES)
    publish = SnapshotObjectCounter.publish
    pins = []

    def check_and_publish(*arguments: object) -> None:
        operator.check_for_mass_deletion(after_minutes=0)
        pins.append(stored_pin(operator))
        publish(*arguments)

    monkeypatch.setattr(SnapshotObjectCounter, "publish", check_and_publish)

    history_id = run_scheduled_snapshot(operator)

    assert len(pins) == 1
    assert restore_commands(check_for_alert(operator)) == [
        f"etcd-dr keys restore --prefix /apisix/routes/ --from {history_id} --at-revision {revision}"
    ]


def test_notification_is_sent_again_when_the_prefix_becomes_known(operator: OperatorHarness) -> None:
    put_keys(operator, ROUTES)
    run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)
    named = check_for_alert(operator)
    unnamed = replace(named, evidence={})
    preferences = ReceiverPreferences(settle=timedelta(0))
    ledger = {}
    sent_counts = []

    for finding in (unnamed, named, named, unnamed):
        decision = decide_notifications(ledger, [finding], now=operator.clock.now(), preferences=preferences)
        ledger = decision.ledger
        sent_counts.append(len(decision.updates))

    assert sent_counts == [1, 1, 0, 0]


def test_small_decline_does_not_make_a_snapshot_search_its_history(operator: OperatorHarness) -> None:
    put_keys(operator, [*ROUTES, *numbered(b"/other/", 900)])
    run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)

    run_scheduled_snapshot(operator)

    assert operator.scope.state.key_evidence.losses == ()


@pytest.mark.parametrize("step", ["folder_of", "iter_all_versions"])
def test_failed_analysis_loses_neither_the_snapshot_nor_the_alert(
    operator: OperatorHarness, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    put_keys(operator, [*ROUTES, b"/other/key"])
    pinned_id = run_scheduled_snapshot(operator)
    delete_keys(operator, ROUTES)
    monkeypatch.setattr(f"etcd_dr.operator.key_loss.{step}", Mock(side_effect=MemoryError))

    alert = check_for_alert(operator)

    assert "under an unknown prefix" in alert.summary
    assert newest_id(operator) != pinned_id
