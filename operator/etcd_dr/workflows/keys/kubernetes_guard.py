"""Protects Kubernetes data from `keys restore` and `keys undo`.

Direct writes to etcd bypass the API server's validation, and a partial restore leaves objects with missing owners or
conflicting Service addresses. The only permitted operation is therefore the rollback of one entire cluster whose API
servers are stopped. All checks work for an etcd user whose role covers only the restored range.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from datetime import timedelta

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.kubernetes import find_kubernetes_content, infer_cluster_prefix
from etcd_dr.domain.keys.ranges import KeyRange, escape_bytes
from etcd_dr.domain.object_keys import DEFAULT_ETCD_PREFIX, marker_keys_for
from etcd_dr.domain.text import format_duration
from etcd_dr.errors import AccessDenied, KubernetesKeysProtected, PrefixInUse, RevisionUnavailable, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.keys.later_changes import find_unreverted_key
from etcd_dr.workflows.keys.plan import KeyRestorePlan

MIN_QUIET_PERIOD = timedelta(seconds=15)
"""An idle kube-apiserver writes only every 10 seconds, so a shorter period could miss a running server."""
_MASTER_LEASE_WAIT_SECONDS = 30
"""How long to wait for a master lease to expire after the quiet period. An etcd election restarts its 15-second TTL."""
_POLL_SECONDS = 1
_MAX_CLUSTERS_IN_HINT = 3
_STOP_WRITERS_HINT = (
    "No keys were changed. Stop every kube-apiserver that uses this prefix, and make sure that it is not restarted "
    "automatically. Then run the command again."
)


def check_kubernetes_range(
    client: KeyClient,
    destination: KeyRange,
    source_keys: Iterable[KeyVersion],
    *,
    roll_back: bool,
    source_range: KeyRange | None = None,
    is_source_complete: bool = True,
    is_undo: bool = False,
) -> None:
    """Raise a UsageError unless the restore involves only plain data, or is a valid rollback of one cluster.

    `source_range` defaults to `destination`. For an undo, `source_keys` contains only the saved values. If `roll_back`
    is set, the caller must also call `wait_for_quiet_prefix` before it writes.
    """
    source = find_kubernetes_content(source_keys)
    current = find_kubernetes_content(client.read_range(destination))
    example_key = source.example_key or current.example_key
    clusters = source.cluster_prefixes | current.cluster_prefixes or _find_enclosing_cluster(client, destination)
    if not clusters and example_key is None:
        if roll_back:
            raise UsageError(
                "cannot roll back a Kubernetes cluster, because no Kubernetes objects were found",
                subject=str(destination),
                next_step="Check the prefix. To restore other data, omit --roll-back-kubernetes.",
            )
        return

    if not clusters and example_key is not None and (inferred_prefix := infer_cluster_prefix(example_key)):
        clusters = frozenset([inferred_prefix])
    if not roll_back:
        raise _protected_error(destination, example_key, clusters, is_undo=is_undo)
    if source_range not in (None, destination):
        raise KubernetesKeysProtected(
            "cannot roll back a Kubernetes cluster to a different prefix", next_step="Omit --to-prefix."
        )
    _require_one_cluster(destination, clusters)
    if not is_undo and not (is_source_complete and destination.prefix in source.cluster_prefixes):
        reason = "lacks the default or kube-system namespace" if is_source_complete else "may be missing keys"
        raise KubernetesKeysProtected(
            f"cannot roll back the Kubernetes cluster, because the source {reason}",
            subject=str(destination),
            next_step=hint(
                "Use --at or --from to select a time or a snapshot at which the cluster was complete:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )


def check_rollback_plan(plan: KeyRestorePlan) -> None:
    """Reject the rollback of a cluster with the prefix `/` if it would also change the keys of other applications."""
    if plan.destination.prefix != b"/":
        return
    for entry in plan.writes():
        if find_kubernetes_content(filter(None, (entry.wanted, entry.current))).example_key is None:
            raise KubernetesKeysProtected(
                "cannot roll back the Kubernetes cluster, because that would also change other data, such as "
                f"{escape_bytes(entry.key)}",
                subject=str(plan.destination),
                next_step=_objects_hint([plan.destination.prefix]),
            )


def check_rollback_undo(plan: KeyRestorePlan, revision: int, client: KeyClient, context: Context) -> None:
    """Reject the undo of a rollback if it would not return the entire cluster to `revision`."""
    if plan.write_count and (key := find_unreverted_key(plan, revision, client, context)) is not None:
        selection = f"{plan.destination.format_args()} --at-revision {revision}"
        raise KubernetesKeysProtected(
            f"cannot undo the rollback, because other objects have changed since then, such as {escape_bytes(key)}",
            subject=str(plan.destination),
            next_step=hint(
                "To return the entire cluster to its state before the rollback, stop its API servers and run:",
                ShellCommand(f"etcd-dr keys restore {selection} --roll-back-kubernetes"),
            ),
        )


def _find_enclosing_cluster(client: KeyClient, key_range: KeyRange) -> frozenset[bytes]:
    """Return the prefix of the innermost cluster that contains the range, or an empty set if none is readable.

    A cluster with the prefix `/` is ignored, because the keys of all other applications also start with that prefix.
    """
    parent = key_range.prefix
    while parent := parent.rpartition(b"/")[0]:
        with suppress(AccessDenied):
            markers: list[KeyVersion] = []
            for key in marker_keys_for(parent):
                markers += client.read_range(KeyRange(key, is_single_key=True))
            if prefixes := find_kubernetes_content(markers).cluster_prefixes:
                return prefixes
    return frozenset()


def _require_one_cluster(destination: KeyRange, clusters: Collection[bytes]) -> None:
    if destination.is_single_key or destination.prefix not in clusters:
        raise KubernetesKeysProtected(
            "--roll-back-kubernetes requires the exact prefix of one Kubernetes cluster, including the trailing slash",
            subject=str(destination),
            next_step=f"To roll back an entire cluster, use {_format_prefix_choices(clusters)}.",
        )
    if nested := set(clusters) - {destination.prefix}:
        raise KubernetesKeysProtected(
            f"cannot roll back the Kubernetes cluster, because its prefix contains another cluster at "
            f"{escape_bytes(min(nested))}",
            subject=str(destination),
            next_step=_objects_hint([destination.prefix]),
        )


def _protected_error(
    destination: KeyRange, example_key: bytes | None, clusters: Collection[bytes], *, is_undo: bool
) -> KubernetesKeysProtected:
    if example_key is None:
        reason = f"belong to the Kubernetes cluster at {escape_bytes(min(clusters))}"
    else:
        reason = f"include Kubernetes objects, such as {escape_bytes(example_key)}"
    if is_undo:
        next_step = "Stop the cluster's API servers, then run the command again with --roll-back-kubernetes."
    elif clusters and not any(destination.prefix.startswith(cluster) for cluster in clusters):
        next_step = "To restore another application's keys, select only its prefix with --prefix."
    else:
        next_step = _objects_hint(clusters)
    return KubernetesKeysProtected(
        f"cannot restore these keys directly, because they {reason}", subject=str(destination), next_step=next_step
    )


def _objects_hint(clusters: Collection[bytes]) -> str:
    command = "etcd-dr objects restore -n NAMESPACE --before-deletion"
    names = [escape_bytes(prefix.rstrip(b"/")) or "/" for prefix in sorted(clusters)[:_MAX_CLUSTERS_IN_HINT]]
    if names in ([], [DEFAULT_ETCD_PREFIX]):
        commands = [command]
    else:
        commands = [f"{command} --etcd-prefix {shlex.quote(name)}" for name in names]
    return hint("Restore individual objects through the API server:", *map(ShellCommand, commands))


def _format_prefix_choices(clusters: Collection[bytes]) -> str:
    if not 0 < len(clusters) <= _MAX_CLUSTERS_IN_HINT:
        return "--prefix set to the API server's --etcd-prefix followed by a slash"
    return " or ".join(KeyRange(prefix).format_args() for prefix in sorted(clusters))


def wait_for_quiet_prefix(
    client: KeyClient,
    key_range: KeyRange,
    *,
    since_revision: int,
    quiet_period: timedelta,
    pause: Pause,
    context: Context,
    report_progress: Callable[[str], object],
) -> None:
    """Wait for the quiet period, or at least `MIN_QUIET_PERIOD`, and until no API server holds a master lease.

    Raises PrefixInUse at the first write after `since_revision`, the revision of the plan. The deletion of a key with
    a lease does not count as a write, because Events and master leases expire after the API server has stopped.
    """
    period = max(quiet_period, MIN_QUIET_PERIOD)
    note = " This is the minimum time needed to detect an idle API server." if period > quiet_period else ""
    report_progress(f"Waiting {format_duration(period)} to confirm that nothing writes to {key_range}.{note}")
    try:
        monitor = _WriteMonitor(client, key_range, since_revision)
        quiet_until = context.clock.monotonic() + period.total_seconds()
        while True:
            # Read the clock first, so that the last check covers the entire period.
            overtime_seconds = context.clock.monotonic() - quiet_until
            monitor.raise_if_written()
            if overtime_seconds >= 0:
                master_lease = monitor.find_master_lease()
                if master_lease is None:
                    return
                if overtime_seconds >= _MASTER_LEASE_WAIT_SECONDS:
                    raise PrefixInUse(
                        f"an API server may still be running, because {escape_bytes(master_lease)} has not expired",
                        subject=str(key_range),
                        next_step=_STOP_WRITERS_HINT,
                    )
            pause(_POLL_SECONDS)
    except RevisionUnavailable as error:
        raise PrefixInUse(
            "cannot check for writes, because etcd compacted its history after the plan was created",
            subject=str(key_range),
            next_step="No keys were changed. Run the command again.",
        ) from error


class _WriteMonitor:
    """Follows the changes to a Kubernetes cluster's prefix after a revision."""

    def __init__(self, client: KeyClient, key_range: KeyRange, revision: int) -> None:
        self._client = client
        self._key_range = key_range
        self._revision = revision
        versions = client.read_range(key_range, revision=revision)
        self._leased_keys = {version.key for version in versions if version.lease}

    def raise_if_written(self) -> None:
        current_revision = self._client.status(self._key_range).revision
        for change in self._client.read_changes(self._key_range, after=self._revision, until=current_revision):
            if change.value is None and change.key in self._leased_keys:
                self._leased_keys.remove(change.key)
                continue
            verb = "deleted" if change.value is None else "written"
            raise PrefixInUse(
                f"cannot roll back a Kubernetes cluster that is still in use: {escape_bytes(change.key)} was {verb} "
                f"at revision {change.revision}, after the plan was created",
                subject=str(self._key_range),
                next_step=_STOP_WRITERS_HINT,
            )
        self._revision = current_revision

    def find_master_lease(self) -> bytes | None:
        """Return an unexpired key under which an API server has registered its address."""
        folder = self._key_range.prefix + b"masterleases/"
        return min((key for key in self._leased_keys if key.startswith(folder)), default=None)
