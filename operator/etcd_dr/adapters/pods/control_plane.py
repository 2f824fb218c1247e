"""Controls etcd in a StatefulSet through the Kubernetes API, treating each pod as a node.

Members are stopped and started with a scheduling gate (see `scheduling_gate`), and their files are accessed through
utility pods. A pod is never deleted if that could destroy its data. etcd's clients are not stopped during a recovery,
because they cannot be identified on this platform.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.adapters.etcd_settings import READ_CONFIG, EtcdConfigFile, EtcdSettings, JoinSettings, variable_name
from etcd_dr.adapters.nodes.data_directory import DataDirectory
from etcd_dr.adapters.nodes.inspection import NodeProbe, with_setup
from etcd_dr.adapters.nodes.node import EtcdService
from etcd_dr.adapters.nodes.shell import LOG_LINES, NodeSession
from etcd_dr.adapters.pods.fetch_job import FetchingPod
from etcd_dr.adapters.pods.owners import find_owners, require_paused_owners
from etcd_dr.adapters.pods.scheduling_gate import LAST_LOG_ANNOTATION, SchedulingGate
from etcd_dr.adapters.pods.statefulset import StatefulSetApi, open_statefulset
from etcd_dr.adapters.pods.utility_pod import (
    UtilityPodShell,
    as_node_errors,
    delete_utility_pods,
)
from etcd_dr.config.connections import ControlPlaneSection, PodsSection
from etcd_dr.domain.nodes.etcd import DataState, LaunchConfig, parse_flags, raise_if_forces_new_cluster
from etcd_dr.domain.nodes.old_files import OldFiles
from etcd_dr.domain.nodes.report import DiskSpace, NodeReport
from etcd_dr.domain.pods.probes import member_liveness_seconds
from etcd_dr.domain.pods.reports import with_statefulset
from etcd_dr.domain.pods.statefulset import (
    Document,
    EtcdCommand,
    StatefulSet,
    StatefulSetReport,
    container_status,
    is_gated,
    recovery_annotation,
)
from etcd_dr.errors import (
    ApiDenied,
    Failure,
    KubernetesError,
    NodeError,
    NodeFault,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, Pause
from etcd_dr.ports.control_plane import SchedulingBlocker, Write

_DEFAULT_UTILITY_IMAGE = "debian:12-slim"
_MAX_LAST_LOG_CHARACTERS = 32_000
_OMITTED_LOG_LINES = re.compile("rejected connection|recognized .*environment variable")
"""Matches log lines that are omitted because they obscure real errors or may reveal Bitnami's password."""


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> StatefulSetControlPlane:
    pods = section.require_pods()
    return StatefulSetControlPlane(open_statefulset(pods), pods, cancellation)


class StatefulSetControlPlane(SchedulingBlocker):
    """A `ControlPlane` whose nodes are the pods of a StatefulSet."""

    platform = "pods"

    def __init__(self, pods: StatefulSetApi, section: PodsSection, cancellation: Cancellation) -> None:
        self.api = pods
        self.gate = SchedulingGate(pods, cancellation)
        self.uses_port_forward: Callable[[], bool] = lambda: False
        """A callable that returns whether the members are reached through port-forwards.

        If they are, the preflight checks must also test port forwarding.
        """
        self._section = section
        self._cancellation = cancellation

    @cached_property
    def nodes(self) -> Sequence[PodNode]:
        image = self._section.utility_image or self._section.image or _DEFAULT_UTILITY_IMAGE
        with as_node_errors(str(self.api)):
            members = self.api.report().members
        shells = (UtilityPodShell(self.api, name, image=image, cancellation=self._cancellation) for name in members)
        return [
            PodNode(shell, self.gate, self._section, CancellablePause(self._cancellation), self.uses_port_forward)
            for shell in shells
        ]

    def hold(self, *, stops_failing: bool = False, deadline: float) -> bool:
        until = time.monotonic() + deadline
        with as_node_errors(str(self.api)):
            report = self.api.report(with_volumes=False)
            if report.statefulset is None:
                return False
            require_paused_owners(self.api.api, report)
            self.gate.hold(until=until)
            if stops_failing:
                for node in self.nodes:
                    node.stop_if_failing(deadline=until - time.monotonic())
            return not report.statefulset.is_scheduling_blocked

    def release(self, *, starts_waiting: bool = False, deadline: float) -> tuple[str, ...]:
        self._close_utility_pods()
        with as_node_errors(str(self.api)):
            delete_utility_pods(self.api)
            return self.gate.release(starts_waiting=starts_waiting, until=time.monotonic() + deadline)

    def close(self) -> None:
        self._close_utility_pods()
        self.api.close()

    def _close_utility_pods(self) -> None:
        # Accessing `self.nodes` would query the API if the property is not cached yet.
        for node in vars(self).get("nodes", ()):
            node.close()


