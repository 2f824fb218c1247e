"""The reporting rules for etcd in systemd units, whose plans use kubeadm's steps for Kubernetes."""

from __future__ import annotations

from etcd_dr.domain.kubeadm.reporting import KubeadmReporting

IMPLEMENTATION = KubeadmReporting()
