"""Rules for kube-apiserver and the other static pods, and for kubelets, nodes and certificate requests on Talos.

The rules prefer data from the API server, and fall back to each node's resources and logs. Logs need care:

- Healthy nodes log errors during startup, such as `control plane is not self-hosted` and `error refreshing pod status`.
  A message counts only if it repeats on a node that has been up for several minutes.
- An ongoing problem is logged every minute or two, while a healthy kubelet logs almost nothing for hours. A message
  that stops repeating is therefore considered resolved.
- A problem that prevents the kubelet from starting (`while_running=False`) is logged only once. It counts until the
  kubelet starts.
- A message that a node is not registered is ignored if the API server lists that node.

The hints name both a field and the document that replaces it since Talos 1.14, because Talos rejects both together.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import takewhile
from typing import Any

from etcd_dr.domain.findings import FindingCode, Severity
from etcd_dr.domain.health.findings.rule import RuleMatch, comma_separated
from etcd_dr.domain.health.findings.services import MAX_LINE_LENGTH, describe_log_cause
from etcd_dr.domain.health.log_causes import LogCause
from etcd_dr.domain.health.log_times import lines_since
from etcd_dr.domain.members.observation import to_remote_time
from etcd_dr.domain.talos.advice import RESTART_KUBELET, talosctl
from etcd_dr.domain.talos.findings import rule
from etcd_dr.domain.talos.node_state import TalosReport, items_or_empty, mapping_or_empty
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.text import collapse_whitespace, format_count, join_host_port, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

_CONTROL_PLANE_PODS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")


@rule.node(
    FindingCode(
        "kubernetes.static_pods",
        "warning, info",
        "etcd is healthy, but no API server is running.",
        "Talos creates the static pods after etcd becomes healthy. Check the controller-runtime log for missing "
        "prerequisites.",
        "The Talos StaticPods resource.",
    ),
    FindingCode(
        "kubernetes.pod_not_ready",
        "warning",
        "A control plane pod keeps restarting.",
        "Check the pod's containers and their logs.",
        "The Talos StaticPodStatuses resource.",
    ),
    FindingCode(
        "kubernetes.api_server",
        "warning",
        'kubectl reports `an error on the server ("") has prevented the request from succeeding`.',
        "This is normal for a few minutes after a bootstrap. Otherwise, check the kube-apiserver pod, and then the "
        "load balancer or VIP.",
        "Port 6443 on each node.",
    ),
)
def static_pods(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    service = node.service("etcd")
    if service is None or not service.is_healthy:
        return  # Talos creates the static pods only after etcd is healthy.
    pods = node.static_pods.value
    containers = talosctl(node.host, "containers", "-k")
    missing = [
        pod for pod in _CONTROL_PLANE_PODS if pods is not None and all(pod not in resource.id for resource in pods)
    ]
    if missing:
        # The controller manager and the scheduler can each be disabled in the machine configuration.
        may_be_disabled = _CONTROL_PLANE_PODS[0] not in missing
        yield RuleMatch(
            f"etcd is healthy, but there is no static pod for {comma_separated(missing)}",
            hint(
                "This is expected if the machine configuration disables the component." if may_be_disabled else None,
                "Check the controller log to find out why Talos has not created the pod:",
                ShellCommand(talosctl(node.host, "logs", "controller-runtime", "--tail", "100")),
            ),
            code="kubernetes.static_pods",
            severity=Severity.INFO if may_be_disabled else Severity.WARNING,
        )
    not_ready = [row.id for row in node.pod_statuses.value or () if not _is_ready(row.spec)]
    if not_ready:
        yield RuleMatch(
            f"{singular_or_plural(len(not_ready), 'a static pod is', 'static pods are')} not ready: "
            f"{comma_separated(not_ready)}",
            hint(
                "Find the ID of the container that exited:",
                ShellCommand(containers),
                "Then read the container's log:",
                ShellCommand(talosctl(node.host, "logs", "-k", "ID")),
            ),
            code="kubernetes.pod_not_ready",
        )
    if node.kubernetes_authority.failure is not None:
        yield RuleMatch(
            f"the API server (port 6443) {node.kubernetes_authority.failure.what_it_does}: "
            f"{node.kubernetes_authority.failure.message}",
            hint(
                "This is normal shortly after a bootstrap. Otherwise, check the containers:",
                ShellCommand(containers),
                "Also check the load balancer or VIP of the cluster endpoint.",
            ),
            code="kubernetes.api_server",
        )


def _is_ready(spec: object) -> bool:
    ready = [
        condition
        for condition in map(mapping_or_empty, items_or_empty(mapping_or_empty(spec).get("conditions")))
        if condition.get("type") == "Ready"
    ]
    return not ready or str(ready[0].get("status")) == "True"


@rule.node(
    FindingCode(
        "kubernetes.foreign_authority",
        "critical",
        "Some requests fail with x509 errors, while others succeed.",
        "One node belongs to another cluster. Remove the node from the load balancer, then wipe it.",
        "The issuer of each API server's certificate.",
    )
)
def foreign_authority(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    signers = Counter(
        other.kubernetes_authority.value for other in observation.control_planes if other.kubernetes_authority.value
    )
    if len(signers) > 1 and node.kubernetes_authority.value == signers.most_common()[-1][0]:
        yield RuleMatch(
            "this node's API server certificate is not signed by the CA that the other nodes use",
            hint(
                "The node belongs to another cluster, or was reused without being wiped. Compare the issuer with "
                "the other nodes:",
                ShellCommand(
                    f"openssl s_client -connect {join_host_port(node.host, 6443)} </dev/null | openssl x509 -noout "
                    "-issuer -dates"
                ),
            ),
        )


@rule.node(
    FindingCode(
        "node.trustd",
        "warning",
        "The Talos API fails to start on worker nodes.",
        "Check the trustd service, which issues certificates to worker nodes.",
        "Port 50001 on the control plane nodes.",
    )
)
def trustd(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    if node.trustd.value is False and node.is_reachable:
        yield RuleMatch(
            "trustd (port 50001) is not responding, so workers cannot get Talos API certificates from this node",
            hint("Check the trustd service:", ShellCommand(talosctl(node.host, "service", "trustd"))),
        )


@rule.node(
    FindingCode(
        "kubernetes.manifests",
        "info",
        "The CNI plugin, kube-proxy or CoreDNS is missing.",
        "Talos retries automatically.",
        "The Talos ManifestStatuses resource.",
    )
)
def bootstrap_manifests(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    specs = [mapping_or_empty(row.spec) for row in node.manifests.value or ()]
    if observation.has_quorum and any(spec and not items_or_empty(spec.get("manifestsApplied")) for spec in specs):
        yield RuleMatch(
            "Talos has not applied its bootstrap manifests",
            hint(
                "Talos retries automatically when the cluster endpoint is reachable. Check the controller log:",
                ShellCommand(talosctl(node.host, "logs", "controller-runtime", "--tail", "100")),
            ),
        )


_controller_cause = partial(
    LogCause,
    checked="The last few minutes of the controller-runtime and kubelet logs.",
    # client-go reflectors back off for up to a minute, and the connection attempt takes additional time.
    repeated_within=timedelta(minutes=2),
)
# With --mode=no-reboot, Talos rejects a change that needs a reboot instead of rebooting a control plane node.
_EDIT_CONFIG_COMMAND = "talosctl -e {node} -n {node} edit machineconfig --mode=no-reboot"
_REREGISTER_HINT = "If the Node object was deleted by mistake, restart the kubelet to register the node again:"
# In `next_step`, {node} is replaced by the node's address. Each hint lists the checks first and the fix last.
CONTROLLER_CAUSES: tuple[LogCause, ...] = (
    # internal/app/machined/pkg/controllers/k8s/nodeip.go. Every node logs this during boot until it has an address.
    _controller_cause(
        "kubelet.no_address",
        "critical",
        "Talos logs `no suitable node IP found`, and the kubelet service stays in the Initialized state.",
        "The address filters exclude all of the node's addresses. Correct nodeIP.validSubnets in machine.kubelet or "
        "KubeNodeConfig.",
        pattern=r"no suitable node IP found",
        repeated_within=None,
        summary="the kubelet cannot start because none of the node's addresses is a valid node IP",
        next_step=hint(
            "Compare the allowed subnets with the node's addresses. Addresses in the pod and service subnets are "
            "always excluded. To list the subnets and addresses, run:",
            ShellCommand("talosctl -e {node} -n {node} get nodeipconfig -o yaml"),
            ShellCommand("talosctl -e {node} -n {node} get addresses"),
            "Then add one of the node's subnets to machine.kubelet.nodeIP.validSubnets (or to the KubeNodeConfig "
            "document):",
            ShellCommand(_EDIT_CONFIG_COMMAND),
        ),
    ),
    # pkg/kubelet/kubelet_node_status.go; crypto/x509, CertPool.findPotentialParents
    _controller_cause(
        "kubernetes.foreign_endpoint",
        "critical",
        'The node logs `x509: … candidate authority certificate "kubernetes"`.',
        "The cluster endpoint points to another cluster, or the node was reused without being wiped. Wipe the node "
        "only if a kubelet restart does not help. Wiping a control plane node deletes its etcd data, so first verify "
        "that the other members have quorum.",
        pattern=r'candidate authority certificate \\*"kubernetes',
        summary="the cluster endpoint presents a certificate from another cluster, or this node was reused without "
        "being wiped",
        next_step=hint(
            "Do not wipe the node yet. Check the DNS record, load balancer or VIP of the cluster endpoint. "
            "From this node, the endpoint must point to port 6443 on this cluster's control plane nodes. To list "
            "the endpoints, run:",
            ShellCommand("talosctl -e {node} -n {node} get endpoints"),
            "If the endpoint is correct, the kubelet still has files from another cluster. On recent Talos "
            "releases, restarting the kubelet regenerates these files. Restart the kubelet:",
            RESTART_KUBELET,
        ),
        applies_while_running=True,
    ),
    # k8s.EndpointController, watchEndpoints
    _controller_cause(
        "kubernetes.endpoint_silent",
        "warning",
        "Talos repeatedly logs `kubernetes endpoint watch error`.",
        "An API server is running, but this node cannot reach it through the cluster endpoint. Check the DNS record, "
        "load balancer or VIP. If the address is wrong, correct the endpoint in cluster.controlPlane or "
        "KubeClusterConfig on every node.",
        pattern=r"kubernetes endpoint watch error",
        summary="an API server is running, but this node cannot reach it through the cluster endpoint",
        next_step=hint(
            "The log line shows the address and the error. Check the DNS record, load balancer or VIP from this "
            "node. The endpoint must forward to port 6443 on every control plane node. To list the endpoints, run:",
            ShellCommand("talosctl -e {node} -n {node} get endpoints"),
        ),
        applies_while_running=True,
        min_matches=3,
    ),
    # pkg/kubelet/kubelet_node_status.go, tryRegisterWithAPIServer; k8s.NodeStatusController and others
    _controller_cause(
        "kubelet.not_registered",
        "warning",
        'The node logs `nodes "…" not found`.',
        "The kubelet has not registered with the API server, or its Node object was deleted.",
        pattern=r'Unable to register node|nodes? \\*"[^"]+" not found',
        summary="this node is not registered in Kubernetes",
        next_step=hint(
            "The kubelet must be able to reach an API server, and its first certificate signing request must be "
            "approved. Check the nodes and the requests:",
            ShellCommand("kubectl get nodes"),
            ShellCommand("kubectl get csr"),
            _REREGISTER_HINT,
            RESTART_KUBELET,
        ),
        applies_while_running=True,
        min_matches=3,
        resolved_pattern=r"Successfully registered node|Node was previously registered",
    ),
    # pkg/kubelet/config/file.go
    _controller_cause(
        "kubelet.manifest",
        "warning",
        "A static pod does not start.",
        "Correct the pod's manifest.",
        pattern=r"Could not process manifest file",
        summary="the kubelet cannot read a static pod manifest",
        next_step=hint(
            "Find the file and the error in the kubelet log:",
            ShellCommand("talosctl -e {node} -n {node} logs kubelet --tail 50"),
            "Correct or remove the configuration that created the file. Before Talos 1.3, check machine.pods:",
            ShellCommand(_EDIT_CONFIG_COMMAND),
        ),
        applies_while_running=True,
    ),
    # internal/app/machined/pkg/controllers/cluster/discovery_service.go
    _controller_cause(
        "node.discovery",
        "info",
        "Talos logs `hello failed` because the discovery service is unreachable.",
        "Restore access to the discovery service. KubeSpan and the Talos member list use it to find other nodes. To "
        "disable the service, set cluster.discovery.registries.service.disabled to true, or remove the "
        "DiscoveryServiceConfig document. Do not disable it if you use KubeSpan.",
        pattern=r"DiscoveryServiceController.*hello failed|hello failed.*DiscoveryServiceController",
        summary="this node cannot reach the discovery service",
        next_step=hint(
            "The log line shows the address (discovery.talos.dev:443 by default) and the error. Allow traffic to "
            "that address, or correct the endpoint in cluster.discovery.registries.service or DiscoveryServiceConfig.",
            "To list the discovered nodes, run:",
            ShellCommand("talosctl -e {node} -n {node} get members"),
        ),
        applies_while_running=True,
        min_matches=2,
    ),
)
_STARTUP_GRACE_PERIOD = timedelta(minutes=3)
_RECENT_LOG_WINDOW = timedelta(minutes=2)
_NOT_REGISTERED = next(cause for cause in CONTROLLER_CAUSES if cause.name == "kubelet.not_registered")
_EARLIEST_TIME = datetime.min.replace(tzinfo=UTC)
_NO_NETWORK = ("cni plugin not initialized", "NetworkPluginNotReady")
_NO_SERVING_CERTIFICATE = ("remote error: tls: internal error", "no serving certificate available for the kubelet")
# pkg/kubelet/config/http.go and common.go, tryDecodePodList
_PODS_REJECTED = re.compile(r"Failed to read pods from URL.*(invalid pod|couldn't parse|static pods may not)")
_SERVING_SIGNER = "kubernetes.io/kubelet-serving"
_CLIENT_SIGNER = "kubernetes.io/kube-apiserver-client-kubelet"


@rule.machine(
    FindingCode(
        "kubelet.down",
        "warning",
        "Nodes are NotReady.",
        "Check the service state, and then the log (`talosctl logs kubelet`).",
        "The state of the kubelet service.",
    )
)
def kubelet_down(_: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    service = node.service("kubelet")
    if service is not None and (service.state in ("Failed", "Waiting") or service.is_healthy is False):
        newest = service.latest_event.message if service.latest_event else ""
        yield RuleMatch(
            f"the kubelet is unhealthy: {service.last_message or newest or service.state}",
            hint(
                "Check what the service is waiting for, or why it exited:",
                ShellCommand(talosctl(node.host, "service", "kubelet")),
            ),
        )


@rule.machine(*CONTROLLER_CAUSES)
def controller_log_causes(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    is_starting = _is_starting(observation, node)
    has_api = any(other.kubernetes_authority.is_known for other in observation.control_planes)
    for cause in CONTROLLER_CAUSES:
        is_irrelevant = is_starting if cause.applies_while_running else not _kubelet_never_started(node)
        if is_irrelevant or (cause.name == "kubernetes.endpoint_silent" and not has_api):
            continue
        if lines := _active_log_lines(cause, observation, node):
            yield describe_log_cause(cause, lines, cause.next_step.format(node=node.host), summary=cause.summary)


def _active_log_lines(cause: LogCause, observation: TalosObservation, node: TalosReport) -> Sequence[str]:
    """Return the log lines indicating that a problem is still active on the node.

    The controller log and the kubelet log are evaluated separately, because one may show that the problem is resolved
    while the other still reports it.
    """
    read_at = _node_time(observation, node)
    since = (_kubelet_started_at(node) if cause.applies_while_running else None) or _EARLIEST_TIME
    kubernetes = observation.kubernetes.value
    registered_nodes = kubernetes.nodes if kubernetes is not None else ()
    quoted_names = [f'"{registered.name}"' for registered in registered_nodes]

    lines: list[str] = []
    for log in _logs(node):
        lines += cause.relevant_lines(lines_since(log, since, read_at=read_at), read_at=read_at, is_running=True)
    if cause is _NOT_REGISTERED:
        lines = [line for line in lines if not any(name in line.replace("\\", "") for name in quoted_names)]
    return cause.matching_lines(lines)


def _find_recent_phrase(observation: TalosObservation, node: TalosReport, phrases: Sequence[str]) -> str:
    log = _log_lines_since(
        observation,
        node,
        max(_node_time(observation, node) - _RECENT_LOG_WINDOW, _kubelet_started_at(node) or _EARLIEST_TIME),
    )
    return next((phrase for line in log for phrase in phrases if phrase in line), "")


def _log_lines_since(observation: TalosObservation, node: TalosReport, since: datetime) -> Sequence[str]:
    return [line for log in _logs(node) for line in lines_since(log, since, read_at=_node_time(observation, node))]


def _logs(node: TalosReport) -> tuple[Sequence[str], ...]:
    return (node.controllers_log.value or "").splitlines(), (node.kubelet_log.value or "").splitlines()


def _node_time(observation: TalosObservation, node: TalosReport) -> datetime:
    """Convert the observation time to the node's clock, for comparison with log timestamps."""
    return to_remote_time(node.clock.value, observation.taken_at)


