"""Detects whether a node runs etcd as a static pod, as a systemd unit, or inside k3s, RKE2 or k0s.

Detection does not modify the node.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from pathlib import PurePosixPath

from etcd_dr.adapters.etcd_settings import READ_CONFIG, EtcdSettings
from etcd_dr.adapters.kubeadm import static_pod_scripts
from etcd_dr.adapters.kubeadm.blank_machine import inspect_unconfigured
from etcd_dr.adapters.kubeadm.manifest import ManifestUnreadable, describe_pod, host_path, read_manifest
from etcd_dr.adapters.kubeadm.static_pod import StaticPodService
from etcd_dr.adapters.nodes.api_server_setup import API_SERVER_UNIT, read_api_server_setup, read_unit_flags
from etcd_dr.adapters.nodes.inspection import CLIENT_FLAGS, NodeProbe, ScriptSections
from etcd_dr.adapters.nodes.shell import NodeSession
from etcd_dr.adapters.nodes.systemd_unit import PROPERTIES, SystemdUnit
from etcd_dr.adapters.systemd.discovery import describe_candidate, find_etcd_units
from etcd_dr.adapters.systemd.startup import UnitStartup, parse_process_record, read_likely_settings
from etcd_dr.config.connections import StaticPodSection, SystemdSection
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.discovery import API_SERVER_ONLY, UNCERTAIN_SETUP, NodeClientFiles, NodeSetup, routable_hosts
from etcd_dr.domain.nodes.distributions import DistributionServer, server_from_unit
from etcd_dr.domain.systemd.units import ETCD_UNITS, choose_unit, unit_choice_hint

_DEFAULTS = StaticPodSection.model_construct()
_API_SERVER_MANIFEST = "kube-apiserver.yaml"
_ENCRYPTION_FLAG = "encryption-provider-config"

# Prints the kubelet's static pod path and the properties of systemd units. Arguments: PROPERTIES UNIT...
_SHOW_UNITS = f"""\
{static_pod_scripts.STATIC_POD_PATH}properties=$1
shift
if command -v systemctl >/dev/null 2>&1; then
  for unit in "$@"; do asked "unit:$unit" systemctl show -p "$properties" -- "$unit"; done
