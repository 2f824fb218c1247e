"""Inspects and controls etcd when it runs as a systemd unit.

- To keep a unit stopped across reboots, this module adds a drop-in file with a failing assertion, which shows the
  reason on any attempt to start the unit. Masking does not work for unit files in /etc: they occupy the path of a
  persistent mask and override a runtime mask (systemctl(1), mask).
- To make etcd join a cluster, a second drop-in adds command-line flags. Environment variables are overridden in an
  environment file instead, because etcd rejects a setting that is given as both a flag and a variable. `restore_launch`
  removes the second drop-in.
- Each unit's original state is saved under `state_dir`, keyed by recovery ID. A failed unit is treated as running. A
  manually stopped unit stays stopped.
- Starting a unit does not wait for readiness, because etcd reports readiness only after it has quorum.
- If etcd's settings are known only from its process (see `systemd_startup`), that process is recorded under
  `state_dir` before it is stopped.
- kube-apiserver can be a unit, or a static pod as in Kubespray. A pod is ignored if it uses another etcd cluster.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property

from etcd_dr.adapters.kubeadm import static_pod_scripts
from etcd_dr.adapters.kubeadm.blank_machine import with_blank_state
from etcd_dr.adapters.kubeadm.kubelet import (
    ManifestFile,
    with_runtime,
)
from etcd_dr.adapters.kubeadm.kubernetes_pods import KubernetesNode, KubernetesService
from etcd_dr.adapters.nodes import scripts
from etcd_dr.adapters.nodes.api_server_setup import API_SERVER_UNIT, read_api_server_setup, read_unit_flags
from etcd_dr.adapters.nodes.inspection import PRINT_VERSION, NodeProbe, parse_unit_state, parse_version_output
from etcd_dr.adapters.nodes.launch.settings import find_join_settings
from etcd_dr.adapters.nodes.launch.values import UNKNOWN
from etcd_dr.adapters.nodes.node import NodeGroup, open_over_ssh
from etcd_dr.adapters.nodes.settings_trial import NextStart
from etcd_dr.adapters.nodes.shell import NodeSession, Shell, check_script_result
from etcd_dr.adapters.nodes.systemd_unit import (
    JOIN_DROP_IN_PREFIX,
    JOIN_ENVIRONMENT_SUFFIX,
    PROPERTIES,
    SystemdUnit,
    raw_exec_start,
)
from etcd_dr.adapters.programs import ProgramResult
from etcd_dr.adapters.systemd.discovery import find_etcd_units
from etcd_dr.adapters.systemd.startup import (
    UnitStartup,
    format_process_record,
    parse_process_record,
    read_startup,
)
from etcd_dr.config.connections import ControlPlaneSection, NodeSection, StaticPodSection, SystemdSection
from etcd_dr.domain.kubeadm import etcd_service
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.etcd import LaunchConfig, raise_if_forces_new_cluster
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation

# The settings with which systemd gives a service additional files, permissions or addresses (systemd.exec(5)).
_CHANGES_SURROUNDINGS = re.compile(
    r"^\s*(ExecStartPre|SupplementaryGroups|AmbientCapabilities|DynamicUser|Bind\w*Paths|\w+Credential\w*"
    r"|NetworkNamespacePath|WorkingDirectory(?==~)|ExecStart(?==[+!]))\s*=",
    re.MULTILINE,
)
_SHOW = 'systemctl show -p "$2" -- "$1"\n'
_HAS_KUBEADM_AND_ETCD = "if command -v kubeadm >/dev/null 2>&1; then command -v etcd || true; fi\n"
# Stops and fences a unit, and prints whether it was running. Arguments: UNIT RECOVERY_ID DROP_IN_DIR STATE_DIR.
_STOP = f"""\
ran=$4/$2/$1.ran
if [ ! -e "$ran" ]; then
  mkdir -p -- "$4/$2"
  case $(systemctl show -p ActiveState --value -- "$1") in inactive|'') echo no ;; *) echo yes ;; esac > "$ran.part"
  settle "$ran.part"
  mv -- "$ran.part" "$ran"
  settle "$4/$2"
fi
mkdir -p -- "$3/$1.d"
printf '[Unit]\\n# Written by etcd-dr. Recovery %s keeps this unit stopped until it finishes.\\n\
AssertPathExists=%s\\n' \\
  "$2" "/etcd-dr-recovery-$2-keeps-this-unit-down" > "$3/$1.d/zz-etcd-dr-$2.conf.part"
