"""Prepare a Kubernetes object restore plan for the user to confirm.

Also reports omitted objects that the user might expect the plan to include.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.deletions import CRD_RESOURCE, ROUTINELY_DELETED_RESOURCES
from etcd_dr.domain.objects.helm import HelmRelease
from etcd_dr.domain.objects.plan import ObjectAction, PlannedObject, strip_request_prefix
from etcd_dr.domain.objects.selector import ObjectSelector, matches_kind
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.text import format_count
from etcd_dr.errors import ApiDenied, RevisionUnavailable, SnapshotNotFound, UsageError
from etcd_dr.hints import ShellCommand, format_flags, hint
from etcd_dr.ports.kubernetes import ObjectServer
from etcd_dr.workflows.history.cluster import (
    MAX_SEARCHED_SNAPSHOTS,
)
from etcd_dr.workflows.objects.find import (
    ClusterChoice,
    MatchedObjects,
    ObjectDatabase,
    ObjectHistory,
    find_before_deletion,
    find_deleted,
    find_live,
)
from etcd_dr.workflows.objects.helm_releases import ReleasePlanner
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions, live_system_uid, plan_restore
from etcd_dr.workflows.objects.search import ObjectSearch, ObjectSource, ObjectSources

_CONTAINER_KINDS = {"namespaces": "namespace", CRD_RESOURCE: "crd"}
"""Maps each resource type that contains other objects to its KIND on the command line.