def _kubelet_started_at(node: TalosReport) -> datetime | None:
    """Return when the kubelet started, or None if it is not running.

    Talos also records a Running event whenever the service's health changes. If the event history ends with several
    Running events, the first of them marks the start.
    """
    kubelet = node.service("kubelet")
    if kubelet is None or kubelet.state != "Running":
        return None
    started = [event.at for event in takewhile(lambda event: event.state == "Running", reversed(kubelet.events))]
    return (started[-1] if started else None) or _EARLIEST_TIME


def _kubelet_never_started(node: TalosReport) -> bool:
    """Return True if Talos has never tried to start the kubelet.

    Talos does not start the kubelet until the kubelet spec resource exists.
    """
    kubelet = node.service("kubelet")
    return node.services.is_known and (kubelet is None or kubelet.state == "Initialized")


def _is_starting(observation: TalosObservation, node: TalosReport) -> bool:
    service = node.service("kubelet")
    newest = service.latest_event.at if service is not None and service.latest_event is not None else None
    started_at = _kubelet_started_at(node) or newest
    return started_at is not None and _node_time(observation, node) - started_at < _STARTUP_GRACE_PERIOD


@rule.node(
    FindingCode(
        "kubelet.pods_refused",
        "critical",
        "kube-apiserver is missing on a node after a reboot or a kubelet restart.",
        "One invalid pod in machine.pods makes the kubelet reject all static pods. Correct the pod before the node "
        "reboots.",
        "The StaticPods and StaticPodStatuses resources, and errors in the kubelet log.",
    )
)
def rejected_pods(observation: TalosObservation, node: TalosReport) -> Iterator[RuleMatch]:
    """Report a kubelet that rejected all static pods because one pod is invalid.

    Talos 1.3 and later serve all static pods as a single list (k8s.StaticPodServerController). The kubelet logs the
    error only once, then reports success, and keeps its existing pods until it restarts.
    """
    defined = node.static_pods.value
    running = node.pod_statuses.value
    if defined is None or running is None or len(running) >= len(defined):
        return
    if rejections := [
        line
        for line in _log_lines_since(observation, node, _kubelet_started_at(node) or _EARLIEST_TIME)
        if _PODS_REJECTED.search(line)
    ]:
        yield RuleMatch(
            f"the kubelet rejected all static pod definitions because one is invalid ({len(running)} of "
            f"{format_count(len(defined), 'pod')} running)",
            hint(
                "Do not reboot this node or restart its kubelet until the pod is fixed. After a restart, none of "
                "the static pods would start, including kube-apiserver.",
                "The log line shows the error. Correct or remove the invalid pod in machine.pods (or in its "
                "KubeStaticPodConfig document):",
                ShellCommand(_EDIT_CONFIG_COMMAND.format(node=node.host)),
            ),
            evidence={"line": collapse_whitespace(rejections[-1])[:MAX_LINE_LENGTH]},
        )


