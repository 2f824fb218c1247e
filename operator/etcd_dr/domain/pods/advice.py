"""The commands and hints for etcd in a StatefulSet."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import ClassVar

from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.hints import ShellCommand, hint


class StatefulSetAdvice(PlatformAdvice):
    """The advice for etcd that runs as a StatefulSet.

    Its etcdctl commands run in a pod and take their TLS settings from the pod's ETCDCTL_* environment variables.
    """

    runs_inside_kubernetes = True
    timings: ClassVar[Mapping[str, float]] = {
        "place_bytes_per_second": 15e6,
        "fence_seconds": 0,
        "stop_seconds": 8,
        "start_seconds": 10,
        "election_seconds": 20,
    }
    settings_location = "the StatefulSet's pod template or the Helm chart's values"
    start_and_log = "kubectl -n NAMESPACE get pod POD -o yaml\nkubectl -n NAMESPACE logs POD --tail=50"
    process_and_log = "kubectl -n NAMESPACE logs POD --tail=50"
    start_etcd = "etcd-dr recover run --method start"
    stop_etcd = "etcd-dr recover block-pods\nkubectl -n NAMESPACE delete pod POD"
    restart_etcd = "kubectl -n NAMESPACE delete pod POD"
    renew_all = "Use the same CA, the same names (CN and SANs) and the same Secret."

    def etcdctl(self, endpoint: str, *arguments: str) -> str:
        return self.etcdctl_on_any_member(shlex.join([f"--endpoints={endpoint}", *arguments]))

    def etcdctl_on_any_member(self, arguments: str) -> str:
        return f"kubectl -n NAMESPACE exec POD -- etcdctl {arguments}"

    def rejoin_hint(self) -> str:
        return hint("Replace the member:", ShellCommand("etcd-dr recover run --method replace"))

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        return (
            "In the StatefulSet's pod template, set the image to etcd "
            f"{release}{f' ({program})' if program else ''}, and use only settings that this version supports."
        )

    def force_raft_snapshot_hint(self) -> str:
        return (
            "To force a raft snapshot, add --snapshot-count=1 to the StatefulSet's pod template. After all pods run "
            "with the flag, write a few keys. Then remove the flag."
        )
