"""What a restore will do with each object, what became of it, and with which status the whole ends."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum

from etcd_dr.domain.objects.holds import led_to
from etcd_dr.domain.objects.readable import FieldChange
from etcd_dr.domain.objects.rules import Word, claim_names, is_adopted, stage_of
from etcd_dr.domain.objects.stored import SPEC, Identity, Step, StoredObject
from etcd_dr.errors import Busy, ProofFailed

_PRIORITY_CLASS = Step(24, "priorityClassName")


def without_request(text: str) -> str:
    """Return what a server said without the request that it answers."""
    return re.sub(r"\b(GET|POST|PUT|PATCH|DELETE) /\S+: ", "", text)


class ObjectAction(StrEnum):
    """What happens with one object. Only the first two write."""

    CREATE = "create"
    PUT_BACK = "put-back"
    EQUAL = "equal"
    CHANGED = "changed"
    SKIP = "skip"
    ASK = "ask"
    REFUSED = "refused"

    @property
    def writes(self) -> bool:
        return self in (ObjectAction.CREATE, ObjectAction.PUT_BACK)


@dataclass(frozen=True)
class Planned:
    """One object of a plan. `needs`: what a person must allow first. `found` is what will be sent, but for its owners."""

    found: StoredObject
    action: ObjectAction
    reason: str = ""
    needs: Word | None = None
    replaces: str = ""
    """The uid of what is deleted first, as a person has allowed; empty: nothing is."""
    only_binds: bool = False
    """It is a claim that stays as it is, and whose volume is led to it."""
    is_in_the_way: bool = False
    """The old one is still being deleted."""
    keeps_replicas: bool = False
    """An autoscaler decides how many there are."""
    compared_version: str = ""
    """The resourceVersion of the live object that was compared; empty: there was none. Only over this one, or over one that
    differs in nothing that a person was shown, the old state is written."""
    shown: tuple[FieldChange, ...] = ()
    """All that the old state would change in the compared one. The reason tells only the first of them, and those cut short."""
    takes_new_addresses: bool = False
    """A person has allowed that a Service gets new addresses where the server refuses its old ones, for whatever reason."""
    is_asked_for: bool = False
    """A person asked for the old state of what is there."""
    way_on: str = ""
    """What a person can do where no word helps, in commands: a claim was made anew on an empty disk, and its old one is there."""
    is_another: bool = False
    """What is there has another uid: the old one was deleted since, with all that was in it."""

    @property
    def identity(self) -> Identity:
        return self.found.identity

    @property
    def is_left_out(self) -> bool:
        """Whether it was meant, and a person must say a word or do something before it comes back. What is there, or is made
        again by its controller, is not."""
        is_unsettled = self.is_asked_for or bool(self.way_on)
        return self.action in (ObjectAction.ASK, ObjectAction.REFUSED) or (
            self.action is ObjectAction.CHANGED and is_unsettled
        )


class Outcome(StrEnum):
    """What became of one object. `waits`: the server could not take it yet. `gone-again`: something removed it since.
    `changed-since`: somebody edited it after it was compared, so that nothing was written over it."""

    CREATED = "created"
    PUT_BACK = "put-back"
    EXISTS = "exists"
    WAITS = "waits"
    FAILED = "failed"
    GONE_AGAIN = "gone-again"
    CHANGED_SINCE = "changed-since"

    @property
    def is_done(self) -> bool:
        return self in (Outcome.CREATED, Outcome.PUT_BACK, Outcome.EXISTS)


@dataclass(frozen=True)
class Restored:
    """What became of a planned object. `uid` is its new one."""

    planned: Planned
    outcome: Outcome
    detail: str = ""
    uid: str = ""
    needs: Word | None = None
    way_on: str = ""
    """What a person can do about that which holds it, in commands; several objects may have the same."""
    is_unbound: bool = False
    """The PVC exists, but the user has no permission to bind its volume. This does not affect the exit status."""

    def gone_again(self, detail: str) -> Restored:
        return replace(self, outcome=Outcome.GONE_AGAIN, detail=detail)


def needed(found: StoredObject) -> tuple[Identity, ...]:
    """Return what an object cannot do without: its namespace, its definition, the priority class of a pod, and the claims of a
    StatefulSet. What it does not have is called nothing here."""
    priority = found.body.text(SPEC, _PRIORITY_CLASS) if found.own_kind == "Pod" else ""
    return (
        Identity("", "Namespace", "", found.namespace),
        Identity("scheduling.k8s.io", "PriorityClass", "", priority),
        Identity("apiextensions.k8s.io", "CustomResourceDefinition", "", f"{found.resource}.{found.group}"),
        *(Identity("", "PersistentVolumeClaim", found.namespace, name) for name in claim_names(found)),
    )


def owners(found: StoredObject) -> Iterator[Identity]:
    """Yield what an object is created after, because it belongs to it; an owner may belong to no namespace."""
    for owner in found.owners if not is_adopted(found) else ():
        yield from (Identity(owner.group, owner.kind, namespace, owner.name) for namespace in {found.namespace, ""})


def waves(plan: Iterable[Planned]) -> list[list[Planned]]:
    """Return a plan in parts. No object needs another one of its part, and each part needs only those before it.

    The plan is in the order of `rules.in_order`, which also ends circles of owners.
    """
    places: dict[Identity, tuple[int, int]] = {}
    adopted: defaultdict[str, list[Identity]] = defaultdict(list)
    parts: defaultdict[tuple[int, int], list[Planned]] = defaultdict(list)
    for each in plan:
        found = each.found
        earlier = (*needed(found), *owners(found), *adopted[found.uid])
        later = [(stage, depth + 1) for stage, depth in (places[name] for name in earlier if name in places)]
        place = places[each.identity] = max([(stage_of(found), 0), *later])
        parts[place].append(each)
        for owner in found.owners if is_adopted(found) else ():
            adopted[owner.uid].append(each.identity)
    return [parts[place] for place in sorted(parts)]


@dataclass(frozen=True, slots=True)
class DryRunResult:
    """The result of creating one object in a dry run.

    `is_rejected` is true only if the server rejected the object in its own namespace. A failure in a substitute
    namespace may be caused by that namespace's quotas or policies.
    """

    message: str
    is_rejected: bool = False


@dataclass(frozen=True, slots=True)
class Account:
    """`kept_away` is what stays missing of a namespace or a definition, by the KIND/NAME that brings it back. `again` are the
    options that say once more where objects are read and whose rights count."""

    place: str
    plan: Sequence[Planned]
    results: Sequence[Restored] = ()
    kept_away: Mapping[str, Sequence[StoredObject]] = field(default_factory=dict)
    tried: Mapping[Identity, DryRunResult] = field(default_factory=dict)
    again: str = ""
    unmet: Mapping[str, str] = field(default_factory=dict)
    """What was named and is nowhere, by KIND/NAME, with the words for a command that looks further back; empty: none does."""

    def led_to(self, options: str) -> Account:
        """Return it with kubectl's options in every command that a person is told: those of the server that was written to."""

        def planned(each: Planned) -> Planned:
            return replace(each, way_on=led_to(options, each.way_on))

        def restored(each: Restored) -> Restored:
            return replace(each, planned=planned(each.planned), way_on=led_to(options, each.way_on))

        return replace(self, plan=tuple(map(planned, self.plan)), results=tuple(map(restored, self.results)))

    @property
    def left_out(self) -> list[Planned]:
        return [each for each in self.plan if each.is_left_out or each.identity in self._refused]

    @property
    def _refused(self) -> set[Identity]:
        return {name for name, result in self.tried.items() if result.is_rejected}

    @property
    def exit_status(self) -> int:
        """1 where something that was meant is not back, and waiting alone does not help; 75 where it does.

        What is there, equal or not, or is made again by its controller, is no failure: the same command once more ends with 0.
        """
        ended = {each.outcome for each in self.results}
        # Such as a claim that something made anew, on an empty disk.
        is_unsettled = any(each.way_on and each.outcome.is_done and not each.is_unbound for each in self.results)
        has_failed = not ended.isdisjoint((Outcome.FAILED, Outcome.GONE_AGAIN, Outcome.CHANGED_SINCE))
        if self.left_out or self._refused or self.kept_away or self.unmet or is_unsettled or has_failed:
            return ProofFailed.exit_status
        return Busy.exit_status if Outcome.WAITS in ended else 0
