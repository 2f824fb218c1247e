"""Adjusts a restore plan so that Helm can manage the releases that the plan restores.

1. If a release was installed again, records of the old installation that would hide the new one are skipped.
2. If the plan undoes `helm uninstall`, the newest record is restored as it was before that command. If the source does
   not have that version, the record's status is rewritten.
3. Objects of a restored release that would stay missing are reported, because a selection is never widened.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from operator import attrgetter

from etcd_dr.domain.objects.deletions import ROUTINELY_DELETED_RESOURCES
from etcd_dr.domain.objects.helm import RECORD_KINDS, HelmRelease, ReleaseRecord, owning_release
from etcd_dr.domain.objects.plan import ObjectAction, PlannedObject
from etcd_dr.domain.objects.stored import StoredObject, group_of
from etcd_dr.errors import ApiDenied, ApiUnreachable
from etcd_dr.ports.kubernetes import ObjectServer
from etcd_dr.workflows.objects.dry_run import get_if_readable
from etcd_dr.workflows.objects.find import MatchedObjects
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions, plan_restore

_NUMBER = attrgetter("number")


class ReleasePlanner:
    """Call `adjust`, and then read the public attributes."""

    def __init__(
        self,
        plan: Sequence[PlannedObject],
        matches: MatchedObjects,
        *,
        server: ObjectServer,
        options: ObjectRestoreOptions,
    ) -> None:
        self.plan = {planned.identity: planned for planned in plan}
        self.matches = matches
        self.missing_objects: dict[HelmRelease, tuple[StoredObject, ...]] = {}
        self.unselected: list[HelmRelease] = []
        """The releases that stay uninstalled, although the plan restores some of their objects."""
        self._server = server
        self._options = options
        self._listings: dict[str, list[ReleaseRecord]] = {}
        self._unreadable_namespaces: set[str] = set()

    def adjust(self) -> None:
        records: defaultdict[HelmRelease, list[ReleaseRecord]] = defaultdict(list)
        lost_records: set[HelmRelease] = set()
        lost_objects: set[HelmRelease] = set()
        for planned in self.plan.values():
            if record := ReleaseRecord.of(planned.stored):
                records[record.release].append(record)
                if _was_deleted(planned):
                    lost_records.add(record.release)
            elif _was_deleted(planned) and (release := owning_release(planned.stored)):
                lost_objects.add(release)
        for release in sorted(lost_records | lost_objects):
            self._adjust_release(release, records[release], restores_objects=release in lost_objects)

    def _adjust_release(self, release: HelmRelease, records: list[ReleaseRecord], *, restores_objects: bool) -> None:
        live = self._newest_live_record(release)
        if not records and (live is None or not self._options.selection.matches(live.stored)):
            if self._stays_uninstalled(release, live):
                self.unselected.append(release)
            return
        records = self._skip_old_installation(records, live)
        known = [*records, live] if live else records
        newest = max(known, key=_NUMBER)
        kept = live if live is not None and live.is_uninstalled and live.number == newest.number else None
        # A release that was uninstalled on purpose can have records in a namespace that was deleted later.
        was_purged = newest.status == "uninstalling" and kept is None
        is_undo = was_purged or (restores_objects and (newest.is_uninstalled or kept is not None))
        if is_undo:
            newest = self._undo_uninstall(kept or newest, known, overwrites=kept is not None)
        planned = self.plan.get(newest.stored.identity)
        if planned is None or newest.is_uninstalled or not (is_undo or _was_deleted(planned)):
            return
        deployed = max((record for record in records if record.status == "deployed"), key=_NUMBER, default=newest)
        if missing := tuple(self._find_missing_objects(deployed, includes_namespace=is_undo)):
            self.missing_objects[release] = missing

    def _stays_uninstalled(self, release: HelmRelease, live: ReleaseRecord | None) -> bool:
        if live is not None:
            return live.is_uninstalled
        # The absence of records proves nothing, because Helm can store them in another namespace or in a database.
        was_uninstalled = any(record.release == release for record in self.matches.before_uninstall)
        return was_uninstalled and release.namespace not in self._unreadable_namespaces

    def _skip_old_installation(self, records: list[ReleaseRecord], live: ReleaseRecord | None) -> list[ReleaseRecord]:
        """Return the records that remain."""
        others = [*records, *filter(None, [live])]
        remaining = []
        for record in records:
            if any(map(record.would_hide, others)) and not self.plan[record.stored.identity].is_overwrite_requested:
                reason = f"the record belongs to an earlier installation of {record.release}"
                self.plan[record.stored.identity] = PlannedObject(record.stored, ObjectAction.SKIP, reason)
            else:
                remaining.append(record)
        return remaining

    def _undo_uninstall(
        self, marked: ReleaseRecord, records: Sequence[ReleaseRecord], *, overwrites: bool
    ) -> ReleaseRecord:
        """Plan to write a usable version of the record that `helm uninstall` marked, and return that version."""
        identity = marked.stored.identity
        if not marked.is_readable:
            reason = f"cannot decode the record, so {marked.release} stays uninstalled"
            self.plan[identity] = PlannedObject(marked.stored, ObjectAction.REFUSED, reason)
            return marked
        record = _usable_version(marked, [*self.matches.before_uninstall, *records])
        others = (stored for stored in self.matches.objects if stored.identity != identity)
        self.matches = replace(self.matches, objects=(*others, record.stored), deletions={})
        options = replace(self._options, revert_changed=overwrites or self._options.revert_changed)
        plan = plan_restore(replace(self.matches, objects=(record.stored,)), server=self._server, options=options)
        planned = next(planned for planned in plan if planned.identity == identity)
        if planned.action.writes:
            planned = replace(planned, reason=f"{record.release} gets the status {record.status}")
        self.plan[identity] = planned
        return record

    def _newest_live_record(self, release: HelmRelease) -> ReleaseRecord | None:
        if release.namespace not in self._listings:
            self._listings[release.namespace] = list(self._list_records(release.namespace))
        records = [record for record in self._listings[release.namespace] if record.release == release]
        if not records:
            return None
        listed = max(records, key=_NUMBER).stored
        resource = self._server.resources().for_object(listed)
        live = get_if_readable(self._server, resource, listed.namespace, listed.name)
        return ReleaseRecord.of(resource.wrap(live)) if resource and live else None

    def _list_records(self, namespace: str) -> Iterator[ReleaseRecord]:
        """Yield the metadata of the live records, except for those that are about to be deleted."""
        for resource in filter(None, (self._server.resources().for_kind("", kind) for kind in RECORD_KINDS)):
            try:
                rows = list(self._server.list(resource, namespace, only_metadata=True))
            except (ApiDenied, ApiUnreachable):  # One undecryptable Secret makes the entire listing fail.
                self._unreadable_namespaces.add(namespace)
                continue
            for record in filter(None, (ReleaseRecord.of(resource.wrap(row)) for row in rows)):
                planned = self.plan.get(record.stored.identity)
                if planned is None or planned.action is not ObjectAction.CREATE:
                    yield record

    def _find_missing_objects(self, record: ReleaseRecord, *, includes_namespace: bool) -> Iterator[StoredObject]:
        """Yield the objects in the record's manifest that are neither in the plan nor in the cluster."""
        for manifest in record.manifests():
            resource = self._server.resources().for_kind(group_of(manifest["apiVersion"]), manifest["kind"])
            if resource is None:  # The objects of a missing CRD are restored together with it.
                continue
            metadata = manifest["metadata"]
            namespace = str(metadata.get("namespace") or record.release.namespace) if resource.is_namespaced else ""
            stored = resource.wrap({"metadata": {"name": metadata["name"], "namespace": namespace}})
            if stored.identity in self.plan or stored.builtin_resource in ROUTINELY_DELETED_RESOURCES:
                continue
            if includes_namespace or namespace != record.release.namespace:
                with suppress(ApiDenied, ApiUnreachable):
                    if self._server.get(resource, namespace, stored.name) is None:
                        yield stored


def _was_deleted(planned: PlannedObject) -> bool:
    return planned.action in (ObjectAction.CREATE, ObjectAction.ASK) or planned.is_recreated


def _usable_version(marked: ReleaseRecord, candidates: Sequence[ReleaseRecord]) -> ReleaseRecord:
    """Return a version of the record with a status that `helm upgrade` accepts."""
    related = [
        record
        for record in candidates
        if record.release == marked.release and not record.is_uninstalled and record.installed_at == marked.installed_at
    ]
    for record in related:
        if record.number == marked.number:
            return record.with_status("failed") if record.status.startswith("pending-") else record
    # If an older revision is the deployed one in the source, the restored objects do not match this revision.
    return marked.with_status("failed" if any(record.status == "deployed" for record in related) else "deployed")
