"""Prepare an object restore for the user to confirm.

This module chooses the source, finds the requested objects, plans the restore and rejects requests that cannot succeed.
It also reports objects that the user might expect but that the plan does not restore.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from etcd_dr.domain.objects.body import Step
from etcd_dr.domain.objects.deletions import BY_THEMSELVES, DEFINITIONS
from etcd_dr.domain.objects.plan import ObjectAction, Planned, without_request
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.objects.wanted import Wanted, is_kind
from etcd_dr.domain.text import count
from etcd_dr.errors import ApiDenied, RevisionUnavailable, SnapshotNotFound, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.kubernetes import ObjectServer
from etcd_dr.workflows.objects.find import (
    ClusterChoice,
    FoundObjects,
    ObjectDatabase,
    ObjectHistory,
    find_before,
    find_deleted,
    find_live,
)
from etcd_dr.workflows.objects.places import MOST_SNAPSHOTS, Minutes, Places, find_then
from etcd_dr.workflows.objects.plan import RestoreTerms, live_system_uid, plan_restore

_WORDS = {"namespaces": "namespace", DEFINITIONS: "crd"}
"""The command-line KIND of each resource whose KIND/NAME argument also selects the objects that it contains."""
_PULL_SECRETS = Step(3, "imagePullSecrets")
Find = Callable[[Wanted], FoundObjects]
"""A function that finds the selected objects in one source."""
_MISSING = (ObjectAction.CREATE, ObjectAction.ASK)


def find_kept_away(
    plan: Sequence[Planned], matches: FoundObjects, *, server: ObjectServer, find: Find
) -> dict[str, tuple[StoredObject, ...]]:
    """Return the missing objects that the plan omits, although it restores their namespace or CRD.

    A label or kind selector can match a namespace or CRD without its contents, which would restore it empty. Only
    namespaces and CRDs that were deleted are checked, because deletions from a surviving namespace are assumed to be
    intentional.

    The result is keyed by the KIND/NAME argument that would restore the objects. `find` must search the source of
    `matches`.
    """
    selected = {stored.identity for stored in matches.objects}
    emptied = [
        planned.found
        for planned in plan
        if planned.found.own_resource in _WORDS
        and planned.identity in selected
        and (planned.action is ObjectAction.CREATE or planned.is_another)
    ]
    missing: dict[str, tuple[StoredObject, ...]] = {}
    for container in emptied:
        kind = _WORDS[container.own_resource]
        contents = find(Wanted(names=((kind, container.name),)))
        unselected = tuple(
            stored
            for stored in contents.objects
            if stored.identity not in selected
            and container.name in (stored.namespace, f"{stored.resource}.{stored.group}")
            and not _comes_by_itself(stored)
        )
        options = RestoreTerms()
        missing_actions = (ObjectAction.CREATE, ObjectAction.ASK, ObjectAction.REFUSED)
        contents_plan = (
            plan_restore(replace(contents, objects=unselected, deletions={}), server=server, terms=options)
            if unselected
            else ()
        )
        missing_identities = {planned.identity for planned in contents_plan if planned.action in missing_actions}
        if missing_identities:
            missing[f"{kind}/{container.name}"] = tuple(
                stored for stored in unselected if stored.identity in missing_identities
            )
    return missing


def _comes_by_itself(stored: StoredObject) -> bool:
    """Return whether an object is a namespace's automatic `default` ServiceAccount and has no image pull secrets."""
    is_default = (stored.own_kind, stored.name) == ("ServiceAccount", "default")
    return is_default and not stored.body.has(_PULL_SECRETS)


class Unmet(NamedTuple):
    """The requested namespaces and KIND/NAME arguments that matched no object."""

    namespaces: tuple[str, ...] = ()
    names: tuple[str, ...] = ()


