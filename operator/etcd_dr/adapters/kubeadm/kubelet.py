"""Controls a node's kubelet, and stops and starts its static pods.

- To stop a pod, its manifest is moved to the directory `etcd-dr-<recovery id>`, which is next to the manifests
  directory on the same file system. To start the pod, the manifest is moved back.
- A process is considered stopped when neither /proc nor crictl (if installed) lists it. Containers are stopped directly
  if necessary, because a newly started kubelet, for example after a power failure, does not stop containers until it
  has reached an API server.
- If the kubelet does not start a pod after its manifest is moved back, the kubelet is restarted to reset its backoff.
- A pod is considered to have been running before the recovery if its manifest was in the manifests directory, because
  the kubelet would have kept restarting it.
"""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import PurePosixPath
from typing import Any, NamedTuple

from etcd_dr.adapters.kubeadm import static_pod_scripts
from etcd_dr.adapters.kubeadm.manifest import (
    ManifestUnreadable,
    describe_pod,
)
from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.inspection import NodeProbe, ScriptSections, parse_unit_state
from etcd_dr.adapters.nodes.shell import LOG_LINES, NodeSession
from etcd_dr.domain.kubernetes_version import parse_version
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.installation import (
    KUBELET_CONFIG_FILE,
    KUBELET_FLAGS_FILE,
    Installation,
    UpgradeBackup,
    recovery_directory,
)
from etcd_dr.domain.nodes.report import ContainerStatus, NodeReport
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import Failure, NodeFault, NodeUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.control_plane import KUBELET_STOPPED

ETCD_GRACE_SECONDS = 20
"""etcd must not be killed during a write."""
_KUBELET_UNIT = "kubelet.service"
_KUBELET_START_SECONDS = 15.0
_RUNTIMES = ("containerd.service", "crio.service", "cri-docker.service")
_TIMEOUT_STATUSES = (124, 137, 143)


class ManifestFile(NamedTuple):
    path: str
    text: bytes