mv -f -- "$3/$1.d/zz-etcd-dr-$2.conf.part" "$3/$1.d/zz-etcd-dr-$2.conf"
settle "$3/$1.d/zz-etcd-dr-$2.conf" "$3/$1.d"
systemctl daemon-reload
systemctl stop --no-block -- "$1"
killed=
while :; do
  pid=$(systemctl show -p MainPID --value -- "$1")
  state=$(systemctl show -p ActiveState --value -- "$1")
  case $state in
    inactive|failed) if [ "${{pid:-0}}" = 0 ]; then break; fi ;;
  esac
  seconds_left
  if [ "$left" -le 0 ]; then exit {scripts.EXIT_STILL_RUNNING}; fi
  if [ "$left" -le 2 ] && [ -z "$killed" ]; then systemctl kill --signal=KILL -- "$1" || true; killed=1; fi
  pause
done
cat -- "$ran"
"""
# Removes this recovery's fence and starts the unit. Arguments: UNIT RECOVERY_ID DROP_IN_DIR STATE_DIR.
_START = f"""\
rm -f -- "$3/$1.d/zz-etcd-dr-$2.conf"
for other in "$3/$1.d"/zz-etcd-dr-*.conf; do
  if [ -e "$other" ]; then printf '%s\\n' "$other"; exit {scripts.EXIT_CONFLICT}; fi
done
if [ -d "$3/$1.d" ]; then settle "$3/$1.d"; fi
systemctl daemon-reload
pid=$(systemctl show -p MainPID --value -- "$1")
if [ "${{pid:-0}}" != 0 ]; then exit 0; fi
systemctl reset-failed -- "$1" 2>/dev/null || true
systemctl start --no-block -- "$1"
while :; do
  pid=$(systemctl show -p MainPID --value -- "$1")
  if [ "${{pid:-0}}" != 0 ]; then break; fi
  seconds_left
  if [ "$left" -le 0 ]; then exit {scripts.EXIT_NOT_FOUND}; fi
  pause