@rule.cluster(
    FindingCode(
        "kubernetes.node_not_ready",
        "warning, info",
        "`kubectl get nodes` shows NotReady, and pods stay Pending.",
        "Usually no pod network (CNI plugin) is installed, or its pods are not running.",
        "The Node objects in the API server. If the API server is unavailable, each node's own status and kubelet log.",
    )
)
def node_not_ready(observation: TalosObservation) -> Iterator[RuleMatch]:
    kubernetes = observation.kubernetes.value
    if kubernetes is not None:
        unready = [(node.name, node.reason, node.since) for node in kubernetes.nodes if not node.is_ready]
    else:
        unready = [
            (node.address, _not_ready_reason(observation, node), None)
            for node in observation.nodes
            if any(mapping_or_empty(row.spec).get("nodeReady") is False for row in node.node_statuses.value or ())
        ]
    for name, reason, since in unready:
        is_new = _is_within_grace_period(observation, since) or any(
            node.address == name and _is_starting(observation, node) for node in observation.nodes
        )
        next_step = hint(
            "Check the conditions that the kubelet reports:",
            ShellCommand(f"kubectl describe node{f' {name}' if kubernetes is not None else 's'}"),
        )
        if any(phrase in reason for phrase in _NO_NETWORK):
            next_step = hint(
                "No pod network is running on this node. Talos installs flannel by default. If you changed "
                "cluster.network.cni or removed KubeFlannelCNIConfig, you must install a CNI plugin yourself. Check "
                "whether the CNI pods exist and why they are not running:",
                ShellCommand("kubectl get pods -A -o wide"),
            )
        address = _address_of(observation, name)
        yield RuleMatch(
            f"the Kubernetes node{f' {name}' if name != address else ''} is not ready"
            + (f": {reason}" if reason else ""),
            hint("A node that has just started needs a minute or two to become ready." if is_new else None, next_step),
            member=address,
            severity=Severity.INFO if is_new else Severity.WARNING,
        )


