"""The commands and hints for RKE2."""

from __future__ import annotations

from typing import ClassVar

from etcd_dr.domain.k3s.advice import K3sAdvice
from etcd_dr.domain.nodes.distributions import RKE2, DistributionServer


class Rke2Advice(K3sAdvice):
    """The advice for RKE2. Unlike on k3s, etcd keeps running when the server's systemd unit is stopped."""

    distribution = "RKE2"
    settings_location = "etcd-arg in /etc/rancher/rke2/config.yaml"
    process_and_log = "journalctl -u rke2-server --since -15min"
    start_etcd = "systemctl start --no-block rke2-server"
    stop_etcd = RKE2.stop_command
    _SERVER: ClassVar[DistributionServer] = DistributionServer(RKE2)
