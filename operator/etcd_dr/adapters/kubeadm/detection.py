"""Detects etcd's static pod and the API server on a node, without modifying the node."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import PurePosixPath

from etcd_dr.adapters.etcd_settings import READ_CONFIG
from etcd_dr.adapters.kubeadm import static_pod_scripts
from etcd_dr.adapters.kubeadm.blank_machine import inspect_unconfigured
from etcd_dr.adapters.kubeadm.manifest import ManifestUnreadable, describe_pod, host_path, read_manifest
from etcd_dr.adapters.kubeadm.static_pod import StaticPodService
from etcd_dr.adapters.nodes.api_server_setup import API_SERVER_UNIT, read_api_server_setup, read_unit_flags
from etcd_dr.adapters.nodes.inspection import NodeProbe, ScriptSections
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.nodes.systemd_unit import PROPERTIES, SystemdUnit
from etcd_dr.config.connections import StaticPodSection
from etcd_dr.domain.kubeadm.node_setup import StaticPodSetup
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.discovery import (
    API_SERVER_ONLY,
    UNCERTAIN_SETUP,
    DetectionRequest,
    NodeClientFiles,
    NodeSetup,
    routable_hosts,
)

_DEFAULTS = StaticPodSection.model_construct()
_API_SERVER_MANIFEST = "kube-apiserver.yaml"

# Prints the kubelet's static pod path and the properties of systemd units. Arguments: PROPERTIES UNIT...
_SHOW_UNITS = f"""\
{static_pod_scripts.STATIC_POD_PATH}properties=$1
shift
if command -v systemctl >/dev/null 2>&1; then
  for unit in "$@"; do asked "unit:$unit" systemctl show -p "$properties" -- "$unit"; done
fi
"""


@dataclass(frozen=True, slots=True)
class KubernetesFiles:
    """The static pod manifests and the API server's settings on a node, however the node runs etcd."""

    manifests_dir: str
    etcd_manifest: bytes | None
    api_server_manifest: bytes | None
    api_server_flags: Mapping[str, str]

    @property
    def encryption_config(self) -> str:
        return self._api_server_file("encryption-provider-config")

    def client_files(
        self, environment: Mapping[str, str], settings: Mapping[str, str], *, to_host_path: Callable[[str], str]
    ) -> Iterator[NodeClientFiles]:
        """Yield candidate certificate files for connecting to etcd, dedicated client certificates first."""
        etcd_ca = to_host_path(settings.get("trusted-ca-file", ""))
        ca = self._api_server_file("etcd-cafile") or environment.get("ETCDCTL_CACERT") or etcd_ca
        yield NodeClientFiles(ca, environment.get("ETCDCTL_CERT", ""), environment.get("ETCDCTL_KEY", ""))
        yield NodeClientFiles(ca, self._api_server_file("etcd-certfile"), self._api_server_file("etcd-keyfile"))
        if etcd_ca:
            kubeadm_client = PurePosixPath(etcd_ca).parent / "healthcheck-client"
            yield NodeClientFiles(ca, f"{kubeadm_client}.crt", f"{kubeadm_client}.key")
        for prefix in ("", "peer-"):
            cert = to_host_path(settings.get(f"{prefix}cert-file", ""))
            yield NodeClientFiles(ca, cert, to_host_path(settings.get(f"{prefix}key-file", "")))

    def _api_server_file(self, flag: str) -> str:
        """Return the host path of the file in one of kube-apiserver's flags."""
        path = self.api_server_flags.get(flag, "")
        return path if self.api_server_manifest is None else host_path(self.api_server_manifest, path)


