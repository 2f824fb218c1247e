"""Detects whether a node runs etcd as a static pod, as a systemd unit, or inside k3s, RKE2 or k0s.

Detection does not modify the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import PurePosixPath

from etcd_dr.adapters.etcd_settings import READ_CONFIG
from etcd_dr.adapters.platforms import static_pod_scripts
from etcd_dr.adapters.platforms.inspection import CLIENT_FLAGS, NodeProbe, ScriptSections
from etcd_dr.adapters.platforms.manifest import ManifestUnreadable, describe_pod, host_path, read_manifest
from etcd_dr.adapters.platforms.shell import NodeSession
from etcd_dr.adapters.platforms.systemd import PROPERTIES, SystemdService, SystemdUnit
from etcd_dr.config.connections import StaticPodSection, SystemdSection
from etcd_dr.domain.nodes.discovery import NodeClientFiles, NodeSetup
from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS, DistributionServer
from etcd_dr.domain.nodes.etcd import parse_flags
from etcd_dr.domain.nodes.platforms import ETCD_UNITS
from etcd_dr.hints import ShellCommand, hint

_DEFAULTS = StaticPodSection.model_construct()
_API_SERVER_MANIFEST = "kube-apiserver.yaml"
_API_SERVER_UNIT = "kube-apiserver.service"
_ENCRYPTION_FLAG = "encryption-provider-config"

# Prints the kubelet's static pod path and the properties of systemd units. Arguments: PROPERTIES UNIT...
_SHOW_UNITS = """\
section staticPodPath
sed -n 's/^staticPodPath: *//p' /var/lib/kubelet/config.yaml 2>/dev/null
properties=$1
shift
if command -v systemctl >/dev/null 2>&1; then
  for unit in "$@"; do asked "unit:$unit" systemctl show -p "$properties" -- "$unit"; done
fi
"""


def detect_setup(session: NodeSession) -> NodeSetup | DistributionServer:
    """Detect how etcd runs on a node.

    Returns a `DistributionServer` if etcd is embedded in k3s, RKE2 or k0s, and a `NodeSetup` for other installations.
    Raises NodeError if etcd is not found.
    """
    probe = NodeProbe(session, is_for_doctor=False)
    unit_names = (*ETCD_UNITS, _API_SERVER_UNIT, *(distribution.unit for distribution in DISTRIBUTIONS))
    sections = probe.query(_SHOW_UNITS, PROPERTIES, *unit_names)
    units = {name: unit for name, text in sections.with_prefix("unit:") if (unit := SystemdUnit.parse(text)).exists}
    directory = (sections.text("staticPodPath") or "").strip("'\" ").rstrip("/") or _DEFAULTS.manifests_dir
    # This script also finds the manifests that an unfinished recovery moved away.
    parent = str(PurePosixPath(directory).parent)
    manifests = _parse_manifests(
        probe.query(static_pod_scripts.FIND_MANIFESTS, directory, parent, _DEFAULTS.manifest, _API_SERVER_MANIFEST)
    )
    api_server = _api_server_files(manifests.get(_API_SERVER_MANIFEST), units.get(_API_SERVER_UNIT), probe)

    if (manifest := manifests.get(_DEFAULTS.manifest)) is not None:
        try:
            launch = read_manifest(manifest, read_config=partial(probe.output, READ_CONFIG)).launch
        except ManifestUnreadable as error:
            raise session.fault(
                f"cannot use {directory}/{_DEFAULTS.manifest}: {error}",
                next_step="Compare the pod manifest with the same file on another control-plane node.",
            ) from error
        files = _client_files(api_server, {}, launch.settings, to_host_path=partial(_host_path_or_empty, manifest))
        return NodeSetup("static-pod", directory, launch, tuple(files), api_server.get(_ENCRYPTION_FLAG, ""))
    if (name := next((name for name in ETCD_UNITS if name in units), None)) is not None:
        return _unit_setup(name, units[name], api_server, session)
    for distribution in DISTRIBUTIONS:
        if distribution.unit in units:
            return DistributionServer(distribution)
    raise session.fault(
        f"etcd was not found: neither {directory}/{_DEFAULTS.manifest} nor the unit {ETCD_UNITS[0]} exists",
        next_step="If etcd is set up differently, describe the nodes in a configuration file. See `etcd-dr docs "
        "control-planes`.",
    )


def _unit_setup(name: str, unit: SystemdUnit, api_server: Mapping[str, str], session: NodeSession) -> NodeSetup:
    launch, _ = SystemdService(session, SystemdSection(unit=name)).read_launch()
    if launch is None:
        raise session.fault(
            f"cannot determine etcd's data directory from the unit {name}",
            next_step=hint("Check the unit on the node:", ShellCommand(f"systemctl cat {name}")),
        )
    environment = unit.environment(NodeProbe(session, is_for_doctor=False).read_files(*unit.environment_files).values())
    files = _client_files(api_server, environment, launch.settings, to_host_path=str)
    return NodeSetup("systemd", name, launch, tuple(files), api_server.get(_ENCRYPTION_FLAG, ""))


def _parse_manifests(sections: ScriptSections) -> dict[str, bytes]:
    return {file: text.partition("\n")[2].encode() for file, text in sections.with_prefix("at:")}


def _api_server_files(manifest: bytes | None, unit: SystemdUnit | None, probe: NodeProbe) -> dict[str, str]:
    """Return the host paths of kube-apiserver's etcd TLS files and encryption config, keyed by flag name."""
    flags: Mapping[str, str] = {}
    if manifest is not None:
        flags = describe_pod(_API_SERVER_MANIFEST, manifest).settings
    elif unit is not None:
        environment = unit.environment(probe.read_files(*unit.environment_files).values())
        flags = parse_flags(unit.command(environment)[1:])
    paths = {flag: flags.get(flag, "") for flag in (*CLIENT_FLAGS, _ENCRYPTION_FLAG)}
    return paths if manifest is None else {flag: _host_path_or_empty(manifest, path) for flag, path in paths.items()}


def _host_path_or_empty(manifest: bytes, path: str) -> str:
    with suppress(ManifestUnreadable):
        return host_path(manifest, path) if path else ""
    return ""


def _client_files(
    api_server: Mapping[str, str],
    environment: Mapping[str, str],
    settings: Mapping[str, str],
    *,
    to_host_path: Callable[[str], str],
) -> Iterator[NodeClientFiles]:
    """Yield candidate certificate files for connecting to etcd, dedicated client certificates first."""
    etcd_ca = to_host_path(settings.get("trusted-ca-file", ""))
    ca = api_server.get("etcd-cafile") or environment.get("ETCDCTL_CACERT") or etcd_ca
    yield NodeClientFiles(ca, environment.get("ETCDCTL_CERT", ""), environment.get("ETCDCTL_KEY", ""))
    yield NodeClientFiles(ca, api_server.get("etcd-certfile", ""), api_server.get("etcd-keyfile", ""))
    if etcd_ca:
        kubeadm_client = PurePosixPath(etcd_ca).parent / "healthcheck-client"
        yield NodeClientFiles(ca, f"{kubeadm_client}.crt", f"{kubeadm_client}.key")
    for prefix in ("", "peer-"):
        cert = to_host_path(settings.get(f"{prefix}cert-file", ""))
        yield NodeClientFiles(ca, cert, to_host_path(settings.get(f"{prefix}key-file", "")))
