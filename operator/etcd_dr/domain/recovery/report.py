"""The end of a recovery: the report, and what a person still has to restart or look at.

- The report is made from the plan and the journal alone, so that it can be made again, anywhere.
- There are two times, from the confirmation (`BEGUN`) on: until etcd was verified, and until Kubernetes worked.
  Waiting for a person and time between two runs count.
- A plan brings the quorum back, and may leave members for the next one: they are named. How many voters may fail is
  counted from the member list that the cluster had at the end, not from the plan.
- A new cluster has other revisions and may lack what was written last, and what watched the old one does not notice
  by itself: objects are still served from watch caches (kubernetes/kubernetes#118501), kubelets keep pods that no
  longer exist or exist again (kubernetes/kubernetes#131115).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import groupby
from typing import Literal

from pydantic import AwareDatetime, Field

from etcd_dr.domain.cluster import id_text, quorum_size
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.left_behind import delete_nodes
from etcd_dr.domain.nodes.platforms import RESTART_KUBELET, platform_named, wipe_etcd
from etcd_dr.domain.nodes.surroundings import reset_passwords
from etcd_dr.domain.recovery.assessment import Assessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.journal import EntryKind, Facts, JournalEntry, JournalProgress, RecoveryState
from etcd_dr.domain.recovery.losses import KeptRecord, Loss
from etcd_dr.domain.recovery.new_cluster import NewCluster
from etcd_dr.domain.recovery.plan import API_SERVER, ExpectedCluster, MemberFact, Plan, api_nodes, aside_name
from etcd_dr.domain.recovery.steps import AwaitCluster, StartEtcd, StopEtcd, VerifyCluster
from etcd_dr.domain.recovery.talos import labels_anywhere
from etcd_dr.domain.signatures import sign_it_elsewhere
from etcd_dr.domain.text import count, moment
from etcd_dr.hints import ShellCommand, hint, hint_parts

_TAKES_PART = (MemberVerdict.ANSWERS, MemberVerdict.LEARNER, MemberVerdict.SAID_INTACT)
"""What answered before goes on; what a person started by hand is not looked for."""
_FACT_LABELS = {
    "voters": "voting members",
    "is_as_predicted": "data hash matches the recovery source",
    "written_at_revision": "revision of the test write",
    "snapshot_id": "snapshot ID",
    "proven": "verification level",
    "failed_proofs": "failed verifications",
    "pod_ran_on": "node of the test pod",
    "pod_ran_at": "time when the test pod ran",
    "pod_refused": "test pod rejected",
    "not_asked": "not checked",
    "silent_nodes": "nodes that have not reported their status",
    "closed_webhooks": "blocking webhooks",
}
_EVENT_LABELS = {"begun": "started", "intent": "step started", "undo-intent": "undo started"}
_ORPHANED_PODS = (
    "Until the kubelet restarts, pods created after the restore point keep running but do not appear in the API "
    "(kubernetes/kubernetes#131115)."
)
_RESTART_KUBELET = hint(
    ShellCommand("timeout 60 systemctl restart kubelet"),
    _ORPHANED_PODS,
    "To find such pods, compare the output of these commands:",
    ShellCommand("kubectl get pods -A"),
    ShellCommand("crictl ps"),
)
_KUBERNETES = (
    (
        "Restart every kube-apiserver that this recovery did not stop, including those on other machines. Until "
        "then, they serve stale data from their watch cache (kubernetes/kubernetes#118501)."
    ),
    (
        "Restart kube-controller-manager, kube-scheduler and your applications' operators, so that they reload their "
        "state. On kubeadm, move their manifests out of /etc/kubernetes/manifests and back."
    ),
    (hint("Restart the kubelet on each node, one node at a time:", _RESTART_KUBELET)),
    hint(
        "Check leader election leases, service account tokens and webhooks:",
        ShellCommand("kubectl get leases -A"),
        ShellCommand("kubectl get events -A"),
    ),
)
_KUBEADM = (
    (hint("Restart the kubelet on each worker node, one node at a time:", _RESTART_KUBELET)),
    (
        "Restart your applications' operators. Also restart every kube-apiserver that this recovery did not stop, "
        "including those on other machines. Until then, they use stale cached data (kubernetes/kubernetes#118501)."
    ),
    hint(
        "Check for problems with service account tokens and webhooks, and for pods that fail to start:",
        ShellCommand("kubectl get events -A"),
        ShellCommand("kubectl get pods -A"),
    ),
)
_TALOS = (
    (
        hint(
            "Restart the kubelet on each node, including workers, one node at a time:",
            RESTART_KUBELET.format(node="ADDRESS"),
            _ORPHANED_PODS,
        )
    ),
    (
        "Restart kube-apiserver, kube-controller-manager and kube-scheduler on nodes that were not rebooted. "
        "Also restart your applications' operators. Their caches do not match the recovered data "
        "(kubernetes/kubernetes#118501)."
    ),
    (
        hint(
            "The wiped nodes have lost their images, pod state and local volumes. Check for pods that fail to start:",
            ShellCommand("kubectl get pods -A"),
            ShellCommand("kubectl get events -A"),
        )
    ),
)
_COMES_BACK = hint(
    "Keep etcd stopped on any excluded node, because its data belongs to the old cluster.",
    "When the node is reachable again, run this command to move that data aside and add the node to the new cluster:",
    ShellCommand("etcd-dr recover run"),
)
_MAY_SERVE = hint(
    "If an excluded member still serves another cluster, such as the cluster that the snapshot came from, do not "
    "change that member.",
    "Otherwise, keep etcd stopped on that member, because its data belongs to the old cluster.",
    "To add the member to the new cluster, first add its node to the configuration. Then run this command, which "
    "moves the member's old data aside:",
    ShellCommand("etcd-dr recover run"),
)
"""Nobody has seen that machine, so no advice may cost it its data."""
_OWN_RELEASE = hint(
    "If etcd-dr runs in this cluster, the restore also rolls back its Helm release and Secrets. etcd-dr then uses "
    "its old settings for the store, the schedule and retention.",
    "If you upgraded the Helm release after the restore point, repeat the upgrade now. Otherwise, the old retention "
    "settings may delete snapshots. To see the restored release, run:",
    ShellCommand("helm list --all-namespaces"),
)
_OTHER_CLIENTS = (
    (
        "Restart all clients that watch this etcd cluster. Their existing watches fail with 'required revision has "
        "been compacted'."
    ),
)


class PhaseTime(KeptRecord):
    """One phase. `seconds` from its first step's beginning to its last step's end, over all runs."""

    phase: int
    title: str
    seconds: float


class TimelineEntry(KeptRecord):
    at: AwareDatetime
    kind: str
    step: str = ""
    detail: str = ""
    seconds: float | None = None


class RecoveryReport(KeptRecord):
    """The report of a recovery.

    - `ended_at` is None until the recovery has finished or was aborted.
    - `recovery_seconds` is None until the verification has passed.
    - `kubernetes_seconds` is None if no new pod was observed, because no kubelet runs the control plane or the API
      could not be queried.
    - `real_loss_revisions` is the number of discarded revisions, or None if it is unknown.
    - `safety_snapshot` describes the snapshot of the discarded data, and is empty if none was taken.
    - `still_out` lists the members that a finished recovery did not restore.
    """

    version: Literal[1] = 1
    recovery_id: str
    cluster: str
    way: str
    target: str = ""
    state: str
    plan_digest: str
    made_by: str
    begun_at: AwareDatetime | None
    verified_at: AwareDatetime | None
    ended_at: AwareDatetime | None = None
    recovery_seconds: float | None
    kubernetes_seconds: float | None = None
    planned_loss: Loss
    real_loss_revisions: int | None
    phases: tuple[PhaseTime, ...]
    expected: ExpectedCluster | None
    verification: Facts
    kubernetes: Facts = Field(default_factory=dict)
    snapshot: Facts
    safety_snapshot: Facts = Field(default_factory=dict)
    set_aside: dict[str, str]
    safety_copies: dict[str, str]
    still_out: tuple[str, ...] = ()
    afterwards: tuple[str, ...]
    timeline: tuple[TimelineEntry, ...]


def compose_report(plan: Plan, entries: Sequence[JournalEntry]) -> RecoveryReport:
    """Return the report of a recovery as far as it went."""
    progress = JournalProgress.of(entries)
    done = [(step, progress.facts.get(step.id, {})) for step in plan.steps if step.id in progress.done]
    safety_step = plan.safety_snapshot_step
    safety_snapshot = next((facts for step, facts in done if step is safety_step and "snapshot_id" in facts), {})
    last = defaultdict[str, Facts](dict, {step.kind: facts for step, facts in done if step is not safety_step})

    def by_node(fact: str, *kinds: str) -> dict[str, str]:
        return {step.node: str(facts[fact]) for step, facts in done if step.kind in kinds and facts.get(fact)}

    begun_at = progress.begun_at
    verified_at = _verified_at(plan, entries, progress)
    kubernetes = last["await-nodes"] | last["verify-kubernetes"]
    saved = last["take-snapshot"]
    worked_at = datetime.fromisoformat(str(kubernetes["pod_ran_at"])) if kubernetes.get("pod_ran_at") else None
    verification = last["verify-cluster"] or last["talos-verify"]
    fetched = last["fetch-snapshot"] | last["fetch-survivor"]
    others = str(fetched.get("other_users") or "")
    out = still_out(plan) if progress.state is RecoveryState.FINISHED else ()
    return RecoveryReport(
        recovery_id=plan.recovery_id,
        cluster=plan.cluster,
        way=plan.way.value,
        target=plan.chosen.target,
        state=progress.state.value,
        plan_digest=str(plan.digest),
        made_by=plan.made_by,
        begun_at=begun_at,
        verified_at=verified_at,
        ended_at=progress.ended_at,
        recovery_seconds=_seconds_between(begun_at, verified_at),
        kubernetes_seconds=_seconds_between(begun_at, worked_at),
        planned_loss=plan.chosen.loss,
        real_loss_revisions=_real_loss(plan, fetched.get("revision"), by_node("final_revision", "copy-data")),
        phases=_phases(plan, entries),
        expected=plan.expected,
        verification=verification,
        kubernetes=kubernetes,
        snapshot=saved,
        safety_snapshot=safety_snapshot,
        set_aside=by_node("aside", "set-data-aside"),
        safety_copies=by_node("copy", "copy-data", "talos-copy-data"),
        still_out=tuple(member.name or member.node for member in out),
        afterwards=(
            *what_is_left(plan, out, last["await-cluster"] | verification),
            *_safety_snapshot_advice(safety_snapshot),
            *(
                hint(f"Environment difference: {each.summary}.", each.after)
                for each in plan.surroundings
                if each.hinders and each.after
            ),
            *([reset_passwords(others)] if others else ()),
            *([sign_it_elsewhere(plan.cluster, str(saved["snapshot_id"]))] if saved.get("unsigned") else ()),
            *_left_in_kubernetes(kubernetes),
            *plan.afterwards,
        ),
        timeline=tuple(
            TimelineEntry(at=e.at, kind=e.kind.value, step=e.step, detail=e.detail, seconds=e.seconds) for e in entries
        ),
    )


def _seconds_between(begun_at: datetime | None, ended_at: datetime | None) -> float | None:
    """Return how long it took; None: not known, also where a clock was set back meanwhile."""
    if begun_at is None or ended_at is None or ended_at < begun_at:
        return None
    return (ended_at - begun_at).total_seconds()


def _verified_at(plan: Plan, entries: Sequence[JournalEntry], progress: JournalProgress) -> datetime | None:
    """Return when the last verification was done; for plans without one, when the members served."""
    for kinds in (("verify-cluster", "talos-verify"), ("await-cluster", "talos-await-members")):
        if wanted := {step.id for step in plan.steps if step.kind in kinds}:
            ended = [entry.at for entry in entries if entry.kind is EntryKind.DONE and entry.step in wanted]
            return max(ended) if wanted <= progress.done else None
    return None


def _real_loss(plan: Plan, built_from: object, final_revisions: Mapping[str, str]) -> int | None:
    """Return the number of discarded revisions. `final_revisions` has each node's revision after etcd was stopped."""
    planned = plan.chosen.loss.revisions
    if planned is None or not isinstance(built_from, int):
        return None
    if plan.facts.standing != QuorumStatus.HELD:
        return planned
    # The cluster kept accepting writes between the plan and the moment when it was stopped.
    serving = {member.node for member in plan.facts.members if member.verdict == MemberVerdict.ANSWERS}
    if not serving or not serving <= final_revisions.keys():
        return None
    return max(planned, max(int(final_revisions[node]) for node in serving) - built_from)


