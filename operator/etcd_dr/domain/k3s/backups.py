"""The restore instructions in a break-glass kit for k3s, which also cover RKE2."""

from __future__ import annotations

from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.snapshots.platform import BackupRules, ManualRestore


class K3sBackupRules(BackupRules):
    def kit_restore(self, file_name: str) -> ManualRestore:
        return ManualRestore(
            f"{DistributionServer(K3S).restore_command(file_name)}   # on RKE2: rke2",
            "Stop all servers, then run the last command on one of them. The other servers must then join the cluster "
            "again. You cannot restore without the server token.\n"
            "See `etcd-dr docs restore-an-external-backup` for the full procedure. Print that page now and keep it "
            "with this kit.",
        )
