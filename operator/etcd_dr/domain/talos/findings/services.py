"""Rules for the etcd service, its settings and its log.

On Talos, etcd is a system service and does not depend on the kubelet. Up to Talos 1.14, the service also joins a
cluster or restores a snapshot, while it is in the Preparing state. Since 1.15, a controller does that first and reports
it as the membership status. The service is listed only afterward, and its preparation only pulls the image
(controllers/etcd/membership.go and service.go).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.faults import FAULTS
from etcd_dr.domain.health.findings.rule import RuleMatch
from etcd_dr.domain.health.findings.services import (
    CRASH_LOOP_ATTEMPTS,
    describe_log_cause,
    find_causes,
    resolved_causes,
)
from etcd_dr.domain.health.log_causes import (
    CAUSES,
    Cause,
    since_last_start,
)
from etcd_dr.domain.health.log_times import last_log_time, lines_since
from etcd_dr.domain.members.observation import to_remote_time
from etcd_dr.domain.talos.advice import talosctl, wipe_etcd_hint
from etcd_dr.domain.talos.findings import rule
from etcd_dr.domain.talos.node_state import (
    ETCD_SETTINGS,
    RECOVERABLE_STATES,
    TalosReport,
    forces_new_cluster,
    is_time_synced,
)
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import collapse_whitespace, join_host_port
from etcd_dr.hints import ShellCommand, fill_hint, hint

_REMOVED = next(cause for cause in CAUSES if cause.name == "log.removed")
_LAST_ERROR_WINDOW = timedelta(minutes=10)
_LOG_CAUSE_HINTS: Mapping[str, str] = {
    "log.certificate_expired": hint(
        "Talos renews these certificates automatically, so check the node's clock first:", ShellCommand("{time}")
    ),
    "log.certificate_name": hint(
        "Talos reissues the certificates for the node's addresses at boot. Check the addresses:",
        ShellCommand("{ports}"),
        "Then reboot the node:",
        ShellCommand("{reboot}"),
    ),
    "log.certificate_authority": hint(
        "All control plane nodes must accept each other's etcd CA (cluster.etcd.ca or EtcdCAConfig). One node has "
        "the secrets of another cluster, or has missed a rotation of the CA. Compare the issuer on every node:",
        ShellCommand("{ca}"),
    ),
    "log.learner": hint(
        "Talos promotes learners automatically, but promotion requires quorum. Check which members are unreachable:",
        ShellCommand("etcd-dr members"),
    ),
}
"""The hint templates that replace `LogCause.next_step` on Talos, by finding code."""


@rule.node(*FAULTS[Cause.FORCES_NEW_CLUSTER].codes)
def force_new_cluster(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if forces_new_cluster(node.etcd_spec.value):
        edit = talosctl(node.host, "edit", "machineconfig", "--mode=no-reboot")
        yield RuleMatch(
            FAULTS[Cause.FORCES_NEW_CLUSTER].summary.format(place=f"the extraArgs of {ETCD_SETTINGS}"),
            hint("Remove the flag before etcd restarts:", ShellCommand(edit)),
        )


@rule.node(*CAUSES)
def etcd_log_causes(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    service = node.service("etcd")
    if service is None or service.is_healthy or node.membership_phase == "left":
        return
    log: Sequence[str] = (node.etcd_log.value or "").splitlines()
    is_stable = service.state == "Running" and len(service.crashes) < CRASH_LOOP_ATTEMPTS
    log = since_last_start(log) if is_stable else log
    member = next((member for member in observation.membership if observation.node_of(member) is node), None)
    # The `etcd.removed` and `etcd.learner` findings are more detailed than the corresponding log causes.
    ignored = {"log.removed", *resolved_causes(observation.listed_alarms, member)}
    if member is not None:
        ignored.add("log.learner")
    commands = _hint_commands(node)
    for cause, lines in find_causes(
        log, ignored, read_at=to_remote_time(node.clock.value, observation.taken_at), is_stable=is_stable
    ):
        yield describe_log_cause(cause, lines, fill_hint(_LOG_CAUSE_HINTS.get(cause.name, cause.next_step), commands))


def _hint_commands(node: TalosReport) -> dict[str, str]:
    arguments = {
        "flags": "get etcdspecs -o yaml",
        "ls": "ls -l /var/lib/etcd",
        "ports": "get addresses",
        "df": "mounts",
        "certs": "get timestatus",
        "time": "get timestatus",
        "iostat": "dashboard",
        "memory": "memory",
        "reboot": "reboot",
    }
    connect_command = f"openssl s_client -connect {join_host_port(node.host, 2379)} </dev/null"
    return {name: talosctl(node.host, command) for name, command in arguments.items()} | {
        "ca": f"{connect_command} | openssl x509 -noout -issuer -dates",
    }


class _PreparationStage(StrEnum):
    """The steps that Talos performs before it starts etcd (services/etcd.go, PreFunc).

    The state does not change between these steps, so only the Talos logs distinguish them.
    """

    UNKNOWN = ""
    PULLING = "the etcd image is being pulled"
    CANNOT_PULL = "the etcd image cannot be pulled"
    RESTORING = "a snapshot is being restored"
    WAITING = "etcd is waiting to join a cluster or to be bootstrapped"


_RESTORE_STARTED = "recovering etcd from snapshot"
_RESTORE_FAILED = "failed to recover etcd from the snapshot"
_RESTORE_FINISHED = "bootstrapping etcd cluster"
_PREPARATION_MARKER = "service[etcd](Preparing): Running pre state"
_STAGE_PHRASES = (
    (_PreparationStage.CANNOT_PULL, "failed to pull image"),
    (_PreparationStage.RESTORING, _RESTORE_STARTED),
    (_PreparationStage.WAITING, "waiting to join the cluster"),
    (_PreparationStage.WAITING, "retrying error"),
)


def _preparation_stage(observation: TalosObservation, node: TalosReport) -> tuple[_PreparationStage, str]:
    """Return the step that Talos performs before it starts etcd, and the matching log line.

    Talos pulls the kubelet and etcd images concurrently, so lines about the kubelet image are ignored.
    """
    if node.membership_phase == "joining":
        _, started, rest = (node.controllers_log.value or "").rpartition(_RESTORE_STARTED)
        is_restoring = bool(started) and _RESTORE_FAILED not in rest and _RESTORE_FINISHED not in rest
        return (_PreparationStage.RESTORING if is_restoring else _PreparationStage.WAITING), ""
    _, start_marker, rest = (node.machined_log.value or "").rpartition(_PREPARATION_MARKER)
    log: Sequence[str] = rest.splitlines()
    service = node.service("etcd")
    since = service.latest_event.at if service is not None and service.latest_event is not None else None
    if not start_marker and since is not None:  # Allow a margin, because log timestamps may be truncated to the second.
        log = lines_since(
            log, since - timedelta(seconds=1), read_at=to_remote_time(node.clock.value, observation.taken_at)
        )
    for line in reversed(log):
        stage = next((stage for stage, phrase in _STAGE_PHRASES if phrase in line and "/kubelet:" not in line), None)
        if stage is _PreparationStage.CANNOT_PULL or (stage is not None and not node.membership_phase):
            return stage, collapse_whitespace(line)
    return (_PreparationStage.PULLING if start_marker or node.membership_phase else _PreparationStage.UNKNOWN), ""


def _is_outside_cluster(observation: TalosObservation, node: TalosReport) -> bool:
    """Return whether the node has not started etcd, and is not about to start it."""
    if node.membership_phase not in ("", "joining"):
        return node.membership_phase == "left"
    if node.membership_phase or node.etcd.state == "Preparing":
        return _preparation_stage(observation, node)[0] in (_PreparationStage.WAITING, _PreparationStage.UNKNOWN)
    return node.etcd.state in RECOVERABLE_STATES


@rule.cluster(
    FindingCode(
        "etcd.not_bootstrapped",
        "critical",
        "On all nodes, the etcd service is in the Preparing state. Since Talos 1.15, no node lists the service.",
        "For a new cluster, run `talosctl bootstrap` on exactly one node. For an existing cluster, run a recovery.",
        "The service state or the membership phase, the Talos logs, and whether /var/lib/etcd is empty.",
    )
)
def not_bootstrapped(observation: TalosObservation) -> Iterator[RuleMatch]:
    if observation.has_uninspected_quorum:
        return
    nodes = [node for node in observation.control_planes if node.etcd_state or node.services.is_known]
    if nodes and all(node.has_data is False and _is_outside_cluster(observation, node) for node in nodes):
        yield RuleMatch(
            "etcd is not running and has no data on any node, so the cluster was either wiped or never bootstrapped",
            hint(
                "If the cluster existed before, plan a recovery:",
                ShellCommand("etcd-dr restore"),
                "If this is a new cluster, bootstrap exactly one node:",
                ShellCommand("talosctl bootstrap"),
            ),
            evidence={"nodes": ", ".join(node.host for node in nodes)},
        )


@rule.node(
    FindingCode(
        "etcd.restore_failed",
        "critical",
        "The bootstrap request succeeded, but etcd does not start.",
        "Talos acknowledges a bootstrap request before it restores the snapshot. Before Talos 1.15, a failed restore "
        "can leave data behind, and the next bootstrap fails with AlreadyExists. Wipe that data before you retry.",
        "The latest event of the etcd service, and the error in the membership status.",
    ),
    FindingCode(
        "etcd.failed",
        "critical",
        "The etcd service is in the Failed state.",
        "The event message shows which operation failed. Check the service log and dmesg for details.",
        "The latest event of the etcd service.",
    ),
)
def service_failed(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    message = node.etcd.latest_event_message if node.etcd.state == "Failed" else ""
    has_data = bool(node.has_data)
    if restore_error := _restore_error(observation, node):
        yield RuleMatch(
            f"the restore failed: {restore_error}",
            hint(
                "Talos does not retry the restore. The failed restore left a data directory that blocks the next "
                "bootstrap. Wipe the etcd data on this node:",
                wipe_etcd_hint(node),
                "Then start again with a verified snapshot:",
                ShellCommand("etcd-dr restore"),
            )
            if has_data and not node.membership_phase  # Since Talos 1.15, any files were there before the restore.
            else hint(
                "Talos does not retry the restore. Verify the snapshot:",
                ShellCommand("etcd-dr snapshot verify latest"),
                "Then start the recovery again:",
                ShellCommand("etcd-dr restore"),
            ),
            evidence={"has_left_over_data": has_data},
            code="etcd.restore_failed",
        )
    # Other rules cover a join that timed out after 30 minutes, and a service that was stopped by a bootstrap.
    elif message and not any(
        phrase in message for phrase in ("snapshot", "failed to build initial etcd cluster", "context canceled")
    ):
        yield RuleMatch(
            f"etcd failed: {message}",
            hint("Check the events of the service:", ShellCommand(talosctl(node.host, "service", "etcd"))),
            code="etcd.failed",
        )


def _restore_error(observation: TalosObservation, node: TalosReport) -> str:
    """Return the reason why the last restore has failed, or an empty string."""
    if node.membership_error.startswith(_RESTORE_FAILED):
        if _preparation_stage(observation, node)[0] is _PreparationStage.RESTORING:
            return ""  # The error of the previous restore stays until the current one has ended.
        # Talos appends the error of its next attempt to join a cluster.
        return collapse_whitespace(node.membership_error.removeprefix(f"{_RESTORE_FAILED}: ").partition("; ")[0])
    message = node.etcd.latest_event_message if node.etcd.state == "Failed" else ""
    if "recovering from the snapshot" in message or "verifying snapshot" in message:
        return message.partition("pre stage: ")[2] or message
    return ""


@rule.node(
    FindingCode(
        "etcd.crash_loop",
        "critical",
        "etcd crashes and restarts every five seconds.",
        "Check for invalid extraArgs or data from another cluster.",
        "The events and the log of the etcd service.",
    ),
    FindingCode(
        "etcd.removed",
        "warning",
        "etcd logs `the member has been permanently removed from the cluster`.",
        "The other members have quorum, so do not run a full recovery. Wipe the etcd data on this node. The node "
        "then rejoins automatically.",
        "The etcd log.",
    ),
    FindingCode(
        "etcd.unhealthy",
        "warning, info",
        "etcd is running, but its health check fails.",
        "The Talos health check performs a read that requires quorum. Check for unreachable members first.",
        "The health status of the etcd service.",
    ),
)
def service_unhealthy(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    service = node.service("etcd")
    if service is None or service.is_healthy or node.membership_phase in ("leaving", "left"):
        return
    log = (node.etcd_log.value or "").splitlines()
    crashes = service.crashes
    read_at = to_remote_time(node.clock.value, observation.taken_at)
    if len(crashes) > 1 and (_REMOVED.matching_lines(log, read_at=read_at) or _REMOVED.matches(crashes[-1])):
        if node.membership_phase in ("joining", "learner"):
            return  # Talos deletes the data of a removed learner and joins again.
        yield RuleMatch(
            "etcd exits immediately because this member was removed from the cluster",
            hint(
                "The other members are not affected. Verify that this member's ID is no longer in the member list. "
                "Then wipe the etcd data on this node:",
                wipe_etcd_hint(node),
            ),
            evidence={"crashes": len(crashes)},
            code="etcd.removed",
        )
    elif len(crashes) > 1:
        yield RuleMatch(
            f"etcd keeps crashing: {_last_error(log, read_at) or crashes[-1]}",
            hint(
                "Check the etcd log for signs of invalid extraArgs or data from another cluster:",
                ShellCommand(talosctl(node.host, "logs", "etcd", "--tail", "100")),
            ),
            evidence={"crashes": len(crashes)},
            code="etcd.crash_loop",
        )
    elif service.state == "Running" and service.is_healthy is False:
        summary = f"etcd is running but unhealthy: {service.last_message or 'no reason given'}"
        explanation = "The health check requires quorum, so check for unreachable nodes first"
        is_learner = "not supported for learner" in service.last_message
        if is_learner:
            if node.status.value is not None and not node.status.value.is_learner:
                return  # The member was promoted after the last Talos health check, which runs every 20 seconds.
            summary = "this member is a learner and is reported as unhealthy until it is promoted"
            explanation = "The health check is a read request that learners reject"
        yield RuleMatch(
            summary,
            hint(
                f"{explanation}. To view the etcd log, run:",
                ShellCommand(talosctl(node.host, "logs", "etcd", "--tail", "50")),
            ),
            code="etcd.unhealthy",
            severity=Severity.INFO if is_learner else Severity.WARNING,
        )


def _last_error(log: Sequence[str], read_at: datetime) -> str:
    """Return the last error message in etcd's log, or an empty string if there is no recent error.

    Errors that were logged long before the last line are ignored, because they did not cause etcd to exit.
    """
    last_logged_at = last_log_time(log, read_at=read_at)
    log = lines_since(log, last_logged_at - _LAST_ERROR_WINDOW, read_at=read_at) if last_logged_at is not None else log
    lines = [line for line in log if '"level":"fatal"' in line or '"level":"error"' in line]
    match = re.search(r'"error":"([^"]{1,200})"', lines[-1]) if lines else None
    return collapse_whitespace(match[1]) if match else ""


@rule.node(
    FindingCode(
        "etcd.waiting",
        "warning",
        "The etcd service stays in the Waiting state. Since Talos 1.15, the service may not be listed.",
        "Check the condition that the service is waiting for: NTP for `time sync`, the address filter for `etcd "
        "spec`, the node's addresses for `network`, the disks for `volume`, or the container runtime for `cri`.",
        "The condition in the latest event of the etcd service, the membership phase, and the EtcdSpecs resource.",
    )
)
def service_waiting(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    message = _waiting_message(node)
    if not message.startswith("Waiting for"):
        if node.lacks_etcd_state:
            yield RuleMatch(
                "etcd is not responding, and Talos reports no state for it",
                hint(
                    "If the node has just booted, wait a minute. Otherwise, check the controller log:",
                    ShellCommand(talosctl(node.host, "logs", "controller-runtime", "--tail", "100")),
                ),
            )
        return
    runtime = talosctl(node.host, "service", "cri")
    addresses = talosctl(node.host, "get", "addresses")
    hints = {
        "time sync": hint(
            "The node's clock is not synchronized. Check NTP:", ShellCommand(talosctl(node.host, "time"))
        ),
        "etcd spec": hint(
            f"Either etcd is not configured, or no address matches the subnets in {ETCD_SETTINGS}. Compare "
            "advertisedSubnets and listenSubnets with the node's addresses:",
            ShellCommand(addresses),
        ),
        "network": hint("The node has no network address yet. Check its addresses:", ShellCommand(addresses)),
        "volume": hint(
            "A disk may be missing or too small. Check the volumes:",
            ShellCommand(talosctl(node.host, "get", "volumestatus")),
        ),
        "cri": hint("The container runtime has not started. Check its service:", ShellCommand(runtime)),
    }
    yield RuleMatch(
        f"etcd has not started: {message[0].lower()}{message[1:]}",
        next(
            (step for phrase, step in hints.items() if phrase in message),
            hint("Check the container runtime:", ShellCommand(runtime)),
        ),
    )


def _waiting_message(node: TalosReport) -> str:
    """Return the condition that etcd waits for, in the words of the service even if no service is listed."""
    if node.lacks_etcd_spec:
        return "Waiting for etcd spec"
    if node.membership_phase == "preparing":
        # The certificates need a synchronized clock (controllers/secrets/etcd.go).
        is_unsynced = is_time_synced(node.time_status.value) is False
        return "Waiting for time sync" if is_unsynced else "Waiting for its volume or its certificates"
    return node.etcd.latest_event_message if node.etcd.state == "Waiting" else ""


@rule.node(
    FindingCode(
        "etcd.image",
        "critical",
        "The etcd service is in the Preparing state, and Talos logs `failed to pull image`.",
        "A wiped node must pull the etcd image again. The registry or a mirror must be reachable and contain the "
        "image.",
        "The end of the Talos machined log.",
    ),
    FindingCode(
        "etcd.preparing_long",
        "warning, info",
        "etcd does not start after a bootstrap.",
        "A wiped node must pull the etcd image again. In an air-gapped cluster, the registry mirror must contain "
        "the image.",
        "The time that the service has spent in the Preparing state, and the Talos machined log.",
    ),
)
def stuck_preparing(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    """Report a Talos etcd service that cannot pull its image or is stuck in the Preparing state.

    Bootstrapping clears the service's event history, so earlier states are not available.
    """
    service = node.service("etcd")
    stage, line = _preparation_stage(observation, node)
    if stage is _PreparationStage.RESTORING and node.membership_phase:
        yield RuleMatch(
            f"etcd has not started because {stage}",
            hint("Wait for the restore to finish, then check again:", ShellCommand("etcd-dr doctor")),
            code="etcd.preparing_long",
            severity=Severity.INFO,
        )
        return
    since = service.latest_event.at if service is not None and service.latest_event is not None else None
    if service is None or since is None or service.state != "Preparing" or stage is _PreparationStage.WAITING:
        return
    # The filter removes API calls, which make up most of the machined log.
    log_command = f"{talosctl(node.host, 'logs', 'machined')} | grep -F '[talos]' | tail"
    if stage is _PreparationStage.CANNOT_PULL:
        yield RuleMatch(
            "etcd cannot start because its image cannot be pulled",
            hint(
                "Talos retries automatically. The node needs working DNS, a correct clock, and access to the "
                "registry or to a mirror that has this exact image (machine.registries.mirrors or "
                "RegistryMirrorConfig). Check the Talos log:",
                ShellCommand(log_command),
            ),
            evidence={"line": line[-300:]},
            code="etcd.image",
        )
        return
    minutes = (observation.taken_at - since).total_seconds() / 60
    was_bootstrap_requested = any("Bootstrap requested" in event.message for event in service.events)
    if minutes > 3 and (stage is not _PreparationStage.UNKNOWN or was_bootstrap_requested):
        yield RuleMatch(
            f"the etcd service has been in the Preparing state for {minutes:.0f} minutes"
            + (f": {stage}" if stage else ""),
            hint(
                "A wiped node pulls the etcd image again, which can take a long time with a slow registry. "
                "Restoring a large snapshot also takes time. Check the progress in the Talos log:",
                ShellCommand(log_command),
            ),
            evidence={"since": f"{since:%Y-%m-%dT%H:%M:%SZ}"},
            code="etcd.preparing_long",
            severity=Severity.INFO if stage is _PreparationStage.RESTORING else Severity.WARNING,
        )


@rule.node(
    FindingCode(
        "etcd.not_joined",
        "warning",
        "The etcd service is running on some nodes. On others, it is in the Preparing state or is not listed.",
        "Members join one at a time. If no other member is joining, check for an incorrect cluster endpoint or a "
        "stale member. To find a stale member with the same name, run `talosctl etcd members`.",
        "The service state or the membership status, the data directory, and the member list, including learners.",
    )
)
def not_joined(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if node.membership_phase:
        is_joining = node.membership_phase == "joining"
        reason = collapse_whitespace(node.membership_error) or "Talos is looking for a member"
    else:
        is_joining = node.etcd.state in ("Preparing", "Failed") and not node.has_data
        reason = node.etcd.latest_event_message or node.etcd.state
    if not is_joining or not _is_outside_cluster(observation, node):
        return
    is_running_elsewhere = any(
        other.etcd.state == "Running" for other in observation.control_planes if other is not node
    )
    if not is_running_elsewhere and not observation.has_uninspected_quorum:
        return
    learners = (member for member in observation.membership if member.is_learner)
    learner = next((member for member in learners if observation.node_of(member) is not node), None)
    yield RuleMatch(
        f"etcd has not joined the cluster: {reason}",
        hint(
            "Members join one at a time, and another member is still a learner. Wait until it is promoted, then "
            "check again:",
            ShellCommand("etcd-dr doctor"),
        )
        if learner is not None
        else hint(
            "The node cannot find an existing member, or its join request is rejected. Check that the cluster "
            "endpoint is reachable from this node:",
            ShellCommand(talosctl(node.host, "get", "endpoints")),
        ),
        evidence={"state": node.etcd_state, "learner": format_etcd_id(learner.id) if learner else None},
    )


@rule.node(
    FindingCode(
        "etcd.left",
        "warning",
        "etcd does not start again after `talosctl etcd leave` or an interrupted reset.",
        "A node that has left the cluster has deleted its etcd data. It joins again only after a reboot.",
        "The membership status of Talos 1.15 and later.",
    )
)
def left_cluster(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if node.membership_phase == "left":
        yield RuleMatch(
            "the node has left the etcd cluster and deleted its etcd data",
            hint("If the node should be a member again, reboot it:", ShellCommand(talosctl(node.host, "reboot"))),
        )
    elif node.membership_phase == "leaving":
        error = collapse_whitespace(node.membership_error)
        yield RuleMatch(
            f"the node is leaving the etcd cluster{f', but has not succeeded: {error}' if error else ''}",
            hint("Removing a member requires quorum. Check the members:", ShellCommand("etcd-dr members")),
        )