For these types, a KIND/NAME argument also selects the contained objects.
"""
_PULL_SECRETS = ObjectField(3, "imagePullSecrets")
FindObjects = Callable[[ObjectSelector], MatchedObjects]
_MISSING_OBJECT_ACTIONS = (ObjectAction.CREATE, ObjectAction.ASK)


def find_missing_contents(
    plan: Sequence[PlannedObject], matches: MatchedObjects, *, server: ObjectServer, find: FindObjects
) -> dict[str, tuple[StoredObject, ...]]:
    """Return the deleted objects that belong to a restored namespace or CRD but are not in the plan.

    If a selector matches a namespace or CRD but not its objects, it would be restored empty. Objects in a namespace
    that was never deleted are ignored, because their deletion is assumed to be intentional.

    The result is keyed by the KIND/NAME of the namespace or CRD. `find` and `matches` must use the same source.
    """
    selected = {stored.identity for stored in matches.objects}
    emptied = [
        planned.stored
        for planned in plan
        if planned.stored.builtin_resource in _CONTAINER_KINDS
        and planned.identity in selected
        and (planned.action is ObjectAction.CREATE or planned.is_recreated)
    ]
    missing: dict[str, tuple[StoredObject, ...]] = {}
    for container in emptied:
        kind = _CONTAINER_KINDS[container.builtin_resource]
        contents = find(ObjectSelector(names=((kind, container.name),)))
        unselected = tuple(
            stored
            for stored in contents.objects
            if stored.identity not in selected
            and container.name in (stored.namespace, f"{stored.resource}.{stored.group}")
            and not _is_default_service_account(stored)
        )
        options = ObjectRestoreOptions()
        missing_actions = (ObjectAction.CREATE, ObjectAction.ASK, ObjectAction.REFUSED)
        contents_plan = (
            plan_restore(replace(contents, objects=unselected, deletions={}), server=server, options=options)
            if unselected
            else ()
        )
        missing_identities = {planned.identity for planned in contents_plan if planned.action in missing_actions}
        if missing_identities:
            missing[f"{kind}/{container.name}"] = tuple(
                stored for stored in unselected if stored.identity in missing_identities
            )
    return missing


def _is_default_service_account(stored: StoredObject) -> bool:
    is_default = (stored.builtin_kind, stored.name) == ("ServiceAccount", "default")
    return is_default and not stored.body.has(_PULL_SECRETS)


class UnmatchedSelectors(NamedTuple):
    namespaces: tuple[str, ...] = ()
    names: tuple[str, ...] = ()


def find_unmatched(
    matches: MatchedObjects, selection: ObjectSelector, *, server: ObjectServer, is_undo: bool
) -> UnmatchedSelectors:
    """Return the requested namespaces and names that did not match any object in the restore source.

    If `is_undo` is set, objects that still exist in the cluster are not reported, because there is no deletion to undo.
    """
    matched_namespaces = {stored.namespace for stored in matches.objects}
    matched_namespaces |= {stored.name for stored in matches.objects if stored.builtin_kind == "Namespace"}

    namespaces = []
    # Ignore `-n` if the names matched only cluster-scoped objects.
    if not selection.names or any(stored.namespace for stored in matches.objects):
        for name in selection.namespaces:
            is_matched = name in matched_namespaces
            if not is_matched and not (is_undo and _exists("namespace", name, (), server)):
                namespaces.append(name)

    names = []
    for kind, name in selection.names:
        is_matched = any(ObjectSelector(names=((kind, name),)).matches(stored) for stored in matches.objects)
        if not is_matched and not (is_undo and _exists(kind, name, selection.namespaces, server)):
            names.append(f"{kind}/{name}")
    return UnmatchedSelectors(tuple(namespaces), tuple(names))


def _exists(kind: str, name: str, namespaces: tuple[str, ...], server: ObjectServer) -> bool:
    """Return whether an object exists. If access is denied, return True so that it is not reported as missing."""
    resources = server.resources().all
    resource = next(
        (candidate for candidate in resources if matches_kind(kind, candidate.wrap({"metadata": {}}))), None
    )
    if resource is None:
        return False
    try:
        if resource.is_namespaced and not namespaces:
            return any(candidate["metadata"]["name"] == name for candidate in server.list(resource, only_metadata=True))
        searched_namespaces = namespaces if resource.is_namespaced else ("",)
        return any(server.get(resource, namespace, name) is not None for namespace in searched_namespaces)
    except ApiDenied:
        return True


@dataclass(frozen=True, slots=True)
class ObjectRestoreRequest:
    """A request to restore objects. `has_explicit_source` is true if the user specified a snapshot, file or time."""

    selection: ObjectSelector
    options: ObjectRestoreOptions
    choice: ClusterChoice
    has_explicit_source: bool
    revision: int | None
    before_deletion: bool

    @property
    def searches_sources(self) -> bool:
        """Whether to search backward through the restore sources until a deleted object is found."""
        return self.before_deletion and not self.has_explicit_source

    def check(self) -> None:
        if self.selection.matches_all and not self.before_deletion:
            raise UsageError(
                "no objects were specified",
                next_step="Specify objects (deployment/web) or a namespace (-n shop), or use --before-deletion to "
                "restore recently deleted objects.",
            )
        if self.before_deletion and self.revision is not None:
            raise UsageError(
                "these options cannot be used together",
                subject="--before-deletion and --revision",
                next_step="Specify only one of the two options.",
            )


@dataclass(frozen=True, slots=True)
class RestoreDraft:
    """An unconfirmed restore plan and its data source."""

    source: str
    matches: MatchedObjects
    plan: tuple[PlannedObject, ...]
    missing_contents: dict[str, tuple[StoredObject, ...]]
    source_uid: str = ""
    """The UID of the source's `kube-system` namespace, or empty if it is unknown."""
    missing_from_releases: dict[HelmRelease, tuple[StoredObject, ...]] = field(default_factory=dict)
    unselected_releases: tuple[HelmRelease, ...] = ()
    is_source_expiring: bool = False
    """Whether the source is the history of the running cluster, which the next compactions discard."""

    @property
    def has_missing_objects(self) -> bool:
        return bool(self.missing_contents) or any(planned.action in _MISSING_OBJECT_ACTIONS for planned in self.plan)

    @property
    def is_routine(self) -> bool:
        """Whether all missing objects are of types that Kubernetes routinely creates and deletes."""
        missing = {planned.stored.identity for planned in self.plan if planned.action in _MISSING_OBJECT_ACTIONS}
        deleted = (stored for stored in self.matches.objects if stored.identity in missing)
        return not self.missing_contents and all(
            stored.builtin_resource in ROUTINELY_DELETED_RESOURCES for stored in deleted
        )

    @property
    def write_count(self) -> int:
        return count_writes(self.plan)