class Kubelet:
    """The kubelet of one node, for the duration of one session."""

    def __init__(self, session: NodeSession, manifests_dir: str) -> None:
        self.session = session
        self.manifests_dir = manifests_dir.rstrip("/")
        self.parent_dir = str(PurePosixPath(self.manifests_dir).parent)

    @property
    def recovery_dir(self) -> str:
        return recovery_directory(self.manifests_dir, self.session.recovery_id)

    def with_manifests(
        self, report: NodeReport, sections: ScriptSections
    ) -> tuple[NodeReport, dict[str, ManifestFile]]:
        """Add the output of the `INSPECT` script to a report. Also return the manifests by file name."""
        active = {name: text.encode() for name, text in sections.with_prefix("manifest:") if not name.startswith(".")}
        if sections.text("manifests") is not None:
            manifests = tuple(describe_pod(name, text) for name, text in active.items())
            report = replace(report, manifests=ProbeResult(manifests))
        report = replace(
            report,
            manifests_dir=self.manifests_dir,
            static_pod_path=(sections.text("staticPodPath") or "").strip("'\" "),
            fences=tuple(dict.fromkeys((*report.fences, *sections.lines("fences")))),
        )
        files = {name: ManifestFile(f"{self.manifests_dir}/{name}", text) for name, text in active.items()}
        return report, files | parse_manifest_files(sections)

    def find_misplaced(self, report: NodeReport, probe: NodeProbe) -> dict[str, tuple[str, ...]]:
        """Search for the manifests that are neither in the manifests directory nor held by a recovery.

        Files with identical contents count as one candidate.
        """
        present = {pod.file for pod in report.manifests.value or ()} | {PurePosixPath(p).name for p in report.fences}
        missing = {component_name(file): file for file in report.controlled_manifests if file not in present}
        if not missing:
            return {}
        sections = probe.query(
            static_pod_scripts.FIND_MISPLACED_MANIFESTS, self.manifests_dir, self.parent_dir, *missing
        )
        paths_by_text: dict[str, str] = {}
        for path, text in sections.with_prefix("candidate:"):
            paths_by_text.setdefault(text.strip(), path)
        candidates: dict[str, tuple[str, ...]] = {}
        for text, path in paths_by_text.items():
            if file := missing.get(describe_pod(path, text.encode()).pod):
                candidates[file] = (*candidates.get(file, ()), path)
        return candidates

    def read_installation(self) -> Installation:
        sections = NodeProbe(self.session, is_for_doctor=False).query(
            static_pod_scripts.INSTALLATION, self.manifests_dir, KUBELET_CONFIG_FILE, KUBELET_FLAGS_FILE
        )
        backups = []
        for name, text in sections.with_prefix("backup:"):
            seconds, _, path = name.partition(" ")
            if seconds.isdigit():
                backups.append(UpgradeBackup(path, datetime.fromtimestamp(int(seconds), UTC), text.encode()))
        files = {path: text.encode() for path, text in sections.with_prefix("file:")}
        return Installation(files, backups, parse_version((sections.text("kubelet") or "").removeprefix("Kubernetes")))

    def move_duplicates(self, files: Sequence[str], *, is_undo: bool = False) -> None:
        # The suffix distinguishes these files from the manifests of the pods that the recovery has stopped.
        pairs = [(f"{self.manifests_dir}/{file}", f"{self.recovery_dir}/{file}.duplicate") for file in files]
        paths = [path for pair in pairs for path in (reversed(pair) if is_undo else pair)]
        self.session.output(static_pod_scripts.MOVE_FILES, *paths)

    def set_running(self, *, is_running: bool) -> None:
        self.session.output(scripts.CONTROL_UNIT, "start" if is_running else "stop", _KUBELET_UNIT)

    def restart(self) -> bool:
        """Restart the kubelet, and return whether it was restarted.

        Nothing is done if the kubelet is not installed or was stopped manually.
        """
        result = self.session.run_polling(scripts.RESTART_UNIT, _KUBELET_UNIT)
        if result.status == scripts.EXIT_STILL_RUNNING:
            raise self.session.fault(
                "timed out waiting for the kubelet to restart",
                next_step=hint(
                    "systemd is still restarting the kubelet. To find the cause of the delay, run on the node:",
                    ShellCommand("journalctl -u kubelet -n 50"),
                ),
            )
        return result.status != scripts.EXIT_NOT_FOUND

    def move_away(self, *files: str, also_find: Sequence[str] = ()) -> tuple[list[str], dict[str, ManifestFile]]:
        """Move static pod manifests to the recovery directory, so that the kubelet stops their pods.

        Returns (names of the manifests that were active before the recovery, all manifests found by file name).
        Manifests in `also_find` are looked up but not moved.
        """
        directories = (self.manifests_dir, self.parent_dir, self.recovery_dir)
        probe = NodeProbe(self.session, is_for_doctor=False)
        sections = probe.query(static_pod_scripts.MOVE_AWAY, *directories, str(len(also_find)), *also_find, *files)
        previously_active = [file for file, ran in zip(files, sections.lines("ran"), strict=True) if ran == "yes"]
        return previously_active, parse_manifest_files(sections)

    def take_over(self, *files: str, etcd_manifest: str) -> None:
        """Make the manifests that earlier recoveries have moved away this recovery's, so that it can move them back."""
        directories = (self.manifests_dir, self.parent_dir, self.recovery_dir)
        self.session.output(static_pod_scripts.TAKE_OVER, *directories, etcd_manifest, *files)

    def move_back(self, *files: str) -> None:
        directories = (self.manifests_dir, self.recovery_dir)
        result = self.session.run(static_pod_scripts.MOVE_BACK, *directories, *files)
        if result.status == scripts.EXIT_NOT_FOUND:
            raise self.session.fault(
                f"cannot find {', '.join(result.output.decode().splitlines())} in {self.manifests_dir} or in this "
                "recovery's directory on the node",
                next_step=hint(
                    "Another recovery may have moved the pod manifest. To search for the file, run on the node:",
                    ShellCommand(f"ls {shlex.quote(self.parent_dir)}/etcd-dr-*/"),
                ),
            )

    def find_manifests(self, *files: str) -> dict[str, ManifestFile]:
        if not files:
            return {}
        probe = NodeProbe(self.session, is_for_doctor=False)
        return parse_manifest_files(
            probe.query(static_pod_scripts.FIND_MANIFESTS, self.manifests_dir, self.parent_dir, *files)
        )

    @contextmanager
    def translate_manifest_errors(self, file: str) -> Iterator[None]:
        try:
            yield
        except ManifestUnreadable as error:
            raise self.session.fault(
                f"cannot use {file}: {error}",
                next_step=f"Compare {self.manifests_dir}/{file} with the same file on another control-plane node.",
            ) from error

    def wait_or_restart(self, program: str, signature: str, *, blockers: Sequence[str] = ()) -> bool:
        """Wait briefly for a program to start, and restart the kubelet if the program does not start.

        Returns True if the program started without a kubelet restart. The containers in `blockers` are stopped before
        a restart.

        A restart can be needed for two reasons. The kubelet ignores changed manifests until it has reached an API
        server. It also waits up to five minutes before starting a container that has crashed repeatedly, even if the
        manifest was removed in the meantime (kuberuntime, doBackOff).
        """
        short_session = replace(self.session, until=min(self.session.until, time.monotonic() + _KUBELET_START_SECONDS))
        if short_session.run_polling(scripts.WAIT_FOR_PROCESS, program, signature).status != scripts.EXIT_NOT_FOUND:
            return True
        if self._is_stopped():
            raise self.session.fault(
                f"cannot start {program}, because the kubelet is stopped",
                next_step=hint("Start the kubelet on the node:", ShellCommand("systemctl start kubelet")),
                context={"reason": KUBELET_STOPPED},
            )
        # A restarted kubelet reports its pods to the API server before it starts them. Without etcd, that request
        # hangs, so stop the node's API server to unblock the kubelet.
        if blockers:
            self.session.output(static_pod_scripts.STOP_CONTAINERS, *blockers)
        self.restart()
        return False

    def _is_stopped(self) -> bool:
        unit = parse_unit_state(_KUBELET_UNIT, self.session.output(scripts.SHOW_UNIT_STATE, _KUBELET_UNIT).decode())
        return unit is not None and unit.is_stopped

    def stop_containers(self, *containers: tuple[str, str, str], kubelet_wait_seconds: int, grace_seconds: int) -> None:
        """Stop the given containers and wait until they have exited.

        Each container is a tuple of its name, its program and a command-line flag that identifies its process.
        """
        arguments = [word for container in containers for word in container]
        result = self.session.run_polling(
            static_pod_scripts.STOP_CONTAINERS_AND_WAIT, str(kubelet_wait_seconds), str(grace_seconds), *arguments
        )
        if result.status != scripts.EXIT_STILL_RUNNING:
            return
        running = [line.split(" ") for line in result.output.decode().splitlines()]
        names = " and ".join(name for name, _, _ in running)
        processes = [process for _, process, _ in running if process != "-"]
        manual_command = (
            f"kill {' '.join(processes)}"
            if processes
            else f"timeout 60 crictl stop --timeout {ETCD_GRACE_SECONDS} $(crictl ps -q --name '^{running[0][0]}$')"
        )
        still_running = singular_or_plural(
            len(running), "is still running after its manifest was", "are still running after their manifests were"
        )
        raise self.session.fault(
            f"{names} {still_running} moved aside",
            next_step=hint(
                "etcd-dr could not stop the containers because crictl is missing or failed on the node. The kubelet "
                "does not stop pods until it has connected to an API server. Stop the remaining processes manually "
                "on the node:",
                ShellCommand(manual_command),
                "Then run the same etcd-dr command again.",
            ),
            context={"said": result.errors[-1000:]},
        )