def _safety_snapshot_advice(snapshot: Facts) -> Iterator[str]:
    if not snapshot:
        return
    snapshot_id = snapshot["snapshot_id"]
    trust = f" --trust-unsigned {snapshot_id}" if snapshot.get("unsigned") else ""
    yield (
        f"Safety snapshot {snapshot_id} contains the discarded writes up to revision {snapshot.get('revision')}. "
        "Any later writes exist only in the old data directories on the nodes. The retention policy can delete "
        "this snapshot unless you pin it."
    )
    yield hint(
        "To download the discarded data as an unencrypted file, run:",
        ShellCommand(f"etcd-dr snapshot fetch {snapshot_id}{trust} --to discarded.db"),
    )


def _phases(plan: Plan, entries: Sequence[JournalEntry]) -> tuple[PhaseTime, ...]:
    found = []
    for phase in dict.fromkeys(step.phase for step in plan.steps):
        kinds = {step.id: step.kind for step in plan.steps if step.phase == phase}
        begun = [e.at for e in entries if e.kind is EntryKind.INTENT and e.step in kinds]
        ended = [e.at for e in entries if e.kind in (EntryKind.DONE, EntryKind.FAILED) and e.step in kinds]
        if begun and ended:
            seconds = max(0.0, (max(ended) - min(begun)).total_seconds())
            found.append(PhaseTime(phase=phase, title=", ".join(dict.fromkeys(kinds.values())), seconds=seconds))
    return tuple(found)