fi
"""


def detect_setup(
    session: NodeSession,
    *,
    cluster_urls: Callable[[], Collection[str]] = tuple,
    is_for_recovery: bool = False,
    host: str = "",
    is_new: bool = False,
) -> NodeSetup | DistributionServer:
    """Detect how etcd runs on a node.

    Returns a `DistributionServer` if etcd is embedded in k3s, RKE2 or k0s, and a `NodeSetup` for other installations.
    If several units can run etcd, `cluster_urls` selects one (see `choose_unit`). Raises NodeError if etcd is not found
    or if its setup is uncertain.

    For a recovery, a blank kubeadm machine that was reached at `host` has a planned setup. So does any other machine
    without etcd if `is_new` is set, because an interrupted recovery may have started to set it up.
    """
    probe = NodeProbe(session, is_for_doctor=False)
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
    api_server = _api_server_files(api_manifest, api_flags)

    if (manifest := manifests.get(_DEFAULTS.manifest)) is not None:
        try:
            launch = read_manifest(manifest, read_config=partial(probe.output, READ_CONFIG)).launch
        except ManifestUnreadable as error:
            raise session.fault(
                f"cannot use {directory}/{_DEFAULTS.manifest}: {error}",
                next_step=error.advice or "Compare the pod manifest with the same file on another control-plane node.",
                context=UNCERTAIN_SETUP if error.advice else {},
            ) from error
        files = _client_files(api_server, {}, launch.settings, to_host_path=partial(host_path, manifest))
        return NodeSetup("static-pod", directory, launch, tuple(files), api_server.get(_ENCRYPTION_FLAG, ""))
    startups = find_etcd_units(probe)
    if not startups and not is_new:
        _raise_if_api_server_only(session, read_api_server_setup(api_flags, probe, is_static_pod=bool(api_manifest)))
    if not startups and is_for_recovery and host:
        machine = inspect_unconfigured(probe, node=session.node, host=host, manifests_dir=directory)
        if is_new or not machine.obstacle:
            return NodeSetup("static-pod", directory, machine.launch, is_planned=True)
    if not startups:
        _raise_if_manifest_was_moved(session, directory)
        raise session.fault(
            f"etcd was not found: {directory}/{_DEFAULTS.manifest} does not exist, and no systemd unit runs etcd",
            next_step="If etcd is set up differently, describe the nodes in a configuration file. See `etcd-dr docs "
            "control-planes`.",
        )
    startup = _choose_startup(startups, session, cluster_urls, is_for_recovery=is_for_recovery)
    if server := server_from_unit(startup.unit.name) or startup.settings.server:
        return server
    launch = startup.launch or _likely_settings(startup, probe, session).launch()
    files = _client_files(api_server, startup.command.environment, launch.settings, to_host_path=str)
    return NodeSetup(
        "systemd",
        startup.unit.name,
        launch,
        tuple(files),
        api_server.get(_ENCRYPTION_FLAG, ""),
        manifests_dir=directory,
    )


def _raise_if_api_server_only(session: NodeSession, server: ApiServerSetup) -> None:
    if server.has_remote_etcd:
        flags = " ".join(f"--ssh-node {host}" for host in dict.fromkeys(routable_hosts(server.etcd_servers)))
        raise session.fault(
            f"etcd was not found: the node's kube-apiserver uses etcd at {', '.join(server.etcd_servers)}",
            next_step=f"Also specify the etcd nodes: {flags}",
            context=API_SERVER_ONLY,
        )


def _raise_if_manifest_was_moved(session: NodeSession, directory: str) -> None:
    service = StaticPodService(session, _DEFAULTS.model_copy(update={"manifests_dir": directory}))
    report = service.inspect(NodeProbe(session, is_for_doctor=False))
    if report.launch_advice:
        raise session.fault(report.unknown_reason, next_step=report.launch_advice, context=UNCERTAIN_SETUP)


def _choose_startup(
    startups: Sequence[UnitStartup],
    session: NodeSession,
    cluster_urls: Callable[[], Collection[str]],
    *,
    is_for_recovery: bool,
) -> UnitStartup:
    candidates = [describe_candidate(startup) for startup in startups]
    chosen = choose_unit(candidates, cluster_urls)
    if chosen is None and not is_for_recovery:
        # Other commands only connect to the member, and they report which unit they use.
        running = [unit for unit in candidates if unit.is_running]
        usual = (unit for unit in running or candidates if unit.name in ETCD_UNITS)
        chosen = running[0] if len(running) == 1 else next(usual, None)
    if chosen is None:
        raise session.fault(
            f"cannot determine which unit runs this cluster's member: {', '.join(unit.name for unit in candidates)}",
            next_step=unit_choice_hint(candidates),
            context=UNCERTAIN_SETUP,
        )
    return startups[candidates.index(chosen)]


def _likely_settings(startup: UnitStartup, probe: NodeProbe, session: NodeSession) -> EtcdSettings:
    """Return settings that are sufficient to connect to a member whose data directory is uncertain.

    Backups then keep working, and an interrupted recovery can still be resumed or aborted.
    """
    if startup.unit.main_pid or startup.settings.get("advertise-client-urls"):
        return startup.settings
    state_dir = SystemdSection.model_construct().state_dir
    for text in reversed(probe.read_files(f"{state_dir}/*/{startup.unit.name}.process").values()):
        if (process := parse_process_record(text)) is not None:
            return read_likely_settings(process, probe)
    raise session.fault(
        f"cannot determine how {startup.unit.name} starts etcd: {startup.problem}",
        next_step=startup.advice,
        context=UNCERTAIN_SETUP,
    )


def _parse_manifests(sections: ScriptSections) -> dict[str, bytes]:
    return {file: text.partition("\n")[2].encode() for file, text in sections.with_prefix("at:")}


def _api_server_flags(manifest: bytes | None, unit: SystemdUnit | None, probe: NodeProbe) -> Mapping[str, str]:
    if manifest is not None:
        return describe_pod(_API_SERVER_MANIFEST, manifest).settings
    return read_unit_flags(unit, probe) if unit is not None else {}


def _api_server_files(manifest: bytes | None, flags: Mapping[str, str]) -> dict[str, str]:
    """Return the host paths of kube-apiserver's etcd TLS files and encryption config, keyed by flag name."""
    paths = {flag: flags.get(flag, "") for flag in (*CLIENT_FLAGS, _ENCRYPTION_FLAG)}
    return paths if manifest is None else {flag: host_path(manifest, path) for flag, path in paths.items()}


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
