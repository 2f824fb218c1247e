"""The last steps, where a kubelet runs the control plane: what people wait for is Kubernetes, not etcd.

- Every node's own kube-apiserver is asked, with the administrator's kubeconfig of that node.
- Where it cannot be asked from here (no such kubeconfig, or a firewall that drops packets), that is in the journal
  and no failure: etcd was verified before.
- What came with the data is told by its revision from what was written since.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.health.log_causes import log_end
from etcd_dr.domain.left_behind import address_of
from etcd_dr.domain.nodes.surroundings import closed_webhooks
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.journal import Facts
from etcd_dr.domain.recovery.plan import API_SERVER
from etcd_dr.errors import ApiUnreachable, ConfigError, KubernetesError, MemberTimeout, NodeError, NodeFault
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.kubernetes import ApiServer
from etcd_dr.workflows.recovery.work import NotYet, Work

_LEADERS = ("kube-controller-manager", "kube-scheduler")
_UNAUTHORIZED = 401
_DROPPED_SECONDS = 20.0
_KUBELET_ASKS_SECONDS = 8.0
"""For so long after its start a kubelet asks an API that is away every few seconds; later only every 6 to 60."""
_NOT_ETCD = "The problem is not in etcd, which has been verified and is serving requests."
Answer = TypeVar("Answer")


class _NotAsked(Exception):
    """A kube-apiserver that cannot be asked from here; the text says why."""


@dataclass(frozen=True, slots=True)
class _Asked:
    """One node's kube-apiserver, asked again until it answers as it should, or until `ends_at` of the monotonic clock.

    `dropped_seconds`: after which a server that answers nothing at all counts as out of reach: one that is down refuses
    connections.
    """

    node: str
    server: ApiServer
    work: Work
    ends_at: float
    dropped_seconds: float

    def until(self, look: Callable[[ApiServer], Answer]) -> Answer:
        """Return what `look` returns once it raises neither NotYet nor KubernetesError.

        Raises NodeFault with the end of the server's log, and _NotAsked.
        """
        clock = self.work.context.clock
        begun = clock.monotonic()

        def ask() -> Answer:
            try:
                return look(self.server)
            except KubernetesError as error:
                reason = error.context.get("reason") if isinstance(error, ApiUnreachable) else None
                if reason == "dropped" and clock.monotonic() - begun >= self.dropped_seconds:
                    raise _NotAsked(f"{self.node}: {error.subject} is unreachable from this machine") from error
                if error.context.get("status") == _UNAUTHORIZED:
                    renew = "to renew it, run `kubeadm certs renew admin.conf` on the node"
                    raise _NotAsked(
                        f"{self.node}: the API server rejected the node's admin kubeconfig ({renew})"
                    ) from error
                if reason == "certificate":
                    raise self._fault(error.message) from error
                raise NotYet(error.message) from error

        try:
            return self.work.retry(ask, seconds=max(0.0, self.ends_at - begun))
        except MemberTimeout as error:
            raise self._fault(error.message) from error

    def _fault(self, message: str) -> NodeFault:
        try:
            log = self.work.node(self.node).writer_log(API_SERVER, deadline=self.work.limits.node_deadline)
        except NodeError:
            log = ()
        closed = _closed_webhooks(self).get("closed_webhooks") if "webhook" in message else None
        cause = closed or hint("Diagnose the node:", ShellCommand(f"etcd-dr doctor --node {self.node}"))
        return NodeFault(
            message,
            subject=self.node,
            next_step=hint(_NOT_ETCD, str(cause), log_end(log).lstrip("\n")),
            context={"log": "\n".join(log[-8:])},
        )


@contextmanager
def _api_server(
    node: str, work: Work, *, seconds: float, dropped_seconds: float = _DROPPED_SECONDS
) -> Iterator[_Asked]:
    """Lend a connection to the kube-apiserver of a node. Raises _NotAsked where nothing says how it is reached."""
    access = work.node(node).api_access(deadline=work.limits.node_deadline)
    if access is None or work.ports.kubernetes is None:
        raise _NotAsked(f"{node}: the node has no kube-apiserver or no admin kubeconfig")
    try:
        opened = work.ports.kubernetes(access)
    except ConfigError as error:
        raise _NotAsked(f"{node}: {error}") from error
    with closing(opened) as server:
        yield _Asked(node, server, work, work.context.clock.monotonic() + seconds, dropped_seconds)


def start_ahead(step: steps.StartAhead, work: Work) -> Facts:
    """Lift the fence of this node, and go on until a pod has run. What goes wrong is only noted, a node that hangs too.

    The kubelet is restarted while kube-apiserver starts: later it would be cut off in the middle of starting pods.
    kube-scheduler and kube-controller-manager start once kube-apiserver answers. Started with it, they are refused
    before it has read its roles, and ask for the lead again only after 2 to 4.4 s (client-go, leaderelection).
    """
    clock = work.context.clock
    node = work.node(step.node)
    ends_at = clock.monotonic() + step.deadline_seconds
    try:
        node.start_writers(recovery_id=work.recovery_id, deadline=step.deadline_seconds)
        with _api_server(step.node, work, seconds=ends_at - clock.monotonic(), dropped_seconds=0) as asked:
            node.restart_kubelet(deadline=step.deadline_seconds)
            restarted_at = clock.monotonic()
            # Who is allowed anything is known before the last of its checks passes.
            asked.until(lambda server: server.unready(deadline=work.limits.call_deadline))
            if clock.monotonic() - restarted_at > _KUBELET_ASKS_SECONDS:
                node.restart_kubelet(deadline=step.deadline_seconds)
            ended = asked.until(partial(_end_leases, work=work))
            writers = node.lift_fence(recovery_id=work.recovery_id, deadline=step.deadline_seconds)
            facts = {"writers": ", ".join(writers), "ended_leases": ", ".join(ended), "asked": step.node}
            return facts | _try_out(asked)
    except _NotAsked as reason:
        return {"not_asked": str(reason)}
    except NodeError as error:
        return {"gave_up": error.message}


def restart_kubelet(step: steps.RestartKubelet, work: Work) -> Facts:
    """Restart it; one that cannot be restarted this way is named, and nothing stops: it may be run by something else."""
    if (work.facts_of("start-ahead", node=step.node) or {}).get("pod_ran_on") == step.node:
        return {
            "restarted": False,
            "why": ("the kubelet was already restarted during this recovery and is starting pods"),
        }
    try:
        return {"restarted": work.node(step.node).restart_kubelet(deadline=work.limits.node_deadline)}
    except NodeFault as error:
        work.warn("recovery.kubelet_not_restarted", node=step.node, error=error)
        return {"restarted": False, "why": error.message}


def remove_addresses(step: steps.RemoveAddresses, work: Work) -> Facts:
    """Delete each key that nobody has written since the data was restored, and return whose addresses are gone."""
    since = _restored_revision(work)
    limits = work.limits
    removed = []
    with work.admin(step.endpoint) as admin:
        for key in filter(address_of, step.keys):
            found = work.retry(partial(admin.sample_keys, [key.encode()], deadline=limits.call_deadline))
            revision = KeyVersion.parse(found[key.encode()]).revision if found.get(key.encode()) is not None else 0
            if 0 < revision <= since and work.retry(
                partial(admin.delete_unchanged, key.encode(), revision, deadline=limits.change_deadline)
            ):
                removed.append(key.rpartition("/")[2])
    return {"removed": ", ".join(removed)}


def await_api_server(step: steps.AwaitApiServer, work: Work) -> Facts:
    """Return once it is ready, and nobody leads any more who stopped with the old state."""
    try:
        with _api_server(step.node, work, seconds=step.deadline_seconds) as asked:
            ended = asked.until(partial(_when_ready, work=work))
    except _NotAsked as reason:
        return {"not_asked": str(reason)}
    return {"ended_leases": ", ".join(ended)}


def _when_ready(server: ApiServer, *, work: Work) -> list[str]:
    """Do what `_end_leases` does. Raises NotYet while one of the server's own checks fails."""
    failed = server.unready(deadline=work.limits.call_deadline)
    if failed:
        raise NotYet(f"{API_SERVER} is not ready: {', '.join(failed[:5])}")
    return _end_leases(server, work)