def _left_in_kubernetes(found: Facts) -> Iterator[str]:
    """Yield what is still in Kubernetes and may be gone from the world."""
    if silent := found.get("silent_nodes"):
        yield hint(
            f"These nodes have not reported their status since the recovery: {silent}.",
            "If a machine is permanently gone, delete its Node object:",
            delete_nodes(),
        )
    if closed := found.get("closed_webhooks"):
        yield str(closed)


def still_out(plan: Plan) -> tuple[MemberFact, ...]:
    """Return the members, and the nodes without one, that the plan does not bring back."""
    names = set[str]()
    nodes = {member.node for member in plan.expected.members} if plan.expected else set[str]()
    for step in plan.steps:
        match step:
            case AwaitCluster():
                names |= step.member_ids.keys()
            case StartEtcd():
                nodes.add(step.node)
            case VerifyCluster():
                nodes |= set(step.nodes or ())
    if plan.expected is not None:  # the old cluster's members have gone with it
        return tuple(m for m in plan.facts.members if m.node and m.node not in nodes)
    stopped = {step.node for step in plan.steps if isinstance(step, StopEtcd)}
    others = (m for m in plan.facts.members if m.name not in names and m.node not in nodes)
    return tuple(m for m in others if m.verdict not in _TAKES_PART or m.node in stopped)