def read_process_uids(probe: NodeProbe, *programs: tuple[str, str] | None) -> tuple[str, ...]:
    """Return the ID of the user that each program runs as.

    An entry is "-" if the program is not running, and an empty string if its state is unknown.
    """
    arguments = [word for program in programs for word in program or ("", "")]
    reported = probe.output(scripts.FIND_PROCESSES, *arguments).decode().split()
    uids = reported if len(reported) == len(programs) else ("",) * len(programs)
    return tuple(uid if program is not None else "" for uid, program in zip(uids, programs, strict=True))


def with_runtime(report: NodeReport, probe: NodeProbe, *, etcd_container: str = "etcd") -> NodeReport:
    """Add the state of the kubelet and the container runtime, and the log of etcd's container."""
    sections = probe.query(static_pod_scripts.INSPECT_RUNTIME, etcd_container, str(LOG_LINES), _KUBELET_UNIT)
    units = (parse_unit_state(unit, sections.text(f"runtime:{unit}")) for unit in _RUNTIMES)
    return replace(
        report,
        kubelet=parse_unit_state(_KUBELET_UNIT, sections.text("kubelet")),
        kubelet_log=sections.lines("kubelet_log"),
        runtime_units=tuple(unit for unit in units if unit is not None and unit.exists),
        containers=_parse_containers(sections),
        apiserver_flag_error=next(reversed(sections.lines("api_server_errors")), ""),
        log_tail=sections.lines("log") or sections.lines("crictl_log"),
    )


def _parse_containers(sections: ScriptSections) -> ProbeResult[tuple[ContainerStatus, ...]]:
    text = sections.text("containers")
    status = sections.status("containers")
    if text is None or status is None:
        return ProbeResult()
    if status in _TIMEOUT_STATUSES:
        return ProbeResult.failed(Failure(NodeUnreachable.code, "crictl timed out"))
    try:
        containers = json.loads(text)["containers"] if status == 0 else None
    except (ValueError, KeyError, TypeError):
        containers = None
    if not isinstance(containers, list):
        output_lines = (*sections.lines("containers"), *sections.lines("errors:containers"))
        return ProbeResult.failed(
            Failure(NodeFault.code, output_lines[-1].strip() if output_lines else f"crictl exited with status {status}")
        )
    return ProbeResult(tuple(_container_status(container) for container in containers if isinstance(container, dict)))


def _container_status(container: dict[str, Any]) -> ContainerStatus:
    metadata = container.get("metadata")
    fields = metadata if isinstance(metadata, dict) else {}
    attempt = fields.get("attempt")
    return ContainerStatus(
        name=str(fields.get("name", "")),
        state=str(container.get("state", "")),
        attempt=attempt if isinstance(attempt, int) else 0,
    )


def parse_manifest_files(sections: ScriptSections) -> dict[str, ManifestFile]:
    manifest_files = {}
    for file, section in sections.with_prefix("at:"):
        path, _, text = section.partition("\n")
        manifest_files[file] = ManifestFile(path, text.encode())
    return manifest_files


def component_name(file: str) -> str:
    return file.removesuffix(".yaml").removesuffix(".yml").removesuffix(".json")
