"""A production cluster with the files, owners and settings of a default Kubespray installation.

etcd is a systemd service on the control-plane nodes, which kubeadm treats as external. There is no load balancer: the
endpoint is the first node's address, and the worker reaches the API servers through a proxy on localhost.

Kubespray itself does not run. Unlike its defaults, Secrets are encrypted (`kube_encrypt_secret_data`), the proxy is
haproxy (`loadbalancer_apiserver_type`), and the add-ons are those of `ProductionSite`.
"""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from real.kubeadm import addons
from real.kubeadm.machines import Machine, run_checked
from real.kubeadm.production import ENCRYPTION_CONFIG, WORKER, ProductionSite
from real.peers.local_cluster import EtcdBinaries
from tools.node_disk import HAPROXY_IMAGE

CERTIFICATES = "/etc/kubernetes/ssl"
ETCD_CERTIFICATES = "/etc/ssl/etcd/ssl"
SECRETS_ENCRYPTION = f"{CERTIFICATES}/secrets_encryption.yaml"
SCHEDULER_CONFIG = "/etc/kubernetes/kubescheduler-config.yaml"

_ETCD_UNIT = """\
[Unit]
After=network.target
[Service]
ExecStart=/usr/local/bin/etcd
EnvironmentFile=/etc/etcd.env
User=root
Type=notify
NotifyAccess=all
LimitNOFILE=40000
Restart=always
RestartSec=10s
[Install]
WantedBy=multi-user.target
"""
_ETCD_TUNING = {
    "AUTO_COMPACTION_RETENTION": "8",
    "ELECTION_TIMEOUT": "5000",
    "EXPERIMENTAL_INITIAL_CORRUPT_CHECK": "True",
    "EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL": "5s",
    "HEARTBEAT_INTERVAL": "250",
    "LOG_LEVEL": "info",
    "MAX_REQUEST_BYTES": "1572864",
    "MAX_SNAPSHOTS": "5",
    "MAX_WALS": "5",
    "METRICS": "basic",
    "PROXY": "off",
    "QUOTA_BACKEND_BYTES": "2147483648",
    "SNAPSHOT_COUNT": "100000",
}
_KUBELET_UNIT = """\
[Unit]
Wants=containerd.service
After=containerd.service
[Service]
ExecStart=/usr/local/bin/kubelet $KUBE_LOG_LEVEL $KUBELET_ADDRESS $KUBELET_HOSTNAME $KUBELET_ARGS $KUBELET_CLOUDPROVIDER
EnvironmentFile=-/etc/kubernetes/kubelet.env
Restart=always
RestartSec=10s
[Install]
WantedBy=multi-user.target
"""
_KUBELET_ARGUMENTS = (
    "--config=/etc/kubernetes/kubelet-config.yaml",
    "--kubeconfig=/etc/kubernetes/kubelet.conf",
    "--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf",
    "--runtime-cgroups=/system.slice/containerd.service",
)
_KUBELET_CONFIG = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"x509": {"clientCAFile": f"{CERTIFICATES}/ca.crt"}},
    "clusterDNS": ["10.96.0.10"],
    "clusterDomain": "cluster.local",
    "containerRuntimeEndpoint": "unix:///var/run/containerd/containerd.sock",
    "kubeletCgroups": "/system.slice/kubelet.service",
    "maxPods": 110,
    "resolvConf": "/etc/resolv.conf",
    "rotateCertificates": True,
    "staticPodPath": "/etc/kubernetes/manifests",
    # The test machines need the remaining settings.
    "cgroupDriver": "cgroupfs",
    "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
    "failCgroupV1": False,
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
}
_SET_UP_NODE = f"""\
groupadd --system kube-cert
useradd --system --gid kube-cert kube
install -d -o kube /etc/kubernetes /etc/kubernetes/manifests
install -d {CERTIFICATES}
ln -s ssl /etc/kubernetes/pki
chmod 600 /etc/kubernetes/kubelet.env /etc/kubernetes/kubelet-config.yaml
ln -s /usr/bin/kubelet /usr/local/bin/
rm -r /etc/systemd/system/kubelet.service.d
systemctl daemon-reload
systemctl stop kubelet
"""
_COMMON_ARGUMENTS = {"bind-address": "::", "profiling": "False"}
_API_SERVER_ARGUMENTS = {
    "allow-privileged": "true",
    "anonymous-auth": "True",
    "authorization-mode": "Node,RBAC",
    "default-not-ready-toleration-seconds": "300",
    "default-unreachable-toleration-seconds": "300",
    "enable-aggregator-routing": "False",
    "encryption-provider-config": SECRETS_ENCRYPTION,
    "endpoint-reconciler-type": "lease",
    "etcd-compaction-interval": "5m0s",
    "event-ttl": "1h0m0s",
    "kubelet-preferred-address-types": "InternalDNS,InternalIP,Hostname,ExternalDNS,ExternalIP",
    "request-timeout": "1m0s",
    "service-account-lookup": "True",
    "service-node-port-range": "30000-32767",
    "storage-backend": "etcd3",
}
_CONTROLLER_MANAGER_ARGUMENTS = {
    "configure-cloud-routes": "false",
    "leader-elect-lease-duration": "15s",
    "leader-elect-renew-deadline": "10s",
    "node-cidr-mask-size-ipv4": "24",
    "node-monitor-grace-period": "40s",
    "node-monitor-period": "5s",
    "terminated-pod-gc-threshold": "12500",
}
_SCHEDULER_SETTINGS = {
    "apiVersion": "kubescheduler.config.k8s.io/v1",
    "kind": "KubeSchedulerConfiguration",
    "clientConnection": {"kubeconfig": "/etc/kubernetes/scheduler.conf"},
}
_PROXY_CONFIG = """\
global
  maxconn 200
listen api
  bind 127.0.0.1:6443
  timeout connect 2s
  timeout client 15m
  timeout server 15m
"""


