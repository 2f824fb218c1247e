"""The options that `upgrade check` and `upgrade rehearse` share."""

from __future__ import annotations

import click

target_version_option = click.option(
    "--to",
    metavar="RELEASE",
    required=True,
    help="Target version. Specify an etcd version (3.6), a kubeadm or Talos version (1.34), or a k3s or RKE2 "
    "release (v1.34.3+k3s1).",
)
