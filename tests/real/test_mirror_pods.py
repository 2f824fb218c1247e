"""A manifest can be recovered from a pod as the real API server stores it."""

from __future__ import annotations

from base64 import b64decode
from contextlib import closing

import pytest
import yaml
from kubernetes.client import CoreV1Api

from etcd_dr.domain.objects.pod_spec import with_stored_fields
from etcd_dr.domain.objects.stored import SPEC, read_object
from real.peers.kube_apiserver import KubeApiserver
from real.peers.local_cluster import to_base64

pytestmark = pytest.mark.suite("kubernetes")

EDITED = """
hostAliases: [{ip: 10.0.0.9, hostnames: [oidc.example]}]
volumes:
  - {name: enc, hostPath: {path: /etc/enc, type: Directory}}
  - {name: socket, emptyDir: {}}
initContainers: [{name: prepare, image: prepare, resources: {}}]
containers:
  - name: server
    image: server:v1.33.4
    securityContext: {runAsUser: 5}
    command: [server, --name=é]
    args: [--empty, ""]
    ports: [{name: probe-port, containerPort: 6443, protocol: TCP}]
    env:
      - {name: NO_PROXY, value: .svc}
      - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
      - {name: GOMEMLIMIT, valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: "1"}}}
    resources: {limits: {memory: 2Gi}, requests: {cpu: 250m, memory: 1Gi}}
    volumeMounts: [{name: enc, mountPath: /enc, readOnly: true, subPath: a}, {name: socket, mountPath: /kms}]
    livenessProbe:
      <<: &times {initialDelaySeconds: 2, timeoutSeconds: 3, periodSeconds: 4, successThreshold: 1, failureThreshold: 8}
      httpGet: {path: /livez, port: probe-port, host: 10.0.0.1, scheme: HTTPS, httpHeaders: [{name: a, value: b}]}
    readinessProbe: {<<: *times, tcpSocket: {port: 6443, host: 10.0.0.1}}
    startupProbe: {<<: *times, exec: {command: [check]}}
  - {name: kms, image: kms, resources: {}, livenessProbe: {<<: *times, grpc: {port: 9, service: kms}}}
"""


def test_recovers_the_edited_fields(kube_apiserver: KubeApiserver, kube_namespace: str) -> None:
    edited = yaml.safe_load(EDITED)
    upgraded = {"containers": [{"name": "server", "image": "server:v1.34.3", "securityContext": {"runAsUser": 5}}]}
    with kube_apiserver.client() as api:
        CoreV1Api(api).create_namespaced_pod(kube_namespace, {"metadata": {"name": "server"}, "spec": edited})
    key = f"/registry/pods/{kube_namespace}/server".encode()
    with closing(kube_apiserver.etcd.gateway()) as etcd:
        [entry] = etcd.call_with_retries("/v3/kv/range", {"key": to_base64(key)})["kvs"]
    [stored] = read_object(key, b64decode(entry["value"])).body.parts(SPEC)

    assert with_stored_fields(upgraded, stored) == edited