def find_unmet(matches: FoundObjects, selection: Wanted, *, server: ObjectServer, is_undo: bool) -> Unmet:
    """Return the requested namespaces and names that matched no object in the source.

    For example, one of several namespaces may have been deleted days before the others. If `is_undo` is set, objects
    that still exist are not reported, because they have no deletion to undo. Raises ApiUnreachable if that check fails.
    """
    matched_namespaces = {stored.namespace for stored in matches.objects}
    matched_namespaces |= {stored.name for stored in matches.objects if stored.own_kind == "Namespace"}

    namespaces = []
    # Ignore `-n` if the names matched only cluster-scoped objects.
    if not selection.names or any(stored.namespace for stored in matches.objects):
        for name in selection.namespaces:
            is_matched = name in matched_namespaces
            if not is_matched and not (is_undo and _lives("namespace", name, (), server)):
                namespaces.append(name)

    names = []
    for kind, name in selection.names:
        is_matched = any(Wanted(names=((kind, name),)).has(stored) for stored in matches.objects)
        if not is_matched and not (is_undo and _lives(kind, name, selection.namespaces, server)):
            names.append(f"{kind}/{name}")
    return Unmet(tuple(namespaces), tuple(names))


def _lives(kind: str, name: str, namespaces: tuple[str, ...], server: ObjectServer) -> bool:
    """Return whether an object exists. If access is denied, return True so that it is not reported as missing."""
    resources = server.resources().all
    resource = next((candidate for candidate in resources if is_kind(kind, candidate.holding({"metadata": {}}))), None)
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
class ObjectsOrder:
    """A request to restore objects. `has_explicit_source` is true if the user specified a snapshot, file or time."""

    wanted: Wanted
    terms: RestoreTerms
    choice: ClusterChoice
    names_place: bool
    revision: int | None
    before_deletion: bool

    @property
    def goes_back(self) -> bool:
        """Whether to search successively older sources until a source contains a missing object."""
        return self.before_deletion and not self.names_place

    def check(self) -> None:
        """Raise UsageError if the request selects no objects or has conflicting options."""
        if self.wanted.is_all and not self.before_deletion:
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
class Draft:
    """An unconfirmed restore plan, with its source, the matched objects and any omitted namespace or CRD contents."""

    place: str
    found: FoundObjects
    plan: tuple[Planned, ...]
    kept_away: dict[str, tuple[StoredObject, ...]]

    @property
    def brings_back(self) -> bool:
        """Whether any object is missing from the cluster, as opposed to only modified."""
        return bool(self.kept_away) or any(planned.action in _MISSING for planned in self.plan)

    @property
    def is_everyday(self) -> bool:
        """Whether all missing objects are of types that Kubernetes routinely creates and deletes."""
        missing = {planned.found.identity for planned in self.plan if planned.action in _MISSING}
        deleted = (stored for stored in self.found.objects if stored.identity in missing)
        return not self.kept_away and all(stored.own_resource in BY_THEMSELVES for stored in deleted)

    @property
    def writes(self) -> int:
        """The number of objects that the restore would write after the user confirms it."""
        return count_writes(self.plan)


def count_writes(plan: Sequence[Planned]) -> int:
    return sum(planned.action.writes for planned in plan)


def draft_restore(
    request: ObjectsOrder, sources: Places, *, server: ObjectServer, tell: Callable[[str], object]
) -> Draft:
    """Find the requested objects and plan their restore. `warn` receives warnings about skipped sources and objects.

    Raises SnapshotNotFound if no objects match, ApiDenied if every action is forbidden, and UsageError if etcd and the
    API server belong to different clusters. Errors from opening a source propagate.
    """
    if request.goes_back:
        draft = _undo(request, sources, server, tell)
    elif request.revision is not None:
        look_up = partial(find_then, sources, choice=request.choice, revision=request.revision)
        lookup = look_up(request.wanted)
        draft = _draft(
            lookup.headline,
            lookup.found,
            lambda selection: look_up(selection).found,
            server=server,
            terms=request.terms,
        )
    else:
        with sources.database() as database:
            objects = request.choice.database(database.versions)
            find = partial(find_before if request.before_deletion else find_live, objects)
            draft = _draft(database.headline, find(request.wanted), find, server=server, terms=request.terms)
    if not draft.plan:
        if request.before_deletion:
            raise _nothing_to_restore(f"no matching objects found in {draft.place}")
        raise SnapshotNotFound(
            f"no matching objects found in {draft.place}",
            next_step="If the objects were deleted, run the same command with --before-deletion.",
        )
    _check_rights(draft.plan, server)
    return draft


def _draft(source: str, matches: FoundObjects, find: Find, *, server: ObjectServer, terms: RestoreTerms) -> Draft:
    plan = plan_restore(matches, server=server, terms=terms)
    return Draft(source, matches, plan, find_kept_away(plan, matches, server=server, find=find))