class KubespraySite(ProductionSite):
    """A blank machine has the stock kubelet and kubeadm, and /usr/local/bin/etcd."""

    def create(self, size: int, etcd: EtcdBinaries) -> None:
        super().create(size, etcd)
        for machine in self.cluster.machines.values():
            # Kubespray's link is absolute. It was relative until now, so that it could be followed from the host.
            machine.run("ln", "-sfn", CERTIFICATES, "/etc/kubernetes/pki")

    def prepare_machine(self, machine: Machine) -> None:
        super().prepare_machine(machine)
        if machine.name != WORKER:
            machine.install_program(self.etcd.etcd, name="etcd")

    def configure(self) -> None:
        super().configure()
        self.cluster.load_balancer = ""
        self.cluster.settings = self._cluster_settings()
        self.cluster.files = {
            SECRETS_ENCRYPTION: self.cluster.files[ENCRYPTION_CONFIG],
            SCHEDULER_CONFIG: yaml.safe_dump(_SCHEDULER_SETTINGS),
        }
        self._start_etcd()
        for machine in self.cluster.machines.values():
            _install_kubelet(machine)
        self.update_worker_proxy()

    def _cluster_settings(self) -> dict[str, Any]:
        first = self.machines[0]
        names = [name for machine in self.machines for name in (machine.name, machine.address)]
        external_etcd = {
            "endpoints": [f"https://{machine.address}:2379" for machine in self.machines],
            "caFile": f"{ETCD_CERTIFICATES}/ca.pem",
            "certFile": f"{ETCD_CERTIFICATES}/node-{first.name}.pem",
            "keyFile": f"{ETCD_CERTIFICATES}/node-{first.name}-key.pem",
        }
        return {
            "clusterName": "cluster.local",
            "controlPlaneEndpoint": f"{first.address}:6443",
            "certificatesDir": CERTIFICATES,
            "etcd": {"external": external_etcd},
            "apiServer": {
                "certSANs": ["localhost", "127.0.0.1", "::1", *names],
                "extraArgs": [*_extra_args(_API_SERVER_ARGUMENTS), *addons.api_server_arguments(self.cluster)],
                "extraVolumes": [_volume("usr-share-ca-certificates", "/usr/share/ca-certificates")],
            },
            "controllerManager": {"extraArgs": _extra_args(_CONTROLLER_MANAGER_ARGUMENTS)},
            "scheduler": {
                "extraArgs": _extra_args({"config": SCHEDULER_CONFIG}),
                "extraVolumes": [_volume("kubescheduler-config", SCHEDULER_CONFIG)],
            },
        }

    def _start_etcd(self) -> None:
        certificates = self.network.directory / "etcd-certificates"
        _issue_etcd_certificates(certificates, self.machines)
        for machine in self.machines:
            for program in filter(None, (self.etcd.etcdctl, self.etcd.etcdutl)):
                machine.install_program(program)
            shutil.copytree(certificates, machine.disk / ETCD_CERTIFICATES.lstrip("/"))
            machine.write("/etc/systemd/system/etcd.service", _ETCD_UNIT)
            machine.write("/etc/etcd.env", _etcd_environment(machine, self.machines, state="new"))
            machine.run("chmod", "640", "/etc/etcd.env")
            machine.run("useradd", "--system", "etcd")
            machine.run("install", "-d", "-o", "etcd", "-m", "700", ETCD_CERTIFICATES)
            if machine is not self.machines[0]:  # Root owns the files only on the node that generated them.
                machine.run("sh", "-ec", f"cd {ETCD_CERTIFICATES}; chown etcd *; chmod 640 *")
            machine.run("systemctl", "enable", "--now", "--no-block", "etcd")
        for machine in self.machines:
            machine.run("systemctl", "start", "etcd")  # waits for the quorum
            machine.write("/etc/etcd.env", _etcd_environment(machine, self.machines, state="existing"))

    def _create_objects(self) -> None:
        """Also point kube-proxy and the worker's kubelet at localhost, which must precede the add-ons."""
        super()._create_objects()
        config_map = self.get_json("-n", "kube-system", "configmap/kube-proxy")
        data = config_map["data"]
        data["kubeconfig.conf"] = _with_server(data["kubeconfig.conf"], "127.0.0.1")
        self.kubectl("replace", "--validate=false", "-f", "-", stdin=json.dumps(config_map))
        self.kubectl("delete", "pods", "-n", "kube-system", "--selector=k8s-app=kube-proxy", "--wait=false")
        worker = self.cluster.machines[WORKER]
        kubeconfig = worker.disk / "etc/kubernetes/kubelet.conf"
        kubeconfig.write_text(_with_server(kubeconfig.read_text(), "localhost"))
        worker.run("systemctl", "restart", "kubelet")

    def update_worker_proxy(self) -> None:
        """Point the worker's proxy at the current control-plane machines, as a run of Kubespray would."""
        worker = self.cluster.machines[WORKER]
        servers = "".join(f"  server {machine.name} {machine.address}:6443 check\n" for machine in self.machines)
        container = {
            "name": "haproxy",
            "image": HAPROXY_IMAGE,
            "args": ["-f", "/etc/haproxy/haproxy.cfg"],
            "volumeMounts": [{"name": "config", "mountPath": "/etc/haproxy"}],
        }
        spec = {
            "hostNetwork": True,
            "terminationGracePeriodSeconds": 1,
            "containers": [container],
            "volumes": [{"name": "config", "hostPath": {"path": "/etc/haproxy"}}],
        }
        metadata = {"name": "haproxy", "namespace": "kube-system", "annotations": {"restart-on-change": servers}}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
        worker.write("/etc/haproxy/haproxy.cfg", _PROXY_CONFIG + servers)
        worker.write("/etc/kubernetes/manifests/haproxy.yml", json.dumps(pod))

    def assert_same_manifests(self, machine: Machine) -> None:
        manifests = machine.disk / "etc/kubernetes/manifests"
        assert not (manifests / "etcd.yaml").exists()
        assert SCHEDULER_CONFIG in (manifests / "kube-scheduler.yaml").read_text()
        assert "ETCD_ELECTION_TIMEOUT=5000" in (machine.disk / "etc/etcd.env").read_text()
        machine.run("systemctl", "is-enabled", "etcd")


