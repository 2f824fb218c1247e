"""Adapts the plan of a restore to a control plane that has another version than the restore point."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping, Sequence

from etcd_dr.domain.kubeadm.former_manifests import FormerManifest
from etcd_dr.domain.kubeadm.kubelet_advice import kubelet_differences
from etcd_dr.domain.kubeadm.steps import StageManifests, SwitchManifests, VerifyVersions
from etcd_dr.domain.kubernetes_version import is_older, minor_releases
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.installation import recovery_directory
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import NodeEffect, PlanOptions
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.domain.recovery.restored_control_plane import ETCD
from etcd_dr.domain.recovery.step_list import insert_steps
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.recovery.version_advice import (
    MATCH_VERSION_FLAG,
    VERSION_DIFFERS,
    data_only_difference,
    describe_difference,
    match_version_hint,
)
from etcd_dr.domain.recovery.version_comparison import VersionComparison
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.version_changes import last_before_version_changes
from etcd_dr.domain.text import format_timestamp
from etcd_dr.errors import NothingPossible
from etcd_dr.hints import ShellCommand, hint

_VERIFY_SECONDS = 240.0


def with_version_choice(
    plan: Plan, comparison: VersionComparison | None, options: PlanOptions, snapshots: Sequence[Snapshot]
) -> Plan:
    """Change the version or warn about it, as the options specify. Raises NothingPossible if that is not possible."""
    if options.match_snapshot_version:
        if comparison is not None and comparison.manifests:
            return _with_version_steps(plan, comparison)
        raise _cannot_match_error(comparison, snapshots)
    if comparison is not None and comparison.installer == "kubeadm" and not comparison.restored.kubernetes_versions:
        summary = "the Kubernetes version of the restore point is unknown, so it was not compared with the nodes"
        note = EnvironmentDifference(code=VERSION_DIFFERS, summary=summary, hinders=False)
        return plan.model_copy(update={"surroundings": (note, *plan.surroundings)})
    if comparison is None or not comparison.differs:
        return plan
    if comparison.skew_problem and not options.allow_version_mismatch:
        raise NothingPossible(
            describe_difference(comparison),
            subject=plan.cluster,
            next_step=hint(
                comparison.skew_problem,
                match_version_hint(comparison),
                "To restore only the data anyway, add --allow-version-mismatch.",
            ),
        )
    return plan.model_copy(update={"surroundings": (data_only_difference(comparison), *plan.surroundings)})


def _cannot_match_error(comparison: VersionComparison | None, snapshots: Sequence[Snapshot]) -> NothingPossible:
    advice = ""
    if comparison is None:
        problem = "the plan does not restore a Kubernetes snapshot on existing nodes whose version is known"
    elif not comparison.restored.kubernetes_versions:
        problem = "the Kubernetes version of the restore point is unknown"
    elif not comparison.differs:
        problem = "the control plane already has the version of the restore point"
    else:
        problem = describe_difference(comparison)
        advice = match_version_hint(comparison)
    if comparison is not None and comparison.installer == "kubeadm":
        advice = hint(advice, _earlier_snapshot_hint(comparison, snapshots))
    next_step = hint(advice, f"To restore only the data, remove {MATCH_VERSION_FLAG}.")
    return NothingPossible(problem, subject=MATCH_VERSION_FLAG, next_step=next_step)


def _earlier_snapshot_hint(comparison: VersionComparison, snapshots: Sequence[Snapshot]) -> str:
    """Name the last snapshot before an upgrade, if the selected restore point is not from before it."""
    selected = comparison.restored.kubernetes_versions
    if not selected or (comparison.differs and len(minor_releases(selected)) == 1):
        return ""
    for snapshot in reversed(last_before_version_changes(snapshots)):
        versions = snapshot.summary.kubernetes_versions
        version = versions[-1]
        if len(minor_releases(versions)) == 1 and is_older(version, selected[-1]):
            return hint(
                f"To return to the last snapshot of Kubernetes {version}, from "
                f"{format_timestamp(snapshot.taken_at)}, run:",
                ShellCommand(f"etcd-dr restore {snapshot.id} --allow-data-loss {MATCH_VERSION_FLAG}"),
            )
    return ""


def _with_version_steps(plan: Plan, comparison: VersionComparison) -> Plan:
    version = comparison.restored.kubernetes_label
    planned = plan.steps
    if comparison.has_other_etcd:  # The data must be built for the etcd that will run.
        minor = {"etcdutl_minor": comparison.restored.etcd_minors[0]}
        planned = tuple(s.model_copy(update=minor) if isinstance(s, steps.Preflight) else s for s in planned)
    added = [entry for node in comparison.manifests for entry in _node_steps(plan, node, comparison)]
    # The first snapshot comes last, so that a rollback that fails and is aborted does not become the newest backup.
    snapshots = [step for step in planned if isinstance(step, steps.TakeSnapshot) and not step.cluster_id]
    planned = tuple(step for step in planned if step not in snapshots)
    added += [(plan.steps[-1].phase + 1, step) for step in snapshots]

    effects = [
        NodeEffect(node=node, effect=effect)
        for node, manifests in comparison.manifests.items()
        for effect in _describe_changes(manifests, comparison.installations[node].files)
    ]
    chosen = plan.chosen.model_copy(
        update={
            "summary": f"{plan.chosen.summary}, and return the control plane to Kubernetes {version}",
            "effects": (*plan.chosen.effects, *effects),
        }
    )
    kubelets = kubelet_differences(comparison, ignored_checks=plan.ignored_checks)
    differences = (_version_difference(plan, comparison), *kubelets, *plan.surroundings)
    return plan.model_copy(
        update={"steps": insert_steps(planned, added), "chosen": chosen, "surroundings": differences}
    )


def _node_steps(plan: Plan, node: str, comparison: VersionComparison) -> Iterator[tuple[int, Step]]:
    """Yield the new steps of a node, each with the phase before which it runs."""
    manifests = comparison.manifests[node]
    pods = [manifest.pod for manifest in manifests.values()]
    versions = {pod.program: pod.version for pod in pods}
    version = versions.get(API_SERVER) or comparison.restored.kubernetes_versions[-1]
    phases = {type(step): step.phase for step in plan.steps}
    directory = recovery_directory(posixpath.dirname(min(manifests)), plan.recovery_id)
    images = [str(container.get("image", "")) for pod in pods for container in pod.spec["containers"]]
    if any(pod.program == API_SERVER for pod in pods):
        images.append(comparison.restored.components.proxy_image)

    stage = StageManifests(
        id="",
        phase=0,
        node=node,
        version=version,
        directory=directory,
        digests={path: manifest.digest for path, manifest in manifests.items()},
        images=tuple(filter(None, images)),
    )
    yield phases[steps.FetchSnapshot] + 1, stage
    if files := {m.pod.program: posixpath.basename(path) for path, m in manifests.items() if m.source}:
        switch = SwitchManifests(id="", phase=0, node=node, version=version, directory=directory, files=files)
        yield phases[steps.PlaceData] + 1, switch
    verify = VerifyVersions(id="", phase=0, node=node, versions=versions, deadline_seconds=_VERIFY_SECONDS)
    yield plan.steps[-1].phase + 1, verify


def _describe_changes(manifests: Mapping[str, FormerManifest], current: Mapping[str, bytes]) -> Iterator[str]:
    """Name the sources and the affected flags, so that the user notices any edit that would be lost."""
    changed = {path: manifest for path, manifest in manifests.items() if manifest.source}
    for source in dict.fromkeys(manifest.source for manifest in changed.values()):
        programs = [manifest.pod.program for manifest in changed.values() if manifest.source == source]
        subset = f" of {', '.join(programs)}" if len(programs) < len(manifests) else ""
        yield f"restore the manifests{subset} from {source}"
    for path, manifest in changed.items():
        old = manifest.pod.flags
        new = FormerManifest(current[path]).pod.flags
        groups = {
            "remove": new.keys() - old.keys(),
            "add": old.keys() - new.keys(),
            "change": {name for name in old.keys() & new.keys() if old[name] != new[name]},
        }
        if edits := [f"{verb} --{', --'.join(sorted(names))}" for verb, names in groups.items() if names]:
            yield f"for {manifest.pod.program}, {'; '.join(edits)}"


def describe_rollback(comparison: VersionComparison) -> str:
    return f"{describe_difference(comparison)}. The recovery returns it to the version of the restore point"


def _version_difference(plan: Plan, comparison: VersionComparison) -> EnvironmentDifference:
    version = comparison.restored.kubernetes_label
    summary = describe_rollback(comparison)
    if not any(ETCD in versions for versions in comparison.running.values()):
        summary += ", except for etcd, which is not a static pod"
    if not plan.kubernetes_gap:
        return EnvironmentDifference(code=VERSION_DIFFERS, summary=summary, hinders=False)
    return EnvironmentDifference(
        code=VERSION_DIFFERS,
        summary=f"{summary}. However, {plan.kubernetes_gap}",
        after=f"Return the remaining control-plane nodes to Kubernetes {version} manually.",
    )
