"""Describes the consequences of a restore on the screen and in the report."""

from __future__ import annotations

import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence

from etcd_dr.domain.stale_state import delete_nodes_hint
from etcd_dr.domain.text import escape_unprintable, format_count
from etcd_dr.domain.workloads.impact import AffectedObject, EffectCode, EffectGroup, WorkloadImpact
from etcd_dr.hints import ShellCommand, hint

_MAX_GROUPS = 12
_MAX_NAMES = 3
_MAX_RESOURCES = 5
_NAMES_PER_COMMAND = 50
_TITLES: Mapping[str, str] = {
    EffectCode.VOLUME_DELETED: "DATA IS DELETED",
    EffectCode.RESOURCE_DELETED: "DELETED, although in use again",
    EffectCode.VOLUME_ENDANGERED: "DATA MAY BE DELETED",
    EffectCode.VOLUME_REUSED: "Used later, but available to any claim with its data",
    EffectCode.VOLUME_UNPROTECTED: "No longer protected from deletion",
    EffectCode.DELETION_RESUMES: "Deletion resumes",
    EffectCode.UNREADABLE: "Unknown, because encrypted or unreadable",
    EffectCode.WORK_REPEATS: "Finished, but runs again",
    EffectCode.WORK_MAY_REPEAT: "May run again",
    EffectCode.RESULT_REVERTED: "Not repeated, but these changes from the time of its run are reverted",
    EffectCode.DOWNGRADED: "DOWNGRADED on data that a newer image has written",
    EffectCode.WORKLOAD_REMOVED: "Removed, and its pods stop",
    EffectCode.SCALED_DOWN: "Scaled down",
    EffectCode.SCALED_UP: "Scaled up",
    EffectCode.IMAGE_REVERTED: "Image changed",
    EffectCode.WORKLOAD_RETURNS: "Comes back",
    EffectCode.POD_OVERLAPS: "TWO PODS WRITE to one volume",
    EffectCode.VOLUME_ATTACHED: "Stays attached to a machine without Kubernetes knowing it",
    EffectCode.WEBHOOK_STRANDED: "Rejects requests until its pods have left a lost Node",
    EffectCode.POD_STRANDED: "Has pods on a lost Node",
    EffectCode.NODE_FORGOTTEN: "Joined later, and forgotten",
    EffectCode.NODE_LOSES_ROLE: "Loses its control-plane role",
    EffectCode.NODE_RETURNS: "Removed later, but returns",
    EffectCode.VOLUME_FORGOTTEN: "Forgotten without deleting the disk",
    EffectCode.VOLUME_RETURNS: "Deleted later, so the disk may be gone",
    EffectCode.SECRET_FORGOTTEN: "Forgotten",
    EffectCode.FINALIZER_FORGOTTEN: "Forgotten without running its finalizers",
    EffectCode.OPERATOR_REVERTED: "Backup settings reverted",
    EffectCode.SUSPENSION_REVERTED: "Suspension reverted",
}
_PREVENTED_TITLES: Mapping[str, str] = {
    EffectCode.VOLUME_DELETED: "Set to Retain, so that its data is not deleted",
    EffectCode.VOLUME_REUSED: "Used later, and reserved so that no other claim gets its data",
    EffectCode.VOLUME_UNPROTECTED: "Set to Retain",
    EffectCode.WORK_REPEATS: "Kept as finished",
    EffectCode.POD_OVERLAPS: "Does not start next to the newer pod on its volume",
    EffectCode.POD_STRANDED: "Evicted from a lost Node as soon as Kubernetes finds it unreachable",
    EffectCode.NODE_FORGOTTEN: "Joined later, and kept (its pods restart)",
    EffectCode.NODE_LOSES_ROLE: "Keeps its control-plane role",
    EffectCode.NODE_RETURNS: "Removed later, and stays deleted",
}
_SHORT_NAMES = {"persistentvolumes": "pv", "persistentvolumeclaims": "pvc"}
_FORGOTTEN = (EffectCode.VOLUME_FORGOTTEN, EffectCode.SECRET_FORGOTTEN, EffectCode.FINALIZER_FORGOTTEN)
_KEEP_DELETED = "To keep the data, choose a restore point from before the deletion began."
_REMEDIES: Mapping[str, str] = {
    EffectCode.VOLUME_DELETED: _KEEP_DELETED,
    EffectCode.RESOURCE_DELETED: _KEEP_DELETED,
    EffectCode.VOLUME_ENDANGERED: "To let etcd-dr check, set control_plane_files.encryption_config.",
    EffectCode.RESULT_REVERTED: "If the run made them, start it again afterward. See `etcd-dr docs workloads/jobs`.",
    EffectCode.DOWNGRADED: (
        "To avoid the downgrade, choose a later restore point, or stop the kubelet on its workers until you have set "
        "the newer image again. See `etcd-dr docs workloads/avoid-a-downgrade`."
    ),
    EffectCode.POD_OVERLAPS: "To avoid two writers, stop the newer pods first. See `etcd-dr docs workloads/pods`.",
    EffectCode.VOLUME_ATTACHED: "If its pod cannot start afterward, detach the disk at your storage provider.",
    EffectCode.WEBHOOK_STRANDED: "If it blocks the pods that it needs, set its failurePolicy to Ignore afterward.",
    EffectCode.POD_STRANDED: "If the machine is permanently gone, delete its Node afterward.",
    EffectCode.NODE_LOSES_ROLE: "Restart its kubelet afterward, then label and taint the Node.",
}


