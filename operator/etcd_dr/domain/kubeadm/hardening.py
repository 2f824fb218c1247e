"""The findings about a hardened cluster on blank machines: its KMS, its external CA and its kubelet settings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.recovery.execution.journal import StepFacts

KMS_PLUGIN = "node.kms_plugin"
EXTERNAL_CA = "rebuild.external_ca"
KUBELET_SETTINGS = "kubelet settings"


def describe_kms_failure(failures: Sequence[str]) -> Finding:
    return Finding(
        KMS_PLUGIN,
        Severity.CRITICAL,
        "; ".join(failures),
        "Give each new machine access to the cluster's key in the KMS. If the plugin is a service, install and start "
        "it. If it is a static pod, check its image and its credentials.",
    )


def describe_external_ca(keys: Sequence[str], node: str) -> Finding:
    return Finding(
        EXTERNAL_CA,
        Severity.CRITICAL,
        f"the backup lacks {', '.join(keys)}, so kubeadm would replace an external CA with a self-signed CA",
        f"To keep the CA, copy each key and its certificate to {node}. Later snapshots then include the keys. For a "
        "method without the keys, see `etcd-dr docs hardened-clusters`. Skipping this check replaces the CA.",
    )


def describe_hardening(checked: StepFacts) -> Iterator[Finding]:
    """Yield the warnings in the facts of `CheckMachines`."""
    if problems := checked.get("kms_problems"):
        advice = "kube-apiserver becomes ready only on a machine with a working KMS plugin."
        yield Finding(KMS_PLUGIN, Severity.WARNING, str(problems), advice)
    if authorities := checked.get("replaced_authorities"):
        yield Finding(
            EXTERNAL_CA,
            Severity.WARNING,
            f"a new, self-signed CA replaces {authorities} (ignored with --ignore-check)",
            "The cluster will reject all certificates from the old CA.",
        )
    if dropped := checked.get("dropped_kubelet_flags"):
        summary = f"these kubelet settings are not carried over to the new machines: {dropped}"
        yield Finding(KUBELET_SETTINGS, Severity.WARNING, summary, "If you need them, set them after the recovery.")