def what_is_left(plan: Plan, out: Sequence[MemberFact], served: Facts) -> tuple[str, ...]:
    """Return who is not back, how many voters may fail, and the next command; nothing where nobody is `out`.

    `served` is what was found out when the members served together.
    """
    if not out:
        return ()
    names = ", ".join(f"{m.name or m.node} ({_verdict_label(m.verdict)})" for m in out)
    tolerance = ""
    members = served.get("members")
    voters = served.get("voters")
    if isinstance(members, int) and isinstance(voters, int):
        spare = max(0, members - quorum_size(voters))
        failures = count(spare, "more failure")
        tolerance = (
            f" Voting members available: {members} of {voters}. The cluster "
            f"{f'can tolerate {failures}' if spare else 'cannot tolerate another failure'}."
        )
    return (
        hint(
            f"Not yet recovered: {names}.{tolerance}",
            "Plan the next recovery step:",
            ShellCommand(f"etcd-dr recover plan --cluster {plan.cluster}"),
        ),
    )


def _verdict_label(verdict: str) -> str:
    """Return the label of a stored verdict. A newer release may have stored one that is unknown here."""
    return MemberVerdict(verdict).label if verdict in tuple(MemberVerdict) else verdict


def _markdown_item(text: str) -> str:
    """Return a hint as a list item, with its commands in code blocks."""
    blocks = []
    for is_command, parts in groupby(hint_parts(text), key=lambda part: isinstance(part, ShellCommand)):
        lines = [part.text if isinstance(part, ShellCommand) else part for part in parts]
        blocks += ["```sh", *lines, "```"] if is_command else lines
    return "- " + "\n  ".join(blocks)


