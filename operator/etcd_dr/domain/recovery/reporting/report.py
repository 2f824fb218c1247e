"""Builds a recovery report and formats it as Markdown.

- The report depends only on the plan and the journal, so it can be regenerated on any machine. The state of the
  workloads and the safety copies are the exceptions, because they follow the end of the recovery.
- It shows the time from plan confirmation to two milestones: etcd passing verification, and Kubernetes running a pod.
  Both durations include interruptions and time spent waiting for the user.
- A plan may restore quorum without recovering every member, so the report lists the members that still need recovery.
  Fault tolerance is computed from the final member list, not from the plan.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import groupby
from pathlib import PurePath
from typing import Literal

from pydantic import AwareDatetime, Field

from etcd_dr.domain.auth_users import LoginResult
from etcd_dr.domain.clients import summary as client_summary
from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.members.v2_keys import V2_KEYS
from etcd_dr.domain.nodes.environment import reset_passwords_hint
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.checks.version_advice import (
    KUBELET_CONFIGURATION,
    KUBELET_VERSION,
    VERSION_DIFFERS,
)
from etcd_dr.domain.recovery.data_loss.losses import Loss, RecoveryRecord, describe_loss
from etcd_dr.domain.recovery.execution.journal import (
    EntryKind,
    JournalEntry,
    JournalProgress,
    RecoveryState,
    StepFacts,
    names_in,
)
from etcd_dr.domain.recovery.execution.lost_nodes import describe_lost_nodes, find_endpoints, node_of
from etcd_dr.domain.recovery.lost_machines import list_lost_machines
from etcd_dr.domain.recovery.plan import ExpectedCluster, MemberFact, Plan
from etcd_dr.domain.recovery.planning.follow_up import replace_machines_task
from etcd_dr.domain.recovery.reporting.general_advice import general_advice, snapshot_argument
from etcd_dr.domain.recovery.reporting.platform import StepResults
from etcd_dr.domain.recovery.reporting.pod_release import PodRelease, release_tasks
from etcd_dr.domain.recovery.steps import (
    AwaitCluster,
    AwaitMembersStep,
    CopyData,
    CopyDataStep,
    FetchSnapshot,
    FetchSurvivor,
    ProtectWorkloads,
    SetDataAside,
    StartEtcd,
    StopEtcd,
    TakeSnapshot,
    VerifyClusterStep,
    VerifyJoinedMembers,
)
from etcd_dr.domain.recovery.undo import undo_command, undo_hint
from etcd_dr.domain.signatures import sign_elsewhere_hint
from etcd_dr.domain.stale_state import delete_nodes_hint
from etcd_dr.domain.text import escape_unprintable, format_count, format_timestamp
from etcd_dr.domain.workloads import availability as availability_summary
from etcd_dr.domain.workloads.availability import WorkloadAvailability
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.domain.workloads.summary import follow_up_tasks, markdown_section
from etcd_dr.hints import ShellCommand, hint, hint_parts

ENCRYPTED_SUFFIX = ".age"
_RUNNING_VERDICTS = (MemberVerdict.ANSWERS, MemberVerdict.LEARNER, MemberVerdict.SAID_INTACT)
"""Members with these verdicts are assumed to be running, because they responded or the user started them."""
_FACT_LABELS = {
    "voters": "voting members",
    "joined_members": "members with matching data after the joins",
    "is_as_predicted": "data hash matches the recovery source",
    "written_at_revision": "revision of the test write",
    "snapshot_id": "snapshot ID",
    "proven": "verification level",
    "failed_proofs": "failed verifications",
    "pod_ran_on": "node of the test pod",
    "pod_ran_at": "time when the test pod ran",
    "pod_refused": "test pod rejected",
    "pod_not_deleted": "test objects not deleted",
    "evicted_pods": "pods evicted from lost Nodes",
    "not_asked": "not checked",
    "silent_nodes": "nodes that have not reported their status",
    "operator": "etcd-dr operator",
    "pod_avoided_webhook": "webhook that rejects pods in other namespaces",
    "stranded_webhooks": "webhooks without a running node",
}
_TASK_FACTS = ("clients_to_reconnect", "closed_webhooks", "webhooks_to_relax", "webhooks_to_restore")
"""These facts are listed as manual steps, because their commands do not fit in a table."""
_DIFFERENCE_TASKS = {
    V2_KEYS: "Create the keys of the v2 API again.",
    VERSION_DIFFERS: "Make the versions of the control plane and the restored data consistent.",
    KUBELET_VERSION: "Downgrade the kubelets that are newer than the API server.",
    KUBELET_CONFIGURATION: "Check the kubelet settings that have changed since the restore point.",
}
_EVENT_LABELS = {"begun": "started", "intent": "step started", "undo-intent": "undo started"}


class PhaseTime(RecoveryRecord):
    """The duration of one phase, from the start of its first step to the end of its last step.

    If the recovery was resumed, the duration spans all runs.
    """

    phase: int
    title: str
    seconds: float


class TimelineEntry(RecoveryRecord):
    at: AwareDatetime
    kind: str
    step: str = ""
    detail: str = ""
    seconds: float | None = None


class RecoveryReport(RecoveryRecord):
    """A recovery report.

    - `ended_at` is None until the recovery finishes or is aborted.
    - `recovery_seconds` is None until verification passes.
    - `kubernetes_seconds` is None if no new pod was observed, because the control plane is not run by a kubelet or the
      API could not be queried.
    - `real_loss_revisions` is the number of discarded revisions, or None if unknown.
    - `safety_snapshot` describes the snapshot of the discarded data, and is empty if none was taken.
    - `still_out` lists the members that a finished recovery did not restore.
    - `workloads` is None unless Kubernetes data was restored from a backup.
    - `availability` is the state of the workloads after a recovery that has ended an interruption of Kubernetes.
    - `pod_release` is None unless the run has tried to release the pods of machines that were declared lost.
    - `clients` is None unless a restore has affected keys outside Kubernetes.
    - `afterwards` has the manual steps that this cluster needs, and `advice` has those that it may need.
    """

    version: Literal[1] = 1
    recovery_id: str
    cluster: str
    method: str = Field(alias="way")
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
    verification: StepFacts
    kubernetes: StepFacts = Field(default_factory=dict)
    snapshot: StepFacts
    safety_snapshot: StepFacts = Field(default_factory=dict)
    set_aside: dict[str, str]
    safety_copies: dict[str, str]
    still_out: tuple[str, ...] = ()
    workloads: WorkloadImpact | None = None
    availability: WorkloadAvailability | None = None
    pod_release: PodRelease | None = Field(default=None, exclude_if=lambda value: value is None)
    clients: ClientImpact | None = None
    afterwards: tuple[str, ...]
    advice: tuple[str, ...] = ()
    timeline: tuple[TimelineEntry, ...]


def compose_report(
    plan: Plan, entries: Sequence[JournalEntry], *, pod_release: PodRelease | None = None
) -> RecoveryReport:
    progress = JournalProgress.of(entries)
    done = [(step, progress.facts.get(step.id, {})) for step in plan.steps if step.id in progress.done]
    safety_step = plan.safety_snapshot_step
    safety_snapshot = next((facts for step, facts in done if step is safety_step and "snapshot_id" in facts), {})
    results = StepResults([(step, facts) for step, facts in done if step is not safety_step])
    rules = get_platform(plan.platform).reporting

    started_at = progress.started_at
    verified_at = _verified_at(plan, entries, progress)
    kubernetes = rules.kubernetes_facts(results, gap=plan.kubernetes_gap if verified_at is not None else "")
    if pod_release is not None and pod_release.is_operator_ready:
        kubernetes = {name: value for name, value in kubernetes.items() if not name.startswith("operator")}
        kubernetes["operator"] = "ready"
    snapshot = results.of(TakeSnapshot)
    pod_ran_at = datetime.fromisoformat(str(kubernetes["pod_ran_at"])) if kubernetes.get("pod_ran_at") else None
    verification = results.of(VerifyClusterStep)
    if joined := results.of(VerifyJoinedMembers):
        verification = verification | {"joined_members": joined["members"], "voters": joined["voters"]}
    verification = _without_members_lost_later(verification, plan, entries)
    joined = _without_members_lost_later(joined, plan, entries)
    fetched = results.of(FetchSnapshot) | results.of(FetchSurvivor)
    other_users = str(results.of(FetchSnapshot).get("other_users") or "")
    is_finished = progress.state is RecoveryState.FINISHED
    unrecovered = (*unrecovered_members(plan), *_lost_members(plan, progress)) if is_finished else ()
    compared = results.of(ProtectWorkloads).get("workloads")
    is_aborted = progress.state in (RecoveryState.ABORTING, RecoveryState.ABORTED)
    workloads = WorkloadImpact.model_validate_json(str(compared)) if compared and not is_aborted else None
    compared = results.of(ProtectWorkloads).get("clients")
    clients = ClientImpact.model_validate_json(str(compared)) if compared else plan.clients
    clients = None if is_aborted else clients

    cluster_facts = results.of(AwaitCluster) | verification | joined

    lost_machines = [machine.name for machine in list_lost_machines(plan, progress.lost_nodes)]
    lost_names = {*lost_machines, *(node.name for node in (pod_release.nodes if pod_release is not None else ()))}

    follow_up = [
        *(_changed_password_tasks(fetched) if not is_aborted else ()),
        *(client_summary.follow_up_tasks(clients) if clients is not None else ()),
        *unrecovered_member_advice(plan, unrecovered, cluster_facts),
        *((describe_lost_nodes(progress.lost_nodes),) if is_finished and progress.lost_nodes else ()),
        *rules.urgent_tasks(kubernetes),
        *(release_tasks(pod_release, lost_machines) if progress.state is RecoveryState.FINISHED else ()),
        *rules.endpoint_tasks(results),
        *_workload_tasks(workloads, safety_snapshot),
        *rules.new_machine_tasks(results),
    ]
    follow_up += [
        hint(
            _DIFFERENCE_TASKS.get(difference.code, f"Resolve the environment difference {difference.code}."),
            f"Cause: {difference.summary}.",
            difference.after,
        )
        for difference in plan.surroundings
        if difference.hinders and difference.after
    ]
    if other_users:
        follow_up.append(reset_passwords_hint(other_users))
    if snapshot.get("unsigned"):
        follow_up.append(sign_elsewhere_hint(plan.cluster, str(snapshot["snapshot_id"])))
    follow_up += _operator_advice(kubernetes)
    follow_up += _stale_object_advice(kubernetes, lost_names)
    follow_up += plan.afterwards
    set_aside = results.by_node("aside", SetDataAside)
    advice = general_advice(
        plan,
        safety_snapshot=safety_snapshot,
        has_old_data=bool(set_aside),
        stores_kubernetes=rules.stores_kubernetes(results, kubernetes),
    )

    return RecoveryReport(
        recovery_id=plan.recovery_id,
        cluster=plan.cluster,
        method=plan.method.value,
        target=plan.chosen.target,
        state=progress.state.value,
        plan_digest=str(plan.digest),
        made_by=plan.made_by,
        begun_at=started_at,
        verified_at=verified_at,
        ended_at=progress.finished_at,
        recovery_seconds=_seconds_between(started_at, verified_at),
        kubernetes_seconds=_seconds_between(started_at, pod_ran_at),
        planned_loss=plan.chosen.loss,
        real_loss_revisions=_count_discarded_revisions(
            plan, fetched.get("revision"), results.by_node("final_revision", CopyData, SetDataAside)
        ),
        phases=_phase_times(plan, entries),
        expected=plan.expected,
        verification=verification,
        kubernetes=kubernetes,
        snapshot=snapshot,
        safety_snapshot=safety_snapshot,
        set_aside=set_aside,
        safety_copies=results.by_node("copy", CopyDataStep),
        still_out=tuple(member.name or member.node for member in unrecovered),
        workloads=workloads,
        pod_release=pod_release,
        clients=clients,
        afterwards=tuple(follow_up),
        advice=() if is_aborted else (*filter(None, [undo_hint(undo_command(plan, progress))]), *advice),
        timeline=tuple(
            TimelineEntry(at=e.at, kind=e.kind.value, step=e.step, detail=e.detail, seconds=e.seconds) for e in entries
        ),
    )


def safety_copy_name(node: str) -> str:
    return f"{node}.tar"


def with_safety_copies(report: RecoveryReport, files: Iterable[PurePath]) -> RecoveryReport:
    """Add those of a recovery's local files that are copies of its old data.

    The journal has the unencrypted name of a copy that a step has made. An encrypted version takes its place.
    """
    paths = {file.name: str(file) for file in files}
    copies = dict(report.safety_copies)
    for node in (*report.safety_copies, *report.set_aside):
        name = PurePath(copies[node]).name if node in copies else safety_copy_name(node)
        for version in (name, f"{name}{ENCRYPTED_SUFFIX}", f"{name}.tar{ENCRYPTED_SUFFIX}"):
            if version in paths:
                copies[node] = paths[version]
    return report.model_copy(update={"safety_copies": copies})


def with_availability(report: RecoveryReport, availability: WorkloadAvailability) -> RecoveryReport:
    tasks = availability.next_steps()
    if not availability.is_complete:
        tasks.append(availability_summary.check_again_hint(report.recovery_id))
    return report.model_copy(update={"availability": availability, "afterwards": (*report.afterwards, *tasks)})


def _seconds_between(started_at: datetime | None, ended_at: datetime | None) -> float | None:
    """Return the elapsed seconds, or None if a timestamp is missing or the clock was set back."""
    if started_at is None or ended_at is None or ended_at < started_at:
        return None
    return (ended_at - started_at).total_seconds()


def _verified_at(plan: Plan, entries: Sequence[JournalEntry], progress: JournalProgress) -> datetime | None:
    for step_type in (VerifyClusterStep, AwaitMembersStep):
        if step_ids := {step.id for step in plan.steps if isinstance(step, step_type)}:
            finish_times = [entry.at for entry in entries if entry.kind is EntryKind.DONE and entry.step in step_ids]
            return max(finish_times) if step_ids <= progress.done else None
    return None


def _count_discarded_revisions(plan: Plan, source_revision: object, final_revisions: Mapping[str, str]) -> int | None:
    planned = plan.chosen.loss.revisions
    if planned is None or not isinstance(source_revision, int):
        return None
    if plan.facts.standing != QuorumStatus.HELD:
        return planned
    if plan.undo is not None and plan.undo.start_revision is not None:
        source_revision = plan.undo.start_revision  # The replaced cluster does not continue from the restored data.
    # The cluster kept accepting writes after the plan was created, until it was stopped.
    serving = {member.node for member in plan.facts.members if member.verdict == MemberVerdict.ANSWERS}
    if not serving or not serving <= final_revisions.keys():
        return None
    return max(planned, max(map(int, final_revisions.values())) - source_revision)


def _changed_password_tasks(fetched: StepFacts) -> Iterator[str]:
    if fetched.get("login_result") == LoginResult.CHANGED and not fetched.get("password_is_current"):
        user = escape_unprintable(str(fetched["login"]))
        yield hint(
            f"Check the password of etcd user {user}. The configured password did not match the recovered data, and has "
            "replaced the previous one. Clients that use the previous password cannot log in until you set it again:",
            ShellCommand(f"etcdctl --user {shlex.quote(user)} user passwd {shlex.quote(user)}"),
        )


def _workload_tasks(workloads: WorkloadImpact | None, safety_snapshot: StepFacts) -> Iterator[str]:
    if workloads is not None:
        safety_flags = f"--from {snapshot_argument(safety_snapshot)}" if safety_snapshot else ""
        yield from follow_up_tasks(workloads, source_flags=workloads.source_flags or safety_flags)


def _phase_times(plan: Plan, entries: Sequence[JournalEntry]) -> tuple[PhaseTime, ...]:
    phases = []
    for phase in dict.fromkeys(step.phase for step in plan.steps):
        kinds = {step.id: step.kind for step in plan.steps if step.phase == phase}
        start_times = [e.at for e in entries if e.kind is EntryKind.INTENT and e.step in kinds]
        finish_times = [e.at for e in entries if e.kind in (EntryKind.DONE, EntryKind.FAILED) and e.step in kinds]
        if start_times and finish_times:
            seconds = max(0.0, (max(finish_times) - min(start_times)).total_seconds())
            phases.append(PhaseTime(phase=phase, title=", ".join(dict.fromkeys(kinds.values())), seconds=seconds))
    return tuple(phases)


def _operator_advice(facts: StepFacts) -> Iterator[str]:
    if namespace := facts.get("operator_namespace"):
        yield hint(
            "Check that the etcd-dr operator starts, because no scheduled snapshots are taken until then:",
            ShellCommand(f"kubectl -n {namespace} get pods -l app.kubernetes.io/component=operator"),
        )


def _stale_object_advice(facts: StepFacts, lost_names: Iterable[str]) -> Iterator[str]:
    covered = {*names_in(facts, "missing_workers"), *lost_names}  # They have their own tasks.
    if unresponsive_nodes := ", ".join(name for name in names_in(facts, "silent_nodes") if name not in covered):
        yield hint(
            f"These nodes have not reported their status since the recovery: {unresponsive_nodes}.",
            "If a machine is permanently gone, delete its Node object:",
            delete_nodes_hint(),
        )
    if problem := facts.get("pod_not_deleted"):
        yield f"Delete the objects of the Kubernetes test, which etcd-dr was not allowed to delete: {problem}."
    if blocking_webhooks := facts.get("closed_webhooks"):
        yield str(blocking_webhooks)


def unrecovered_members(plan: Plan) -> tuple[MemberFact, ...]:
    names = set[str]()
    nodes = {member.node for member in plan.expected.members} if plan.expected else set[str]()
    for step in plan.steps:
        match step:
            case AwaitCluster():
                names |= step.member_ids.keys()
            case StartEtcd():
                nodes.add(step.node)
            case VerifyClusterStep():
                nodes |= set(step.affected_nodes)
    nodes |= plan.new_machines.keys()
    members = [m for m in plan.facts.members if m.name not in plan.new_machines.values()]
    if plan.expected is not None:  # The new cluster replaces all old members, so only the nodes matter.
        return tuple(m for m in members if m.node and m.node not in nodes)
    stopped = {step.node for step in plan.steps if isinstance(step, StopEtcd)}
    others = (m for m in members if m.name not in names and m.node not in nodes)
    return tuple(m for m in others if m.verdict not in _RUNNING_VERDICTS or m.node in stopped)


def _lost_members(plan: Plan, progress: JournalProgress) -> list[MemberFact]:
    """Return the members that the plan would have recovered, but that were declared lost during the recovery."""
    members = (
        m for m in plan.facts.members if node_of(m) in progress.lost_nodes and m not in unrecovered_members(plan)
    )
    return [member.model_copy(update={"verdict": MemberVerdict.SAID_LOST.value}) for member in members]


def _without_members_lost_later(facts: StepFacts, plan: Plan, entries: Sequence[JournalEntry]) -> StepFacts:
    """Subtract the members that were declared lost after the verification from its counts of available members."""
    checks = {step.id: step for step in plan.steps if isinstance(step, VerifyClusterStep | VerifyJoinedMembers)}
    last = max(
        (entry for entry in entries if entry.kind is EntryKind.DONE and entry.step in checks),
        default=None,
        key=lambda entry: entry.number,
    )
    if last is None:
        return facts
    lost_then = JournalProgress.of(entries[: last.number]).lost_nodes
    lost_later = set(JournalProgress.of(entries).lost_nodes).difference(lost_then)
    count = len({*checks[last.step].contact_points} & {*lost_later, *find_endpoints(plan, lost_later)})
    counts = {name: facts.get(name) for name in ("members", "joined_members")}
    return facts | {name: value - count for name, value in counts.items() if isinstance(value, int)}


def unrecovered_member_advice(
    plan: Plan, unrecovered: Sequence[MemberFact], cluster_facts: StepFacts
) -> tuple[str, ...]:
    lost = [member for member in unrecovered if member.verdict == MemberVerdict.SAID_LOST]
    # The plan of a new cluster has its own task for the members that it excludes.
    excluded = [member for member in plan.facts.members if member in lost and plan.expected is not None]
    advice = get_platform(plan.platform).advice
    to_replace = [member for member in lost if member not in excluded and advice.accepts_new_nodes]
    others = [member for member in unrecovered if member not in (*excluded, *to_replace)]
    replacement = (replace_machines_task([m.name or m.node for m in to_replace]),) if to_replace else ()
    return (*_continuation_advice(plan, others, cluster_facts), *replacement)


def _continuation_advice(plan: Plan, unrecovered: Sequence[MemberFact], cluster_facts: StepFacts) -> tuple[str, ...]:
    if not unrecovered:
        return ()
    names = ", ".join(f"{m.name or m.node} ({_verdict_label(m.verdict)})" for m in unrecovered)
    tolerance = ""
    members = cluster_facts.get("members")
    voters = cluster_facts.get("voters")
    if isinstance(members, int) and isinstance(voters, int):
        spare = max(0, members - quorum_size(voters))
        failures = format_count(spare, "more failure")
        tolerance = (
            f", so the cluster {f'can tolerate {failures}' if spare else 'cannot tolerate another failure'} "
            f"(voting members available: {members} of {voters})"
        )
    return (
        hint(
            f"Not yet recovered: {names}{tolerance}.",
            "Continue the recovery:",
            ShellCommand(f"etcd-dr restore --cluster {plan.cluster}"),
        ),
    )


def _verdict_label(verdict: str) -> str:
    """Return the label of a stored verdict. An unknown verdict from a newer release is returned unchanged."""
    return MemberVerdict(verdict).label if verdict in tuple(MemberVerdict) else verdict


def _markdown_item(text: str, complete_command: Callable[[str], str]) -> str:
    blocks = []
    for is_command, parts in groupby(hint_parts(text), key=lambda part: isinstance(part, ShellCommand)):
        lines = [complete_command(part.text) if isinstance(part, ShellCommand) else part for part in parts]
        blocks += ["```sh", *lines, "```"] if is_command else lines
    return "- " + "\n  ".join(blocks)


def report_markdown(report: RecoveryReport, complete_command: Callable[[str], str] = str) -> str:
    """Format the report. `complete_command` adds the user's options to a suggested command."""
    sections = [
        f"# Recovery {report.recovery_id} of cluster {report.cluster}",
        _format_summary(report),
        "## Phases\n\n| Phase | Seconds |\n| --- | ---: |\n"
        + "\n".join(f"| {phase.title} | {phase.seconds:.1f} |" for phase in report.phases),
        _format_table("## Verification", report.verification),
        _format_table("## Kubernetes", report.kubernetes),
        _format_table("## Safety snapshot of the discarded data", report.safety_snapshot),
        _format_table("## Snapshot after the recovery", report.snapshot),
        _format_table("## Old data directories (moved aside)", dict(report.set_aside)),
        _format_table("## Safety copies", dict(report.safety_copies)),
        _format_list("## Remaining manual steps", report.afterwards, complete_command),
        _format_list("## General advice", report.advice, complete_command),
        availability_summary.markdown_section(report.availability) if report.availability is not None else "",
        markdown_section(report.workloads) if report.workloads is not None else "",
        *(client_summary.markdown_sections(report.clients) if report.clients is not None else ()),
        "## Timeline\n\n| Time (UTC) | Event | Step | Seconds | Detail |\n| --- | --- | --- | ---: | --- |\n"
        + "\n".join(_timeline_row(entry) for entry in report.timeline),
    ]
    return "\n\n".join(section for section in sections if section) + "\n"