def _extra_args(arguments: Mapping[str, str]) -> list[dict[str, str]]:
    return [{"name": name, "value": value} for name, value in {**_COMMON_ARGUMENTS, **arguments}.items()]


def _volume(name: str, path: str) -> dict[str, Any]:
    return {"name": name, "hostPath": path, "mountPath": path, "readOnly": True}


def _with_server(kubeconfig: str, host: str) -> str:
    return re.sub(r"server: .*", f"server: https://{host}:6443", kubeconfig)


def _install_kubelet(machine: Machine) -> None:
    """Replace the packaged unit with one that ignores kubeadm's files in /var/lib/kubelet."""
    variables = {
        "KUBE_LOG_LEVEL": "--v=2",
        "KUBELET_ADDRESS": f"--node-ip={machine.address}",
        "KUBELET_HOSTNAME": f"--hostname-override={machine.name}",
        "KUBELET_ARGS": " \\\n".join(_KUBELET_ARGUMENTS),
        "KUBELET_CLOUDPROVIDER": "",
    }
    machine.write("/etc/kubernetes/kubelet.env", "".join(f'{name}="{value}"\n' for name, value in variables.items()))
    machine.write("/etc/kubernetes/kubelet-config.yaml", yaml.safe_dump(_KUBELET_CONFIG | {"address": machine.address}))
    machine.write("/etc/systemd/system/kubelet.service", _KUBELET_UNIT)
    machine.run("sh", "-ec", _SET_UP_NODE)