def report_markdown(report: RecoveryReport) -> str:
    """Return the report as a page for people."""
    sections = [
        f"# Recovery {report.recovery_id} of cluster {report.cluster}",
        _summary(report),
        "## Phases\n\n| Phase | Seconds |\n| --- | ---: |\n"
        + "\n".join(f"| {phase.title} | {phase.seconds:.1f} |" for phase in report.phases),
        _table("## Verification", report.verification),
        _table("## Kubernetes", report.kubernetes),
        _table("## Safety snapshot of the discarded data", report.safety_snapshot),
        _table("## Snapshot after the recovery", report.snapshot),
        _table("## Old data directories (moved aside)", dict(report.set_aside)),
        _table("## Safety copies", dict(report.safety_copies)),
        "\n".join(
            ["## Remaining manual steps\n", *map(_markdown_item, report.afterwards)] if report.afterwards else []
        ),
        "## Timeline\n\n| Time (UTC) | Event | Step | Seconds | Detail |\n| --- | --- | --- | ---: | --- |\n"
        + "\n".join(_timeline_row(entry) for entry in report.timeline),
    ]
    return "\n\n".join(section for section in sections if section) + "\n"


def _summary(report: RecoveryReport) -> str:
    seconds = f"{report.recovery_seconds:.1f} s" if report.recovery_seconds is not None else "not verified"
    ids = kubernetes = ""
    if report.kubernetes_seconds is not None:
        kubernetes = f"- Time until a new pod ran: {report.kubernetes_seconds:.1f} s\n"
    if report.expected is not None:
        members = ", ".join(f"{member.name} {member.id}" for member in report.expected.members)
        ids = f"- New cluster ID: {report.expected.cluster_id} (members: {members})\n"
    ended = f" at {moment(report.ended_at)}" if report.ended_at is not None else ""
    out = f" (not yet recovered: {', '.join(report.still_out)})" if report.still_out else ""
    return (
        f"- State: {report.state.replace('under-way', 'in progress')}{ended}{out}\n- Method: {report.way} "
        f"{report.target}"
    ).rstrip() + (
        f"\n- Recovery time (from confirmation to verification): {seconds}\n{kubernetes}- Expected data loss: "
        f"{report.planned_loss.label}\n- Actual data loss: {found_loss(report) or 'unknown'}\n{ids}- Plan: "
        f"{report.plan_digest}, created by {report.made_by}"
    )


def found_loss(report: RecoveryReport) -> str:
    """Return the measured loss as text, or an empty string if it is unknown."""
    return "" if report.real_loss_revisions is None else count(report.real_loss_revisions, "revision")


def _table(title: str, facts: Facts | dict[str, str]) -> str:
    rows = "\n".join(
        f"| {_FACT_LABELS.get(name) or name.replace('_', ' ')} | {value} |"
        for name, value in facts.items()
        if value not in (None, "")
    )
    return f"{title}\n\n| | |\n| --- | --- |\n{rows}" if rows else ""


def _timeline_row(entry: TimelineEntry) -> str:
    seconds = "" if entry.seconds is None else f"{entry.seconds:.1f}"
    detail = entry.detail.replace("|", "\\|").replace("\n", " ")
    return (
        f"| {entry.at:%Y-%m-%d %H:%M:%S} | {_EVENT_LABELS.get(entry.kind, entry.kind)} | {entry.step} | {seconds} | "
        f"{detail} |"
    )