def verify_kubernetes(step: steps.VerifyKubernetes, work: Work) -> Facts:
    """Return once a new pod has run; one that ran ahead counts."""
    ahead = work.facts_of("start-ahead") or {}
    if ahead.get("pod_ran_at") or ahead.get("pod_refused"):
        return {name: value for name, value in ahead.items() if name.startswith("pod_") or name == "asked"}
    return _ask_one_of(step, work, _try_out)


def _try_out(asked: _Asked) -> Facts:
    work = asked.work
    name = f"etcd-dr-{work.recovery_id.lower()}"
    limits = work.limits

    def try_out(server: ApiServer) -> Facts:
        trial = server.try_out(name, deadline=limits.call_deadline)
        if trial.missing:
            raise NotYet(trial.missing)
        if trial.refused:
            return {"pod_refused": trial.refused}
        return {"pod_ran_on": trial.node, "pod_ran_at": work.context.clock.now().isoformat()}

    facts = asked.until(try_out)
    asked.until(lambda server: server.end_trial(name, deadline=limits.change_deadline))
    return facts


def await_nodes(step: steps.AwaitNodes, work: Work) -> Facts:
    """Return once the control plane's nodes are ready and found by the pods; name other nodes that are silent."""
    since = _restored_revision(work)
    deadline = work.limits.call_deadline

    def look(server: ApiServer) -> Facts:
        lacking = server.lacking(since=since, deadline=deadline)
        if lacking:
            raise NotYet("; ".join(lacking))
        return {"silent_nodes": ", ".join(server.silent_nodes(since=since, deadline=deadline)) or None}

    def ask(asked: _Asked) -> Facts:
        return asked.until(look) | _closed_webhooks(asked)

    return _ask_one_of(step, work, ask)


