"""Where an undo looks, one place after the other, and objects in the log of changes: each version with its second."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from copy import deepcopy
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from builders.command_line import Done
from builders.object_restore import ObjectRestoreHarness
from etcd_dr import boltdb
from etcd_dr.domain.database import parse_record_key
from etcd_dr.domain.objects.plan import ObjectAction
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_timestamp
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import ApiDenied, NoUsableMember, SnapshotNotFound, UsageError
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.keys.databases import (
    OpenDatabase,
)
from etcd_dr.workflows.objects.draft import ObjectRestoreRequest, RestoreDraft, draft_restore
from etcd_dr.workflows.objects.find import ClusterChoice, ObjectHistory
from etcd_dr.workflows.objects.logged import LoggedObjects
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions
from etcd_dr.workflows.objects.sources import ObjectSources, ObjectWindow
from fakes.changes import RecordedLog
from fakes.etcd_history import EtcdHistory
from fakes.object_server import FakeObjectServer
from fakes.objects import entry, file_of
from fakes.stored_objects import document_of
from rows import bend, rows
from scenarios.moments_world import SECOND, RecordedWorld

HOUR = timedelta(hours=1)
SHOP, SETTINGS = ObjectSelector(namespaces=("shop",)), ObjectSelector(names=(("cm", "settings"),))


def undo(wanted: ObjectSelector, places: ObjectSources, server: FakeObjectServer) -> RestoreDraft:
    order = ObjectRestoreRequest(
        wanted, ObjectRestoreOptions(), ClusterChoice(), has_explicit_source=False, revision=None, before_deletion=True
    )
    order.check()
    return draft_restore(order, places, server=server, warn=lambda _: None)


def shelf(looked: list[str], **places: str) -> ObjectSources:
    """Return places by their names, the newest first, in which the ConfigMap is `missing`, `alive` or `deleted`."""

    def minutes(_limit: int) -> Iterator[ObjectWindow]:
        for name, state in places.items():
            history, (key, value) = EtcdHistory(), entry("ConfigMap/settings", uid="old")
            for namespace in ("default", "kube-system", "shop"):
                history.put(*entry(f"Namespace/{namespace}", uid=f"old-{namespace}"))
            for each in {"missing": [], "alive": [value], "deleted": [value, None]}[state]:
                history.transact([(key, each)])
            looked.append(name)
            with boltdb.open_versions(file_of(history)) as versions:
                yield ObjectWindow.of(OpenDatabase(versions, name), from_argument="" if name == "member" else name)

    return ObjectSources(ExitStack, minutes, lambda: bool(places))


@pytest.mark.parametrize(("member", "opened"), [("missing", ["member", "newer"]), ("deleted", ["member"])])
def test_undo_looks_back_until_something_is_missing(member: str, opened: list[str]) -> None:
    """The member remembers what was deleted just now; of two snapshots that have it the newer one counts."""
    looked: list[str] = []

    draft = undo(SETTINGS, shelf(looked, member=member, newer="alive", older="alive"), FakeObjectServer())

    assert (draft.source, looked, draft.write_count >= 1) == (opened[-1], opened, True)
    assert [each.action for each in draft.plan if each.stored.kind == "ConfigMap"] == [ObjectAction.CREATE]


DELETED = {"member": "deleted"}
REFUSED = {
    "it is nowhere": (
        {"member": "missing", "newer": "missing"},
        "",
        SnapshotNotFound,
        "recent deletions found in member or newer",
    ),
    "no place is not an empty one": ({}, "", NoUsableMember, "no etcd endpoints or snapshot store configured"),
    "the kubeconfig is another cluster's": (
        DELETED,
        "make Namespace/kube-system",
        UsageError,
        "belongs to a different cluster",
    ),
    "told once": (DELETED, "make Namespace/shop; fail forbidden kind=ConfigMap", ApiDenied, "1 object affected"),
}


@rows("places, orders, error, said", REFUSED)
def test_undo_is_refused(places: dict[str, str], orders: str, error: type[Exception], said: str) -> None:
    with pytest.raises(error, match=said):
        undo(SETTINGS, shelf([], **places), bend(ObjectRestoreHarness(), orders).server)


def test_all_of_a_cluster_is_not_restored_by_accident() -> None:
    """Without a word for what is meant, only deletions are undone."""
    with pytest.raises(UsageError, match="no objects were specified"):
        ObjectRestoreRequest(
            ObjectSelector(), ObjectRestoreOptions(), ClusterChoice(), True, revision=None, before_deletion=False
        ).check()


class ShopWorld(RecordedWorld):
    """A namespace with a ConfigMap that is edited twice; an hour later all of it is deleted, and two days pass."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.now = self.base.taken_at + 30 * SECOND
        self.put("Namespace/default", "Namespace/kube-system", "Namespace/shop")
        self.edits = [self.put("ConfigMap/settings", after=HOUR, data={"x": number}) for number in "12"]
        self.put("ConfigMap/old")
        self.delete("ConfigMap/old")
        self.edits.append(self.put("ConfigMap/settings", after=HOUR, data={"x": "3"}))
        self.before = deepcopy(self.database)
        self.delete("ConfigMap/settings", "Namespace/shop")
        for _ in range(12):
            self.keep(4 * HOUR)

    def put(self, *objects: str, after: timedelta = SECOND, **fields: object) -> datetime:
        for what in objects:
            self.keep(after, partial(self.database.put, *entry(what, uid=f"old-{what}", **fields)))
        return self.now

    def delete(self, *objects: str) -> None:
        for what in objects:
            self.keep(SECOND, partial(self.database.delete, entry(what)[0]))

    def keep(self, after: timedelta, write: Callable[[], object] = lambda: None) -> None:
        """Record a write between two renewals of a Lease, which nodes make all the time."""
        for act, passes in ((write, after), (lambda: None, timedelta())):
            self.database.put(*entry("Lease", namespace="default", spec={"renewTime": self.now.isoformat()}))
            act()
            self.now += passes
        self.log.follow(at=self.now)
        self.log.store(until=self.now + SECOND)

    def snapshot(self) -> Snapshot:
        self.clock.advance((self.now - self.clock.now()).total_seconds())
        self.share(self.database)
        taken = self.take().snapshot
        self.now = taken.taken_at
        return taken

    def record_anew(self) -> None:
        """Begin a log behind a new snapshot. What was written since the last one ended is in neither."""
        self.log = RecordedLog(self.archive, self.snapshot(), self.database, encoder=self.encoder)
        self.keep(HOUR)

    def logged(self, *members: object) -> LoggedObjects:
        return LoggedObjects(read_change_log(self.archive), self.catalog, self.ports, *members)

    def undo(self, wanted: ObjectSelector, *, latest: ObjectWindow | None = None) -> RestoreDraft:
        """Plan an undo from the log; `latest`: a member answers first."""
        deletions = partial(self.logged().deletions, wanted)
        places = ObjectSources(
            ExitStack, lambda _: (each for each in ([latest] if latest else deletions())), lambda: True
        )
        return undo(wanted, replace(places, logged=deletions), FakeObjectServer())

    def listed(self, *words: object) -> Done:
        return self.run("objects", "list", "--deleted", *words)

    def gone(self, *words: object) -> dict[str, dict[str, Any]]:
        """Return what is listed as deleted, by name."""
        return {each["name"]: each for each in self.listed(*words, "-o", "json").document["objects"]}