done
"""
# Makes the fences of other recoveries this recovery's, with their records. The record of whether etcd ran is omitted,
# because an abort must not start etcd on data that the other recovery may have moved.
# Arguments: ETCD_UNIT RECOVERY_ID DROP_IN_DIR STATE_DIR WRITER_UNIT...
_TAKE_OVER_FENCES = """\
etcd=$1 own=$2 drop_ins=$3 state=$4
shift 4
for unit in "$etcd" "$@"; do
  for fence in "$drop_ins/$unit.d"/zz-etcd-dr-*.conf; do
    other=${fence##*/zz-etcd-dr-}
    other=${other%.conf}
    if [ ! -e "$fence" ] || [ "$other" = "$own" ]; then continue; fi
    if [ "$unit" = "$etcd" ]; then record=$unit.process; else record=$unit.ran; fi
    if [ -e "$state/$other/$record" ] && [ ! -e "$state/$own/$record" ]; then
      mkdir -p -- "$state/$own"
      cp -p -- "$state/$other/$record" "$state/$own/$record.part"
      settle "$state/$own/$record.part"
      mv -- "$state/$own/$record.part" "$state/$own/$record"
      settle "$state/$own"
    fi
    mv -f -- "$fence" "$drop_ins/$unit.d/zz-etcd-dr-$own.conf"
    settle "$drop_ins/$unit.d"
    systemctl daemon-reload
  done
done
"""
_READ_PREVIOUS_STATE = 'if [ -e "$4/$2/$1.ran" ]; then cat -- "$4/$2/$1.ran"; fi\n'
_UNFENCE = 'rm -f -- "$3/$1.d/zz-etcd-dr-$2.conf"; systemctl daemon-reload\n'
_REMOVE_JOIN_DROP_IN = f"""\
if [ -e "$3/$1.d/{JOIN_DROP_IN_PREFIX}$2.conf" ]; then
  mkdir -p -- "$4/$2"
  mv -f -- "$3/$1.d/{JOIN_DROP_IN_PREFIX}$2.conf" "$4/$2/$1.joined.conf"
  settle "$3/$1.d" "$4/$2"
  systemctl daemon-reload
fi
"""
_LOG = f'{scripts.JOURNAL}journal "$1" "$2"0 | {scripts.FILTER_LOG}\n'
# Prints the active fences, the recorded etcd process and the state of the units. Arguments: ETCD_UNIT DROP_IN_DIR
# PROPERTIES STATE_DIR RECOVERY_ID WRITER_UNIT... If RECOVERY_ID is empty, it is taken from the unit's fence.
_INSPECT = """\
id=$5
section fences
for file in "$2/"*.d/zz-etcd-dr-*.conf; do
  if [ -f "$file" ]; then printf '%s\\n' "$file"; fi
  case $file in "$2/$1.d/"*) file=${file##*/zz-etcd-dr-}; id=${id:-${file%.conf}} ;; esac
done
section process; cat -- "$4/$id/$1.process" 2>/dev/null
asked unit systemctl show -p "$3" -- "$1"
asked written systemctl cat -- "$1"
properties=$3
shift 5
for unit in "$@"; do asked "writer:$unit" systemctl show -p "$properties" -- "$unit"; done
"""


def format_join_drop_in(exec_start: str, flags: Sequence[str], *, environment_file: str | None) -> str:
    lines = [
        "# Written by etcd-dr so that etcd joins an existing cluster. `etcd-dr recover abort` removes this file.",
        "[Service]",
    ]
    if flags:
        lines += ["ExecStart=", f"ExecStart={' '.join([exec_start, *map(_quote, flags)])}"]
    if environment_file is not None:
        lines.append(f"EnvironmentFile={environment_file}")
    return "\n".join(lines) + "\n"


def _quote(word: str) -> str:
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    return f'"{escaped}"'


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> NodeGroup:
    def create_node(shell: Shell, node: NodeSection) -> KubernetesNode:
        settings = section.systemd.model_copy(update={"unit": node.unit}) if node.unit else section.systemd
        host = (node.address or node.name).rpartition("@")[2]
        return KubernetesNode(
            shell, lambda session: SystemdService(session, settings, section.static_pod, address=host)
        )

    return open_over_ssh(section, cancellation, create_node)


class SystemdService(KubernetesService):
    def __init__(
        self, session: NodeSession, settings: SystemdSection, pods: StaticPodSection, *, address: str = ""
    ) -> None:
        super().__init__(session, pods, address=address)
        self._address = address
        self._settings = settings
        self._unit = settings.unit

    def inspect(self, probe: NodeProbe) -> NodeReport:
        report, startup = self._inspect_unit(probe)
        has_no_unit = startup is None and not report.launch_advice and not probe.is_for_doctor
        if has_no_unit and self._unit == etcd_service.UNIT and probe.output(_HAS_KUBEADM_AND_ETCD).strip():
            directory = self.kubelet.manifests_dir
            report = with_blank_state(report, probe, self.session, host=self._address, manifests_dir=directory)
            if report.is_blank:
                return report
        if startup is not None and startup.program:
            report = replace(report, etcd_version=parse_version_output(probe.output(PRINT_VERSION, startup.program)))
        report, manifests = self._with_api_server(report, probe)
        if startup is None and report.api_server is not None and report.api_server.has_remote_etcd:
            report = replace(report, is_api_server_only=True, launch_advice="")
        report = probe.with_data(report, self.inspect_data, client_files=self.pods.required_files(report, manifests))
        log_tail = probe.log(_LOG, self._unit)
        if probe.is_for_doctor and report.controlled_manifests:
            report = with_runtime(self.pods.with_credentials(report, probe), probe)
        return replace(report, log_tail=log_tail)

    def _with_api_server(self, report: NodeReport, probe: NodeProbe) -> tuple[NodeReport, dict[str, ManifestFile]]:
        """Add the node's API server to the report. If it is a static pod, also return the manifests by file name."""
        name = _service_name(API_SERVER_UNIT)
        if name in report.writers:
            unit = SystemdUnit.parse(probe.output(_SHOW, API_SERVER_UNIT, PROPERTIES).decode())
            # Next to a member, the default of `writers` is a declaration too.
            is_declared = report.etcd is not None or "writers" in self._settings.model_fields_set
            flags = read_unit_flags(unit, probe)
            unit_setup = read_api_server_setup(flags, probe, is_static_pod=False, is_declared=is_declared)
            report = replace(report, api_server=unit_setup)

        kubelet = self.kubelet
        sections = probe.query(
            static_pod_scripts.INSPECT, kubelet.manifests_dir, kubelet.parent_dir, *self.pods.writers
        )
        with_pods, files = kubelet.with_manifests(replace(report, controlled_manifests=self.pods.fenced), sections)
        misplaced = {}
        if probe.is_for_doctor and (sections.text("manifests") or with_pods.static_pod_path):
            with_pods = replace(with_pods, misplaced_manifests=kubelet.find_misplaced(with_pods, probe))
            for file, (path, *_) in with_pods.misplaced_manifests.items():
                misplaced[file] = ManifestFile(path, probe.output(scripts.READ_FILE, path))
        server = self.pods.read_setup(misplaced | files, probe)
        if server is None:
            return report, {}
        with_pods = _with_client(with_pods, server)
        if with_pods.api_server is not server:
            return _with_client(report, server), {}
        return self.pods.with_processes(with_pods, files, probe), files

    def _inspect_clients(self) -> NodeReport:
        probe = NodeProbe(self.session, is_for_doctor=False)
        return self._with_api_server(self._inspect_unit(probe)[0], probe)[0]

    @cached_property
    def _has_client_pods(self) -> bool:
        has_manifests = self.kubelet.find_manifests(*self.pods.writers)
        return bool(has_manifests and self._inspect_clients().controlled_manifests)

    def _inspect_unit(self, probe: NodeProbe) -> tuple[NodeReport, UnitStartup | None]:
        sections, report = probe.start_report(
            _INSPECT,
            self._unit,
            self._settings.drop_ins,
            f"{PROPERTIES},Result,NRestarts",
            self._settings.state_dir,
            self.session.recovery_id,
            *self._settings.writers,
        )
        if not probe.is_for_doctor:  # a writer whose state is unknown may still be running
            for section_name in ("unit", *(f"writer:{name}" for name in self._settings.writers)):
                status = sections.status(section_name)
                errors = sections.text(f"errors:{section_name}") or ""
                check_script_result(
                    ProgramResult(1 if status is None else status, errors=errors),
                    node=self.session.node,
                    description=report.location,
                )

        show_output = sections.text("unit") or ""
        unit = SystemdUnit.parse(show_output, name=self._unit, text=sections.text("written") or "")
        writers = [(name, SystemdUnit.parse(text)) for name, text in sections.with_prefix("writer:")]
        report = replace(
            report,
            unit=parse_unit_state(self._unit, show_output),
            writers={_service_name(name): writer.main_pid != 0 for name, writer in writers if writer.exists},
        )
        if not unit.exists:
            return report if probe.is_for_doctor else self._without_unit(report, probe), None

        recorded = parse_process_record(sections.text("process") or "")
        startup = read_startup(
            unit, probe, hostname=report.hostname, drop_ins=self._settings.drop_ins, recorded=recorded
        )
        report = replace(
            report,
            is_running=unit.main_pid != 0,
            etcd=startup.launch,
            unknown_reason=startup.problem,
            launch_advice=startup.advice,
            config_fault=startup.settings.config_fault,
        )
        return report, startup

    def _without_unit(self, report: NodeReport, probe: NodeProbe) -> NodeReport:
        report = replace(report, unknown_reason=f"the unit {self._unit} does not exist")
        if names := [startup.unit.name for startup in find_etcd_units(probe)]:
            advice = (
                f"This node can run etcd as {' or '.join(names)}. Specify the member's unit with "
                "control_plane.systemd.unit, or with `unit` in the node's entry in control_plane.nodes."
            )
            return replace(report, launch_advice=advice)
        return report

    def is_running(self) -> bool | None:
        unit = self._show(self._unit)
        return unit.main_pid != 0 if unit.exists else None

    def read_launch(self) -> tuple[LaunchConfig | None, str]:
        report, startup = self._inspect_unit(NodeProbe(self.session, is_for_doctor=False))
        return report.etcd, startup.unit.owner if startup is not None else ""

    def read_next_start(self) -> NextStart | None:
        _, startup = self._inspect_unit(NodeProbe(self.session, is_for_doctor=False))
        if startup is None or not startup.program:
            return None
        is_direct = startup.command.words[0] == startup.program
        return NextStart(
            startup.program,
            startup.settings,
            directory=startup.command.directory.replace(UNKNOWN, "/"),
            owner=startup.unit.owner,
            has_other_surroundings=not is_direct or bool(_CHANGES_SURROUNDINGS.search(startup.unit.text)),
        )

    def control_directories(self) -> tuple[str, ...]:
        for_pods = (self.kubelet.manifests_dir, self.kubelet.parent_dir) if self._has_client_pods else ()
        return self._settings.drop_ins, self._settings.state_dir, *for_pods

    def images(self) -> tuple[str, ...]:
        return self.pods.images() if self._has_client_pods else ()

    def fence_writers(self) -> tuple[str, ...]:
        clients = self._inspect_clients()
        if clients.fences:
            self.session.output(_TAKE_OVER_FENCES, *self._script_arguments(self._unit), *self._settings.writers)
        stopped = list(self.pods.fence_writers()) if clients.controlled_manifests else []
        for name in self._settings.writers:
            if _service_name(name) not in clients.writers or not self._show(name).exists:
                continue
            was_running = self._stop(name)
            if was_running:
                stopped.append(_service_name(name))
        return tuple(stopped)

    def lift_fence(self) -> tuple[str, ...]:
        restarted = []
        for name in reversed(self._settings.writers):
            was_running = self.session.output(_READ_PREVIOUS_STATE, *self._script_arguments(name)).strip()
            if was_running == b"yes":
                self._start(name)
                restarted.append(_service_name(name))
            elif was_running == b"no":
                self.session.output(_UNFENCE, *self._script_arguments(name))
        return *restarted, *self.pods.lift_fence()

    def stop(self) -> bool:
        _, startup = self._inspect_unit(NodeProbe(self.session, is_for_doctor=False))
        if startup is not None and startup.source_process is not None:
            path = self._state_file(".process")
            self.session.write_file(path, format_process_record(startup.source_process), mode="600")
        return self._stop(self._unit)

    def start(self, joins: Mapping[str, Sequence[str]] | None) -> None:
        report, startup = self._inspect_unit(NodeProbe(self.session, is_for_doctor=False))
        if startup is None:
            raise self.session.fault(report.problem)
        if startup.unit.main_pid == 0:
            raise_if_forces_new_cluster(report.etcd, node=self.session.node)
            if joins is not None:
                self._write_join_drop_in(startup, joins)
        self._start(self._unit)

    def restore_launch(self) -> None:
        arguments = self._script_arguments(self._unit)
        self.session.output(_REMOVE_JOIN_DROP_IN, *arguments)
        if self.session.output(_READ_PREVIOUS_STATE, *arguments).strip() == b"no":
            self.session.output(_UNFENCE, *arguments)  # No start follows, which would remove the fence.

    def _write_join_drop_in(self, startup: UnitStartup, joins: Mapping[str, Sequence[str]]) -> None:
        problem = startup.launch.problem if startup.launch is not None else startup.problem
        join_settings = find_join_settings(startup.command, startup.host, startup.settings, joins)
        if problem or join_settings is None:
            raise self.session.fault(f"cannot configure etcd to join the cluster: {problem}")
        environment_file = None
        if join_settings.environment:
            environment_file = self._state_file(JOIN_ENVIRONMENT_SUFFIX)
            body = "".join(f'{key}="{value}"\n' for key, value in join_settings.environment.items())
            self.session.write_file(environment_file, body.encode(), mode="644")
        drop_in = format_join_drop_in(
            raw_exec_start(startup.unit.text, exclude=JOIN_DROP_IN_PREFIX),
            join_settings.flags,
            environment_file=environment_file,
        )
        path = f"{self._settings.drop_ins}/{self._unit}.d/{JOIN_DROP_IN_PREFIX}{self.session.recovery_id}.conf"
        self.session.write_file(path, drop_in.encode(), mode="644")

    def _stop(self, name: str) -> bool:
        result = self.session.run_polling(_STOP, *self._script_arguments(name))
        if result.status == scripts.EXIT_STILL_RUNNING:
            raise self.session.fault(f"timed out waiting for {name} to stop", next_step=_check_unit_hint(name))
        return result.output.strip() == b"yes"

    def _start(self, name: str) -> None:
        result = self.session.run_polling(_START, *self._script_arguments(name))
        if result.status == scripts.EXIT_CONFLICT:
            raise self.session.fault(
                f"another recovery is preventing {name} from starting (drop-in file {result.output.decode().strip()})",
                next_step=hint(
                    "Finish or abort the other recovery first. To find it, run:", ShellCommand("etcd-dr recover status")
                ),
            )
        if result.status == scripts.EXIT_NOT_FOUND:
            raise self.session.fault(
                f"{name} was started, but it has no running process",
                next_step=_check_unit_hint(name),
                context=self.session.log_tail_context(_LOG, self._unit),
            )

    def _state_file(self, suffix: str) -> str:
        return f"{self._settings.state_dir}/{self.session.recovery_id}/{self._unit}{suffix}"

    def _script_arguments(self, name: str) -> tuple[str, str, str, str]:
        return name, self.session.recovery_id, self._settings.drop_ins, self._settings.state_dir

    def _show(self, name: str) -> SystemdUnit:
        return SystemdUnit.parse(self.session.output(_SHOW, name, PROPERTIES).decode(errors="replace"))


def _with_client(report: NodeReport, server: ApiServerSetup) -> NodeReport:
    """Record an API server. If the node has no known member, the planner decides whether it uses this cluster."""
    if report.etcd is None or server.can_use(report.etcd):
        return replace(report, api_server=server)
    return replace(report, other_api_server=server)


def _service_name(unit: str) -> str:
    return unit.removesuffix(".service")


def _check_unit_hint(unit: str) -> str:
    return hint(
        "Check the unit and its log on the node:",
        ShellCommand(f"systemctl status {unit}"),
        ShellCommand(f"journalctl -u {unit} -n 50"),
    )
