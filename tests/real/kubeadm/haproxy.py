"""A production cluster with haproxy as a static pod on each control-plane node (ha-considerations.md in kubeadm).

The test host takes the place of keepalived: it forwards the endpoint to the haproxy of the first running machine.
"""

from __future__ import annotations

import json

from real.kubeadm.cluster import API_NAME
from real.kubeadm.load_balancer import load_balancer
from real.kubeadm.machines import Machine
from real.kubeadm.production import ProductionSite
from tools.node_disk import HAPROXY_IMAGE

HAPROXY_CONFIG = "/etc/haproxy/haproxy.cfg"
_CONFIG_IN_CONTAINER = "/usr/local/etc/haproxy/haproxy.cfg"
_PORT = 8443
_SETTINGS = f"""\
global
    maxconn 200
defaults
    mode tcp
    option redispatch
    timeout connect 5s
    timeout check 10s
    timeout client 1h
    timeout server 1h
frontend apiserver
    bind *:{_PORT}
    default_backend apiservers
backend apiservers
    balance roundrobin
    option httpchk
    http-check connect ssl
    http-check send meth GET uri /healthz
    http-check expect status 200
"""
_CONTAINER = {
    "name": "haproxy",
    "image": HAPROXY_IMAGE,
    "args": ["-f", _CONFIG_IN_CONTAINER],
    "volumeMounts": [{"name": "config", "mountPath": _CONFIG_IN_CONTAINER, "readOnly": True}],
}
_POD = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"name": "haproxy", "namespace": "kube-system"},
    "spec": {
        "hostNetwork": True,
        "containers": [_CONTAINER],
        "volumes": [{"name": "config", "hostPath": {"path": HAPROXY_CONFIG, "type": "FileOrCreate"}}],
    },
}


class HaproxySite(ProductionSite):
    endpoint = f"{API_NAME}:{_PORT}"

    def configure(self) -> None:
        super().configure()
        self.cleanup.enter_context(load_balancer(self.network, self._backends, port=_PORT))
        servers = [f"    server {machine.name} {machine.address}:6443 check verify none\n" for machine in self.machines]
        self.cluster.files[HAPROXY_CONFIG] = _SETTINGS + "".join(servers)
        self.cluster.files["/etc/kubernetes/manifests/haproxy.yaml"] = json.dumps(_POD)

    def prepare_machine(self, machine: Machine) -> None:
        super().prepare_machine(machine)
        machine.run("rm", "-r", "/etc/haproxy")  # The disk has Debian's package only as the source of the image.
