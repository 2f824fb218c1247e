"""Finds the cluster name under which this machine keeps a recovery's journal.

On a control-plane node, the name comes from the installed release only while the Kubernetes API works. A recovery can
start with the API and continue without it, or the reverse, and its later commands must still find its journal.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from etcd_dr.cli.process import home_directory
from etcd_dr.domain.layout import is_cluster_name
from etcd_dr.errors import EtcdDrError
from etcd_dr.wiring.recovery import recovery_journal
from etcd_dr.workflows.journal.status import find_interrupted_restore

_COMMANDS_FOR_A_NEW_RECOVERY = frozenset({"restore", "recover assess", "recover plan", "recover run"})


def default_state_dir(environment: Mapping[str, str]) -> Path:
    """Return the default state directory, following the XDG Base Directory Specification. Raises ConfigError."""
    state_home = environment.get("XDG_STATE_HOME", "")
    if os.path.isabs(state_home):  # noqa: PTH117 - the value is a string
        return Path(state_home) / "etcd-dr"
    return home_directory(next_step="Specify a persistent directory with --state-dir DIR") / ".local/state/etcd-dr"


def local_clusters(state_dir: Path | None) -> list[str]:
    """Return the clusters that may have a local journal."""
    try:
        names = [path.name for path in state_dir.iterdir()] if state_dir is not None else []
    except OSError:
        return []
    return sorted(filter(is_cluster_name, names))


def cluster_of_local_recovery(state_dir: Path, command: str, id_prefix: str) -> str | None:
    """Return the cluster of the newest local recovery that concerns the command.

    A new recovery is concerned only with an interrupted restore, which it must not run over.
    """
    clusters_by_id: dict[str, str] = {}
    for cluster in local_clusters(state_dir):
        journal = recovery_journal(None, cluster, state_dir=state_dir)
        with suppress(EtcdDrError):  # The command that needs this journal reports the error.
            if command not in _COMMANDS_FOR_A_NEW_RECOVERY:
                clusters_by_id |= {name: cluster for name in journal.recovery_ids() if name.startswith(id_prefix)}
            elif lock := find_interrupted_restore(journal, now=datetime.now(UTC)):
                clusters_by_id[lock.recovery_id] = cluster
    return clusters_by_id[max(clusters_by_id)] if clusters_by_id else None  # An ID starts with its time.
