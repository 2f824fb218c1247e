"""After a revision bump, the clients of the API server follow the restored data without a restart.

This is why a recovery does not ask the user to restart them. CoreDNS and kube-proxy stand for the operators of
applications, which use the same informers of client-go.
"""

from __future__ import annotations

import json

import pytest

from real.kubeadm.applications import IMAGES, import_images
from real.kubeadm.machines import CommandFailed, wait_for
from real.kubeadm.production import WORKER, ProductionSite
from real.kubeadm.reprovisioning import succeed

pytestmark = [pytest.mark.suite("workloads"), pytest.mark.timeout(1800)]

SERVICE_ADDRESSES = {"older": "10.96.0.50", "newer": "10.96.0.51"}


def test_kubelet_and_informers_need_no_restart(make_site, stock_program):
    site = make_site(ProductionSite, 1)
    import_images(site, WORKER, stock_program("busybox"))
    site.kubectl("create", "configmap", "settings")
    create_pod(site, "reader")
    deploy(site, "older")
    user = site.save_snapshot()
    site.kubectl("delete", "pod/older", "service/older")
    deploy(site, "newer")
    processes = client_processes(site)

    screen = succeed(user, "restore --allow-data-loss")

    wait_until_clients_use(site, "older")
    assert client_processes(site) == processes
    assert "Restart" not in screen


def create_pod(site, name):
    container = {"name": name, "image": IMAGES[16], "args": ["sleep", "1d"]}
    spec = {
        "nodeName": WORKER,
        "terminationGracePeriodSeconds": 1,
        "containers": [container | {"volumeMounts": [{"name": "settings", "mountPath": "/settings"}]}],
        "volumes": [{"name": "settings", "configMap": {"name": "settings"}}],
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    site.kubectl("create", "--validate=false", "-f", "-", stdin=json.dumps(pod))


def deploy(site, version):
    site.kubectl("patch", "configmap/settings", "-p", json.dumps({"data": {"version": version}}))
    create_pod(site, version)
    site.kubectl(
        "expose", "deployment/web", f"--name={version}", "--port=8080", f"--cluster-ip={SERVICE_ADDRESSES[version]}"
    )
    wait_until_clients_use(site, version)


def wait_until_clients_use(site, version):
    def is_current():
        views = read_views(site)
        print(views)  # The report of a failed test includes the output.
        return all(view == [version] for view in views.values())

    wait_for(f"clients that use the {version} objects", is_current, seconds=300, every=3)


def read_views(site):
    """Return the versions whose objects each client uses."""

    def run_in_pod(*command):
        try:
            return site.kubectl("exec", "reader", "--", "/bin/busybox", *command)
        except CommandFailed:
            return ""

    worker = site.cluster.machines[WORKER]
    services = SERVICE_ADDRESSES.items()
    return {
        "containers": [name for name, _ in services if worker.run("crictl", "ps", "-q", "--name", name).strip()],
        "volume": run_in_pod("cat", "/settings/version").split(),
        "kube-proxy": [
            name for name, ip in services if run_in_pod("timeout", "3", "wget", "-qO-", f"http://{ip}:8080")
        ],
        "CoreDNS": [
            name
            for name, ip in services
            if ip in run_in_pod("nslookup", "-type=a", f"{name}.default.svc.cluster.local")
        ],
    }


def client_processes(site):
    programs = [(WORKER, "kubelet"), (WORKER, "kube-proxy"), ("cp1", "coredns")]
    return [site.cluster.machines[node].run("pgrep", "-x", program) for node, program in programs]