def heading(impact: WorkloadImpact) -> str:
    return "Effects on workloads" + (f", compared with {impact.compared_with}" if impact.compared_with else "")


def summary_lines(impact: WorkloadImpact, *, is_complete: bool = False) -> list[str]:
    """Return a short list, or none if nothing matters."""
    shown = impact.effects if is_complete else impact.effects[:_MAX_GROUPS]
    lines = [describe_group(group, is_complete=is_complete) for group in shown]
    if omitted := impact.effects[len(shown) :]:
        lines.append("; ".join(f"{_title(group)}: {format_count(group.count, 'object')}" for group in omitted))
    if impact.edits:
        lines.append(_describe_edits(impact.edits, is_complete=is_complete))
    if impact.other_changes and (impact.effects or is_complete):
        lines.append(_describe_other_changes(impact, limit=None if is_complete else _MAX_RESOURCES))
    return [*lines, *(note[:1].upper() + note[1:] for note in impact.notes)]


def describe_group(group: EffectGroup, *, is_complete: bool = False) -> str:
    names = format_objects(group.objects, count=group.count, limit=group.count if is_complete else _MAX_NAMES)
    return hint(f"{_title(group)}: {names}", _remedy(group))


def _title(group: EffectGroup) -> str:
    """Return the title. An unknown code from a newer release is returned unchanged."""
    return (_PREVENTED_TITLES if group.is_prevented else _TITLES).get(group.code, group.code)


def _remedy(group: EffectGroup) -> str:
    return "" if group.is_prevented else _REMEDIES.get(group.code, "")


def _describe_edits(edits: Sequence[AffectedObject], *, is_complete: bool) -> str:
    counts = Counter(edit.resource for edit in edits)
    names = escape_unprintable(", ".join(f"{resource} ({count})" for resource, count in sorted(counts.items())))
    if is_complete:
        names = format_objects(edits, limit=len(edits))
    return f"Edited in the restored data, unless you use --exact: {names}"


def _describe_other_changes(impact: WorkloadImpact, *, limit: int | None) -> str:
    counts = sorted(impact.other_changes.items(), key=lambda item: (-item[1], item[0]))
    parts = [f"{resource} ({count})" for resource, count in counts[:limit]]
    if others := sum(count for _, count in counts[len(parts) :]):
        parts.append(f"others ({others})")
    return escape_unprintable(f"Also reverted: {', '.join(parts)}")


def format_objects(objects: Sequence[AffectedObject], *, count: int = 0, limit: int = _MAX_NAMES) -> str:
    names = [*map(_format_object, objects[:limit])]
    omitted = (count or len(objects)) - len(names)
    if not names:
        return format_count(omitted, "object")
    return ", ".join(names) + (f" and {omitted} more" if omitted else "")


def _format_object(affected: AffectedObject) -> str:
    text = _reference(affected) + (f" in {affected.namespace}" if affected.namespace else "")
    text += f" of {affected.etcd_prefix}" if affected.etcd_prefix else ""
    return escape_unprintable(f"{text} ({affected.detail})" if affected.detail else text)


def _reference(affected: AffectedObject) -> str:
    return f"{_SHORT_NAMES.get(affected.resource, affected.resource)}/{affected.name}"