def _not_ready_reason(observation: TalosObservation, node: TalosReport) -> str:
    message = _find_recent_phrase(observation, node, _NO_NETWORK)
    return f"the kubelet reports {message!r}" if message else ""


@rule.cluster(
    FindingCode(
        "kubernetes.node_missing",
        "warning",
        'The node logs `nodes "…" not found`.',
        "The kubelet has not joined the cluster. Check the cluster endpoint and the kubelet's first certificate "
        "signing request.",
        "The Node objects in the API server, compared with the Talos member list.",
    )
)
def node_missing(observation: TalosObservation) -> Iterator[RuleMatch]:
    """Report Talos machines that have no Kubernetes Node object.

    Machines that already have a `kubelet.not_registered` finding are skipped.
    """
    kubernetes = observation.kubernetes.value
    machines = _machine_specs(observation)
    if kubernetes is None or len(kubernetes.nodes) >= len(machines):
        return
    registered = {node.name.partition(".")[0] for node in kubernetes.nodes}
    already_reported = {
        node.address
        for node in observation.nodes
        if not _is_starting(observation, node) and _active_log_lines(_NOT_REGISTERED, observation, node)
    }
    for machine, spec in machines.items():
        if machine.partition(".")[0] not in registered and _address_of(observation, machine) not in already_reported:
            address = next(map(str, items_or_empty(spec.get("addresses"))), machine)
            yield RuleMatch(
                "this machine is a member of the Talos cluster, but has no matching Kubernetes node",
                hint(
                    "The kubelet must be able to reach an API server, and its first certificate signing request "
                    "must be approved. Check the requests:",
                    ShellCommand("kubectl get csr"),
                    _REREGISTER_HINT,
                    RESTART_KUBELET.format(node=address),
                ),
                member=_address_of(observation, machine),
            )


