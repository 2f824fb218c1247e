"""The findings for etcd as a systemd unit, whose nodes can also run kubeadm's control plane."""

from __future__ import annotations

from etcd_dr.domain.kubeadm.findings import KubeadmControlPlaneFindings

IMPLEMENTATION = KubeadmControlPlaneFindings()