class PodNode(FetchingPod["PodService"]):
    """A `Node` implementation that represents an etcd pod and its PVCs."""

    def __init__(
        self,
        shell: UtilityPodShell,
        gate: SchedulingGate,
        section: PodsSection,
        pause: Pause,
        uses_port_forward: Callable[[], bool],
    ) -> None:
        def create_service(session: NodeSession) -> PodService:
            return PodService(session, shell, gate)

        super().__init__(
            shell, create_service, pods=gate.pods, section=section, pod_template=shell.job_pod_template, pause=pause
        )
        self.utility_shell = shell
        self._gate = gate
        self._uses_port_forward = uses_port_forward

    def read_disk_space(self, *, deadline: float) -> DiskSpace | None:
        """Return the disk space of the data volume, or None if unknown.

        Raises NodeError if stopping the pod would lose data, or if data cannot be streamed to its volume.
        """
        service = self._open_service(deadline)
        with as_node_errors(self.name):
            service.raise_if_unsafe_to_delete()
            is_mountable = not service.has_no_volume and not service.mount_problem
        self.utility_shell.check_transport(
            deadline=deadline, mounts_volumes=is_mountable, with_port_forward=self._uses_port_forward()
        )
        return super().read_disk_space(deadline=deadline) if is_mountable else None

    def put_file(self, path: str, body: bytes, *, mode: int, deadline: float) -> bool:
        self._prepare_write(path, deadline)
        return super().put_file(path, body, mode=mode, deadline=deadline)

    def replace_file(self, path: str, body: bytes, *, mode: int, recovery_id: str, deadline: float) -> bool:
        self._prepare_write(path, deadline)
        return super().replace_file(path, body, mode=mode, recovery_id=recovery_id, deadline=deadline)

    def revert_file(self, path: str, *, recovery_id: str, deadline: float) -> bool:
        statefulset = self._open_service(deadline).report.statefulset
        if statefulset is not None and statefulset.pvc_for_path(path, self.name) is None:
            return False  # a recovery can replace only files on a PVC
        self.utility_shell.needs_write_access = True
        return super().revert_file(path, recovery_id=recovery_id, deadline=deadline)

    def _prepare_write(self, path: str, deadline: float) -> None:
        """Request writable mounts if `path` is on a PVC.

        Secret and ConfigMap mounts remain read-only. Raises NodeFault for any other location, because a file written
        there would be lost when the utility pod is deleted.
        """
        statefulset = self._open_service(deadline).report.statefulset
        if statefulset is None or statefulset.pvc_for_path(path, self.name) is not None:
            self.utility_shell.needs_write_access = True
        elif not statefulset.is_mounted_from_api(path):
            next_step = "Put the file in a Secret that the StatefulSet mounts."
            raise NodeFault(f"cannot write {path} because it is not on a PVC", subject=self.name, next_step=next_step)

    def export_data(self, write: Write, *, deadline: float) -> None:
        """Stream the data directory as a tar archive. Raises NodeFault if the directory is empty.

        If the directory is a mount point, it still exists after its data is lost. Exporting it would produce an empty
        archive that could be mistaken for a backup.
        """
        data = self.inspect(deadline=deadline).data
        # Directories that a recovery moved aside do not count, because they are not exported.
        if data is not None and data.is_empty and not data.moved_manually:
            next_step = hint("Recover from the data that remains:", ShellCommand("etcd-dr restore"))
            raise NodeFault(f"{data.directory} has no data to copy", subject=self.name, next_step=next_step)
        super().export_data(write, deadline=deadline)

    def export_old_data(self, write: Write, *, recovery_id: str, deadline: float) -> None:
        """Raises NodeFault at once if a utility pod cannot mount the PVC next to the running member."""
        if problem := self._open_service(deadline).mount_problem:
            raise NodeFault(problem, subject=self.name)
        super().export_old_data(write, recovery_id=recovery_id, deadline=deadline)

    def list_old_files(self, replaced: Collection[str], *, deadline: float) -> Sequence[OldFiles]:
        service = self._open_service(deadline)
        if service.mount_problem:
            raise NodeFault(service.mount_problem, subject=self.name)
        return () if service.has_no_volume else super().list_old_files(replaced, deadline=deadline)

    def remove_old_files(self, files: OldFiles, *, deadline: float) -> None:
        self.utility_shell.needs_write_access = True
        super().remove_old_files(files, deadline=deadline)

    def stop_if_failing(self, *, deadline: float) -> None:
        """If etcd is not running, replace its pod with a pod that is blocked by a scheduling gate.

        This stops a crash loop. If the PVC is empty, each restart of etcd could bootstrap a new, empty cluster.
        """
        service = self._open_service(deadline)
        pod = service.report.pods.get(self.name)
        if pod is None or is_gated(pod) or "deletionTimestamp" in pod["metadata"] or service.is_running():
            return
        with suppress(NodeFault):  # skip a pod that cannot be stopped safely
            service.raise_if_unsafe_to_delete()
            log = "\n".join(service.log())[-_MAX_LAST_LOG_CHARACTERS:]
            self._gate.stop(self.name, until=service.session.until)
            self._gate.patch_pod(self.name, {"metadata": {"annotations": {LAST_LOG_ANNOTATION: log}}})


