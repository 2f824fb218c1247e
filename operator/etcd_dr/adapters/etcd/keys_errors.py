"""Classifies the failures of key requests, and adds the advice that applies to them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from typing import Literal

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import AccessDenied, EtcdError, ForeignCluster, TransactionTooLarge
from etcd_dr.hints import ShellCommand, hint

MAX_KEY_RESPONSE_BYTES = 16 << 20
"""The largest response that the key client accepts. etcd recommends a request limit of at most 10 MiB."""
_TRANSIENT_DETAILS = re.compile(
    "too many requests|invalid auth token|revision of auth store is old|server stopped|context canceled"
)


def is_transient(error: EtcdError) -> bool:
    """Return whether the same request may succeed later on the same member."""
    return (
        error.retryable
        or error.context.get("reason") == "closed"  # Another thread replaced a broken channel.
        or error.context.get("grpc_status") == "CANCELLED"  # The member is shutting down.
        or _TRANSIENT_DETAILS.search(_detail(error)) is not None
    )


def is_permission_denied(error: EtcdError) -> bool:
    return "permission denied" in _detail(error)


def exceeds_message_limit(error: EtcdError) -> bool:
    return "larger than max" in _detail(error)


def rejected_message_bytes(error: EtcdError) -> int:
    """Return the size of the message that gRPC rejected, or 0 if gRPC did not report it."""
    match = re.search(r"larger than max \((\d+)", _detail(error))
    return int(match[1]) if match else 0


def _exceeds_operation_limit(error: EtcdError) -> bool:
    return "too many operations" in _detail(error)


def explain_read_error(error: EtcdError, key_range: KeyRange) -> EtcdError:
    if is_permission_denied(error):
        return permission_error(error, key_range, "read")
    if isinstance(error, AccessDenied) and error.context.get("reason") != "learner":
        return AccessDenied(
            error.message,
            subject=error.subject,
            next_step=f"Specify an etcd user that has access to {key_range}. Use --user and --password-file, or a "
            "client certificate whose common name (CN) is the username.",
            context=error.context,
        )
    if exceeds_message_limit(error):
        return EtcdError(
            f"cannot read {key_range}: the response exceeds {MAX_KEY_RESPONSE_BYTES >> 20} MiB and cannot be split",
            subject=error.subject,
            next_step="If the endpoint is a proxy, use --endpoints to specify the members instead. Otherwise, select "
            "a prefix that has no values of this size.",
            context=error.context,
        )
    return error


def explain_write_error(error: EtcdError) -> EtcdError:
    if _exceeds_operation_limit(error):
        return _transaction_error(error, "operations", "--max-txn-ops")
    # gRPC rejects a request before etcd does if it exceeds the limit by more than 512 KiB (etcd: v3rpc/grpc.go).
    if "request is too large" in _detail(error) or exceeds_message_limit(error):
        return _transaction_error(error, "bytes", "--max-request-bytes")
    if error.context.get("reason") == "no-space":
        return EtcdError(
            "cannot write keys: the etcd database has reached its space quota (NOSPACE)",
            subject=error.subject,
            next_step=hint(
                "Save a snapshot first, because compaction discards the history that contains deleted keys:",
                ShellCommand("etcd-dr snapshot save"),
                "Then free space or increase etcd's --quota-backend-bytes, and disarm the alarm. For the steps, run:",
                ShellCommand("etcd-dr status health"),
            ),
            context=error.context,
        )
    return error


def permission_error(error: EtcdError, key_range: KeyRange, permission: Literal["read", "write"]) -> AccessDenied:
    # A grant replaces the role's permission for the same range, so granting only `write` would revoke `read`.
    grant = "read" if permission == "read" else "readwrite"
    return AccessDenied(
        f"the etcd user has no {permission} permission for {key_range}",
        subject=error.subject,
        next_step=hint(
            "As etcd's root user, grant the permission to one of the user's roles:",
            ShellCommand(f"etcdctl role grant-permission ROLE {grant} {_format_etcdctl_range(key_range)}"),
            "To connect as another user, specify --user NAME --password-file FILE.",
        ),
        context={**error.context, "permission": permission},
    )


def mixed_clusters_error(endpoints_by_cluster: Mapping[int, str]) -> ForeignCluster:
    clusters = ", ".join(f"{format_etcd_id(cluster_id)} at {url}" for cluster_id, url in endpoints_by_cluster.items())
    return ForeignCluster(
        f"responses came from different etcd clusters: {clusters}",
        next_step=hint(
            "Use --endpoints to specify the members of only one cluster. To compare the members, run:",
            ShellCommand("etcd-dr status health"),
        ),
    )


def _transaction_error(error: EtcdError, limit: str, flag: str) -> TransactionTooLarge:
    return TransactionTooLarge(
        f"the transaction exceeds etcd's {flag} limit",
        subject=error.subject,
        next_step=f"Increase {flag} on the etcd members.",
        context={**error.context, "limit": limit},
    )


def _format_etcdctl_range(key_range: KeyRange) -> str:
    # A command argument cannot contain a zero byte, so such a key is covered by the prefix before that byte.
    key, zero_byte, _ = key_range.prefix.partition(b"\0")
    if not key:
        return "--from-key ''"
    arguments = [] if key_range.is_single_key and not zero_byte else ["--prefix"]
    if key.startswith(b"-"):
        arguments.append("--")
    text = key.decode(errors="surrogateescape")
    if text.isprintable():
        arguments.append(shlex.quote(text))
    else:
        arguments.append("$'" + "".join(f"\\x{byte:02x}" for byte in key) + "'")
    return " ".join(arguments)


def _detail(error: EtcdError) -> str:
    return str(error.context.get("detail", ""))