def read_kubernetes_files(probe: NodeProbe) -> KubernetesFiles:
    sections = probe.query(_SHOW_UNITS, PROPERTIES, API_SERVER_UNIT)
    units = {name: unit for name, text in sections.with_prefix("unit:") if (unit := SystemdUnit.parse(text)).exists}
    directory = (sections.text("staticPodPath") or "").strip("'\" ").rstrip("/") or _DEFAULTS.manifests_dir
    # This script also finds the manifests that an unfinished recovery moved away.
    parent = str(PurePosixPath(directory).parent)
    manifests = _parse_manifests(
        probe.query(static_pod_scripts.FIND_MANIFESTS, directory, parent, _DEFAULTS.manifest, _API_SERVER_MANIFEST)
    )
    api_manifest = manifests.get(_API_SERVER_MANIFEST)
    api_flags = _api_server_flags(api_manifest, units.get(API_SERVER_UNIT), probe)
    return KubernetesFiles(directory, manifests.get(_DEFAULTS.manifest), api_manifest, api_flags)


def detect_static_pod(session: NodeSession, probe: NodeProbe, files: KubernetesFiles) -> NodeSetup | None:
    """Return the setup of etcd's static pod, or None if there is no manifest. Raises NodeError if it is unusable."""
    if (manifest := files.etcd_manifest) is None:
        return None
    try:
        launch = read_manifest(manifest, read_config=partial(probe.output, READ_CONFIG)).launch
    except ManifestUnreadable as error:
        raise session.fault(
            f"cannot use {files.manifests_dir}/{_DEFAULTS.manifest}: {error}",
            next_step=error.advice or "Compare the pod manifest with the same file on another control-plane node.",
            context=UNCERTAIN_SETUP if error.advice else {},
        ) from error
    client_files = files.client_files({}, launch.settings, to_host_path=partial(host_path, manifest))
    return StaticPodSetup(files.manifests_dir, launch, tuple(client_files), files.encryption_config)


def require_blank_machine(
    session: NodeSession, probe: NodeProbe, files: KubernetesFiles, request: DetectionRequest
) -> NodeSetup:
    """Return the planned setup of a node without etcd. Raises NodeError unless a recovery can set the node up.

    A new machine does not have to be blank, because an interrupted recovery may have started to set it up.
    """
    directory = files.manifests_dir
    if not request.is_new:
        server = read_api_server_setup(files.api_server_flags, probe, is_static_pod=bool(files.api_server_manifest))
        _raise_if_api_server_only(session, server)
    if request.is_for_recovery and request.host:
        machine = inspect_unconfigured(probe, node=session.node, host=request.host, manifests_dir=directory)
        if request.is_new or not machine.obstacle:
            return StaticPodSetup(directory, machine.launch, is_planned=True)
    raise_if_manifest_was_moved(session, directory)
    raise session.fault(
        f"etcd was not found: {directory}/{_DEFAULTS.manifest} does not exist, and no systemd unit runs etcd",
        next_step="If etcd is set up differently, describe the nodes in a configuration file. See `etcd-dr docs "
        "control-planes`.",
    )


def _raise_if_api_server_only(session: NodeSession, server: ApiServerSetup) -> None:
    if server.has_remote_etcd:
        flags = " ".join(f"--ssh-node {host}" for host in dict.fromkeys(routable_hosts(server.etcd_servers)))
        raise session.fault(
            f"etcd was not found: the node's kube-apiserver uses etcd at {', '.join(server.etcd_servers)}",
            next_step=f"Also specify the etcd nodes: {flags}",
            context=API_SERVER_ONLY,
        )


def raise_if_manifest_was_moved(session: NodeSession, directory: str) -> None:
    service = StaticPodService(session, _DEFAULTS.model_copy(update={"manifests_dir": directory}))
    report = service.inspect(NodeProbe(session, is_for_doctor=False))
    if report.launch_advice:
        raise session.fault(report.unknown_reason, next_step=report.launch_advice, context=UNCERTAIN_SETUP)


def _parse_manifests(sections: ScriptSections) -> dict[str, bytes]:
    return {file: text.partition("\n")[2].encode() for file, text in sections.with_prefix("at:")}


def _api_server_flags(manifest: bytes | None, unit: SystemdUnit | None, probe: NodeProbe) -> Mapping[str, str]:
    if manifest is not None:
        return describe_pod(_API_SERVER_MANIFEST, manifest).settings
    return read_unit_flags(unit, probe) if unit is not None else {}
