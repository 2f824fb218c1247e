"""What tests of `etcd-dr objects` share: the command beside a real cluster, a restore, and a comparison.

- The command looks again 20 s after it has created something. One test sees that; the others call its workflows with a
  pause of their own (`bring_back`), in which they can also let the world move on.
- `unlike` shows what differs between a namespace then and now, whatever uids its objects have.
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
"""As `shop_objects` has them."""


def command_for(server: KubeApiserver, directory: Path, *, kubeconfig: Path | None = None) -> CommandLine:
    """Return a command line beside a cluster, without a store: with etcdctl's environment and a person's kubeconfig."""
    person = {"KUBECONFIG": str(kubeconfig or server.admin_kubeconfig)}
    return CommandLine(directory, {**etcdctl_environment(server.etcd), **person})


@contextmanager
def administrator(server: KubeApiserver) -> Iterator[KubernetesApi]:
    """Lend a client that may do everything."""
    api = open_api(kubeconfig=server.admin_kubeconfig)
    try:
        yield api
    finally:
        api.close()


def bring_back(
    server: KubeApiserver,
    wanted: ObjectSelector,
    *,
    file: Path | None = None,
    open_value: DecryptValue = no_decryption,
    terms: ObjectRestoreOptions | None = None,
    kubeconfig: Path | None = None,
    pause: Callable[[float], None] = lambda _: None,
    tell: Callable[[str], object] = lambda _: None,
) -> tuple[ObjectRestoreResult, ...]:
    """Do what `restore --before-deletion --yes` does, or `--from FILE`, without the second look and its wait."""
    with ExitStack() as opened:
        objects = KubernetesObjects(open_api(kubeconfig=kubeconfig or server.admin_kubeconfig))
        opened.callback(objects.close)
        if file is not None:
            found = find_live(ObjectDatabase(opened.enter_context(open_versions(file)), open_value), wanted)
        else:
            etcd = GrpcEtcdConnector(etcd_section(server.etcd.endpoints, server.etcd.client_tls), clock=SystemClock())
            with etcd.history(server.etcd.endpoints[0], deadline=60) as history:
                found = find_deleted(ObjectHistory(history), wanted)
        plan = plan_restore(found, server=objects, options=terms or ObjectRestoreOptions())
        return restore_objects(plan, ports=ObjectRestorePorts(objects, pause, fake_context(clock=SystemClock()), tell))


def outcomes(results: Iterable[ObjectRestoreResult]) -> dict[str, ObjectOutcome]:
    """Return what became of each object, by KIND/NAME."""
    return {str(each.planned.identity): each.outcome for each in results}


_ANEW = re.compile(r"pods |endpointslices\.|secrets \S+-token-\w{5}$")
_OF_NOW = re.compile(r"endpoints\.kubernetes\.io/last-change-|autoscaling\.alpha\.kubernetes\.io/")
"""What controllers note in annotations about this minute."""
_OF_A_LIFE = ("creationTimestamp", "generation", "resourceVersion", "selfLink", "uid")


def unlike(before: Objects, after: Objects) -> dict[str, Any]:
    """Return what differs, by KIND NAME: a missing object, or its fields then and now.

    What has a name of its own in each life (pods, slices, tokens) is only counted. Status and what the server gives
    each life are left out. A uid counts as the name of its object, so owners are the same where they lead to the same.
    """
    then, now = _comparable(before), _comparable(after)
    return {name: _fields(then.get(name), now.get(name)) for name in {**then, **now} if then.get(name) != now.get(name)}


def _comparable(objects: Objects) -> dict[str, Any]:
    names = {each["metadata"]["uid"]: f"{kind} {name}" for (kind, name), each in objects.items()}
    uids = re.compile("|".join(names) or "$^")
    found: dict[str, Any] = {}
    counted: Counter[str] = Counter()
    for (kind, name), each in objects.items():
        label = f"{kind} {name}"
        if _ANEW.match(label):
            several = f"{kind} of {_maker(each)}"
            # The controller of slices may make two in a hurry, and needs one.
            counted[several] = 1 if kind.startswith("endpointslices") else counted[several] + 1
            continue
        metadata = {key: value for key, value in each["metadata"].items() if key not in _OF_A_LIFE}
        metadata["managedFields"] = _managers(each)
        notes = metadata.pop("annotations", {})
        metadata["annotations"] = {name: said for name, said in notes.items() if not _OF_NOW.match(name)}
        text = json.dumps({**each, "metadata": metadata, "status": None})
        found[label] = json.loads(uids.sub(lambda uid: names[uid[0]], text))
    return found | dict(counted)


def _maker(found: KubernetesObject) -> str:
    owners = found["metadata"].get("ownerReferences") or [{}]
    return str(
        owners[0].get("name") or found["metadata"].get("annotations", {}).get("kubernetes.io/service-account.name")
    )


def _managers(found: KubernetesObject) -> dict[str, Any]:
    """Return who set which fields, but for controllers, who write their own anew."""
    said = found["metadata"].get("managedFields") or []
    return {each["manager"]: each["fieldsV1"] for each in said if each["manager"] != "kube-controller-manager"}


def _fields(then: Any, now: Any, path: str = "") -> Any:
    if isinstance(then, dict) and isinstance(now, dict):
        names = [name for name in {**then, **now} if then.get(name) != now.get(name)]
        found = [_fields(then.get(name), now.get(name), f"{path}.{name}") for name in names]
        return {key: value for each in found for key, value in each.items()}
    return {path: (then, now)}
