"""The commands and hints for etcd as a systemd unit."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from etcd_dr.domain.kubeadm.advice import KubeadmControlPlaneAdvice


class SystemdAdvice(KubeadmControlPlaneAdvice):
    """The advice for etcd that runs as a systemd unit.

    Its etcdctl commands take their TLS settings from the ETCDCTL_* environment variables.
    """

    accepts_new_nodes = True
    reload_command = "systemctl daemon-reload"
    start_etcd = "systemctl start --no-block etcd"
    stop_etcd = "systemctl stop etcd"
    restart_etcd = "systemctl restart --no-block etcd"
    timings: ClassVar[Mapping[str, float]] = {"fence_seconds": 5, "stop_seconds": 5, "start_seconds": 3}
    settings_location = "the etcd systemd unit or its environment file (`systemctl cat etcd`)"
    process_and_log = "journalctl -u etcd --since -15min"