SINCE = ("--since", "2026-08-01")


def test_deletion_is_undone_days_later(world: ShopWorld) -> None:
    """With the last state before it; what was deleted on purpose an hour earlier stays away."""
    created = {each.stored.name: each.stored for each in world.undo(SHOP).plan if each.action is ObjectAction.CREATE}

    assert created.keys() & {"shop", "settings", "old"} == {"shop", "settings"}
    assert document_of(created["settings"].encoded())["data"] == {"x": "3"}


def test_pod_that_went_this_minute_hides_no_older_deletion(world: ShopWorld) -> None:
    """A CronJob's pods go all the time."""
    world.database.compact(world.database.revision)
    bend(world, "put Pod/tick; delete Pod/tick")

    with boltdb.open_versions(world.database.to_bytes()) as member:
        for wanted in (SHOP, ObjectSelector()):
            draft = world.undo(wanted, latest=ObjectWindow("etcd", member))
            assert {each.stored.name for each in draft.plan} >= {"shop", "settings"}


def test_deletions_are_listed_with_their_second_for_whoever_does_not_know_when(world: ShopWorld) -> None:
    """The command below them brings back the state right before."""
    gone, shown = world.gone(*SINCE), world.listed(*SINCE, "--trust-unsigned", world.base.id)

    resources = {name: each["resource"] for name, each in gone.items()}
    assert resources == {"shop": "namespaces", "settings": "configmaps", "old": "configmaps"}
    assert gone["shop"]["deleted_at"] > gone["settings"]["deleted_at"]
    assert (shown.status, f"-n shop --revision {gone['settings']['revision'] - 1} --dry-run" in shown.out) == (0, True)


