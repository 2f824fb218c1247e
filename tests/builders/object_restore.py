"""A person who restores single objects from one snapshot into an API server in memory, as often as it takes.

Objects are named as in `fakes.objects`. The verbs are also the orders of rows: `make Namespace/shop; fail busy get`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from builders.environment import FakeEnvironment
from etcd_dr.domain.objects.plan import ObjectOutcome, ObjectRestoreResult, PlannedObject
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.errors import ApiSlow, ApiUnreachable
from etcd_dr.workflows.objects.find import MatchedObjects
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions, plan_restore
from etcd_dr.workflows.objects.restore import ObjectRestorePorts, recheck_created, restore_objects
from fakes.object_server import VERBS, FakeObjectServer, refusal
from fakes.objects import document, found
from fakes.stored_objects import Document

NAMESPACE = found("Namespace/shop")
CONFIGS = [found(f"ConfigMap/{name}", data={"x": name}) for name in "abc"]
SECRET = found("Secret", data={"x": "YQ=="}, type="Opaque")

TROUBLES = {
    "webhook": refusal(500, 'failed calling webhook "policy.example.com": service not found'),
    "busy": refusal(500, "etcdserver: leader changed"),
    "forbidden": refusal(403, "it is forbidden"),
    "invalid": refusal(422, "spec.type: Unsupported value"),
    "exists": refusal(409, 'serviceaccounts "default" already exists'),
    "modified": refusal(409, "the object has been modified"),
    "no-class": refusal(403, 'pods "web" is forbidden: no PriorityClass with name high was found'),
    "gone": ApiUnreachable("connection refused", subject="https://fake"),
    "slow": ApiSlow("no answer within 70 s", subject="https://fake"),
}


class ObjectRestoreHarness(FakeEnvironment):
    """`told` is what the person hears while a restore waits, `pause` what happens then."""

    at_once = 1  # so that stories have one order
    slow_seconds = 600.0

    def __init__(self) -> None:
        super().__init__()
        self.server = FakeObjectServer()
        self.pause: Callable[[float], object] = self.clock.advance
        self.told: list[str] = []

    def make(self, what: str, **fields: Any) -> Document:
        """Create an object as somebody else would."""
        return self.server.make(document(what, **fields))

    def live(self, what: str) -> Document:
        """Return what the server has, not a copy of it."""
        said = document(what)
        named = said["kind"], said["metadata"]["name"]
        [live] = [each for place, each in self.server.objects.items() if (each["kind"], place[2]) == named]
        return live

    def names(self, kind: str) -> list[str]:
        return [place[2] for place, each in sorted(self.server.objects.items()) if each["kind"] == kind]

    def edit(self, **data: str) -> Document:
        """Change the ConfigMap `a` as a colleague does."""
        return self.server.merge(self.server.resource("ConfigMap"), "shop", "a", {"data": data})

    def delete(self, what: str) -> None:
        """Ask for a deletion, which finalizers may hold."""
        live = self.live(what)
        said = live["metadata"]
        self.server.delete(self.server.resource(live["kind"]), said.get("namespace", ""), said["name"], uid=said["uid"])

    def serve(self, what: str, plural: str, *, is_namespaced: bool = False, has_status: bool = False) -> ApiResource:
        said = document(what)
        resource = ApiResource(*said["apiVersion"].split("/"), said["kind"], plural, is_namespaced, VERBS, has_status)
        self.server.serve(resource)
        return resource

    def serve_definitions(self) -> ApiResource:
        return self.serve("CustomResourceDefinition", "customresourcedefinitions")

    def fail(self, trouble: str, call: str = "", kind: str = "", **how: Any) -> None:
        """Let calls end in one of `TROUBLES`."""
        self.server.fail(TROUBLES[trouble], call=call, kind=kind, **how)

    def after_writes(self, count: int, act: Callable[[], object]) -> None:
        written = iter(range(1, 1000))
        self.server.after_write = lambda: act() if next(written) == count else None

    def plan(
        self, *objects: StoredObject, allowed: RestoreApproval | None = None, puts_back: bool = False
    ) -> tuple[PlannedObject, ...]:
        terms = ObjectRestoreOptions(revert_changed=puts_back, allowed=frozenset([allowed] if allowed else []))
        return plan_restore(MatchedObjects(objects, (NAMESPACE,)), server=self.server, options=terms)

    def planned(self, wanted: StoredObject, *others: StoredObject, **terms: Any) -> PlannedObject:
        """Return what a plan says of the first object."""
        [planned] = [each for each in self.plan(wanted, *others, **terms) if each.identity == wanted.identity]
        return planned

    def carry_out(self, plan: Sequence[PlannedObject]) -> dict[str, ObjectRestoreResult]:
        ports = ObjectRestorePorts(
            self.server, self.pause, self.context, self.told.append, self.at_once, self.slow_seconds
        )
        results = recheck_created(restore_objects(plan, ports=ports), server=self.server)
        return {str(each.planned.identity): each for each in results}

    def restore(self, *objects: StoredObject, **terms: Any) -> dict[str, ObjectOutcome]:
        return {name: each.outcome for name, each in self.carry_out(self.plan(*objects, **terms)).items()}


def not_created(results: dict[str, ObjectRestoreResult]) -> str:
    """Return what became of the objects that were not simply created: `waits configmap/a, failed secret/a`."""
    assert results
    return ", ".join(
        f"{each.outcome} {name}" for name, each in results.items() if each.outcome is not ObjectOutcome.CREATED
    )
