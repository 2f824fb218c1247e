"""The rule for the findings of `status`, `doctor` and the status page: one next step, for this platform and this state.

A finding suggests at most one command. Alternatives and rare cases belong in docs/runbooks. The tables list the
exceptions with their numbers of commands.
"""

from __future__ import annotations

import re

from etcd_dr.domain.findings import Finding
from etcd_dr.hints import hint_commands

TWO_EXPLANATIONS = {
    "cluster.began_anew": 2,
    "cluster.several_ids": 4,  # One command saves each of up to three clusters.
    "cluster.mismatch": 2,
    "data.mass_deletion": 5,
    "data.older_than_snapshot": 2,
    "members.fewer": 2,
    "signature.missing": 2,
    "statefulset.held": 2,
    "store.marker_damaged": 3,
}
"""Only the user knows which explanation applies, and the step for the wrong one could cost data."""

PROCEDURES = {
    "drill.failed": 2,
    "etcd.downgrade_open": 2,
    "members.removed_in_database": 4,
    "rebuild.file_missing": 2,
    "rebuild.identity_missing": 2,
    "secrets.closed": 3,
    "statefulset.began_anew": 2,
    "statefulset.claim_deleted": 2,
    "statefulset.disaster_recovery": 2,
    "statefulset.no_volume": 2,
}
"""The only fix needs several commands, all of which must run."""

DOCTOR_EXPLANATIONS = {
    "backup.none": 2,
    "data.copy_found": 6,
    "data.left_behind": 6,
    "etcd.not_bootstrapped": 2,
    "etcd.readdressed": 2,
    "etcd.views_differ": 4,
    "kubelet.not_registered": 3,
    "kubernetes.foreign_endpoint": 2,
    "kubernetes.node_missing": 2,
    "log.address": 2,
    "log.disk_full": 2,
    "pod.etcd_missing": 3,
    "recovery.fence": 4,
}
"""`doctor` cannot determine which of two common situations applies."""

DOCTOR_PROCEDURES = {
    "cert.expired": 2,
    "cert.expiring": 2,
    "data.damaged": 4,
    "data.missing": 4,
    "data.several_clusters": 3,
    "etcd.flags": 2,
    "etcd.restore_failed": 2,
    "host.address_lost": 3,
    "host.kubelet": 2,
    "kubelet.manifest": 2,
    "kubelet.no_address": 3,
    "kubernetes.pod_not_ready": 2,
    "kubernetes.request_waits": 3,
    "log.certificate_authority": 3,
    "log.certificate_name": 2,
    "log.cluster_id": 2,
    "log.initial_cluster": 2,
}
"""The commands form a sequence, or their outputs must be compared."""

_MAX_COMMANDS = TWO_EXPLANATIONS | PROCEDURES | DOCTOR_EXPLANATIONS | DOCTOR_PROCEDURES
_ALTERNATIVE = re.compile(r"Alternatively|manually instead|To do it manually|On (kubeadm|Talos|systemd)\b")
_PLATFORMS_BY_PROGRAM = {
    "crictl": {"static-pod"},
    "kubeadm": {"static-pod"},
    "talosctl": {"talos"},
    "journalctl": {"systemd", "k3s", "rke2"},
}


def assert_one_next_step(finding: Finding, *, platform: str | None = None) -> None:
    commands = hint_commands(finding.next_step)
    context = f"{finding.code} on platform {platform!r}: {finding.next_step!r}"
    assert len(commands) <= _MAX_COMMANDS.get(finding.code, 1), f"several steps in {context}"
    assert not _ALTERNATIVE.search(finding.next_step), f"an alternative in {context}"
    for command in commands if platform is not None else ():
        assert platform in _PLATFORMS_BY_PROGRAM.get(command.split()[0], {platform}), f"a foreign command in {context}"
