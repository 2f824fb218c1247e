"""Find what a restore is about, and plan it: where it is read, what makes the whole of it senseless, and what a person
would miss after it.

- A label or a kind may pick a namespace or a definition, and not what was in it. Both took along all that they had:
  whoever deleted them by a label and brings them back by it has them again, and empty (`find_kept_away`).
- One of three namespaces may have been deleted days before the others. So words that meant nothing are told
  (`find_unmet`): what was found answers for the words that it fits. What was never deleted needs no undo; an old state
  that there is none of is told, whether the object lives or not. What may not be read counts as living: nobody is told
  that it is missing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from etcd_dr.domain.objects.deletions import BY_THEMSELVES, DEFINITIONS
from etcd_dr.domain.objects.plan import ObjectAction, Planned, without_request
from etcd_dr.domain.objects.stored import Step, StoredObject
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
"""What a person types before the name, to mean all that is in it."""
_PULL_SECRETS = Step(3, "imagePullSecrets")
Find = Callable[[Wanted], FoundObjects]
"""Looks for objects in one place."""
_MISSING = (ObjectAction.CREATE, ObjectAction.ASK)


def find_kept_away(
    plan: Sequence[Planned], found: FoundObjects, *, server: ObjectServer, find: Find
) -> dict[str, tuple[StoredObject, ...]]:
    """Return what is missing, by the KIND/NAME that brings it back, too. `find` looks where `found` comes from.

    Only what was deleted since is asked about: what left a namespace that is still the same one was meant to.
    """
    picked = {each.identity for each in found.objects}
    emptied = [
        each.found
        for each in plan
        if each.found.own_resource in _WORDS
        and each.identity in picked
        and (each.action is ObjectAction.CREATE or each.is_another)
    ]
    missing: dict[str, tuple[StoredObject, ...]] = {}
    for each in emptied:
        word = _WORDS[each.own_resource]
        inside = find(Wanted(names=((word, each.name),)))
        rest = tuple(
            one
            for one in inside.objects
            if one.identity not in picked
            and each.name in (one.namespace, f"{one.resource}.{one.group}")
            and not _comes_by_itself(one)
        )
        terms = RestoreTerms()
        away = (ObjectAction.CREATE, ObjectAction.ASK, ObjectAction.REFUSED)
        anew = plan_restore(replace(inside, objects=rest, deletions={}), server=server, terms=terms) if rest else ()
        lacking = {one.identity for one in anew if one.action in away}
        if lacking:
            missing[f"{word}/{each.name}"] = tuple(one for one in rest if one.identity in lacking)
    return missing


def _comes_by_itself(found: StoredObject) -> bool:
    """Whether it is the account that each new namespace gets, with nothing added to it."""
    is_default = (found.own_kind, found.name) == ("ServiceAccount", "default")
    return is_default and not found.body.has(_PULL_SECRETS)


class Unmet(NamedTuple):
    """Words that meant nothing. `names` are KIND/NAME."""

    namespaces: tuple[str, ...] = ()
    names: tuple[str, ...] = ()


def find_unmet(found: FoundObjects, wanted: Wanted, *, server: ObjectServer, is_undo: bool) -> Unmet:
    """Return the words that fit nothing that was found, and for an undo nothing that lives. Raises ApiUnreachable."""
    places = {each.namespace for each in found.objects}
    places |= {each.name for each in found.objects if each.own_kind == "Namespace"}
    # What was named may belong to no namespace, whatever `-n` says.
    is_placed = not wanted.names or any(each.namespace for each in found.objects)
    return Unmet(
        tuple(
            name
            for name in wanted.namespaces
            if is_placed and name not in places and not (is_undo and _lives("namespace", name, (), server))
        ),
        tuple(
            f"{word}/{name}"
            for word, name in wanted.names
            if not any(Wanted(names=((word, name),)).has(each) for each in found.objects)
            and not (is_undo and _lives(word, name, wanted.namespaces, server))
        ),
    )


def _lives(word: str, name: str, namespaces: tuple[str, ...], server: ObjectServer) -> bool:
    known = server.resources().all
    resource = next((each for each in known if is_kind(word, each.holding({"metadata": {}}))), None)
    if resource is None:
        return False
    try:
        if resource.is_namespaced and not namespaces:
            return any(each["metadata"]["name"] == name for each in server.list(resource, only_metadata=True))
        places = namespaces if resource.is_namespaced else ("",)
        return any(server.get(resource, place, name) is not None for place in places)
    except ApiDenied:
        return True


@dataclass(frozen=True, slots=True)
class ObjectsOrder:
    """Which objects are meant, on what terms, and of which moment. `names_place`: a snapshot, a file or a time was named."""

    wanted: Wanted
    terms: RestoreTerms
    choice: ClusterChoice
    names_place: bool
    revision: int | None
    before_deletion: bool

    @property
    def goes_back(self) -> bool:
        """Whether one place after the other is read, until one has something that is missing."""
        return self.before_deletion and not self.names_place

    def check(self) -> None:
        """Raise UsageError for what means nothing, or two things."""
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
    """What was found at a place, the plan for it, and what stays away although what held it comes back."""

    place: str
    found: FoundObjects
    plan: tuple[Planned, ...]
    kept_away: dict[str, tuple[StoredObject, ...]]

    @property
    def brings_back(self) -> bool:
        """Whether something is missing now, and not only changed."""
        return bool(self.kept_away) or any(each.action in _MISSING for each in self.plan)

    @property
    def is_everyday(self) -> bool:
        """Whether all that was deleted comes and goes by itself."""
        missing = {each.found.identity for each in self.plan if each.action in _MISSING}
        gone = (each for each in self.found.objects if each.identity in missing)
        return not self.kept_away and all(each.own_resource in BY_THEMSELVES for each in gone)

    @property
    def writes(self) -> int:
        """How many objects it would write, which a person has to confirm."""
        return count_writes(self.plan)


def count_writes(plan: Sequence[Planned]) -> int:
    return sum(each.action.writes for each in plan)


def draft_restore(order: ObjectsOrder, places: Places, *, server: ObjectServer, tell: Callable[[str], object]) -> Draft:
    """Return the plan for what is asked. `tell` is given what could not be read.

    Raises SnapshotNotFound where there are no such objects, ApiDenied where a person may do nothing at all, UsageError where
    etcd and the API server belong to two clusters, and as opening a place does.
    """
    if order.goes_back:
        draft = _undo(order, places, server, tell)
    elif order.revision is not None:
        look = partial(find_then, places, choice=order.choice, revision=order.revision)
        then = look(order.wanted)
        draft = _draft(then.headline, then.found, lambda each: look(each).found, server=server, terms=order.terms)
    else:
        with places.database() as database:
            objects = order.choice.database(database.versions)
            find = partial(find_before if order.before_deletion else find_live, objects)
            draft = _draft(database.headline, find(order.wanted), find, server=server, terms=order.terms)
    if not draft.plan:
        if order.before_deletion:
            raise _nothing_to_restore(f"no matching objects found in {draft.place}")
        raise SnapshotNotFound(
            f"no matching objects found in {draft.place}",
            next_step="If the objects were deleted, run the same command with --before-deletion.",
        )
    _check_rights(draft.plan, server)
    return draft


def _draft(place: str, found: FoundObjects, find: Find, *, server: ObjectServer, terms: RestoreTerms) -> Draft:
    plan = plan_restore(found, server=server, terms=terms)
    return Draft(place, found, plan, find_kept_away(plan, found, server=server, find=find))


def _undo(order: ObjectsOrder, places: Places, server: ObjectServer, tell: Callable[[str], object]) -> Draft:
    """Return the first place that has something which is missing now, with the plan for it."""
    looked: list[str] = []
    known: Draft | None = None
    for minutes in places.minutes(MOST_SNAPSHOTS):
        if (draft := _undo_from(minutes, order, server, tell)) is None:
            continue
        looked.append(minutes.place)
        if draft.brings_back:
            is_live = len(looked) == 1 and not minutes.said
            return _meant(draft, order, places, server, tell) if is_live else draft
        known = known if known is not None and known.plan else draft
    if known is not None and known.plan:
        return known
    if not looked:
        raise places.nothing_read()
    raise _nothing_to_restore(f"no matching recent deletions found in {' or '.join(looked)}")


def _undo_from(
    minutes: Minutes, order: ObjectsOrder, server: ObjectServer, tell: Callable[[str], object]
) -> Draft | None:
    """Return what one place has of it; None where etcd was compacted while it was read."""
    # Of a whole cluster only what was deleted is asked for: to compare all of it would take an hour.
    is_whole = minutes.file is None or not minutes.said or order.wanted.is_all
    try:
        objects = minutes.objects(order.choice)
        find: Find = partial(find_deleted, objects)
        if isinstance(objects, ObjectDatabase) and not is_whole:
            find = partial(find_before, objects)
        found = find(order.wanted)
    except RevisionUnavailable as error:
        tell(f"{minutes.place}: {error.message}")
        return None
    if not minutes.said:
        _check_cluster(minutes, objects, server)
    return _draft(minutes.place, found, find, server=server, terms=order.terms)


def _meant(
    draft: Draft, order: ObjectsOrder, places: Places, server: ObjectServer, tell: Callable[[str], object]
) -> Draft:
    """Return the draft, or an older one from the log where it has only what comes and goes by itself: a pod of this minute must not hide
    the namespace that went an hour ago."""
    if order.wanted.names or not draft.is_everyday:
        return draft
    for minutes in places.logged():
        older = _undo_from(minutes, order, server, tell)
        if older is not None and older.brings_back and not older.is_everyday:
            names = [str(each.found.identity) for each in draft.plan if each.action in _MISSING]
            others = f" and {len(names) - 1} more" if len(names) > 1 else ""
            tell(
                f"Skipping the latest deletion ({names[0]}{others}), because Kubernetes routinely deletes objects of "
                "this type. To restore a skipped object, specify it by name."
            )
            return older
    return draft


def _check_rights(plan: Sequence[Planned], server: ObjectServer) -> None:
    """Raise ApiDenied where a person may do nothing at all: a line for each object would say no more."""
    refused = [each for each in plan if each.action is ObjectAction.REFUSED and "forbidden" in each.reason]
    if refused and all(each in refused or each.action is ObjectAction.SKIP for each in plan):
        raise ApiDenied(
            f"{without_request(refused[0].reason)} ({count(len(refused), 'object')} affected)",
            subject=server.cluster,
            next_step=hint("Check your permissions:", ShellCommand("kubectl auth can-i --list -n NAMESPACE")),
        )


def _check_cluster(minutes: Minutes, objects: ObjectHistory, server: ObjectServer) -> None:
    """Raise UsageError where etcd and the API server belong to two clusters: an undo is hardly ever meant so."""
    live = live_system_uid(server)
    if objects.uid and live and objects.uid != live:
        raise UsageError(
            f"the source ({minutes.place}) belongs to a different cluster than {server.cluster}",
            next_step="Select the correct cluster with --kubeconfig FILE or --kube-context NAME. To restore objects "
            "into a different cluster, specify `--from now`.",
        )


def _nothing_to_restore(why: str) -> SnapshotNotFound:
    return SnapshotNotFound(
        why,
        next_step=hint(
            "Check the spelling against the list of deleted objects:",
            ShellCommand("etcd-dr objects list --deleted"),
            "Or list the objects in an older snapshot:",
            ShellCommand("etcd-dr objects list -n NAMESPACE --at TIME"),
        ),
    )
