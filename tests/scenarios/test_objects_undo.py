"""Tests for finding deleted objects in a member, in snapshots and in the change log."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from copy import deepcopy
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from builders.command_line import CommandResult
from builders.environment import FakeEnvironment
from builders.object_restore import (
    FORBIDDEN,
    ObjectRestoreHarness,
)
from etcd_dr import boltdb
from etcd_dr.domain.database import parse_record_key
from etcd_dr.domain.objects.plan import ObjectAction
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_timestamp
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import ApiDenied, NoUsableMember, SnapshotNotFound, UsageError
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.history.change_log import ChangeLogReader
from etcd_dr.workflows.history.cluster import ClusterHistory
from etcd_dr.workflows.history.databases import (
    OpenDatabase,
)
from etcd_dr.workflows.history.sources import DatabaseSource, MemberSource
from etcd_dr.workflows.history.stored import StoredHistory
from etcd_dr.workflows.objects.draft import ObjectRestoreRequest, RestoreDraft, draft_restore
from etcd_dr.workflows.objects.find import ClusterChoice
from etcd_dr.workflows.objects.logged import LoggedDeletions
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions
from etcd_dr.workflows.objects.search import ObjectSearch, ObjectSource, ObjectSources
from fakes.changes import RecordedLog
from fakes.etcd_history import EtcdHistory
from fakes.object_server import FakeObjectServer
from fakes.objects import etcd_entry, snapshot_bytes_of
from fakes.stored_objects import document_of
from scenarios.recorded_cluster import SECOND, RecordedCluster

HOUR = timedelta(hours=1)
SHOP = ObjectSelector(namespaces=("shop",))
SETTINGS = ObjectSelector(names=(("cm", "settings"),))


def draft_undo(selector: ObjectSelector, sources: ObjectSources, server: FakeObjectServer) -> RestoreDraft:
    request = ObjectRestoreRequest(
        selector,
        ObjectRestoreOptions(),
        ClusterChoice(),
        has_explicit_source=False,
        revision=None,
        before_deletion=True,
    )
    request.check()
    return draft_restore(request, sources, server=server, warn=lambda _: None)


def history_without_settings() -> EtcdHistory:
    history = EtcdHistory()
    for namespace in ("default", "kube-system", "shop"):
        history.put(*etcd_entry(f"Namespace/{namespace}", uid=f"old-{namespace}"))
    return history


def history_with_settings(*, deleted: bool = False) -> EtcdHistory:
    history = history_without_settings()
    key, value = etcd_entry("ConfigMap/settings", uid="old")
    history.put(key, value)
    if deleted:
        history.delete(key)
    return history


def search_in(
    open_member: Callable[[], AbstractContextManager[ObjectSource]] | None, store: StoredHistory | None
) -> ObjectSources:
    history = ClusterHistory(open_member, (lambda: store) if store else None, warn=lambda _: None)
    return SimpleNamespace(open_search=lambda choice: nullcontext(ObjectSearch(history, choice)))


def make_sources(
    histories: dict[str, EtcdHistory], *, on_open: Callable[[str], object] = lambda _: None
) -> ObjectSources:
    """Return sources with the given names, newest first. All sources except `member` are snapshots."""

    @contextmanager
    def open_source(name: str) -> Iterator[DatabaseSource]:
        on_open(name)
        with boltdb.open_versions(snapshot_bytes_of(histories[name])) as versions:
            yield DatabaseSource.of(OpenDatabase(versions, name), from_argument=None if name == "member" else name)

    def open_snapshots(_limit: int) -> Iterator[DatabaseSource]:
        for name in list(histories)[1:]:
            with open_source(name) as source:
                yield source

    if not histories:
        return search_in(None, None)
    store = Mock(newest_snapshots=open_snapshots, log_reader=ChangeLogReader((), FakeEnvironment()))
    return search_in(partial(open_source, "member"), store)


@pytest.mark.parametrize(
    ("member", "expected_sources"),
    [
        pytest.param(history_without_settings(), ["member", "newer"], id="only the snapshots have the object"),
        pytest.param(history_with_settings(deleted=True), ["member"], id="member still has the deletion"),
    ],
)
def test_undo_stops_at_the_newest_source_that_has_the_object(member: EtcdHistory, expected_sources: list[str]) -> None:
    opened: list[str] = []
    histories = {"member": member, "newer": history_with_settings(), "older": history_with_settings()}

    draft = draft_undo(SETTINGS, make_sources(histories, on_open=opened.append), FakeObjectServer())

    assert opened == expected_sources
    assert draft.source == expected_sources[-1]
    assert draft.write_count >= 1
    assert [planned.action for planned in draft.plan if planned.stored.kind == "ConfigMap"] == [ObjectAction.CREATE]


def test_undo_fails_if_no_source_has_the_object() -> None:
    sources = make_sources({"member": history_without_settings(), "newer": history_without_settings()})

    with pytest.raises(SnapshotNotFound, match="recent deletions found in member or newer"):
        draft_undo(SETTINGS, sources, FakeObjectServer())


def test_undo_fails_if_no_source_is_configured() -> None:
    with pytest.raises(NoUsableMember, match="no etcd endpoints or snapshot store configured"):
        draft_undo(SETTINGS, make_sources({}), FakeObjectServer())


def test_undo_rejects_the_kubeconfig_of_another_cluster(object_restore: ObjectRestoreHarness) -> None:
    sources = make_sources({"member": history_with_settings(deleted=True)})
    object_restore.create("Namespace/kube-system")  # Its UID differs from the UID in the source.

    with pytest.raises(UsageError, match="belongs to a different cluster"):
        draft_undo(SETTINGS, sources, object_restore.server)


def test_undo_reports_missing_permissions_in_one_error(object_restore: ObjectRestoreHarness) -> None:
    sources = make_sources({"member": history_with_settings(deleted=True)})
    object_restore.create("Namespace/shop")
    object_restore.server.fail(FORBIDDEN, kind="ConfigMap")

    with pytest.raises(ApiDenied, match="1 object affected"):
        draft_undo(SETTINGS, sources, object_restore.server)


def test_restore_requires_a_selector_unless_it_undoes_deletions() -> None:
    """This prevents restoring a whole cluster by accident."""
    with pytest.raises(UsageError, match="no objects were specified"):
        ObjectRestoreRequest(
            ObjectSelector(), ObjectRestoreOptions(), ClusterChoice(), True, revision=None, before_deletion=False
        ).check()


class ObjectTimeline:
    """Writes Kubernetes objects to a cluster, and records each write in its own change log segment."""

    def __init__(self, cluster: RecordedCluster) -> None:
        self.cluster = cluster
        self.env = cluster.env
        self.now = cluster.base.taken_at + 30 * SECOND
        self.write_times: dict[str, list[datetime]] = {}

    def put(self, *references: str, after: timedelta = SECOND, **fields: object) -> datetime:
        for reference in references:
            self.advance(
                after, partial(self.env.database.put, *etcd_entry(reference, uid=f"old-{reference}", **fields))
            )
            self.write_times.setdefault(reference, []).append(self.now)
        return self.now

    def delete(self, *references: str) -> None:
        for reference in references:
            self.advance(SECOND, partial(self.env.database.delete, etcd_entry(reference)[0]))

    def advance(self, duration: timedelta, write: Callable[[], object] = lambda: None) -> None:
        """Record an optional write between two Lease renewals, which nodes make constantly."""
        self._renew_lease()
        write()
        self.now += duration
        self._renew_lease()
        self.cluster.log.receive_changes(at=self.now)
        self.cluster.log.store(until=self.now + SECOND)

    def take_snapshot(self) -> Snapshot:
        self.env.clock.advance((self.now - self.env.clock.now()).total_seconds())
        self.env.set_database(self.env.database)
        snapshot = self.env.take_snapshot().snapshot
        self.now = snapshot.taken_at
        return snapshot

    def restart_recording(self) -> None:
        """Start a recording from a new snapshot. Writes since the last segment are in neither recording."""
        self.cluster.log = RecordedLog(
            self.env.archive, self.take_snapshot(), self.env.database, encoder=self.env.encoder
        )
        self.advance(HOUR)

    def _renew_lease(self) -> None:
        self.env.database.put(*etcd_entry("Lease", namespace="default", spec={"renewTime": self.now.isoformat()}))


def create_shop(timeline: ObjectTimeline) -> None:
    """Write three hourly versions of the ConfigMap `settings`. Delete the ConfigMap `old` after the second version."""
    timeline.put("Namespace/default", "Namespace/kube-system", "Namespace/shop")
    timeline.put("ConfigMap/settings", after=HOUR, data={"x": "1"})
    timeline.put("ConfigMap/settings", after=HOUR, data={"x": "2"})
    timeline.put("ConfigMap/old")
    timeline.delete("ConfigMap/old")
    timeline.put("ConfigMap/settings", after=HOUR, data={"x": "3"})


def delete_shop_and_wait_two_days(timeline: ObjectTimeline) -> None:
    timeline.delete("ConfigMap/settings", "Namespace/shop")
    for _ in range(12):
        timeline.advance(4 * HOUR)


@pytest.fixture
def timeline(tmp_path: Path) -> ObjectTimeline:
    timeline = ObjectTimeline(RecordedCluster(tmp_path))
    create_shop(timeline)
    delete_shop_and_wait_two_days(timeline)
    return timeline


def stored_history(timeline: ObjectTimeline) -> StoredHistory:
    env = timeline.env
    return StoredHistory(env.catalog, read_change_log(env.archive), env.ports, warn=lambda _: None)


def undo_from_log(
    timeline: ObjectTimeline, selector: ObjectSelector, *, latest: MemberSource | None = None
) -> RestoreDraft:
    """Plan an undo from the change log. `latest` is a member's recent history, which is searched first."""
    with closing(stored_history(timeline)) as store:
        sources = search_in(partial(nullcontext, latest) if latest else None, store)
        return draft_undo(selector, sources, FakeObjectServer())


