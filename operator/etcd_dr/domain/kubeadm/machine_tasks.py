"""The tasks that remain after kubeadm has set up new machines. They depend on what the `check-machines` step found."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.recovery.execution.journal import StepFacts, names_in
from etcd_dr.hints import ShellCommand, hint


def new_machine_tasks(checked: StepFacts) -> Iterator[str]:
    yield from _identity_tasks(checked)
    yield from _settings_tasks(checked)


def _identity_tasks(checked: StepFacts) -> Iterator[str]:
    if "sa.key" in names_in(checked, "new_keys"):
        yield (
            "The cluster has a new service account key, so restart all pods that use the Kubernetes API, and recreate "
            "the Secrets of long-lived tokens."
        )
    if checked.get("uses_supplied_ca_key"):
        yield hint(
            "Remove the keys of the external CA from the control-plane nodes and from new snapshots. See:",
            ShellCommand("etcd-dr docs hardened-clusters"),
        )


def _settings_tasks(checked: StepFacts) -> Iterator[str]:
    if dropped := checked.get("dropped_edits"):
        yield f"If you need them, apply these settings of the old manifests, which were not carried over: {dropped}."
    if carried := checked.get("carried_edits"):
        yield (
            f"Add these manifest edits to the kubeadm-config ConfigMap, or `kubeadm upgrade` removes them: {carried}."
        )
    if (fields := checked.get("kubelet_patch")) and not checked.get("has_etcd_service"):
        yield f"Pass your patches to the next `kubeadm upgrade`, or it resets these kubelet settings: {fields}."
    if dropped := checked.get("dropped_kubelet_flags"):
        yield f"If you need them, apply these kubelet settings, which were not carried over: {dropped}."
    if labels := checked.get("location_labels"):
        yield f"Unless a cloud controller does so, label the new Nodes with their own location: {labels}."
    if files := checked.get("outdated_backends"):
        yield f"On the surviving nodes, replace the lost machines with the new ones in {files}, and reload haproxy."
    if checked.get("has_etcd_service"):
        yield hint(
            "Put the new machines in your installer's inventory, and run the installer (for Kubespray, cluster.yml).",
            "Until then, surviving API servers use only the old etcd addresses, and a local proxy on the workers uses "
            "only the old API servers. Kubespray's proxy reads them from /etc/nginx/nginx.conf.",
        )
    if static_pods := checked.get("static_pods"):
        yield f"Check these copied static pods for settings that must differ between nodes: {static_pods}."