def _machine_specs(observation: TalosObservation) -> dict[str, Mapping[str, Any]]:
    rows = next((node.cluster_members.value for node in observation.nodes if node.cluster_members.value), ())
    specs = [mapping_or_empty(row.spec) for row in rows]
    return {str(spec["hostname"]): spec for spec in specs if spec.get("hostname")}


def _address_of(observation: TalosObservation, name: str) -> str:
    for machine, spec in _machine_specs(observation).items():
        if machine.partition(".")[0] == name.partition(".")[0]:
            addresses = set(map(str, items_or_empty(spec.get("addresses"))))
            return next((node.address for node in observation.nodes if node.host in addresses), name)
    return name


@rule.cluster(
    FindingCode(
        "kubernetes.request_waits",
        "warning",
        "`kubectl logs`, `exec` and `top` fail with `remote error: tls: internal error`, or a node never joins.",
        "The kubelets' certificate signing requests are not being approved. Approve them manually, or install an "
        "approver.",
        "Pending certificate signing requests in the API server. If the API server is unavailable, TLS errors in "
        "the nodes' logs.",
    )
)
def pending_certificate_requests(observation: TalosObservation) -> Iterator[RuleMatch]:
    kubernetes = observation.kubernetes.value
    if kubernetes is None:
        started_nodes = [node for node in observation.nodes if not _is_starting(observation, node)]
        if hosts := [
            node.host for node in started_nodes if _find_recent_phrase(observation, node, _NO_SERVING_CERTIFICATE)
        ]:
            yield RuleMatch(
                f"the kubelet has no serving certificate on {comma_separated(hosts)}",
                _approval_hint(_SERVING_SIGNER),
                about=_SERVING_SIGNER,
            )
        return
    for signer in (_SERVING_SIGNER, _CLIENT_SIGNER):
        pending = [
            request
            for request in kubernetes.requests
            if request.signer == signer and not _is_within_grace_period(observation, request.since)
        ]
        if pending:
            yield RuleMatch(
                f"{format_count(len(pending), 'certificate signing request')} from "
                f"{comma_separated(sorted({request.requester for request in pending}))} "
                f"{singular_or_plural(len(pending), 'is', 'are')} "
                "pending approval",
                _approval_hint(signer),
                evidence={"signer": signer, "requests": comma_separated(request.name for request in pending[:5])},
                about=signer,
            )


