"""A harness that restores individual Kubernetes objects into a fake API server."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

from builders.environment import FakeEnvironment
from etcd_dr.domain.objects.plan import ObjectOutcome, ObjectRestoreResult, PlannedObject
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.errors import ApiSlow, ApiUnreachable
from etcd_dr.workflows.objects.find import MatchedObjects
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions, plan_restore
from etcd_dr.workflows.objects.recheck import recheck_created
from etcd_dr.workflows.objects.restore import ObjectRestorePorts, restore_objects
from fakes.object_server import VERBS, FakeObjectServer, api_error
from fakes.objects import document, stored_object
from fakes.stored_objects import Document

NAMESPACE = stored_object("Namespace/shop")
CONFIG_MAPS = [stored_object(f"ConfigMap/{name}", data={"x": name}) for name in ("a", "b", "c")]
SECRET = stored_object("Secret/a", data={"x": "YQ=="}, type="Opaque")

# Errors to inject with `FakeObjectServer.fail`.
WEBHOOK_DOWN = api_error(500, 'failed calling webhook "policy.example.com": service not found')
LEADER_CHANGED = api_error(500, "etcdserver: leader changed")
FORBIDDEN = api_error(403, "it is forbidden")
INVALID_SPEC = api_error(422, "spec.type: Unsupported value")
ALREADY_EXISTS = api_error(409, 'serviceaccounts "default" already exists')
NO_PRIORITY_CLASS = api_error(403, 'pods "web" is forbidden: no PriorityClass with name high was found')
CONNECTION_REFUSED = ApiUnreachable("connection refused", subject="https://fake")
TIMEOUT = ApiSlow("no response within 70 s", subject="https://fake")


class ObjectRestoreHarness:
    """Plans and runs object restores.

    By default, objects are written one at a time, so the order of requests is deterministic. The restore calls `pause`
    whenever it waits. A `reference` is KIND/NAME, with the defaults of `fakes.objects`.
    """

    def __init__(
        self, server: FakeObjectServer | None = None, *, concurrency: int = 1, slow_seconds: float = 600.0
    ) -> None:
        self.env = FakeEnvironment()
        self.server = server or FakeObjectServer()
        self.concurrency = concurrency
        self.slow_seconds = slow_seconds
        self.pause: Callable[[float], object] = self.env.clock.advance
        self.progress_messages: list[str] = []

    def create(self, reference: str, **fields: Any) -> Document:
        """Create an object as another client of the API server."""
        return self.server.add_object(document(reference, **fields))

    def live(self, reference: str) -> Document:
        """Return the server's own document for an object. Modifying it modifies the object."""
        target = document(reference)
        [live] = [
            live
            for live in self.server.objects.values()
            if live["kind"] == target["kind"] and live["metadata"]["name"] == target["metadata"]["name"]
        ]
        return live

    def names(self, kind: str) -> list[str]:
        return [name for (_, _, name), live in sorted(self.server.objects.items()) if live["kind"] == kind]

    def patch_config_map(self, name: str, data: dict[str, str]) -> None:
        self.server.merge(self.server.resource("ConfigMap"), "shop", name, {"data": data})

    def delete(self, reference: str) -> None:
        """Request a deletion. An object with finalizers stays in the terminating state."""
        live = self.live(reference)
        metadata = live["metadata"]
        resource = self.server.resource(live["kind"])
        self.server.delete(resource, metadata.get("namespace", ""), metadata["name"], uid=metadata["uid"])

    def serve(
        self,
        kind: str,
        plural: str,
        *,
        group: str = "example.com",
        is_namespaced: bool = False,
        has_status: bool = False,
    ) -> ApiResource:
        """Add a resource type in version v1 to the server."""
        resource = ApiResource(group, "v1", kind, plural, is_namespaced, VERBS, has_status)
        self.server.serve(resource)
        return resource

    def serve_crds(self) -> ApiResource:
        return self.serve("CustomResourceDefinition", "customresourcedefinitions", group="apiextensions.k8s.io")

    def after_writes(self, write_count: int, action: Callable[[], object]) -> None:
        """Call `action` once, after the server has accepted `write_count` more writes."""
        counter = count(1)
        self.server.after_write = lambda: action() if next(counter) == write_count else None

    def plan(
        self, *objects: StoredObject, allowed: RestoreApproval | None = None, revert_changed: bool = False
    ) -> tuple[PlannedObject, ...]:
        options = ObjectRestoreOptions(revert_changed=revert_changed, allowed=frozenset([allowed] if allowed else []))
        return plan_restore(MatchedObjects(objects, (NAMESPACE,)), server=self.server, options=options)

    def plan_entry(
        self,
        target: StoredObject,
        *others: StoredObject,
        allowed: RestoreApproval | None = None,
        revert_changed: bool = False,
    ) -> PlannedObject:
        """Plan a restore of all the objects, and return the entry for `target`."""
        plan = self.plan(target, *others, allowed=allowed, revert_changed=revert_changed)
        [planned] = [planned for planned in plan if planned.identity == target.identity]
        return planned

    def execute(self, plan: Sequence[PlannedObject]) -> dict[str, ObjectRestoreResult]:
        """Execute a plan, and return the results by object name, such as `configmap/a`."""
        ports = ObjectRestorePorts(
            self.server,
            self.pause,
            self.env.context,
            self.progress_messages.append,
            self.concurrency,
            self.slow_seconds,
        )
        results = recheck_created(restore_objects(plan, ports=ports), server=self.server)
        return {str(result.planned.identity): result for result in results}

    def restore(
        self, *objects: StoredObject, allowed: RestoreApproval | None = None, revert_changed: bool = False
    ) -> dict[str, ObjectOutcome]:
        """Plan and execute a restore, and return the outcomes by object name."""
        results = self.execute(self.plan(*objects, allowed=allowed, revert_changed=revert_changed))
        return {name: result.outcome for name, result in results.items()}


def not_created(results: dict[str, ObjectRestoreResult]) -> dict[str, ObjectOutcome]:
    """Return the outcomes other than `CREATED`, by object name."""
    return {name: result.outcome for name, result in results.items() if result.outcome is not ObjectOutcome.CREATED}


def assert_all_created(results: dict[str, ObjectRestoreResult]) -> None:
    assert results, "the restore wrote no objects"
    assert not_created(results) == {}, not_created(results)