def _undo(request: ObjectsOrder, sources: Places, server: ObjectServer, warn: Callable[[str], object]) -> Draft:
    """Return a draft from the newest source that contains a selected object that is now missing."""
    searched: list[str] = []
    fallback: Draft | None = None
    for window in sources.minutes(MOST_SNAPSHOTS):
        if (draft := _undo_from(window, request, server, warn)) is None:
            continue
        searched.append(window.place)
        if draft.brings_back:
            is_live = len(searched) == 1 and not window.said
            return _meant(draft, request, sources, server, warn) if is_live else draft
        if fallback is None or not fallback.plan:
            fallback = draft
    if fallback is not None and fallback.plan:
        return fallback
    if not searched:
        raise sources.nothing_read()
    raise _nothing_to_restore(f"no matching recent deletions found in {' or '.join(searched)}")


def _undo_from(
    window: Minutes, request: ObjectsOrder, server: ObjectServer, warn: Callable[[str], object]
) -> Draft | None:
    """Return a draft from one history window, or None if etcd was compacted during the read."""
    # If the entire cluster is selected, consider only deleted objects. Comparing all objects could take an hour.
    deletions_only = window.file is None or not window.said or request.wanted.is_all
    try:
        objects = window.objects(request.choice)
        find: Find = partial(find_deleted, objects)
        if isinstance(objects, ObjectDatabase) and not deletions_only:
            find = partial(find_before, objects)
        matches = find(request.wanted)
    except RevisionUnavailable as error:
        warn(f"{window.place}: {error.message}")
        return None
    if not window.said:
        _check_cluster(window, objects, server)
    return _draft(window.place, matches, find, server=server, terms=request.terms)


def _meant(
    draft: Draft, request: ObjectsOrder, sources: Places, server: ObjectServer, warn: Callable[[str], object]
) -> Draft:
    """Return an older draft from the change log if `draft` contains only routine deletions, or else `draft`.

    This prevents a pod that was deleted a minute ago from hiding a namespace that was deleted an hour ago.
    """
    if request.wanted.names or not draft.is_everyday:
        return draft
    for window in sources.logged():
        older = _undo_from(window, request, server, warn)
        if older is not None and older.brings_back and not older.is_everyday:
            names = [str(planned.found.identity) for planned in draft.plan if planned.action in _MISSING]
            others = f" and {len(names) - 1} more" if len(names) > 1 else ""
            warn(
                f"Skipping the latest deletion ({names[0]}{others}), because Kubernetes routinely deletes objects of "
                "this type. To restore a skipped object, specify it by name."
            )
            return older
    return draft


def _check_rights(plan: Sequence[Planned], server: ObjectServer) -> None:
    """Raise a single ApiDenied error if every action is forbidden, instead of reporting each object separately."""
    forbidden = [
        planned for planned in plan if planned.action is ObjectAction.REFUSED and "forbidden" in planned.reason
    ]
    if forbidden and all(planned in forbidden or planned.action is ObjectAction.SKIP for planned in plan):
        raise ApiDenied(
            f"{without_request(forbidden[0].reason)} ({count(len(forbidden), 'object')} affected)",
            subject=server.cluster,
            next_step=hint("Check your permissions:", ShellCommand("kubectl auth can-i --list -n NAMESPACE")),
        )


def _check_cluster(window: Minutes, objects: ObjectHistory, server: ObjectServer) -> None:
    """Raise UsageError if etcd and the API server belong to different clusters, which is almost always a mistake."""
    live = live_system_uid(server)
    if objects.uid and live and objects.uid != live:
        raise UsageError(
            f"the source ({window.place}) belongs to a different cluster than {server.cluster}",
            next_step="Select the correct cluster with --kubeconfig FILE or --kube-context NAME. To restore objects "
            "into a different cluster, specify `--from now`.",
        )


def _nothing_to_restore(message: str) -> SnapshotNotFound:
    return SnapshotNotFound(
        message,
        next_step=hint(
            "Check the spelling against the list of deleted objects:",
            ShellCommand("etcd-dr objects list --deleted"),
            "Or list the objects in an older snapshot:",
            ShellCommand("etcd-dr objects list -n NAMESPACE --at TIME"),
        ),
    )