def count_writes(plan: Sequence[PlannedObject]) -> int:
    return sum(planned.action.writes for planned in plan)


def draft_restore(
    request: ObjectRestoreRequest, sources: ObjectSources, *, server: ObjectServer, warn: Callable[[str], object]
) -> RestoreDraft:
    """Find the requested objects and plan their restore.

    Raises SnapshotNotFound if no objects match, ApiDenied if every action is forbidden, and UsageError if etcd and the
    API server belong to different clusters.
    """
    if request.searches_sources:
        with sources.open_search(request.choice) as search:
            draft = _draft_undo(request, search, server, warn)
    elif request.revision is not None:
        with sources.open_search(request.choice) as search:
            look_up = partial(search.at_revision, revision=request.revision)
            lookup = look_up(request.selection)
            draft = _build_draft(
                lookup.headline,
                lookup.matches,
                lambda selection: look_up(selection).matches,
                server=server,
                options=request.options,
            )
            draft = replace(draft, source_uid=lookup.uid, is_source_expiring=lookup.is_live)
    else:
        with sources.open_database() as database:
            objects = request.choice.database(database.versions)
            if request.before_deletion:
                draft = _draft_undo_from_snapshot(database.headline, objects, request, server)
            else:
                find = partial(find_live, objects)
                draft = _build_draft(
                    database.headline, find(request.selection), find, server=server, options=request.options
                )
            draft = replace(draft, source_uid=objects.uid)
    if not draft.plan:
        if request.before_deletion:
            raise SnapshotNotFound(
                f"no matching objects found in {draft.source}", next_step="To search all sources, omit --from and --at."
            )
        raise SnapshotNotFound(
            f"no matching objects found in {draft.source}",
            next_step="If the objects were deleted, run the same command with --before-deletion.",
        )
    _check_permissions(draft.plan, server)
    return draft


def _build_draft(
    source: str, matches: MatchedObjects, find: FindObjects, *, server: ObjectServer, options: ObjectRestoreOptions
) -> RestoreDraft:
    plan = plan_restore(matches, server=server, options=options)
    releases = ReleasePlanner(plan, matches, server=server, options=options)
    releases.adjust()
    return RestoreDraft(
        source,
        releases.matches,
        tuple(releases.plan.values()),
        find_missing_contents(plan, matches, server=server, find=find),
        missing_from_releases=releases.missing_objects,
        unselected_releases=tuple(releases.unselected),
    )


def _draft_undo_from_snapshot(
    source: str, objects: ObjectDatabase, request: ObjectRestoreRequest, server: ObjectServer
) -> RestoreDraft:
    """Plan to restore the snapshot's objects or, if none is missing, to undo the deletions in its history."""

    def build(find: FindObjects) -> RestoreDraft:
        return _build_draft(source, find(request.selection), find, server=server, options=request.options)

    draft = build(partial(find_before_deletion, objects))
    # Repeating a finished restore must not undo further deletions.
    was_restored = any(planned.is_recreated for planned in draft.plan)
    if was_restored or draft.has_missing_objects or draft.write_count or request.selection.names:
        return draft
    deleted = build(partial(find_deleted, objects))
    return draft if deleted.is_routine else deleted


def _draft_undo(
    request: ObjectRestoreRequest, search: ObjectSearch, server: ObjectServer, warn: Callable[[str], object]
) -> RestoreDraft:
    searched: list[str] = []
    fallback: RestoreDraft | None = None
    for source in search.deletion_sources(request.selection, snapshot_limit=MAX_SEARCHED_SNAPSHOTS):
        if (draft := _draft_undo_from(source, request, search, server, warn)) is None:
            continue
        searched.append(source.name)
        if draft.has_missing_objects:
            is_live = len(searched) == 1 and not source.from_argument
            return _skip_routine_deletions(draft, request, search, server, warn) if is_live else draft
        if fallback is None or not fallback.plan:
            fallback = draft
    if fallback is not None and fallback.plan:
        return fallback
    if not searched:
        raise search.history.no_source_error()
    next_step = hint(
        "Check the spelling against the list of deleted objects:", ShellCommand("etcd-dr objects list --deleted")
    )
    if search.history.open_store is None:
        next_step = "Check the spelling. To search for earlier deletions, specify the store with --store PLACE."
    raise SnapshotNotFound(f"no matching recent deletions found in {' or '.join(searched)}", next_step=next_step)