def markdown_section(impact: WorkloadImpact) -> str:
    lists = [(_title(group), group.objects) for group in impact.effects]
    lists += [("Changes that etcd-dr made to the restored data", impact.edits)] if impact.edits else []
    blocks = [f"Note: {note}" for note in impact.notes]
    if impact.withheld is not None:
        counts = [f"- {_title(group)}: {format_count(group.count, 'object')}" for group in impact.effects]
        counts.append(f"- Changes that etcd-dr made to the restored data: {impact.withheld.edits}")
        return "\n\n".join([f"## {heading(impact)}", *blocks, "\n".join(counts)])
    blocks += [_describe_other_changes(impact, limit=None)] if impact.other_changes else []
    for title, objects in lists:
        items = (_format_object(affected).replace("`", "'") for affected in objects)
        blocks.append(f"### {title}\n\n" + "\n".join(f"- `{item}`" for item in items))
    return "\n\n".join([f"## {heading(impact)}", *blocks]) if blocks else ""


def follow_up_tasks(impact: WorkloadImpact, *, source_flags: str) -> Iterator[str]:
    """`source_flags` select the discarded data in `objects restore`. They are empty if it is not in the store."""
    if impact.withheld is not None and (impact.effects or impact.withheld.edits):
        yield (
            "Check the affected workloads. The store does not have their names (see `snapshot.plaintext_names`), so "
            "read the report in the state directory of the machine that compared them."
        )
    if operators := impact.unprevented(EffectCode.OPERATOR_REVERTED):
        yield (
            f"Deploy your current etcd-dr settings again now, because the restore reverted {format_objects(operators)}. "
            "An older retention policy can delete snapshots."
        )
    if downgraded := impact.unprevented(EffectCode.DOWNGRADED):
        yield hint(
            f"Check the downgraded workloads: {format_objects(downgraded)}.",
            "If you have stopped a kubelet, set the newer image before you start it again.",
        )
    if skipped := impact.unprevented(EffectCode.RESULT_REVERTED):
        yield hint(
            f"Check the results of the runs that were not repeated: {format_objects(skipped)}.",
            "If a run made these changes, start it again. See `etcd-dr docs workloads/jobs`.",
        )
    if attached := impact.unprevented(EffectCode.VOLUME_ATTACHED):
        yield hint(
            f"Detach the disks that have moved, unless their pods run: {format_objects(attached)}.",
            "See `etcd-dr docs workloads/volumes`.",
        )
    if nodes := impact.unprevented(EffectCode.NODE_LOSES_ROLE):
        yield f"Label and taint these control-plane Nodes again: {format_objects(nodes)}."
    if retained := [edit.model_copy(update={"detail": ""}) for edit in impact.edits if edit.resource in _SHORT_NAMES]:
        yield hint(
            f"Check the volumes that were set to Retain or reserved: {format_objects(retained)}.",
            "If a volume is Released, bind it again or delete it. See `etcd-dr docs workloads/volumes`.",
        )
    if nodes := impact.unprevented(EffectCode.NODE_RETURNS):
        yield hint(
            f"Delete the Nodes that have returned, unless you want their machines back: {format_objects(nodes)}.",
            delete_nodes_hint(node.name for node in nodes),
        )
    if forgotten := impact.unprevented(*_FORGOTTEN):
        yield hint(
            "Restore the forgotten objects that you still need:",
            *_restore_commands(forgotten, source_flags or "--from DIRECTORY"),
            "" if source_flags else "Replace DIRECTORY with an old data directory or an unpacked safety copy.",
            "If the objects are encrypted at rest, add --encryption-config FILE to `etcd-dr objects restore`.",
        )


def _restore_commands(objects: Sequence[AffectedObject], source_flags: str) -> Iterator[ShellCommand]:
    references: dict[tuple[str, str], list[str]] = defaultdict(list)
    for affected in objects:
        references[affected.etcd_prefix, affected.namespace].append(_reference(affected))
    for (prefix, namespace), names in references.items():
        scope = [*(("-n", namespace) if namespace else ()), *(("--etcd-prefix", prefix) if prefix else ())]
        for start in range(0, len(names), _NAMES_PER_COMMAND):
            arguments = escape_unprintable(shlex.join([*names[start : start + _NAMES_PER_COMMAND], *scope]))
            yield ShellCommand(f"etcd-dr objects restore {arguments} {source_flags}")
