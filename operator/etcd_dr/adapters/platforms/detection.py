"""Detects whether a node runs etcd as a static pod, as a systemd unit, or inside k3s, RKE2 or k0s.

Detection does not modify the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import PurePosixPath

from etcd_dr.adapters.etcd_settings import READ_CONFIG
from etcd_dr.adapters.platforms import pod_scripts
from etcd_dr.adapters.platforms.examination import CLIENT_FLAGS, Answers, Probe
from etcd_dr.adapters.platforms.manifest import ManifestUnreadable, describe_pod, host_path, read_manifest
from etcd_dr.adapters.platforms.shell import Visit
from etcd_dr.adapters.platforms.systemd import PROPERTIES, SystemdService, Unit
from etcd_dr.config.connections import StaticPodSection, SystemdSection
from etcd_dr.domain.nodes.discovery import ClientFiles, NodeSetup
from etcd_dr.domain.nodes.distributions import DISTRIBUTIONS, Server
from etcd_dr.domain.nodes.etcd import parse_flags
from etcd_dr.domain.nodes.platforms import ETCD_UNITS
from etcd_dr.hints import ShellCommand, hint

_USUAL = StaticPodSection.model_construct()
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


def detect_setup(session: Visit) -> NodeSetup | Server:
    """Return the node's etcd setup, or the distribution that embeds etcd. Raises NodeError if etcd is not found."""
    probe = Probe(session, is_for_doctor=False)
    unit_names = (*ETCD_UNITS, _API_SERVER_UNIT, *(distribution.unit for distribution in DISTRIBUTIONS))
    sections = probe.ask(_SHOW_UNITS, PROPERTIES, *unit_names)
    units = {name: unit for name, text in sections.below("unit:") if (unit := Unit.parse(text)).exists}
    directory = (sections.text("staticPodPath") or "").strip("'\" ").rstrip("/") or _USUAL.manifests_dir
    # This script also finds the manifests that an unfinished recovery moved away.
    parent = str(PurePosixPath(directory).parent)
    manifests = _manifests(
        probe.ask(pod_scripts.FIND_MANIFESTS, directory, parent, _USUAL.manifest, _API_SERVER_MANIFEST)
    )
    api_server = _api_server_files(manifests.get(_API_SERVER_MANIFEST), units.get(_API_SERVER_UNIT), probe)

    if (manifest := manifests.get(_USUAL.manifest)) is not None:
        try:
            launch = read_manifest(manifest, read_config=partial(probe.output, READ_CONFIG)).launch
        except ManifestUnreadable as error:
            raise session.fault(
                f"cannot use {directory}/{_USUAL.manifest}: {error}",
                next_step="Compare the pod manifest with the same file on another control-plane node.",
            ) from error
        files = _client_files(api_server, {}, launch.settings, on_host=partial(_on_host, manifest))
        return NodeSetup("static-pod", directory, launch, tuple(files), api_server.get(_ENCRYPTION_FLAG, ""))
    if (name := next((name for name in ETCD_UNITS if name in units), None)) is not None:
        return _unit_setup(name, units[name], api_server, session)
    for distribution in DISTRIBUTIONS:
        if distribution.unit in units:
            return Server(distribution)
    raise session.fault(
        f"etcd was not found: neither {directory}/{_USUAL.manifest} nor the unit {ETCD_UNITS[0]} exists",
        next_step="If etcd is set up differently, describe the nodes in a configuration file. See `etcd-dr docs "
        "control-planes`.",
    )


def _unit_setup(name: str, unit: Unit, api_server: Mapping[str, str], session: Visit) -> NodeSetup:
    launch, _ = SystemdService(session, SystemdSection(unit=name)).launch()
    if launch is None:
        raise session.fault(
            f"cannot determine etcd's data directory from the unit {name}",
            next_step=hint("Check the unit on the node:", ShellCommand(f"systemctl cat {name}")),
        )
    environment = unit.environment(Probe(session, is_for_doctor=False).read_files(*unit.environment_files).values())
    files = _client_files(api_server, environment, launch.settings, on_host=str)
    return NodeSetup("systemd", name, launch, tuple(files), api_server.get(_ENCRYPTION_FLAG, ""))


def _manifests(answers: Answers) -> dict[str, bytes]:
    """Return the manifest contents by file name, skipping the path on the first line of each section."""
    return {file: text.partition("\n")[2].encode() for file, text in answers.below("at:")}


def _api_server_files(manifest: bytes | None, unit: Unit | None, probe: Probe) -> dict[str, str]:
    """Return the host paths of the files that kube-apiserver uses with etcd, by flag."""
    flags: Mapping[str, str] = {}
    if manifest is not None:
        flags = describe_pod(_API_SERVER_MANIFEST, manifest).settings
    elif unit is not None:
        environment = unit.environment(probe.read_files(*unit.environment_files).values())
        flags = parse_flags(unit.command(environment)[1:])
    paths = {flag: flags.get(flag, "") for flag in (*CLIENT_FLAGS, _ENCRYPTION_FLAG)}
    return paths if manifest is None else {flag: _on_host(manifest, path) for flag, path in paths.items()}


def _on_host(manifest: bytes, path: str) -> str:
    """Return the host path of a file in the pod, or an empty string if the file is not on a hostPath volume."""
    with suppress(ManifestUnreadable):
        return host_path(manifest, path) if path else ""
    return ""


def _client_files(
    api_server: Mapping[str, str],
    environment: Mapping[str, str],
    settings: Mapping[str, str],
    *,
    on_host: Callable[[str], str],
) -> Iterator[ClientFiles]:
    """Yield the certificates that may authenticate a client, with dedicated client certificates first."""
    etcd_ca = on_host(settings.get("trusted-ca-file", ""))
    ca = api_server.get("etcd-cafile") or environment.get("ETCDCTL_CACERT") or etcd_ca
    yield ClientFiles(ca, environment.get("ETCDCTL_CERT", ""), environment.get("ETCDCTL_KEY", ""))
    yield ClientFiles(ca, api_server.get("etcd-certfile", ""), api_server.get("etcd-keyfile", ""))
    if etcd_ca:
        kubeadm_client = PurePosixPath(etcd_ca).parent / "healthcheck-client"
        yield ClientFiles(ca, f"{kubeadm_client}.crt", f"{kubeadm_client}.key")
    for prefix in ("", "peer-"):
        cert = on_host(settings.get(f"{prefix}cert-file", ""))
        yield ClientFiles(ca, cert, on_host(settings.get(f"{prefix}key-file", "")))