def _draft_undo_from(
    source: ObjectSource,
    request: ObjectRestoreRequest,
    search: ObjectSearch,
    server: ObjectServer,
    warn: Callable[[str], object],
) -> RestoreDraft | None:
    """Draft a plan that restores deleted objects from the history in `source`.

    Returns None if etcd was compacted while the history was being read.
    """
    # If the entire cluster is selected, consider only deleted objects. Comparing all objects could take an hour.
    deletions_only = not source.from_argument or request.selection.matches_all
    try:
        objects = search.objects_in(source)
        if isinstance(objects, ObjectDatabase) and not deletions_only:
            return replace(_draft_undo_from_snapshot(source.name, objects, request, server), source_uid=objects.uid)
        find = partial(find_deleted, objects)
        matches = find(request.selection)
    except RevisionUnavailable as error:
        warn(f"{source.name}: {error.message}")
        return None
    if not source.from_argument:
        _check_cluster(source, objects, server)
    draft = _build_draft(source.name, matches, find, server=server, options=request.options)
    return replace(draft, source_uid=objects.uid, is_source_expiring=search.is_live(source))


def _skip_routine_deletions(
    draft: RestoreDraft,
    request: ObjectRestoreRequest,
    search: ObjectSearch,
    server: ObjectServer,
    warn: Callable[[str], object],
) -> RestoreDraft:
    """Fall back to an earlier deletion if `draft` contains only objects that Kubernetes deletes routinely.

    For example, a recent pod deletion should not hide an earlier namespace deletion. `draft` is returned unchanged if
    the user selected objects by name, or if the change log has no suitable earlier deletion.
    """
    if request.selection.names or not draft.is_routine:
        return draft
    for source in search.logged_deletion_sources(request.selection):
        older = _draft_undo_from(source, request, search, server, warn)
        if older is not None and older.has_missing_objects and not older.is_routine:
            names = [
                str(planned.stored.identity) for planned in draft.plan if planned.action in _MISSING_OBJECT_ACTIONS
            ]
            others = f" and {len(names) - 1} more" if len(names) > 1 else ""
            warn(
                f"Skipping the latest deletion ({names[0]}{others}), because Kubernetes routinely deletes objects of "
                "this type. To restore a skipped object, specify it by name."
            )
            return older
    return draft


def _check_permissions(plan: Sequence[PlannedObject], server: ObjectServer) -> None:
    forbidden = [
        planned for planned in plan if planned.action is ObjectAction.REFUSED and "forbidden" in planned.reason
    ]
    if forbidden and all(planned in forbidden or planned.action is ObjectAction.SKIP for planned in plan):
        namespace = format_flags({"-n": forbidden[0].stored.namespace or None})
        raise ApiDenied(
            f"{strip_request_prefix(forbidden[0].reason)} ({format_count(len(forbidden), 'object')} affected)",
            subject=server.cluster,
            next_step=hint("Check your permissions:", ShellCommand(f"kubectl auth can-i --list{namespace}")),
        )


def _check_cluster(source: ObjectSource, objects: ObjectHistory, server: ObjectServer) -> None:
    """Raise UsageError if etcd and the API server belong to different clusters, which is almost always a mistake."""
    live = live_system_uid(server)
    if objects.uid and live and objects.uid != live:
        raise UsageError(
            f"the source ({source.name}) belongs to a different cluster than {server.cluster}",
            next_step="Select the correct cluster with --kubeconfig FILE or --kube-context NAME.",
        )
