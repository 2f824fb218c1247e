"""The prompts of the recovery commands for a systemd service. They are kubeadm's, which sets up the new machines."""

from __future__ import annotations

from etcd_dr.cli.kubeadm.recovery import KubeadmRecoveryCli

IMPLEMENTATION = KubeadmRecoveryCli()