def list_deleted(timeline: ObjectTimeline, *arguments: object) -> CommandResult:
    return timeline.cluster.run("objects", "list", "--deleted", *arguments)


def deleted_by_name(timeline: ObjectTimeline, *arguments: object) -> dict[str, dict[str, Any]]:
    return {item["name"]: item for item in list_deleted(timeline, *arguments, "-o", "json").document["objects"]}


SINCE = ("--since", "2026-08-01")


def test_deletion_is_undone_days_later(timeline: ObjectTimeline) -> None:
    """The last version is restored. An object that was deleted on purpose an hour earlier is not."""
    created = {
        planned.stored.name: planned.stored
        for planned in undo_from_log(timeline, SHOP).plan
        if planned.action is ObjectAction.CREATE
    }

    assert created.keys() & {"shop", "settings", "old"} == {"shop", "settings"}
    assert document_of(created["settings"].encoded())["data"] == {"x": "3"}


def test_recent_pod_deletion_does_not_hide_an_older_deletion(timeline: ObjectTimeline) -> None:
    """The pods of a CronJob are deleted constantly."""
    timeline.env.database.compact(timeline.env.database.revision)
    timeline.put("Pod/tick")
    timeline.delete("Pod/tick")

    with boltdb.open_versions(timeline.env.database.to_bytes()) as member:
        for selector in (SHOP, ObjectSelector()):
            draft = undo_from_log(
                timeline, selector, latest=MemberSource(name="etcd", until=member.revision, versions=member)
            )
            assert {planned.stored.name for planned in draft.plan} >= {"shop", "settings"}