def _ask_one_of(step: steps.VerifyKubernetes | steps.AwaitNodes, work: Work, ask: Callable[[_Asked], Facts]) -> Facts:
    """Ask the first API server that can be asked. What could not be asked by an earlier step is not tried again."""
    reasons = []
    for node in step.nodes:
        earlier = (work.facts_of("await-api-server", node=node), work.facts_of("verify-kubernetes"))
        known = next((str(facts["not_asked"]) for facts in earlier if facts and facts.get("not_asked")), "")
        if known:
            reasons.append(known)
            continue
        try:
            with _api_server(node, work, seconds=step.deadline_seconds) as asked:
                return ask(asked) | {"asked": node}
        except _NotAsked as reason:
            reasons.append(str(reason))
    return {"not_asked": "; ".join(dict.fromkeys(reasons))}


def _end_leases(server: ApiServer, work: Work) -> list[str]:
    """End the leases that came with the data, whose holders this recovery stopped; return whose they were."""
    since = _restored_revision(work)
    limits = work.limits
    ended = []
    for component in _LEADERS:
        lead = server.lead(component, deadline=limits.call_deadline)
        if lead is not None and lead.revision <= since and server.end_lead(lead, deadline=limits.change_deadline):
            ended.append(component)
    return ended


def _restored_revision(work: Work) -> int:
    """Return the revision that the new cluster began with; 0 where this recovery made none."""
    verified = work.facts_of("verify-cluster") if work.plan.expected is not None else None
    revision = (verified or {}).get("current_revision")
    return revision if isinstance(revision, int) else 0


def _closed_webhooks(asked: _Asked) -> Facts:
    """Return what to do about webhooks that refuse everything; what cannot be asked costs nothing."""
    try:
        found = asked.server.closed_webhooks(deadline=asked.work.limits.change_deadline)
    except KubernetesError:
        return {}
    if not found:
        return {}
    told = closed_webhooks(found)
    return {"closed_webhooks": hint(f"{told.summary[:1].upper()}{told.summary[1:]}.", told.after)}
