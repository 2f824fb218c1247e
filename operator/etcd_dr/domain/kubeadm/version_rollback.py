"""Plans the return of a control plane in static pods to the version of a restore point."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from etcd_dr.domain.kubeadm.former_manifests import FormerManifest
from etcd_dr.domain.kubeadm.kubelet_advice import KubeletVersions, kubelet_differences
from etcd_dr.domain.kubeadm.steps import StageManifests, SwitchManifests, VerifyVersions
from etcd_dr.domain.kubernetes_version import is_older, minor_releases
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.nodes.installation import Installation, recovery_directory
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import NodeEffect
from etcd_dr.domain.recovery.checks.restored_control_plane import ETCD
from etcd_dr.domain.recovery.checks.version_advice import (
    MATCH_VERSION_FLAG,
    VERSION_DIFFERS,
    describe_rollback,
)
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.recovery.plan import API_SERVER, Plan
from etcd_dr.domain.recovery.planning.step_list import insert_steps
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.version_changes import last_before_version_changes
from etcd_dr.domain.text import format_timestamp
from etcd_dr.hints import ShellCommand, hint

_VERIFY_SECONDS = 240.0


@dataclass(frozen=True)
class KubeadmVersionComparison(VersionComparison):
    """A comparison with a control plane whose version etcd-dr changes by replacing its manifests.

    Attributes:
        manifests: The manifests of the restore point, by node and path. Empty if etcd-dr cannot change the version.
        obstacle: The reason why there are no `manifests`.
    """

    installer: str = "kubeadm"
    manifests: Mapping[str, Mapping[str, FormerManifest]] = field(default_factory=dict)
    obstacle: str = ""
    installations: Mapping[str, Installation] = field(default_factory=dict)
    kubelets: KubeletVersions = field(default_factory=KubeletVersions)

    @property
    def rollback_files(self) -> Mapping[str, Mapping[str, bytes]]:
        return {
            node: {path: manifest.body for path, manifest in manifests.items()}
            for node, manifests in self.manifests.items()
        }

    def plan_rollback(self, plan: Plan) -> Plan | None:
        return _with_version_steps(plan, self) if self.manifests else None

    def notes(self) -> tuple[EnvironmentDifference, ...]:
        if self.restored.kubernetes_versions:
            return ()
        summary = "the Kubernetes version of the restore point is unknown, so it was not compared with the nodes"
        return (EnvironmentDifference(code=VERSION_DIFFERS, summary=summary, hinders=False),)

    def match_version_hint(self, *, after_recovery: bool = False) -> str:
        if self.manifests:
            version = self.restored.kubernetes_label
            return f"To return the control plane to Kubernetes {version} too, add {MATCH_VERSION_FLAG}."
        if self.obstacle:
            return f"etcd-dr cannot change the version of the control plane, because {self.obstacle}."
        return super().match_version_hint(after_recovery=after_recovery)

    def earlier_snapshot_hint(self, snapshots: Sequence[Snapshot]) -> str:
        """Name the last snapshot before an upgrade, if the selected restore point is not from before it."""
        selected = self.restored.kubernetes_versions
        if not selected or (self.differs and len(minor_releases(selected)) == 1):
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

    def repeat_upgrade_hint(self, version: str, *, opening: str) -> str:
        return hint(
            f"{opening} repeat the upgrade with its original tool and options.",
            "With kubeadm, run on one control-plane node:",
            ShellCommand(f"kubeadm upgrade apply v{version}"),
            "Then run on each of the other control-plane nodes:",
            ShellCommand("kubeadm upgrade node"),
            "Take a snapshot afterward. Until then, new snapshots may not be sufficient for reprovisioning.",
        )


def _with_version_steps(plan: Plan, comparison: KubeadmVersionComparison) -> Plan:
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
    kubelets = kubelet_differences(
        comparison.restored, comparison.kubelets, comparison.installations, ignored_checks=plan.ignored_checks
    )
    differences = (_version_difference(plan, comparison), *kubelets, *plan.surroundings)
    return plan.model_copy(
        update={"steps": insert_steps(planned, added), "chosen": chosen, "surroundings": differences}
    )


def _node_steps(plan: Plan, node: str, comparison: KubeadmVersionComparison) -> Iterator[tuple[int, Step]]:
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


def _version_difference(plan: Plan, comparison: KubeadmVersionComparison) -> EnvironmentDifference:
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
