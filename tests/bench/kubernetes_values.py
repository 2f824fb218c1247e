"""Generates values that compress like the objects that Kubernetes stores in etcd.

Each value is a pod of about 1 KB with a random name, UID, address, image digest and timestamp. zstd compresses a
database of these values to about a quarter of its size. bench_save.py prints the actual sizes.
"""

from __future__ import annotations

import json
import random

_IMAGES = ("registry.example/web", "registry.example/api", "registry.example/worker", "docker.io/library/redis")


def pod_value(generator: random.Random, size_bytes: int) -> bytes:
    """Return a pod of about `size_bytes` in the envelope that the API server writes."""
    name = (
        f"{generator.choice(('web', 'api', 'worker'))}-{generator.getrandbits(40):010x}-{generator.getrandbits(20):05x}"
    )
    uid = f"{generator.getrandbits(128):032x}"
    digest = f"{generator.getrandbits(256):064x}"
    minute = generator.randrange(1440)
    pod = {
        "kind": "Pod",
        "apiVersion": "v1",
        "metadata": {
            "name": name,
            "namespace": f"namespace-{generator.randrange(200):03d}",
            "uid": uid,
            "creationTimestamp": f"2026-08-20T{minute // 60:02d}:{minute % 60:02d}:{generator.randrange(60):02d}Z",
            "labels": {"app": name.partition("-")[0], "pod-template-hash": f"{generator.getrandbits(40):010x}"},
            "ownerReferences": [
                {"apiVersion": "apps/v1", "kind": "ReplicaSet", "uid": f"{generator.getrandbits(128):032x}"}
            ],
        },
        "spec": {
            "containers": [
                {
                    "name": "main",
                    "image": f"{generator.choice(_IMAGES)}@sha256:{digest}",
                    "resources": {"requests": {"cpu": f"{generator.randrange(50, 900)}m", "memory": "256Mi"}},
                    "terminationMessagePath": "/dev/termination-log",
                    "imagePullPolicy": "IfNotPresent",
                }
            ],
            "restartPolicy": "Always",
            "dnsPolicy": "ClusterFirst",
            "serviceAccountName": "default",
            "nodeName": f"node-{generator.randrange(300):03d}.example",
            "schedulerName": "default-scheduler",
        },
        "status": {
            "phase": "Running",
            "podIP": f"10.{generator.randrange(256)}.{generator.randrange(256)}.{generator.randrange(256)}",
            "qosClass": "Burstable",
        },
    }
    body = b"k8s\x00\n" + json.dumps(pod, separators=(",", ":")).encode()
    return body + generator.randbytes(max(0, size_bytes - len(body)))