def test_lists_deletions_with_their_times_and_a_restore_command(timeline: ObjectTimeline) -> None:
    deleted = deleted_by_name(timeline, *SINCE)
    shown = list_deleted(timeline, *SINCE, "--trust-unsigned", timeline.cluster.base.id)

    resources = {name: item["resource"] for name, item in deleted.items()}
    assert resources == {"shop": "namespaces", "settings": "configmaps", "old": "configmaps"}
    assert deleted["shop"]["deleted_at"] > deleted["settings"]["deleted_at"]
    assert shown.status == 0
    assert f"-n shop --revision {deleted['settings']['revision'] - 1} --dry-run" in shown.out


def test_history_lists_every_version_with_a_time_that_show_accepts(timeline: ObjectTimeline) -> None:
    """With `--limit 1`, only the base snapshot of the recording is read."""
    edit_times = [format_rfc3339(time) for time in timeline.write_times["ConfigMap/settings"]]
    arguments = ("cm/settings", "-n", "shop", "-o", "json")

    newest, *versions = timeline.cluster.run("objects", "history", *arguments, "--limit", 1).document["versions"]
    shown = timeline.cluster.run("objects", "show", *arguments, "--at", edit_times[1])

    assert newest["is_deletion"]
    assert shown.document["data"] == {"x": "2"}
    assert [version["at"] for version in versions if not version["is_deletion"]] == edit_times[::-1]


def test_missing_segment_is_reported_and_does_not_hide_other_versions(timeline: ObjectTimeline) -> None:
    versions = partial(stored_history(timeline).log_reader.versions, SETTINGS.without_contents())
    second = [version.revision for version, _ in versions()][2]
    timeline.env.store.delete(
        timeline.cluster.key(next(segment for segment in timeline.cluster.segments if segment.name.last >= second))
    )

    remaining = [version.revision for version, _ in versions()]

    assert second not in remaining
    assert len(remaining) >= 3
    assert timeline.env.events.named("changes.unreadable")