def afterwards(
    assessment: Assessment,
    new: NewCluster | None,
    recovery_id: str,
    *,
    knows_store: bool,
    emptied: Collection[str] = (),
    is_restore: bool = False,
) -> tuple[str, ...]:
    """Return full sentences. `new` is None where the cluster was kept; on the nodes `emptied` old data is set aside, if there is any."""
    cluster = assessment.cluster
    is_talos = assessment.is_talos
    leaves_data = any(m.node in emptied and not m.is_empty for m in assessment.members)
    found = _after_new_cluster(assessment, new) if new is not None else []
    if new is not None and not is_talos and not knows_store:
        found.append(
            hint(
                "The store was unavailable when this plan was created, so the new cluster ID may not be registered. "
                "If new snapshots are rejected because the cluster ID has changed, accept the new ID:",
                ShellCommand(f"etcd-dr snapshot save --cluster {cluster} --accept-new-cluster-id"),
            )
        )
    if is_restore and _stores_kubernetes(assessment):
        found.append(_OWN_RELEASE)
    if leaves_data:
        found.append(
            f"The old data is kept next to the new data, with the suffix .{aside_name(recovery_id)}. Delete it after "
            "the cluster has been stable for a few days."
        )
    if any(m.cause is Cause.NO_SPACE for m in assessment.members):
        found.append(
            hint(
                "Find out what filled the database. If the quota is too small, increase --quota-backend-bytes. To "
                "see the database size, run:",
                ShellCommand("etcd-dr health"),
            )
        )
    found.append(
        hint(
            "Check that the cluster is healthy:",
            ShellCommand(f"etcd-dr {'doctor' if is_talos else 'health'} --cluster {cluster}"),
        )
    )
    return tuple(found)


def _stores_kubernetes(assessment: Assessment) -> bool:
    if assessment.is_talos or assessment.server is not None or platform_named(assessment.platform).has_kubelet:
        return True
    nodes = (member.node_state.value for member in assessment.members)
    return any(node is not None and API_SERVER in node.writers for node in nodes)


def _after_new_cluster(assessment: Assessment, new: NewCluster) -> list[str]:
    is_talos = assessment.is_talos
    has_writers = (
        any(member.writers for member in new.planned.members) or platform_named(assessment.platform).has_kubelet
    )
    if is_talos:
        found = list(_TALOS)
    elif api_nodes(assessment, new.planned.nodes):
        found = list(_KUBEADM)
    else:
        found = list(_KUBERNETES if has_writers else _OTHER_CLIENTS)
    if not new.bump_revision:
        found.insert(
            0,
            "Restart every etcd client. The revision was not bumped (--no-bump), so clients may see the same "
            "revision numbers again.",
        )
    lost = ", ".join(m.name for m in assessment.members if m.verdict is MemberVerdict.SAID_LOST)
    # A member without a name never started: there is none to keep stopped, and its address may have been a slip.
    nameless = {m.name for m in assessment.members if m.id is not None and m.name == id_text(m.id)}
    elsewhere = {m.name for m in assessment.members if not m.node}
    left_out: dict[tuple[str, str], list[str]] = {}
    for name, reason in new.planned.excluded.items():
        if name not in nameless:
            advice = _MAY_SERVE if name in elsewhere else _COMES_BACK
            left_out.setdefault((reason, "" if is_talos else advice), []).append(name)
    found += [
        hint(f"Excluded from the new cluster: {', '.join(names)} ({reason}).", advice)
        for (reason, advice), names in left_out.items()
    ]
    if is_talos:
        if lost:
            found.append(
                hint(
                    f"If a member that was declared lost ({lost}) comes back online, it could join the new cluster "
                    "with outdated data and cause data inconsistency.",
                    "If the member's node belongs to another running cluster, do not wipe it. Otherwise, wipe the "
                    "node before it can reconnect to the other nodes:",
                    ShellCommand(wipe_etcd("NODE", labels_anywhere(assessment))),
                )
            )
        found.append(
            "The etcd data was copied to this machine before the wipe. To find the copy, look for a `copies` "
            f"directory under `{assessment.cluster}/recoveries` in the etcd-dr state directory. Delete the copy when "
            "you no longer need it."
        )
    return found