def _format_summary(report: RecoveryReport) -> str:
    seconds = f"{report.recovery_seconds:.1f} s" if report.recovery_seconds is not None else "not verified"
    ids = ""
    kubernetes = ""
    if report.kubernetes_seconds is not None:
        kubernetes = f"- Time until a new pod ran: {report.kubernetes_seconds:.1f} s\n"
    if report.expected is not None:
        members = ", ".join(f"{member.name} {member.id}" for member in report.expected.members)
        ids = f"- New cluster ID: {report.expected.cluster_id} (members: {members})\n"
    finished = f" at {format_timestamp(report.ended_at)}" if report.ended_at is not None else ""
    unrecovered = f" (not yet recovered: {', '.join(report.still_out)})" if report.still_out else ""
    released = report.pod_release.summary if report.pod_release is not None else ""
    pods = f"- Lost machines: {released}\n" if released else ""
    state = report.state.replace("under-way", "in progress")
    method_line = f"- Method: {report.method} {report.target}".rstrip()
    return (
        f"- State: {state}{finished}{unrecovered}\n"
        f"{method_line}\n"
        f"- Recovery time (from confirmation until etcd was verified): {seconds}\n"
        f"{kubernetes}"
        f"- Expected data loss: {describe_loss(report.planned_loss)}\n"
        f"- Actual data loss: {format_actual_loss(report) or 'unknown'}\n"
        f"{ids}"
        f"{pods}"
        f"- Plan: {report.plan_digest}, created by {report.made_by}"
    )


def format_actual_loss(report: RecoveryReport) -> str:
    return "" if report.real_loss_revisions is None else format_count(report.real_loss_revisions, "revision")


def _format_list(title: str, items: Sequence[str], complete_command: Callable[[str], str]) -> str:
    return "\n".join([f"{title}\n", *(_markdown_item(item, complete_command) for item in items)]) if items else ""


def _format_table(title: str, facts: StepFacts | dict[str, str]) -> str:
    rows = "\n".join(
        f"| {_FACT_LABELS.get(name) or name.replace('_', ' ')} | {value} |"
        for name, value in facts.items()
        if value not in (None, "") and name not in _TASK_FACTS
    )
    return f"{title}\n\n| | |\n| --- | --- |\n{rows}" if rows else ""


def _timeline_row(entry: TimelineEntry) -> str:
    seconds = "" if entry.seconds is None else f"{entry.seconds:.1f}"
    detail = entry.detail.replace("|", "\\|").replace("\n", " ")
    return (
        f"| {entry.at:%Y-%m-%d %H:%M:%S} | {_EVENT_LABELS.get(entry.kind, entry.kind)} | {entry.step} | {seconds} | "
        f"{detail} |"
    )
