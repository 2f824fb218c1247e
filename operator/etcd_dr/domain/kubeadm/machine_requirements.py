"""The rules that decide whether kubeadm can set up a blank machine. Each raises RecoveryError or NodeFault.

A rule that needs only the snapshot belongs in domain/kubeadm/reprovision_check.py, so that readiness applies it too.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Sequence

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.kubeadm import reprovision_check
from etcd_dr.domain.kubeadm.reprovision_files import ReprovisionFiles
from etcd_dr.domain.kubeadm.settings import KubeadmSettings, endpoint_host
from etcd_dr.domain.kubeadm.steps import CheckMachines, KubeadmMachine
from etcd_dr.domain.ml_dsa import NEWER_OPENSSL_HINT, is_ml_dsa_authority, supports_ml_dsa
from etcd_dr.domain.nodes.node_objects import NodeObject, find_node, find_old_nodes
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.text import join_host_port
from etcd_dr.errors import NodeFault, RecoveryError

_MINOR_VERSION = re.compile(r"\d+\.\d+")
_IMAGE_VERSION = re.compile(rb"(?m)^\s*image: \S+:v?(\d+\.\d+\.\d+)")
_IP_ADDRESS = re.compile(r"[\d.]+|.*:.*")
_CHANGE_ENDPOINT = "start a new recovery with --control-plane-endpoint HOST"
_SETTINGS_ADVICE: dict[str, str] = {
    ReprovisionCode.EXTERNAL_ETCD: "Install etcd and its systemd unit on the new machines, and start a new recovery.",
    ReprovisionCode.KEY_MISMATCH: "Restore another snapshot.",
    ReprovisionCode.VERSION_CONFLICT: "If the cluster is running, correct kubernetesVersion or "
    "etcd.local.imageTag in the ConfigMap kube-system/kubeadm-config. Otherwise, restore an earlier snapshot.",
}


def check_settings(step: CheckMachines, settings: KubeadmSettings, files: ReprovisionFiles) -> None:
    if problem := next(reprovision_check.check_settings(settings, files, etcd_version=step.etcd_version), None):
        raise RecoveryError(problem.summary, next_step=_SETTINGS_ADVICE[problem.code])


def check_key_type(settings: KubeadmSettings, files: ReprovisionFiles, *, openssl_version: Sequence[int]) -> None:
    """Check that this process could connect to the new machines, whose certificates may have ML-DSA keys."""
    if supports_ml_dsa(openssl_version):
        return
    key_pairs = files.etcd_service.key_pairs if files.etcd_service is not None else ()
    authorities = [files.optional[pair.authority].body for pair in key_pairs if pair.authority in files.optional]
    is_configured = str(settings.cluster.get("encryptionAlgorithm", "")).startswith("ML-DSA")
    if is_configured or any(map(is_ml_dsa_authority, authorities)):
        raise RecoveryError(
            "cannot set up the new machines: the cluster uses ML-DSA keys, which this Python's OpenSSL does not support",
            next_step=NEWER_OPENSSL_HINT,
        )


def check_platform(platform: str, settings: KubeadmSettings) -> None:
    needed = "systemd" if settings.external_etcd else "static-pod"
    if platform != needed:
        raise RecoveryError(
            f"the cluster's kubeadm settings are for etcd on the {needed} platform, but the plan is for {platform}",
            next_step=f"Set control_plane.platform to {needed}. See `etcd-dr docs set-up-node-access`.",
        )


def choose_endpoint(step: CheckMachines, settings: KubeadmSettings, *, port: int) -> str:
    """Return the `HOST:PORT` at which the recovered cluster's nodes reach the API."""
    host = endpoint_host(settings.configured_endpoint)
    is_lost = any(host in lost.addresses for lost in step.lost) and all(host != new.address for new in step.machines)
    if is_lost and _IP_ADDRESS.fullmatch(host) and not step.endpoint and not step.donor:
        return join_host_port(step.machines[0].address, port)  # As in Kubespray, the endpoint is the first node.
    if endpoint := step.endpoint or settings.configured_endpoint:
        return endpoint
    if step.donor or len(step.machines) > 1:
        raise RecoveryError(
            "the cluster has no controlPlaneEndpoint, which kubeadm requires for a second control-plane node",
            next_step=f"To add an endpoint, {_CHANGE_ENDPOINT}.",
        )
    return join_host_port(step.machines[0].address, port)


