"""The options that `upgrade check` and `upgrade rehearse` share."""

from __future__ import annotations

from math import inf

import click

from etcd_dr.cli.parameters import parse_duration_option
from etcd_dr.errors import UsageError

target_version_option = click.option(
    "--to",
    metavar="RELEASE",
    required=True,
    help="Target version. Specify an etcd version (3.6), a kubeadm or Talos version (1.34), or a k3s or RKE2 "
    "release (v1.34.3+k3s1).",
)


def parse_timeout_seconds(text: str, *, example: str, maximum: float = inf) -> float:
    seconds = parse_duration_option(text, "--timeout").total_seconds()
    if not 0 < seconds <= maximum:
        message = "the timeout must be greater than 0"
        if maximum != inf:
            message = "the timeout must be greater than 0 and at most 1 hour"
        raise UsageError(
            message,
            subject="--timeout",
            next_step=f"Specify a duration, such as --timeout {example}.",
        )
    return seconds