def test_objects_restored_by_a_recovery_are_not_listed_as_deleted(tmp_path: Path) -> None:
    """A recovery produces no events. The objects reappear on the members, and later in the next snapshot."""
    timeline = ObjectTimeline(RecordedCluster(tmp_path))
    create_shop(timeline)
    restored = deepcopy(timeline.env.database)
    delete_shop_and_wait_two_days(timeline)
    members = SimpleNamespace(endpoints=("m1",), history=lambda *_, **__: boltdb.open_versions(restored.to_bytes()))
    logged = LoggedDeletions(stored_history(timeline), members, warn=lambda _: None)
    deleted_keys = [
        parse_record_key(change.record)
        for change in logged.deleted_since(ObjectSelector(), timeline.cluster.base.taken_at)
    ]
    restored.revision = restored.restored_at = timeline.env.database.revision + 1_000_000
    restored.put(b"/registry/masterleases/10.0.0.1", b"")
    timeline.env.database = restored
    timeline.restart_recording()

    assert deleted_keys == [b"/registry/configmaps/shop/old"]
    assert list(deleted_by_name(timeline, *SINCE)) == list(deleted_by_name(timeline, "-n", "shop")) == ["old"]


def test_lists_only_objects_that_were_not_recreated_with_their_namespace(timeline: ObjectTimeline) -> None:
    """The last relevant deletion happened while the namespace was terminating."""
    timeline.put("Namespace/shop", "ConfigMap/settings", "Secret/token", "Pod/web-1")
    timeline.put("Namespace/shop", deletionTimestamp=format_rfc3339(timeline.now))
    timeline.delete("Secret/token", "Pod/web-1", "ConfigMap/settings", "Namespace/shop")
    timeline.put("Namespace/shop", "ConfigMap/settings")

    assert {name: item["is_going"] for name, item in deleted_by_name(timeline).items()} == {
        "token": False,
        "web-1": False,
    }


def test_objects_recreated_after_a_snapshot_are_not_listed_as_deleted(timeline: ObjectTimeline) -> None:
    """The snapshot contains the deletions, but not the later writes."""
    timeline.take_snapshot()
    timeline.put("ConfigMap/settings", "ConfigMap/old", "Namespace/shop")

    assert list_deleted(timeline).status == SnapshotNotFound.exit_status


def test_since_suggests_etcd_after_the_end_of_the_log_and_rejects_a_future_time(timeline: ObjectTimeline) -> None:
    """An idle cluster extends its change log only once per minute."""
    result = list_deleted(timeline, "--since", "5s")
    future = list_deleted(timeline, "--since", "2999-01-01")

    assert result.status == 0
    assert f"ends at {format_timestamp(timeline.now + SECOND)}" in result.err
    assert " to 2026" not in result.err
    assert f"etcd-dr objects list --store {timeline.env.directory / 'exported'} --deleted" in result.err
    assert future.status == UsageError.exit_status
    assert "in the future" in future.err


def test_reports_a_gap_in_the_log_and_the_objects_deleted_during_it(timeline: ObjectTimeline) -> None:
    """The deletions are detected by comparing the snapshots before and after the gap."""
    timeline.put("Namespace/shop", "ConfigMap/kept", "ConfigMap/lost", "ConfigMap/edited", "ConfigMap/back")
    timeline.take_snapshot()
    log_end = timeline.put("ConfigMap/edited", "ConfigMap/new") + SECOND
    last_revision = timeline.cluster.log.revision
    for name in ("lost", "edited", "back", "new"):
        timeline.env.database.delete(etcd_entry(f"ConfigMap/{name}")[0])
    timeline.now += 3 * HOUR
    timeline.restart_recording()
    gap = {"since": format_rfc3339(log_end), "until": format_rfc3339(timeline.now - HOUR)}
    since = ("--since", format_rfc3339(timeline.put("ConfigMap/back") - 10 * HOUR))

    listed = list_deleted(timeline, *since, "-o", "json")
    shown = list_deleted(timeline, *since)

    between = {item["name"]: item["deleted_between"] for item in listed.document["objects"]}
    assert between == {name: [*gap.values()] for name in ("lost", "edited", "new")}
    assert listed.document["gaps"] == [gap]
    assert format_timestamp(log_end) in listed.err
    assert f"-n shop --revision {last_revision} --dry-run" in shown.out
    assert list_deleted(timeline, "--since", gap["until"], "-o", "json").document["gaps"] == []