def _etcd_environment(machine: Machine, members: Sequence[Machine], *, state: str) -> str:
    client_url = f"https://{machine.address}:2379"
    peer_url = f"https://{machine.address}:2380"
    member = {
        "NAME": f"etcd{machine.number}",
        "DATA_DIR": "/var/lib/etcd",
        "ADVERTISE_CLIENT_URLS": client_url,
        "LISTEN_CLIENT_URLS": f"{client_url},https://127.0.0.1:2379",
        "INITIAL_ADVERTISE_PEER_URLS": peer_url,
        "LISTEN_PEER_URLS": peer_url,
        "INITIAL_CLUSTER": ",".join(f"etcd{peer.number}=https://{peer.address}:2380" for peer in members),
        "INITIAL_CLUSTER_STATE": state,
        "INITIAL_CLUSTER_TOKEN": "k8s_etcd",
    }
    tls = {
        "TRUSTED_CA_FILE": f"{ETCD_CERTIFICATES}/ca.pem",
        "CERT_FILE": f"{ETCD_CERTIFICATES}/member-{machine.name}.pem",
        "KEY_FILE": f"{ETCD_CERTIFICATES}/member-{machine.name}-key.pem",
        "CLIENT_CERT_AUTH": "true",
    }
    etcdctl = {
        "ENDPOINTS": "https://127.0.0.1:2379",
        "CACERT": f"{ETCD_CERTIFICATES}/ca.pem",
        "CERT": f"{ETCD_CERTIFICATES}/admin-{machine.name}.pem",
        "KEY": f"{ETCD_CERTIFICATES}/admin-{machine.name}-key.pem",
    }
    groups = {"ETCD": member | _ETCD_TUNING | tls, "ETCD_PEER": tls | {"CLIENT_CERT_AUTH": "True"}, "ETCDCTL": etcdctl}
    return "".join(f"{prefix}_{name}={value}\n" for prefix, group in groups.items() for name, value in group.items())


def _issue_etcd_certificates(directory: Path, members: Sequence[Machine]) -> None:
    """Create a CA, and three key pairs for each machine. Every certificate is valid for all of the machines."""

    def issue(name: str, *options: str | Path) -> None:
        files = ("-out", directory / f"{name}.pem", "-keyout", directory / f"{name}-key.pem")
        request = ("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "36500")
        run_checked([*request, "-subj", f"/CN=etcd-{name}", *files, *options])

    directory.mkdir()
    issue("ca")
    hosts = ",".join(f"DNS:{member.name},IP:{member.address}" for member in members)
    options = (
        *("-CA", directory / "ca.pem", "-CAkey", directory / "ca-key.pem"),
        *("-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=clientAuth,serverAuth"),
        *("-addext", f"subjectAltName=DNS:localhost,DNS:etcd.kube-system.svc,IP:127.0.0.1,IP:::1,{hosts}"),
    )
    for member in members:
        for role in ("member", "admin", "node"):
            issue(f"{role}-{member.name}", *options)
