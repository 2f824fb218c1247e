"""Sample etcd log lines for each finding code in domain/health/log_causes.py."""

from __future__ import annotations

ETCD_LOGS: dict[str, tuple[str, ...]] = {
    "log.removed": ('{"level":"error","msg":"the member has been permanently removed from the cluster"}',),
    "log.cluster_id": ('{"msg":"request cluster ID mismatch","local":"1","remote":"2"}',),
    "log.database_damaged": ("panic: freepages: failed to get all reachable pages (page 5: multiple references)",),
    "log.wal_damaged": ('{"msg":"failed to read WAL","error":"walpb: crc mismatch"}',),
    "log.snapshot_missing": ('{"level":"panic","msg":"failed to recover v3 backend from snapshot"}',),
    "log.already_bootstrapped": ('{"msg":"discovery failed","error":"member 8e9e05c52164694d has already been bootstrapped"}',),
    "log.initial_cluster": ("error validating peerURLs: member count is unequal",),
    "log.flag_unknown": ("flag provided but not defined: -enable-v2",),
    "log.downgrade": ('{"msg":"invalid downgrade; server version is lower than determined cluster version"}',),
    "log.downgrade_open": (
        '{"level":"fatal","msg":"invalid downgrade; server version is not allowed to join when downgrade is enabled"}',
    ),
    "log.v2_refused": ("panic: detected disallowed v2 WAL for stage --v2-deprecation=write-only",),
    "log.members_wrong": ('{"level":"panic","msg":"failed to delete member from store"}',),
    "log.permission": ('{"msg":"open /var/lib/etcd/member/snap/db: permission denied"}',),
    "log.address": ("listen tcp 10.0.0.3:2380: bind: address already in use",),
    "log.disk_full": ("write /var/lib/etcd/member/wal/0.tmp: no space left on device",),
    "log.quota": ("etcdserver: mvcc: database space exceeded",),
    "log.certificate_expired": ("x509: certificate has expired or is not yet valid: current time",),
    "log.certificate_name": ("x509: certificate is valid for 10.0.0.9, not 10.0.0.3",),
    "log.certificate_authority": ("remote error: tls: bad certificate",) * 2,
    "log.file_missing": ("open /etc/kubernetes/pki/etcd/server.crt: no such file or directory",),
    "log.clock": ('{"msg":"prober found high clock drift","clock-drift":"9s"}',),
    "log.slow_disk": ('{"msg":"slow fdatasync","took":"1.2s"}',) * 5,
    "log.learner": ("etcdserver: can only promote a learner member which is in sync with leader",),
    "log.memory": ("runtime: cannot allocate memory",),
}  # fmt: skip