def with_node_names(step: CheckMachines, nodes: Sequence[NodeObject]) -> CheckMachines:
    """Give each machine that is named after a lost member of an external etcd the name of that member's Node."""
    node_names = {lost.name: node.name for lost in step.lost if (node := find_node(nodes, lost)) is not None}
    machines = (new.model_copy(update={"name": node_names.get(new.name, new.name)}) for new in step.machines)
    return step.model_copy(update={"machines": tuple(machines)})


def check_names(step: CheckMachines, nodes: Iterable[NodeObject]) -> None:
    names = [machine.name for machine in step.machines]
    nodes = [node for node in nodes if node.name in names]
    old_nodes = find_old_nodes(nodes, lost=step.lost, kept=step.kept, new_names=names)
    if taken := [node.name for node in nodes if node not in old_nodes]:
        raise RecoveryError(
            f"another machine of the cluster is already named {taken[0]}",
            next_step="Start a new recovery with another name in --new-node.",
        )


def check_kubeadm_version(machine: KubeadmMachine, version: str, settings: KubeadmSettings) -> None:
    needed = _MINOR_VERSION.search(settings.kubernetes_version)
    installed = _MINOR_VERSION.search(version)
    if needed is not None and (installed is None or installed[0] != needed[0]):
        raise NodeFault(
            f"the machine has kubeadm {version.strip()}, but the cluster runs Kubernetes {settings.kubernetes_version}",
            subject=machine.node,
            next_step=f"Install kubeadm and the kubelet {settings.kubernetes_version} on the machine.",
        )


def check_etcd_version(step: CheckMachines, machine: KubeadmMachine, etcd_manifest: bytes) -> None:
    """Check that the etcd in a generated manifest has the minor version of the cluster's data, or the next one."""
    image = _IMAGE_VERSION.search(etcd_manifest)
    new = EtcdVersion.parse(image[1].decode()) if image else None
    old = EtcdVersion.parse(step.etcd_version)
    if new is not None and old is not None and not reprovision_check.can_use_data(new, old):
        raise NodeFault(
            f"kubeadm would install etcd {new}, which cannot use the data of etcd {old}",
            subject=machine.node,
            next_step=f"Install a kubeadm release that includes etcd {old.major}.{old.minor}. For the releases, see "
            "`etcd-dr docs etcd-releases`.",
        )


def check_etcd_program(step: CheckMachines, machine: KubeadmMachine, program: str, version: str) -> None:
    new = EtcdVersion.parse(version)
    old = EtcdVersion.parse(step.etcd_version)
    if new is None or (old is not None and not reprovision_check.can_use_data(new, old)):
        problem = "is not installed" if new is None else f"is etcd {new}, which cannot use the data of etcd {old}"
        raise NodeFault(
            f"{program} {problem}",
            subject=machine.node,
            next_step=f"Install the binary of {f'etcd {old}' if old else 'etcd'} at this path. Do not create a unit.",
        )


def check_endpoint(
    step: CheckMachines,
    machine: KubeadmMachine,
    endpoint: str,
    *,
    addresses: Sequence[str] | None,
    is_refused: bool,
) -> None:
    """Check that the endpoint can lead to a running API server when the machine is set up.

    `addresses` are the results of resolving the endpoint on the machine, or None if they are unknown. `is_refused` is
    true if the cluster's API is running, but the machine cannot connect to the endpoint. Any address that belongs to
    no machine is assumed to be a load balancer.
    """
    if addresses is None:
        return
    earlier = step.machines[: step.machines.index(machine)] or (() if step.donor else (machine,))
    serving = [*(address for kept in step.kept for address in kept.addresses), *(m.address for m in earlier)]
    machines = {*(address for lost in step.lost for address in lost.addresses), *(m.address for m in step.machines)}
    if not addresses:
        problem = "does not resolve"
    elif set(addresses) <= machines - set(serving):
        problem = f"leads to {', '.join(addresses)}, where no API server will be running yet"
    elif is_refused and len(addresses) == 1 and not ipaddress.ip_address(addresses[0].partition("%")[0]).is_loopback:
        problem = "does not accept connections"
    else:
        return
    raise NodeFault(
        f"the API endpoint {endpoint} {problem}",
        subject=machine.node,
        next_step=f"Point the endpoint's DNS record or load balancer at {serving[0]}. To use another endpoint, "
        f"{_CHANGE_ENDPOINT}.",
    )