def test_history_has_every_version_with_the_second_at_which_it_can_be_shown(world: ShopWorld) -> None:
    """One snapshot is read, the one that the log begins behind."""
    named = ("cm/settings", "-n", "shop", "-o", "json")

    newest, *versions = world.run("objects", "history", *named, "--limit", 1).document["versions"]
    shown = world.run("objects", "show", *named, "--at", format_rfc3339(world.edits[1]))

    assert (newest["is_deletion"], shown.document["data"]) == (True, {"x": "2"})
    assert [each["at"] for each in versions if not each["is_deletion"]] == [*map(format_rfc3339, world.edits[::-1])]


def test_part_of_the_log_that_vanished_is_told_and_hides_no_other_version(world: ShopWorld) -> None:
    versions = partial(world.logged().versions, SETTINGS.without_contents(), ObjectHistory(EtcdHistory()))
    second = list(versions())[2].revision
    world.store.delete(world.key(next(each for each in world.segments if each.name.last >= second)))

    left = [each.revision for each in versions()]

    assert (second in left, len(left) >= 3) == (False, True)
    assert world.events.of("changes.unreadable")


def test_what_a_recovery_brought_back_is_not_listed_as_deleted(world: ShopWorld) -> None:
    """It writes no events: the members have the objects again, and later the snapshot behind it."""
    restored = world.before
    members = SimpleNamespace(endpoints=("m1",), history=lambda *_, **__: boltdb.open_versions(restored.to_bytes()))
    at_once = [
        parse_record_key(each.record)
        for each in world.logged(members).deleted_since(ObjectSelector(), world.base.taken_at)
    ]
    restored.revision = restored.restored_at = world.database.revision + 1_000_000
    restored.put(b"/registry/masterleases/10.0.0.1", b"")
    world.database = restored
    world.record_anew()

    assert at_once == [b"/registry/configmaps/shop/old"]
    assert list(world.gone(*SINCE)) == list(world.gone("-n", "shop")) == ["old"]


def test_only_what_did_not_come_back_with_its_namespace_is_listed(world: ShopWorld) -> None:
    """The last deletion that counts lies in the middle of that of the namespace, which went on."""
    world.put("Namespace/shop", "ConfigMap/settings", "Secret/token", "Pod/web-1")
    world.put("Namespace/shop", deletionTimestamp=format_rfc3339(world.now))
    world.delete("Secret/token", "Pod/web-1", "ConfigMap/settings", "Namespace/shop")
    world.put("Namespace/shop", "ConfigMap/settings")

    assert {name: each["is_going"] for name, each in world.gone().items()} == {"token": False, "web-1": False}


def test_what_came_back_behind_a_snapshot_is_not_listed_from_it(world: ShopWorld) -> None:
    """A snapshot has the minutes before it, and nothing of what was restored since."""
    bend(world, "snapshot; put ConfigMap/settings ConfigMap/old Namespace/shop")

    assert world.listed().status == SnapshotNotFound.exit_status


def test_deletions_behind_the_end_of_the_log_are_looked_for_in_etcd(world: ShopWorld) -> None:
    """An idle cluster adds to its log each minute only. A time to come is refused."""
    done, future = world.listed("--since", "5s"), world.listed("--since", "2999-01-01")

    assert (done.status, f"ends at {format_timestamp(world.now + SECOND)}" in done.err, " to 2026" in done.err) == (
        0,
        True,
        False,
    )
    assert f"etcd-dr objects list --store {world.directory / 'kept'} --deleted" in done.err
    assert (future.status, "in the future" in future.err) == (UsageError.exit_status, True)


def test_time_without_a_log_is_named_and_what_vanished_in_it_is_listed_too(world: ShopWorld) -> None:
    """By the snapshots on both sides, with the command for the state before."""
    bend(world, "put Namespace/shop ConfigMap/kept ConfigMap/lost ConfigMap/edited ConfigMap/back; snapshot")
    ended, last = world.put("ConfigMap/edited", "ConfigMap/new") + SECOND, world.log.revision
    for name in ("lost", "edited", "back", "new"):
        world.database.delete(entry(f"ConfigMap/{name}")[0])
    world.now += 3 * HOUR
    world.record_anew()
    gap = {"since": format_rfc3339(ended), "until": format_rfc3339(world.now - HOUR)}
    since = ("--since", format_rfc3339(world.put("ConfigMap/back") - 10 * HOUR))

    listed, shown = world.listed(*since, "-o", "json"), world.listed(*since)

    between = {each["name"]: each["deleted_between"] for each in listed.document["objects"]}
    assert between == {name: [*gap.values()] for name in ("lost", "edited", "new")}
    assert (listed.document["gaps"], format_timestamp(ended) in listed.err) == ([gap], True)
    assert f"-n shop --revision {last} --dry-run" in shown.out
    assert world.listed("--since", gap["until"], "-o", "json").document["gaps"] == []
