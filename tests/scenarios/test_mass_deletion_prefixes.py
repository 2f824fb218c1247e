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
from etcd_dr.config.cluster import SnapshotSection, TripwireSection
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.keys.escaping import unescape_bytes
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
from etcd_dr.workflows.snapshots.removal import unpin_snapshot


def numbered(prefix: bytes, count: int = 100) -> list[bytes]:
    return [prefix + b"%04d" % number for number in range(count)]


ROUTES = numbered(b"/apisix/routes/")


class MonitoredEtcd(OperatorHarness):
    """An initially empty etcd, and an operator that encrypts its snapshots and keeps only the last one."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, keys=0, keep_last=1)
        self.configure(tripwire=TripwireSection(min_keys=50))

    def put(self, keys: Iterable[bytes], *, lease: int = 0) -> None:
        self.database.transact([(key, b"value") for key in keys], lease=lease)

    def delete(self, keys: Iterable[bytes]) -> int:
        """Delete keys in one transaction, and return the revision before it."""
        return self.database.transact([(key, None) for key in keys]) - 1

    def add_kubernetes(self, prefix: bytes) -> list[bytes]:
        """Create a Kubernetes cluster, and return the keys of the ConfigMaps in its namespace `shop`."""
        for name in ("default", "kube-system"):
            namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "uid": name}}
            self.database.put(prefix + b"/namespaces/" + name.encode(), json.dumps(namespace).encode())
        config_map = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "shop"}}
        keys = numbered(prefix + b"/configmaps/shop/")
        self.database.transact([(key, json.dumps(config_map).encode()) for key in keys])
        return keys

    def run_scheduled_snapshot(self) -> str:
        self.share(self.database)
        self.clock.advance(3600)
        self.controller.check_schedule()
        return self.newest_id

    @property
    def newest_id(self) -> str:
        return str(self.catalog.newest.id)

    def alert(self) -> Finding:
        self.share(self.database)
        self.clock.advance(60)
        self.controller.refresh()
        self.controller.check_key_count()
        self.controller.check_health()
        [finding] = self.scope.state.report.by_code("data.mass_deletion")
        return finding

    def stored_pin(self) -> bytes:
        return self.store.get(self.layout.pin(self.catalog.snapshots[0].id), limit_bytes=10_000)


@pytest.fixture
def etcd(tmp_path: Path) -> MonitoredEtcd:
    return MonitoredEtcd(tmp_path)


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
    etcd: MonitoredEtcd, keys: list[bytes], selection: str
) -> None:
    etcd.put([*keys, b"/other/key"])
    etcd.run_scheduled_snapshot()

    revision = etcd.delete(keys)

    assert restore_commands(etcd.alert()) == [
        f"etcd-dr keys restore {selection} --from {etcd.newest_id} --at-revision {revision}"
    ]


def test_each_prefix_has_its_own_command_in_slack(etcd: MonitoredEtcd) -> None:
    counts = {"/apisix/": 100, "/skydns/": 80, "/service/": 60, "/small/": 40}
    groups = {prefix: numbered(prefix.encode(), count) for prefix, count in counts.items()}
    for keys in groups.values():
        etcd.put(keys)
    etcd.run_scheduled_snapshot()
    revisions = {prefix: etcd.delete(keys) for prefix, keys in groups.items()}

    alert = etcd.alert()

    item = NotificationItem(ConditionChange.RAISED, alert, etcd.clock.now())
    message = slack_body(Notification("prod", etcd.clock.now(), (item,)))["text"]
    assert "mostly under /apisix/ and /skydns/ and /service/" in message
    for prefix in ("/apisix/", "/skydns/", "/service/"):
        assert f"--prefix {prefix} --from {etcd.newest_id} --at-revision {revisions[prefix]}`" in message
    assert "40 other deleted keys" in alert.next_step


@pytest.mark.parametrize("batch_size", [1, 100])
def test_earlier_routine_deletion_does_not_select_outdated_values(etcd: MonitoredEtcd, batch_size: int) -> None:
    etcd.put([*ROUTES, b"/apisix/retired"])
    etcd.run_scheduled_snapshot()
    etcd.delete([b"/apisix/retired"])
    etcd.put(ROUTES[:10])
    revision = etcd.database.revision

    for start in range(0, 100, batch_size):
        etcd.delete(ROUTES[start : start + batch_size])

    [command] = restore_commands(etcd.alert())
    assert command.endswith(f"--prefix /apisix/routes/ --from {etcd.newest_id} --at-revision {revision}")


@pytest.mark.parametrize(
    "prefix", [b"\xff\x00\x1b[2J/", b"/a'`$(id)`\n  b/", b"/<b>@here/", b"--yes/", b"/etcd-dr health\\/"]
)
def test_special_characters_are_escaped_reversibly(etcd: MonitoredEtcd, prefix: bytes) -> None:
    etcd.put(numbered(prefix))
    etcd.run_scheduled_snapshot()
    etcd.delete(numbered(prefix))

    alert = etcd.alert()

    [command] = restore_commands(alert)
    text, flag = shlex.split(command)[4:6]
    assert (unescape_bytes(text), flag) == (prefix, "--escaped")
    assert text in alert.summary
    assert text.isprintable()
    assert not text.startswith("-")
    assert set(text).isdisjoint("'`$<@ ")


def test_expired_leases_are_reported_without_a_restore_command(etcd: MonitoredEtcd) -> None:
    etcd.put(ROUTES, lease=7)
    etcd.run_scheduled_snapshot()
    etcd.delete(ROUTES)

    alert = etcd.alert()

    assert "mostly keys with a lease" in alert.summary
    assert restore_commands(alert) == []


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("affected", [["keys"], ["objects"], ["keys", "objects"]])
def test_shared_etcd_gets_advice_for_the_affected_data(
    etcd: MonitoredEtcd, affected: list[str], is_compacted: bool
) -> None:
    data = {"keys": ROUTES, "objects": etcd.add_kubernetes(b"/apisix/k8s")}
    etcd.put(ROUTES)
    etcd.run_scheduled_snapshot()
    etcd.delete(data["objects"][:1])
    for kind in affected:
        etcd.delete(data[kind])
    if is_compacted:
        etcd.database.compact(etcd.database.revision)

    alert = etcd.alert()

    assert [command.split()[1] for command in restore_commands(alert)] == affected
    assert alert.evidence.get("prefixes") == ("/apisix/routes/" if "keys" in affected else None)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_prefix_is_found_without_permission_to_count_keys(etcd: MonitoredEtcd, is_compacted: bool) -> None:
    for member in etcd.cluster.members:
        member.errors["count_keys"] = AccessDenied("permission denied")
    etcd.put(ROUTES)
    pinned_id = etcd.run_scheduled_snapshot()
    revision = etcd.delete(ROUTES)
    if is_compacted:
        etcd.database.compact(etcd.database.revision)

    later_id = etcd.run_scheduled_snapshot()

    source = pinned_id if is_compacted else f"{later_id} --at-revision {revision}"
    assert restore_commands(etcd.alert()) == [f"etcd-dr keys restore --prefix /apisix/routes/ --from {source}"]


def test_prefix_is_unknown_if_the_history_was_compacted_while_the_operator_was_down(etcd: MonitoredEtcd) -> None:
    etcd.put([*ROUTES, b"/jobs/done/today/1"])
    pinned_id = etcd.run_scheduled_snapshot()
    etcd.delete(ROUTES)
    etcd.database.compact(etcd.database.revision)
    etcd.delete([b"/jobs/done/today/1"])
    etcd.restart()

    alert = etcd.alert()

    assert "under an unknown prefix" in alert.summary
    assert restore_commands(alert) == [f"etcd-dr keys restore --prefix PREFIX --from {pinned_id}"]


@pytest.mark.parametrize("names_in_clear", [False, True])
def test_pin_of_an_encrypted_snapshot_has_key_names_only_if_allowed(etcd: MonitoredEtcd, names_in_clear: bool) -> None:
    etcd.configure(snapshot=SnapshotSection(names_in_clear=names_in_clear))
    keys = numbered(b"/customers/eu/acme/")
    etcd.put(keys)
    etcd.run_scheduled_snapshot()
    revision = etcd.delete(keys)
    etcd.restart()

    first_alert = etcd.alert()
    etcd.restart()
    [later_command] = restore_commands(etcd.alert())

    selection = "--prefix /customers/eu/acme/" if names_in_clear else "--prefix PREFIX"
    assert "/customers/eu/acme/" in first_alert.summary
    assert (b"acme" in etcd.stored_pin()) is names_in_clear
    assert later_command.endswith(f"{selection} --from {etcd.newest_id} --at-revision {revision}")


def test_retention_keeps_the_history_until_the_deletion_is_acknowledged(etcd: MonitoredEtcd) -> None:
    etcd.put(ROUTES)
    etcd.run_scheduled_snapshot()
    etcd.delete(ROUTES)
    first_alert = etcd.alert()

    etcd.run_scheduled_snapshot()
    later_alert = etcd.alert()
    unpin_snapshot(etcd.archive, etcd.catalog.snapshots[0].id)
    etcd.run_scheduled_snapshot()

    assert later_alert.next_step == first_alert.next_step
    assert len(etcd.catalog.snapshots) == 1


def test_command_uses_the_pinned_snapshot_if_the_history_was_deleted(etcd: MonitoredEtcd) -> None:
    etcd.put(ROUTES)
    pinned_id = etcd.run_scheduled_snapshot()
    etcd.delete(ROUTES)
    etcd.alert()

    etcd.store.delete(etcd.layout.manifest(etcd.catalog.newest.id))

    assert restore_commands(etcd.alert()) == [f"etcd-dr keys restore --prefix /apisix/routes/ --from {pinned_id}"]


@pytest.mark.parametrize(("prefix", "names"), [("a\n  b", None), (r"a\x0a", (r"a\x0a",)), ("\\q", None), (7, None)])
def test_invalid_prefix_in_a_pin_does_not_hide_the_deletion(prefix: object, names: tuple[str, ...] | None) -> None:
    at = "2026-08-20T03:00:00Z"
    loss = {"prefixes": [{"prefix": prefix, "keys": 9}]}
    fall = {"keys_before": 9, "before_at": at, "keys_after": 0, "at": at, "key_loss": loss}

    drop = Pin.model_validate({"at": at, "by": "operator", "fall": fall}).fall

    assert drop.lost == 9
    assert (drop.key_loss.names if drop.key_loss else None) == names


@pytest.mark.parametrize("is_compacted", [False, True])
def test_routine_deletion_by_another_tenant_does_not_widen_the_prefix(etcd: MonitoredEtcd, is_compacted: bool) -> None:
    etcd.put([*numbered(b"/tenants/a/"), b"/tenants/b/retired"])
    etcd.run_scheduled_snapshot()
    etcd.delete(numbered(b"/tenants/a/"))
    etcd.delete([b"/tenants/b/retired"])
    if is_compacted:
        etcd.database.compact(etcd.database.revision)

    alert = etcd.alert()

    assert alert.evidence["prefixes"] == "/tenants/a/"
    assert "1 other deleted key" in alert.next_step


@pytest.mark.parametrize("error", [ObjectLocked("locked"), StoreError("access denied")])
def test_alert_names_the_prefix_if_the_store_rejects_the_pin_update(
    etcd: MonitoredEtcd, monkeypatch: pytest.MonkeyPatch, error: StoreError
) -> None:
    etcd.put(ROUTES)
    etcd.run_scheduled_snapshot()
    etcd.delete(ROUTES)
    pin_key = etcd.layout.pin(etcd.catalog.newest.id)
    put = etcd.store.put
    pins = []

    def put_pin_once(key: str, body: bytes, **options: bool) -> object:
        if key == pin_key:
            pins.append(body)
            if len(pins) > 1:
                raise error
        return put(key, body, **options)

    monkeypatch.setattr(etcd.store, "put", put_pin_once)

    alerts = [etcd.alert(), etcd.alert()]

    assert [alert.evidence["prefixes"] for alert in alerts] == ["/apisix/routes/"] * 2
    assert len(pins) == 2


def test_notification_is_sent_again_when_the_prefix_becomes_known(etcd: MonitoredEtcd) -> None:
    etcd.put(ROUTES)
    etcd.run_scheduled_snapshot()
    etcd.delete(ROUTES)
    named = etcd.alert()
    unnamed = replace(named, evidence={})
    preferences = ReceiverPreferences(settle=timedelta(0))
    ledger = {}
    sent_counts = []

    for finding in (unnamed, named, named, unnamed):
        decision = decide_notifications(ledger, [finding], now=etcd.clock.now(), preferences=preferences)
        ledger = decision.ledger
        sent_counts.append(len(decision.updates))

    assert sent_counts == [1, 1, 0, 0]


def test_small_decline_does_not_make_a_snapshot_search_its_history(etcd: MonitoredEtcd) -> None:
    etcd.put([*ROUTES, *numbered(b"/other/", 900)])
    etcd.run_scheduled_snapshot()
    etcd.delete(ROUTES)

    etcd.run_scheduled_snapshot()

    assert etcd.scope.state.key_evidence.losses == ()


@pytest.mark.parametrize("step", ["folder_of", "iter_all_versions"])
def test_failed_analysis_loses_neither_the_snapshot_nor_the_alert(
    etcd: MonitoredEtcd, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    etcd.put([*ROUTES, b"/other/key"])
    pinned_id = etcd.run_scheduled_snapshot()
    etcd.delete(ROUTES)
    monkeypatch.setattr(f"etcd_dr.operator.key_loss.{step}", Mock(side_effect=MemoryError))

    alert = etcd.alert()

    assert "under an unknown prefix" in alert.summary
    assert etcd.newest_id != pinned_id
