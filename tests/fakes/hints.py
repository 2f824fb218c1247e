"""A `HintPresenter` for tests that have no configuration."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from etcd_dr.cli.hint_completion import add_cluster_option


@dataclass(frozen=True)
class ClusterOnlyHints:
    """Adds only `--cluster` to each command."""

    def complete(self, text: str, cluster: str) -> str:
        return add_cluster_option(text, cluster)

    def instructions(self, cluster: str) -> str:
        return "Run etcd-dr commands in a root shell on a control-plane node."

    def with_pod_check(self, is_pod_reachable: Callable[[str], bool]) -> ClusterOnlyHints:
        return self
