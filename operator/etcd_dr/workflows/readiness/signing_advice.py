"""Builds the one command that makes an existing installation sign its snapshots."""

from __future__ import annotations

import shlex

from etcd_dr.config.portable_url import PLACEHOLDER_DIRECTORY, placeholder_for, portable_url
from etcd_dr.config.target import Target
from etcd_dr.domain.signatures import START_SIGNING_HINT
from etcd_dr.hints import ShellCommand, hint


def signing_advice(target: Target) -> str:
    """Return the advice for a target. The command is complete only if the target has the operator's configuration."""
    key_file = target.store_keys.signing_key
    if target.store is None or target.chart_secrets is not None or key_file is None:
        return START_SIGNING_HINT
    words = ["etcd-dr", "snapshot", "sign", "--all", "--cluster", target.effective_name]
    if not target.encryption.identity_files or target.signing_secret:
        words += ["--identity", str(PLACEHOLDER_DIRECTORY / "etcd-dr.key")]
    if not target.signing_secret:
        command = ShellCommand(shlex.join([*words, "--operator-key", str(key_file)]))
        return hint("Run this command on the operator's machine:", command)
    url = portable_url(target.store, placeholder_for, without=("call_timeout",))  # `status` shortens the timeout.
    words += ["--store", url, "--operator-secret", target.signing_secret]
    return hint(
        "Run this command where you have the key file, the store's credentials and a kubeconfig:",
        ShellCommand(shlex.join(words)),
    )