class PodService(EtcdService):
    """Controls etcd in one pod. Objects read from the Kubernetes API are cached until the session ends."""

    def __init__(self, session: NodeSession, shell: UtilityPodShell, gate: SchedulingGate) -> None:
        super().__init__(session)
        self._name = session.node
        self._shell = shell
        self._gate = gate
        self._pods = gate.pods
        self._with_volumes = False

    @cached_property
    def report(self) -> StatefulSetReport:
        with as_node_errors(self._name):
            return self._pods.report(with_volumes=self._with_volumes)

    @property
    def _claims(self) -> Mapping[str, Document | None]:
        statefulset = self.report.statefulset
        names = statefulset.pvc_names(self._name).values() if statefulset else ()
        return {name: self.report.claims.get(name) for name in names}

    @property
    def has_no_volume(self) -> bool:
        """Whether the pod lacks a bound PVC.

        If so, do not start a utility pod to inspect the member, because Kubernetes would provision a new volume.
        """
        return not any(claim and claim["spec"].get("volumeName") for claim in self._claims.values())

    @property
    def mount_problem(self) -> str:
        """The reason why a utility pod cannot mount the member's PVCs, or an empty string if it can."""
        pod = self.report.pods.get(self._name)
        has_node = pod is not None and "nodeName" in pod["spec"]
        for name, claim in self._claims.items():
            if claim is None or not claim["spec"].get("volumeName"):
                if self.has_no_volume:
                    return ""
                return f"PVC {name} is not bound to a volume, although other PVCs of the pod are"
            if "deletionTimestamp" in claim["metadata"]:
                return (
                    f"PVC {name} is Terminating, so deleting the pod can destroy the data. To keep the data, set the "
                    "PersistentVolume's reclaim policy to Retain before you delete the pod: "
                    f"`{self._retain_volume_command(claim)}`"
                )
            if claim.get("status", {}).get("phase") == "Lost":
                return f"volume {claim['spec']['volumeName']} of PVC {name} no longer exists"
            if has_node and "ReadWriteOncePod" in claim["spec"].get("accessModes", ()):
                return f"PVC {name} is ReadWriteOncePod and is in use by the member's pod"
        return ""

    def _retain_volume_command(self, claim: Document) -> str:
        policy = json.dumps({"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
        retain_command = self.report.kubectl("patch", "pv", claim["spec"].get("volumeName", "VOLUME"), "-p", policy)
        return f"{retain_command} && {self.report.kubectl('delete', 'pod', self._name)}"

    def inspect(self, probe: NodeProbe) -> NodeReport:
        self._with_volumes = True
        report = NodeReport(self._name, self._shell.location, addresses=None)
        try:
            inspected = self._inspect(report, probe)
            if inspected.is_running and inspected.data is not None and self._has_exited():
                del self.report
                inspected = self._inspect(report, probe)
        except NodeError as error:
            if not probe.is_for_doctor:
                raise
            probe.failure = Failure.of(error)
            return report
        return inspected

    def _has_exited(self) -> bool:
        """Fetch the pod again, and return whether its etcd container has stopped running.

        If etcd is in a crash loop, it can exit while the utility pod is starting.
        """
        with as_node_errors(self._name):
            pod = self._pods.find("pods", self._name) or {}
        return "running" not in container_status(pod, self.report.status(self._name)["name"]).get("state", {})

    def _inspect(self, report: NodeReport, probe: NodeProbe) -> NodeReport:
        statefulset = self.report.statefulset
        report = replace(report, hostname=self._name, is_running=self.is_running(), log_tail=self.log())
        owners = find_owners(self._pods.api, self.report) if statefulset is not None else ()
        report = with_statefulset(report, self.report, owners)
        if statefulset is None:
            return replace(report, unknown_reason=f"StatefulSet {self.report} does not exist")
        report = replace(report, etcd_version=statefulset.etcd_version)
        try:
            settings, launch = self._read_settings()
            report = with_setup(report, settings, launch)
            if launch is None:
                return report
            if reason := self._persistence_problem(launch) or self.mount_problem:
                return replace(report, unknown_reason=reason)
            if self.has_no_volume:
                return replace(report, data=DataState.empty(launch.data_dir, exists=False))
            report = probe.with_data(report, self.inspect_data)
        except NodeError as error:  # the information from the API is still useful
            return replace(report, unknown_reason=error.message)
        # Omit the addresses, processes and files that describe the utility pod instead of the member. The pod's own
        # addresses are no substitute, because a peer URL can also be the address of a Service.
        files = tuple(file for file in report.files if statefulset.is_mounted_from_api(file.path))
        return replace(report, addresses=None, checked_ip_versions=frozenset(), programs_by_port={}, files=files)

    def _read_settings(self) -> tuple[EtcdSettings, LaunchConfig | None]:
        command = self.report.command(self._name)
        if command is None:
            raise self.session.fault(
                f"StatefulSet {self.report} does not exist", next_step="Apply the StatefulSet's manifests again."
            )
        variables = {name: value for name, value in command.environment.items() if name.startswith("ETCD_")}
        settings = EtcdSettings(command.arguments, variables, uncertainty=command.uncertainty)
        config = self._read_config(settings.config_file, command) if settings.config_file else None
        if self._is_optional_and_missing(config, command):
            settings = replace(settings, arguments=())
        else:
            settings = replace(settings, config=config)
        if not settings.knows_data_dir:
            return settings, None
        launch = replace(settings.launch(), liveness_seconds=member_liveness_seconds(self.report, self._name))
        if launch.forces_new_cluster:
            launch = replace(launch, forces_new_cluster=f"the pod template of StatefulSet {self.report}")
        if settings.config_file:
            launch = replace(
                launch,
                problem=f"etcd's settings are in the shared file {settings.config_file}, so they cannot be changed "
                "for a single member",
            )
        elif command.script and command.arguments:
            launch = replace(launch, problem=f"etcd's flags are set in a {command.script} script")
        return settings, launch

    def _read_config(self, path: str, command: EtcdCommand) -> EtcdConfigFile | None:
        """Return etcd's configuration file, or None if it is currently inaccessible.

        If the file comes from a ConfigMap or Secret, it is read through the Kubernetes API, which works even if the
        member's PVC is lost. If that is not possible, the file is read in a utility pod.
        """
        statefulset = self.report.statefulset
        for kind, name, key in statefulset.keys_at(path, command.environment) if statefulset else ():
            with as_node_errors(self._name), suppress(ApiDenied):
                if (text := self._pods.data(kind, name).get(key)) is not None:
                    return EtcdConfigFile.parse(path, text)
        if self.has_no_volume or self.mount_problem:
            return None
        return EtcdConfigFile.from_script_output(path, self.session.output(READ_CONFIG, path))

    def _is_optional_and_missing(self, config: EtcdConfigFile | None, command: EtcdCommand) -> bool:
        """Return whether the configuration file is missing but Bitnami's script can start etcd without it."""
        statefulset = self.report.statefulset
        is_optional = statefulset is not None and statefulset.has_bitnami_script and bool(command.arguments)
        return is_optional and config is not None and config.fault is not None and config.fault.is_missing

    def _persistence_problem(self, launch: LaunchConfig) -> str:
        statefulset = self.report.statefulset
        for path in filter(None, (launch.data_dir, launch.wal_dir)):
            if statefulset is not None and statefulset.pvc_for_path(path, self._name) is None:
                return (
                    f"{path} is not on a PVC from the StatefulSet's volumeClaimTemplates, so deleting the pod may "
                    "delete the data"
                )
        return ""

    def raise_if_unsafe_to_delete(self) -> None:
        for name, claim in self._claims.items():
            if claim is not None and "deletionTimestamp" in claim["metadata"] and self._name in self.report.pods:
                raise self.session.fault(
                    f"PVC {name} is Terminating, so deleting the pod can destroy the data",
                    next_step=hint(
                        "The recovery must delete the pod to stop etcd. Deleting the pod also removes the PVC. To "
                        "keep the data, set the PersistentVolume's reclaim policy to Retain first. To set the "
                        "policy and delete the pod, run:",
                        ShellCommand(self._retain_volume_command(claim)),
                    ),
                )
        settings, launch = self._read_settings()
        reason = self._persistence_problem(launch) if launch is not None else settings.unknown_reason
        if reason:
            raise self.session.fault(
                f"cannot stop the pod safely: {reason}",
                next_step="For the requirements that a StatefulSet must meet for a recovery, see "
                "`etcd-dr docs pod-support`.",
            )

    def log(self) -> tuple[str, ...]:
        pod = self.report.pods.get(self._name)
        status = self.report.status(self._name)
        if not status:
            return (
                tuple(pod["metadata"].get("annotations", {}).get(LAST_LOG_ANNOTATION, "").splitlines()) if pod else ()
            )
        path = f"{self._pods.path_of('pods', self._name)}/log"
        lines = []
        query = {"container": status["name"], "timestamps": "true", "tailLines": str(5 * LOG_LINES)}
        include_previous = status.get("restartCount") and self.is_running()
        for previous in ("true", "false") if include_previous else ("false",):
            with suppress(KubernetesError):  # a recovery can continue without the log
                lines += self._pods.api.get_text(path, previous=previous, **query).splitlines()
        return tuple(line for line in lines if not _OMITTED_LOG_LINES.search(line))[-LOG_LINES:]

    def is_running(self) -> bool:
        return "running" in self.report.status(self._name).get("state", {})

    def read_launch(self) -> tuple[LaunchConfig | None, str]:
        _, launch = self._read_settings()
        if launch is None or self._persistence_problem(launch):
            return None, ""
        return launch, ""

    def data_directory(self) -> DataDirectory:
        directory = super().data_directory()
        if self.session.recovery_id:  # only operations that modify the directory have a recovery ID
            self._shell.needs_write_access = True
            self._create_missing_claims()
        return directory

    def _create_missing_claims(self) -> None:
        """Scale up the StatefulSet so that its missing PVCs are recreated.

        This is done only if the pod template has the scheduling gate, which prevents the new pods from starting.
        """
        with as_node_errors(self._name):
            statefulset = self.report.statefulset
            if statefulset is None or not statefulset.is_scheduling_blocked or all(self._claims.values()):
                return
            until = self.session.until
            # Without pods and PVCs, only the PersistentVolumes identify the members.
            report = self._pods.report(with_volumes=True)
            self._gate.hold(recovery_id=self.session.recovery_id, report=report, scales_up=True, until=until)
            self._gate.stop(self._name, until=until)

    def stop(self) -> bool:
        with as_node_errors(self._name):
            pod = self.report.pods.get(self._name)
            if pod is not None and not is_gated(pod):
                self.raise_if_unsafe_to_delete()
            statefulset = self._gate.hold(
                recovery_id=self.session.recovery_id, report=self.report, until=self.session.until
            )
            self._gate.stop(self._name, until=self.session.until)
        # A volume from an earlier installation may be readable only after fsGroup is applied.
        self._shell.needs_write_access = True
        return self._name in statefulset.saved_state["ran"][self.session.recovery_id]

    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None:
        settings, launch = self._read_settings()
        raise_if_forces_new_cluster(launch, node=self._name)
        if self.is_running():
            return
        if joins is not None and launch is not None and launch.problem:
            raise self.session.fault(
                f"cannot configure etcd to join the cluster: {launch.problem}",
                next_step=hint("Abort this recovery:", ShellCommand("etcd-dr recover abort")),
            )
        self.raise_if_unsafe_to_delete()
        until = self.session.until
        gate = self._gate
        join_settings = settings.join_settings(joins) if joins is not None else None
        with as_node_errors(self._name):
            statefulset = gate.hold(
                recovery_id=self.session.recovery_id, report=self.report, scales_up=True, until=until
            )
            gate.stop(self._name, until=until)  # also resets the CrashLoopBackOff delay
            if overrides := _container_overrides(statefulset, join_settings, flags=settings.arguments):
                gate.recreate(self._name, overrides, until=until)
            # A volume attaches to one node at a time, and the etcd pod may be scheduled on a different node.
            self._shell.close()
            gate.wait(
                lambda: not delete_utility_pods(self._pods, member=self._name), "the utility pod to terminate", until
            )
            gate.start(self._name, until=until)

    def restore_launch(self) -> None:
        pod = self.report.pods.get(self._name)
        if pod is not None and is_gated(pod) and recovery_annotation(pod).get("container"):
            with as_node_errors(self._name):
                self._gate.recreate(self._name, {}, until=self.session.until)


def _container_overrides(
    statefulset: StatefulSet, join_settings: JoinSettings | None, *, flags: Sequence[str] = ()
) -> Document:
    """Return the fields of the etcd container to override when a recovery starts the pod.

    The overrides bypass Bitnami's startup script, which is unsafe during a recovery. The script removes a learner from
    the cluster if the learner has no data yet, and it deletes a member's data if the member appears to have been
    removed (libetcd.sh, etcd_initialize). etcd still reads the same environment variables, and it receives the `flags`
    that the script would have passed.
    """
    etcd = statefulset.container
    overrides: dict[str, Any] = {}
    if statefulset.has_bitnami_script:
        overrides["command"] = ["etcd", *flags]
    if join_settings is None:
        return overrides
    variables = dict(join_settings.environment)
    if etcd.get("command") or etcd.get("args"):
        # If a flag is repeated, the last value wins.
        overrides["args"] = [*(etcd.get("args") or ()), *join_settings.flags]
    else:  # setting `args` would replace the image's default command
        variables |= {variable_name(name): value for name, value in parse_flags(join_settings.flags).items()}
    unchanged_env = [entry for entry in etcd.get("env") or () if entry["name"] not in variables]
    return overrides | {"env": [*unchanged_env, *({"name": name, "value": value} for name, value in variables.items())]}
