"""Controls etcd when it runs as a static pod, as deployed by kubeadm. `kubelet.py` stops and starts the pod.

- To make etcd join a cluster, its manifest is replaced by a modified copy. The original is saved as
  `etcd.yaml.original`.
- Whenever etcd is stopped, its fenced clients are checked again to confirm that they are not running.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import PurePosixPath

from etcd_dr.adapters.etcd_settings import READ_CONFIG
from etcd_dr.adapters.kubeadm import static_pod_scripts
from etcd_dr.adapters.kubeadm.blank_machine import with_blank_state
from etcd_dr.adapters.kubeadm.kubelet import (
    ETCD_GRACE_SECONDS,
    component_name,
    with_runtime,
)
from etcd_dr.adapters.kubeadm.kubernetes_pods import KubernetesNode, KubernetesService
from etcd_dr.adapters.kubeadm.manifest import (
    EtcdManifest,
    ManifestUnreadable,
    host_path,
    manifest_for_join,
    read_manifest,
)
from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.inspection import NodeProbe
from etcd_dr.adapters.nodes.launch.process import find_unexpected_file
from etcd_dr.adapters.nodes.node import NodeGroup, open_over_ssh
from etcd_dr.adapters.nodes.settings_trial import NextStart
from etcd_dr.adapters.nodes.shell import NodeSession, Shell
from etcd_dr.config.connections import ControlPlaneSection, NodeSection, StaticPodSection
from etcd_dr.domain.nodes.etcd import LaunchConfig, raise_if_forces_new_cluster
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.errors import NodeFault
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.control_plane import POD_NOT_STARTED

_KUBELET_STOP_SECONDS = 2
_FIND_PROCESS = f'{scripts.FIND_PROCESS_FUNCTION}find_process "$1" "$2"\n'


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup:
    def create_node(shell: Shell, node: NodeSection) -> KubernetesNode:
        host = (node.address or node.name).rpartition("@")[2]
        return KubernetesNode(shell, lambda session: StaticPodService(session, section.static_pod, address=host))

    return open_over_ssh(section, cancellation, create_node)


class StaticPodService(KubernetesService):
    """Controls the etcd static pod on the node that was reached at `address`."""

    def __init__(self, session: NodeSession, settings: StaticPodSection, *, address: str = "") -> None:
        super().__init__(session, settings, address=address)
        self._address = address
        self._file = settings.manifest

    def inspect(self, probe: NodeProbe) -> NodeReport:
        files_to_locate = () if probe.is_for_doctor else (self._file, *self.pods.writers)
        sections, report = probe.start_report(
            static_pod_scripts.INSPECT, self.kubelet.manifests_dir, self.kubelet.parent_dir, *files_to_locate
        )
        report, manifest_files = self.kubelet.with_manifests(report, sections)
        server = self.pods.read_setup(manifest_files, probe)
        report = replace(report, controlled_manifests=(self._file, *self.pods.fenced), api_server=server)
        if probe.is_for_doctor or self._file not in manifest_files:
            report = replace(report, misplaced_manifests=self.kubelet.find_misplaced(report, probe))
        if not (self._file in manifest_files or report.etcd_manifests or report.misplaced_etcd_manifests):
            report = replace(report, is_api_server_only=server is not None and server.has_remote_etcd)

        manifest = None
        if self._file in manifest_files:
            manifest_path, text = manifest_files[self._file]
            try:
                manifest = read_manifest(text, path=manifest_path, read_config=partial(probe.output, READ_CONFIG))
            except ManifestUnreadable as error:
                display_name = manifest_path if probe.is_for_doctor else self._file
                report = replace(
                    report,
                    unknown_reason=f"{display_name}: {error}",
                    config_fault=error.config_fault,
                    launch_advice=error.advice,
                )
        elif not probe.is_for_doctor:
            report = self._without_manifest(report, probe)
            if report.is_blank:
                return report
        if manifest is not None:
            report = replace(report, etcd=manifest.launch, etcd_version=manifest.version)
        report = self.pods.with_processes(report, manifest_files, probe, etcd=manifest)
        if manifest is not None and manifest.launch.config_file and report.is_running:
            report = _check_open_files(report, manifest, probe)

        etcd_text = manifest_files[self._file].text if manifest is not None else b""
        report = probe.with_data(
            report,
            self.inspect_data,
            client_files=self.pods.required_files(report, manifest_files),
            to_host_path=lambda path: host_path(etcd_text, path) or path,
        )
        container = manifest.container if manifest is not None else "etcd"
        if probe.is_for_doctor:
            return with_runtime(self.pods.with_credentials(report, probe), probe, etcd_container=container)
        return replace(report, log_tail=probe.log(static_pod_scripts.ETCD_LOG, container))

    def _without_manifest(self, report: NodeReport, probe: NodeProbe) -> NodeReport:
        reason = f"the pod manifest {self._file} is missing from {self.kubelet.manifests_dir}"
        report = with_blank_state(
            replace(report, unknown_reason=reason),
            probe,
            self.session,
            host=self._address,
            manifests_dir=self.kubelet.manifests_dir,
        )
        if report.is_blank or not report.misplaced_etcd_manifests:
            return report
        return replace(
            report,
            unknown_reason=f"{reason}, but an etcd manifest was found at {' and at '.join(report.misplaced_etcd_manifests)}",
            launch_advice=report.move_back_hint(),
        )

    def is_running(self) -> bool | None:
        try:
            manifest = self._manifest()
        except NodeFault:
            manifest = None
        if manifest is None:
            return None
        uid = self.session.output(scripts.FIND_PROCESSES, manifest.program, manifest.signature)
        return uid.strip() != b"-"

    def read_launch(self) -> tuple[LaunchConfig | None, str]:
        manifest = self._manifest()
        return (manifest.launch if manifest is not None else None), ""

    def read_next_start(self) -> NextStart | None:
        """Use the program of the running container. If there is none, the log shows why the kubelet's attempts fail."""
        file = self.kubelet.find_manifests(self._file).get(self._file)
        if file is None:
            return None
        manifest = self._parse_manifest(*file)
        pids = self.session.output(_FIND_PROCESS, manifest.program, manifest.signature).split()
        if not pids:
            return None
        return NextStart(
            f"/proc/{int(pids[0])}/exe",
            manifest.settings,
            has_other_surroundings=True,
            to_host_path=lambda path: host_path(file.text, path) or path,
        )

    def control_directories(self) -> tuple[str, ...]:
        return self.kubelet.manifests_dir, self.kubelet.parent_dir

    def images(self) -> tuple[str, ...]:
        return self.pods.images(self._file)

    def fence_writers(self) -> tuple[str, ...]:
        return self.pods.fence_writers(etcd_manifest=self._file)

    def lift_fence(self) -> tuple[str, ...]:
        return self.pods.lift_fence()

    def stop(self) -> bool:
        previously_active, manifest_files = self.kubelet.move_away(self._file, also_find=self.pods.fenced)
        if self._file not in manifest_files:
            return bool(previously_active)
        manifest = self._parse_manifest(*manifest_files.pop(self._file))
        containers = [(manifest.container, manifest.program, manifest.signature)]
        for file, manifest_file in manifest_files.items():
            if manifest_file.path == f"{self.kubelet.recovery_dir}/{file}":
                with suppress(NodeFault):  # an unreadable manifest was already reported during fencing
                    containers.append((*self.pods.container_of(file, manifest_file), ""))
        self.kubelet.stop_containers(
            *containers, kubelet_wait_seconds=_KUBELET_STOP_SECONDS, grace_seconds=ETCD_GRACE_SECONDS
        )
        return bool(previously_active)

    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None:
        manifest_file = self.kubelet.find_manifests(self._file).get(self._file)
        if manifest_file is None:
            raise self.session.fault(
                f"the pod manifest {self._file} was not found in {self.kubelet.manifests_dir} or in the recovery "
                f"directories {self.kubelet.parent_dir}/etcd-dr-*",
                next_step=hint(
                    "Restore the pod manifest from a node backup or from a snapshot's control-plane files (manifests, "
                    "certificates and keys). Then run the same command again. To download the control-plane files, "
                    "run:",
                    ShellCommand("etcd-dr snapshot download --control-plane-files NEW-DIRECTORY"),
                ),
            )
        path, text = manifest_file
        manifest = self._parse_manifest(path, text)
        if PurePosixPath(path).parent != PurePosixPath(self.kubelet.manifests_dir):
            raise_if_forces_new_cluster(manifest.launch, node=self.session.node)
            if joins is not None:
                self._install_join_manifest(text, joins)
            self.kubelet.move_back(self._file)
        writers = [component_name(file) for file in self.pods.writers]
        if self.kubelet.wait_or_restart(manifest.program, manifest.signature, blockers=writers):
            return
        result = self.session.run_polling(scripts.WAIT_FOR_PROCESS, manifest.program, manifest.signature)
        if result.status == scripts.EXIT_NOT_FOUND:
            raise self.session.fault(
                "timed out waiting for the kubelet to start etcd",
                next_step=hint(
                    "Check the kubelet log and the etcd container on the node:",
                    ShellCommand("journalctl -u kubelet -n 50"),
                    ShellCommand("crictl ps -a --name etcd"),
                ),
                context={
                    "reason": POD_NOT_STARTED,
                    **self.session.log_tail_context(static_pod_scripts.LOG, manifest.container),
                },
            )

    def restore_launch(self) -> None:
        self.session.output(static_pod_scripts.RESTORE_ORIGINAL_MANIFEST, *self._script_arguments(self._file))

    def _install_join_manifest(self, text: bytes, joins: Mapping[str, Sequence[str]]) -> None:
        try:
            join_manifest = manifest_for_join(text, joins)
        except ManifestUnreadable as error:
            raise self.session.fault(f"cannot configure etcd to join the cluster: {error}") from error
        join_file = f"{self._file}.joining"
        self.session.write_file(f"{self.kubelet.recovery_dir}/{join_file}", join_manifest, mode="600")
        self.session.output(static_pod_scripts.INSTALL_JOIN_MANIFEST, *self._script_arguments(self._file), join_file)

    def _script_arguments(self, file: str) -> tuple[str, str, str]:
        return self.kubelet.manifests_dir, file, self.kubelet.recovery_dir

    def _manifest(self) -> EtcdManifest | None:
        """Return etcd's manifest, even if a recovery moved it."""
        manifest_file = self.kubelet.find_manifests(self._file).get(self._file)
        return self._parse_manifest(*manifest_file) if manifest_file is not None else None

    def _parse_manifest(self, path: str, text: bytes) -> EtcdManifest:
        with self.kubelet.translate_manifest_errors(self._file):
            return read_manifest(text, path=path, read_config=lambda name: self.session.output(READ_CONFIG, name))


def _check_open_files(report: NodeReport, manifest: EtcdManifest, probe: NodeProbe) -> NodeReport:
    """Mark the data directory as uncertain if etcd's --config-file no longer describes the running process.

    The kubelet restarts etcd when its manifest changes, but not when its configuration file changes.
    """
    launch = manifest.launch
    for pid in probe.output(_FIND_PROCESS, manifest.program, manifest.signature).split()[:1]:
        path = find_unexpected_file(probe, data_dir=launch.data_dir, wal_dir=launch.wal_dir, pid=int(pid))
        if path and not path.endswith(" (deleted)"):  # a deleted file has only its path in the container
            return replace(
                report,
                etcd=None,
                unknown_reason=f"the running etcd has {path} open, which does not match {launch.config_file}",
                launch_advice=f"Set data-dir and wal-dir in {launch.config_file} back to the directories that the "
                "running etcd uses.",
            )
    return report
