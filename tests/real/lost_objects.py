"""Helpers for tests of `etcd-dr objects` against a real API server.

The restore command checks its objects again for up to 20 s. One test covers that check. The other tests avoid
the wait by calling the workflows through `run_restore`.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from builders.command_line import CommandLine
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.adapters.kubernetes.objects import KubernetesObjects
from etcd_dr.boltdb import open_versions
from etcd_dr.domain.objects.plan import ObjectOutcome, ObjectRestoreResult
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.ports.kubernetes import KubernetesObject
from etcd_dr.workflows.objects.find import (
    DecryptValue,
    ObjectDatabase,
    ObjectHistory,
    find_deleted,
    find_live,
    no_decryption,
)
from etcd_dr.workflows.objects.plan import ObjectRestoreOptions, plan_restore
from etcd_dr.workflows.objects.restore import ObjectRestorePorts, restore_objects
from fakes.context import fake_context
from fakes.etcd_section import etcd_section
from real.etcd_command_line import etcdctl_environment
from real.peers.kube_apiserver import KubeApiserver

Objects = Mapping[tuple[str, str], KubernetesObject]
"""Objects by resource and name, as returned by `shop_objects`."""

ENTIRE_OBJECT = ""
"""The field path that `diff_objects` reports for an object that exists on only one side."""


def kube_command_line(server: KubeApiserver, directory: Path, *, kubeconfig: Path | None = None) -> CommandLine:
    """Return a command line with etcdctl's environment and a kubeconfig, but without a store."""
    environment = {"KUBECONFIG": str(kubeconfig or server.admin_kubeconfig)}
    return CommandLine(directory, {**etcdctl_environment(server.etcd), **environment})


@contextmanager
def open_admin_api(server: KubeApiserver) -> Iterator[KubernetesApi]:
    """Yield a client with cluster-admin permissions."""
    api = open_api(kubeconfig=server.admin_kubeconfig)
    try:
        yield api
    finally:
        api.close()


def compact_history(server: KubeApiserver, revision: int = 0) -> None:
    """Compact etcd up to a revision, or discard its entire history."""
    with server.etcd.gateway() as gateway:
        gateway.call("/v3/kv/compaction", {"revision": revision or gateway.put(b"compaction", b""), "physical": True})


def run_restore(
    server: KubeApiserver,
    selector: ObjectSelector,
    *,
    file: Path | None = None,
    decrypt: DecryptValue = no_decryption,
    options: ObjectRestoreOptions | None = None,
    kubeconfig: Path | None = None,
    pause: Callable[[float], None] = lambda _: None,
    report: Callable[[str], object] = lambda _: None,
) -> tuple[ObjectRestoreResult, ...]:
    """Restore as `--before-deletion` or `--from FILE` does, but without the delayed second check."""
    with ExitStack() as stack:
        objects = KubernetesObjects(open_api(kubeconfig=kubeconfig or server.admin_kubeconfig))
        stack.callback(objects.close)
        if file is not None:
            selected = find_live(ObjectDatabase(stack.enter_context(open_versions(file)), decrypt), selector)
        else:
            etcd = GrpcEtcdConnector(etcd_section(server.etcd.endpoints, server.etcd.client_tls), clock=SystemClock())
            with etcd.history(server.etcd.endpoints[0], deadline=60) as history:
                selected = find_deleted(ObjectHistory(history), selector)
        plan = plan_restore(selected, server=objects, options=options or ObjectRestoreOptions())
        ports = ObjectRestorePorts(objects, pause, fake_context(clock=SystemClock()), report)
        return restore_objects(plan, ports=ports)


def outcomes(results: Iterable[ObjectRestoreResult]) -> dict[str, ObjectOutcome]:
    """Return each object's outcome by KIND/NAME."""
    return {str(result.planned.identity): result.outcome for result in results}


_HAS_GENERATED_NAME = re.compile(r"pods |endpointslices\.|secrets \S+-token-\w{5}$")
_VOLATILE_ANNOTATION = re.compile(r"endpoints\.kubernetes\.io/last-change-|autoscaling\.alpha\.kubernetes\.io/")
"""Annotations in which controllers record the current state."""
_SERVER_ASSIGNED_METADATA = ("creationTimestamp", "generation", "resourceVersion", "selfLink", "uid")


def diff_objects(before: Objects, after: Objects) -> dict[str, Any]:
    """Return the differences, such as `{"secrets web": {".data.token": (old, new)}}`.

    Objects with generated names (pods, EndpointSlices and tokens) are only counted, as in "pods of web". The status and
    server-assigned metadata are ignored. UIDs are replaced by names, so that owner references can be compared.
    """
    old = _normalize(before)
    new = _normalize(after)
    return {
        name: _diff_fields(old.get(name), new.get(name)) for name in {**old, **new} if old.get(name) != new.get(name)
    }


def _normalize(objects: Objects) -> dict[str, Any]:
    names = {item["metadata"]["uid"]: f"{kind} {name}" for (kind, name), item in objects.items()}
    uids = re.compile("|".join(names) or "$^")
    normalized: dict[str, Any] = {}
    counts: Counter[str] = Counter()
    for (kind, name), item in objects.items():
        label = f"{kind} {name}"
        if _HAS_GENERATED_NAME.match(label):
            group = f"{kind} of {_owner_name(item)}"
            # The controller sometimes creates a redundant second EndpointSlice.
            counts[group] = 1 if kind.startswith("endpointslices") else counts[group] + 1
            continue
        metadata = {key: value for key, value in item["metadata"].items() if key not in _SERVER_ASSIGNED_METADATA}
        metadata["managedFields"] = _managed_fields(item)
        annotations = metadata.pop("annotations", {})
        metadata["annotations"] = {
            name: value for name, value in annotations.items() if not _VOLATILE_ANNOTATION.match(name)
        }
        text = json.dumps({**item, "metadata": metadata, "status": None})
        normalized[label] = json.loads(uids.sub(lambda uid: names[uid[0]], text))
    return normalized | dict(counts)


def _owner_name(item: KubernetesObject) -> str:
    owners = item["metadata"].get("ownerReferences") or [{}]
    return str(
        owners[0].get("name") or item["metadata"].get("annotations", {}).get("kubernetes.io/service-account.name")
    )


def _managed_fields(item: KubernetesObject) -> dict[str, Any]:
    """Return the fields of each manager, except for the controllers, which write their fields again."""
    entries = item["metadata"].get("managedFields") or []
    return {entry["manager"]: entry["fieldsV1"] for entry in entries if entry["manager"] != "kube-controller-manager"}


def _diff_fields(old: Any, new: Any, path: str = ENTIRE_OBJECT) -> dict[str, tuple[Any, Any]]:
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return {path: (old, new)}
    differences = {}
    for name in old | new:
        if old.get(name) != new.get(name):
            differences |= _diff_fields(old.get(name), new.get(name), f"{path}.{name}")
    return differences
