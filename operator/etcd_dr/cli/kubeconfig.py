"""Finds the user's kubeconfig."""

from __future__ import annotations

import os
from pathlib import Path

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.process import ADMIN_KUBECONFIG, home_directory


def find_kubeconfig(invocation: Invocation, specified: str | None) -> Path:
    if specified := specified or invocation.environment.get("KUBECONFIG"):
        return Path(specified)
    default = home_directory(next_step="Specify a kubeconfig file with --kubeconfig FILE.") / ".kube" / "config"
    is_admin_readable = invocation.may_be_on_node and os.access(ADMIN_KUBECONFIG, os.R_OK)
    return ADMIN_KUBECONFIG if is_admin_readable and not os.access(default, os.F_OK) else default
