"""Rules for the kubelet and the container runtime."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings import rule
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.findings.services import describe_log_cause, last_line
from etcd_dr.domain.health.log_causes import (
    IMAGE_PULL_FAILURE,
)
from etcd_dr.domain.members.observation import to_remote_time
from etcd_dr.domain.nodes.kubelet_crashes import crash_hint
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.hints import ShellCommand, fill_hint, hint


@rule.host(IMAGE_PULL_FAILURE)
def image_pull_failed(observation: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    if node.is_running is not False or not node.expects_etcd_pod:
        return
    log = [line for line in node.kubelet_log if "etcd" in line]
    is_kubelet_running = node.kubelet is not None and node.kubelet.active == "active"
    if lines := IMAGE_PULL_FAILURE.matching_lines(
        log, read_at=to_remote_time(node.clock, observation.taken_at), is_running=is_kubelet_running
    ):
        images = node.command("crictl images | grep etcd")
        yield describe_log_cause(
            IMAGE_PULL_FAILURE,
            lines,
            fill_hint(IMAGE_PULL_FAILURE.next_step, {"images": images}),
            summary="the kubelet cannot pull the etcd image",
        )


_ACTIVE_STATES = ("active", "reloading")  # The systemd states of a running unit.


@rule.host(
    FindingCode(
        "host.kubelet",
        "warning, critical",
        "Static pods do not start or stop.",
        "Start the kubelet. While the kubelet is down, existing containers keep running, but static pods cannot be "
        "started or stopped. If the kubelet stops again, read its log with `journalctl -u kubelet`.",
        "The output of `systemctl show kubelet`, and the kubelet's journal if the kubelet is down.",
    )
)
def kubelet_down(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    unit = node.kubelet
    if unit is None or (unit.exists and unit.active in _ACTIVE_STATES):
        return
    problem = (
        f"the kubelet is not running (state: {unit.active or 'unknown'})"
        if unit.exists
        else "the kubelet is not installed"
    )
    yield RuleMatch(
        f"{problem}, so static pods cannot be started or stopped"
        + (f"; last log message: {last_line(node.kubelet_log)}" if node.kubelet_log else ""),
        crash_hint(node)
        or hint(
            "Restart the kubelet:",
            ShellCommand(node.command("systemctl unmask kubelet")) if unit.is_masked else None,
            ShellCommand(node.command("timeout 60 systemctl restart kubelet")),
        ),
        evidence={"active": unit.active, "result": unit.result or None, "restarts": unit.restarts},
        severity=Severity.CRITICAL if node.is_running is False else Severity.WARNING,
    )


@rule.host(
    FindingCode(
        "host.runtime",
        "warning, critical",
        "crictl hangs, and pods stay in ContainerCreating.",
        "Restart the container runtime. Running containers survive the restart. The most common cause is a full "
        "disk under /var/lib.",
        "The result of `crictl ps` with a timeout, and the systemd units of common container runtimes.",
    )
)
def runtime_down(_: HostsObservation, node: NodeReport) -> Iterator[RuleMatch]:
    units = [unit for unit in node.runtime_units if unit.exists]
    inactive_units = [unit for unit in units if unit.active not in _ACTIVE_STATES]
    failure = node.containers.failure
    is_up = failure is None and (not inactive_units or len(inactive_units) < len(units))
    if is_up:
        return
    name = next((unit.name for unit in (*inactive_units, *units)), "containerd.service")
    reason = failure.message if failure is not None else f"{name} is in the {inactive_units[0].active} state"
    yield RuleMatch(
        f"the container runtime is not responding: {reason[:200]}",
        hint(
            "Existing containers keep running, but new containers cannot start.",
            hint("Start the runtime:", ShellCommand(node.command(f"systemctl start {name}")))
            if len(inactive_units) == len(units) > 0
            else hint("Check the runtime's log:", ShellCommand(node.command(f"journalctl -u {name} -n 50"))),
        ),
        evidence={"units": comma_separated(f"{unit.name} {unit.active}" for unit in node.runtime_units) or None},
        severity=Severity.CRITICAL if node.is_running is False else Severity.WARNING,
    )
