"""Fills an etcd with a large Kubernetes cluster.

A real API server encodes one Node and one namespace with 30 pods, their controllers, Helm releases, a volume, a CronJob
and events. Those keys are then copied with other names and UIDs.
"""

from __future__ import annotations

import base64
import json
import random
import re
import urllib.request
from collections.abc import Iterator

from fakes.loopback import client_tls
from real.peers.kube_apiserver import KubeApiserver

_MARK = "t00000"
_BLOB = b"@" * 40_000
_UID_END = re.compile(rb"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{6})[0-9a-f]{6}")


def create_tenant(server: KubeApiserver) -> None:
    def create(group, plural, name, *, scope=f"/namespaces/{_MARK}", metadata=None, **fields):
        url = f"{server.url}{f'/apis/{group}' if group else '/api'}/v1{scope}/{plural}"
        body = json.dumps({"metadata": {"name": name, **(metadata or {})}, **fields}).encode()
        request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=60, context=client_tls(server.admin_tls)) as response:
            created = json.load(response)
        return {key: (created | created["metadata"])[key] for key in ("apiVersion", "kind", "name", "uid")}

    create("", "namespaces", _MARK, scope="")
    create("", "serviceaccounts", "default")
    images = [{"names": [f"example.com/app@sha256:{number:064d}"]} for number in range(50)]
    create("", "nodes", _MARK, scope="", status={"images": images})
    environment = [{"name": f"SETTING_{number}", "value": "value"} for number in range(30)]
    spec = {"containers": [{"name": "app", "image": "example.com/app:1", "env": environment}]}
    for app in ("web", "api", "worker"):
        labels = {"app": app}
        workload = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}
        create("apps", "deployments", app, spec=workload)
        for number in range(3):
            owner = create("apps", "replicasets", f"{app}-{number}", spec=workload) | {"controller": True}
            create("", "configmaps", f"{app}-{number}", data={"settings": "key: value\n" * 150})
        for number in range(10):
            metadata = {"labels": labels, "ownerReferences": [owner]}
            pod = create("", "pods", f"{app}-{number}", metadata=metadata, spec=spec | {"nodeName": _MARK})
            create("", "events", f"{app}-{number}", involvedObject=pod | {"namespace": _MARK}, reason="Started")
        create("", "secrets", f"release-{app}", data={"release": base64.b64encode(_BLOB).decode()})
    size, modes = {"storage": "1Gi"}, {"accessModes": ["ReadWriteOnce"]}
    claim = create("", "persistentvolumeclaims", "data", spec=modes | {"resources": {"requests": size}})
    bound = {"claimRef": claim | {"namespace": _MARK}, "persistentVolumeReclaimPolicy": "Delete"}
    create(
        "", "persistentvolumes", _MARK, scope="", spec=modes | bound | {"capacity": size, "hostPath": {"path": "/d"}}
    )
    job = {"spec": {"template": {"spec": spec | {"restartPolicy": "Never"}}}}
    create("batch", "cronjobs", "nightly", spec={"schedule": "@daily", "jobTemplate": job})


def copy_tenant(records: dict[bytes, bytes], count: int) -> Iterator[dict[bytes, bytes]]:
    """Yield the records of each copy. Every replacement keeps its length, so the protobuf encoding stays valid."""
    mark = _MARK.encode()
    template = {key: _UID_END.sub(rb"\1<uid!>", value) for key, value in records.items() if mark in key}
    generator = random.Random(0)

    def rename(data: bytes, number: int) -> bytes:
        data = data.replace(mark, b"t%05d" % number).replace(b"<uid!>", b"%06x" % number)
        return data.replace(_BLOB, generator.randbytes(len(_BLOB))) if len(data) > len(_BLOB) else data

    for number in range(1, count):
        yield {rename(key, number): rename(value, number) for key, value in template.items()}