def _approval_hint(signer: str) -> str:
    manual_approval = hint(
        "To approve a request manually, verify that you recognize the node, then run:",
        ShellCommand("kubectl get csr"),
        ShellCommand("kubectl certificate approve NAME"),
    )
    if signer == _CLIENT_SIGNER:
        return hint(
            "The node cannot join until its request is approved. kube-controller-manager approves these requests "
            "automatically, so check that it is running:",
            ShellCommand("kubectl get pods -n kube-system"),
            manual_approval,
        )
    return hint(
        "`kubectl logs`, `exec` and `top` fail on these nodes until the certificate signing requests are approved. "
        "Kubernetes does not automatically approve requests for kubelet serving certificates "
        "(rotate-server-certificates). Install a controller that approves these requests.",
        manual_approval,
    )


def _is_within_grace_period(observation: TalosObservation, since: datetime | None) -> bool:
    return since is not None and observation.taken_at - since < _STARTUP_GRACE_PERIOD


@rule.cluster(
    FindingCode(
        "node.worker_silent",
        "warning",
        "The Talos API does not start on a worker node.",
        "The worker is waiting for a certificate from trustd on a control plane node.",
        "A connection test to port 50000 on each worker in the Talos member list.",
    )
)
def unreachable_workers(observation: TalosObservation) -> Iterator[RuleMatch]:
    control_plane_host = next((node.host for node in observation.control_planes if node.version.is_known), "NODE")
    for worker in observation.unreachable_workers:
        yield RuleMatch(
            "the worker is up, but its Talos API refuses connections",
            hint(
                "The worker uses the cluster endpoint to find a control plane node, and then requests its "
                "certificate from trustd (port 50001) on that node. Verify that the worker can reach the endpoint "
                "and trustd. The worker's console shows what it is waiting for.",
                "The worker may be healthy if a firewall is blocking connections from this machine. To check, "
                "connect through a control plane node:",
                ShellCommand(f"talosctl -e {control_plane_host} -n {worker.rpartition('(')[2].rstrip(')')} version"),
            ),
            member=worker,
        )
