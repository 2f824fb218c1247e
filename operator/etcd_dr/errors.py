"""The exception hierarchy of etcd-dr.

Every error that a user can encounter derives from `EtcdDrError`. Each class defines these attributes:

- `code` is a stable identifier for scripts and alerts.
- `exit_status` is the exit status of a command that fails with the error.
- `retryable` is true if the same call may succeed later without intervention.

Each instance has these attributes, which must never contain secrets. The constructor redacts private keys:

- `message` describes the failure. It starts in lowercase and has no final period.
- `subject` identifies the affected resource.
- `next_step` is a hint in complete sentences, with a command to paste if possible.
- `context` contains diagnostic details.

Raise the most specific class, and chain the cause with `from`. Only `cli`, `web` and `operator` print errors or exit.

docs/reference/exit-statuses.md lists all error codes. It is generated from `STATUSES` and the class docstrings.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import ClassVar

from etcd_dr.hints import ShellCommand, hint
from etcd_dr.redaction import PATH_EXPECTED_HINT, contains_key, redact_keys

STATUSES: Mapping[int, tuple[str, str]] = {
    0: ("The command succeeded, and all requested verifications passed.", ""),
    1: ("A verification or check failed.", "Read the output, which shows the failed check and the reason."),
    64: ("The command line is invalid.", "See `etcd-dr COMMAND --help`."),
    65: ("The data is damaged or has an unknown format.", "Choose another snapshot from `etcd-dr snapshot list`."),
    66: ("A specified file or snapshot does not exist.", ""),
    69: ("A member, store or program is unavailable.", "Retry. If the error persists, run `etcd-dr status health`."),
    70: ("An unexpected error occurred.", "Run the command again with `--log-level debug`, and report a bug."),
    73: ("The destination file or object already exists.", ""),
    74: ("An I/O error occurred, such as a full or failing disk.", ""),
    75: ("The operation timed out or is already in progress.", "Try again later."),
    77: ("Access was denied. The cause is a credential, certificate, key or lock.", ""),
    78: ("The configuration is invalid.", "Run `etcd-dr config check`."),
    130: ("The command was interrupted by a signal or canceled at a prompt. Incomplete results are not published.", ""),
    141: ("Standard output was closed, for example by `| head`.", ""),
}
"""The meaning of each exit status and the recommended action. The numbers follow sysexits.h where possible."""


class EtcdDrError(Exception):
    """An unexpected error occurred. This is also the base class of all etcd-dr errors."""

    code: ClassVar[str] = "internal"
    exit_status: ClassVar[int] = 70
    retryable: ClassVar[bool] = False

    def __init__(
        self,
        message: str,
        *,
        subject: str = "",
        next_step: str = "",
        context: Mapping[str, str | int | float | bool | None] | None = None,
    ) -> None:
        self.message = redact_keys(message)
        self.subject = redact_keys(subject)
        self.next_step = redact_keys(next_step)
        self.context: Mapping[str, str | int | float | bool | None] = {
            name: redact_keys(value) for name, value in (context or {}).items()
        }
        if contains_key(
            f"{self.subject} {self.message}"
        ):  # The usual advice, such as checking the permissions, would mislead.
            self.next_step = PATH_EXPECTED_HINT
        super().__init__(self.message)

    def __str__(self) -> str:
        return f"{self.subject}: {self.message}" if self.subject else self.message


class UsageError(EtcdDrError):
    """The command line is invalid, or it combines options that conflict."""

    code = "usage"
    exit_status = 64


class TimeUnknown(UsageError):
    """The time of an imported backup is unknown or conflicts with the stored snapshots. Specify `--taken-at`."""

    code = "import.time_unknown"


class ConfigError(EtcdDrError):
    """The configuration is invalid. The cause can be the file, the environment or a referenced secret file."""

    code = "config"
    exit_status = 78


class FileUnreadable(EtcdDrError):
    """A specified local file cannot be read."""

    code = "file.unreadable"
    exit_status = 66


class FileExists(EtcdDrError):
    """The output file already exists, and overwriting it was not requested."""

    code = "file.exists"
    exit_status = 73


class LocalStorageFull(EtcdDrError):
    """There is not enough disk space for a temporary copy or for a directory store."""

    code = "local.full"
    exit_status = 74


class ToolMissing(EtcdDrError):
    """A required program, such as etcd or etcdutl, is not installed."""

    code = "tool.missing"
    exit_status = 69


class ToolFailed(EtcdDrError):
    """An external program failed for a reason other than a damaged file or a full disk."""

    code = "tool.failed"
    exit_status = 70


class SnapshotNotFound(EtcdDrError):
    """No committed snapshot matches the selector."""

    code = "snapshot.not_found"
    exit_status = 66


class SnapshotAmbiguous(SnapshotNotFound):
    """An ID prefix matches more than one snapshot."""

    code = "snapshot.ambiguous"


class RevisionAmbiguous(SnapshotAmbiguous):
    """The revision number was used twice, because the cluster was restored without a revision bump."""

    code = "revision.ambiguous"

    def __init__(self, message: str, *, subject: str, choices: Sequence[tuple[str, str]]) -> None:
        """Create the error with a hint that lists the matching restore points.

        Each item in `choices` contains the description of a restore point and the command-line option that selects it.
        """
        super().__init__(message, subject=subject)
        self._choices = choices
        self.repeat("etcd-dr snapshot download --to FILE")

    def repeat(self, command: str) -> None:
        """Set a hint that shows how to run `command` for each matching restore point.

        `command` must not specify a restore point.
        """
        self.next_step = (
            "This revision occurs more than once in the cluster's history. Select one of the following restore points."
        )
        for description, option in self._choices:
            self.next_step = hint(self.next_step, f"{description}:", ShellCommand(f"{command} {option}"))


class SnapshotNotVouched(EtcdDrError):
    """The snapshot has no trusted signature."""

    code = "snapshot.not_vouched"
    exit_status = 77


class SnapshotDamaged(EtcdDrError):
    """The snapshot is damaged. Its digest, checksum, encoding or database structure is invalid."""

    code = "snapshot.damaged"
    exit_status = 65


class UnsupportedFormat(EtcdDrError):
    """The file is intact, but this release cannot read its format."""

    code = "snapshot.unsupported_format"
    exit_status = 65


class ManifestInvalid(EtcdDrError):
    """A record in the store cannot be parsed, or does not match its location."""

    code = "manifest.invalid"
    exit_status = 65


class ManifestVersionUnknown(ManifestInvalid):
    """A record in the store was written by a newer release in an unsupported format."""

    code = "manifest.version_unknown"


class SnapshotVerificationFailed(EtcdDrError):
    """A verification check failed."""

    code = "proof.failed"
    exit_status = 1


class DecryptionFailed(EtcdDrError):
    """None of the available age identities can decrypt the object."""

    code = "codec.wrong_identity"
    exit_status = 77


class IdentityMissing(EtcdDrError):
    """The object is encrypted, and no age identity was specified."""

    code = "codec.identity_missing"
    exit_status = 77


class RecipientInvalid(ConfigError):
    """An age recipient or identity cannot be parsed."""

    code = "config.recipient_invalid"


class EtcdError(EtcdDrError):
    """A request to an etcd member failed. `subject` is the endpoint."""

    code = "etcd"
    exit_status = 69


class MemberUnreachable(EtcdError):
    """The connection was refused, the host is unreachable, or its name cannot be resolved."""

    code = "etcd.unreachable"
    retryable = True


class MemberTimeout(EtcdError):
    """The member did not respond before the deadline, or a stream stalled."""

    code = "etcd.timeout"
    retryable = True


class MemberNotAsked(EtcdError):
    """The Kubernetes API is unavailable or denies access to the member's pod. The member may be healthy."""

    code = "etcd.not_asked"
    retryable = True


class AccessDenied(EtcdError):
    """etcd denied the request because authentication failed or a role is missing."""

    code = "etcd.denied"
    exit_status = 77


class TlsRefused(EtcdError):
    """The TLS handshake failed due to a CA mismatch, an expired or invalid certificate, or a non-TLS peer."""

    code = "etcd.tls"
    exit_status = 77


class RevisionUnavailable(EtcdError):
    """The revision was compacted or does not exist yet. `context['reason']` is `compacted` or `future`."""

    code = "etcd.revision_unavailable"


class TransactionTooLarge(EtcdError):
    """A transaction exceeds etcd's `--max-txn-ops` or `--max-request-bytes`."""

    code = "etcd.transaction_too_large"
    exit_status = 65


class StreamBroken(EtcdError):
    """A snapshot stream was truncated, was too long or failed its checksum. No snapshot was saved."""

    code = "etcd.stream_broken"
    exit_status = 65
    retryable = True


class ForeignCluster(EtcdError):
    """The etcd cluster does not match this store prefix or configuration, or the endpoints belong to several."""

    code = "etcd.foreign_cluster"
    exit_status = 78


class NoUsableMember(EtcdError):
    """No member can serve a snapshot. `context` contains the reason for each member."""

    code = "etcd.no_usable_member"
    retryable = True


class KeyNotFound(EtcdDrError):
    """The requested etcd key, deletion or undo record was not found."""

    code = "keys.not_found"
    exit_status = 66


class KubernetesKeysProtected(UsageError):
    """The key range contains Kubernetes objects, which must be restored through the API server or all together."""

    code = "keys.kubernetes_data"


class PrefixInUse(EtcdDrError):
    """A Kubernetes cluster cannot be rolled back, because its key prefix is still being written to."""

    code = "keys.prefix_in_use"
    exit_status = 75


class StoreError(EtcdDrError):
    """A request to the store failed. `subject` is the URL of the object or the store."""

    code = "store"
    exit_status = 74


class StoreUnreachable(StoreError):
    """The connection to the store failed or timed out, or a server error persisted after retries."""

    code = "store.unreachable"
    exit_status = 69
    retryable = True


class StoreDenied(StoreError):
    """The credentials are missing, invalid or expired, or do not grant the permission in `context['action']`."""

    code = "store.denied"
    exit_status = 77


class StoreMisconfigured(StoreError):
    """The bucket does not exist, the region or endpoint is wrong, or the clock skew is too large."""

    code = "store.misconfigured"
    exit_status = 78


class StoreFull(StoreError):
    """The store is out of space or has exceeded its quota."""

    code = "store.full"


class ObjectMissing(StoreError):
    """The object does not exist."""

    code = "store.object_missing"
    exit_status = 66


class ObjectExists(StoreError):
    """A conditional write failed because the object already exists."""

    code = "store.object_exists"
    exit_status = 73


class ObjectLocked(StoreError):
    """The object cannot be deleted or replaced because of a retention period, legal hold or bucket lock."""

    code = "store.object_locked"
    exit_status = 77

    @property
    def until(self) -> datetime | None:
        """The time when the lock expires, or None for a legal hold or if the store did not report a time."""
        locked_until = self.context.get("locked_until")
        return datetime.fromisoformat(locked_until) if isinstance(locked_until, str) else None


class NodeError(EtcdDrError):
    """An operation on a control-plane node failed. `subject` is the node name."""

    code = "node"
    exit_status = 69


class NodeUnreachable(NodeError):
    """The connection to the node failed or was interrupted, or no login shell is available."""

    code = "node.unreachable"
    retryable = True


class NodeDenied(NodeError):
    """The node denied the login, sudo, or access to a file."""

    code = "node.denied"
    exit_status = 77


class NodeFault(NodeError):
    """A command failed on the node. `context` contains the end of its output."""

    code = "node.fault"


class KubernetesError(EtcdDrError):
    """A request to the Kubernetes API failed. `subject` is the address of the API server."""

    code = "kubernetes"
    exit_status = 69


class ApiUnreachable(KubernetesError):
    """The API server is unreachable, timed out or returned a server error. Scheduled snapshots continue."""

    code = "kubernetes.unreachable"
    retryable = True

    @property
    def is_gone(self) -> bool:
        """Whether the API server is completely unreachable, as opposed to failing a single request."""
        return "status" not in self.context


class ApiSlow(ApiUnreachable):
    """One request timed out, for example because of a slow webhook. The write may have been applied."""

    code = "kubernetes.slow"

    @property
    def is_gone(self) -> bool:
        return False


class ApiDenied(KubernetesError):
    """Authentication to the API server failed, or RBAC denied the request."""

    code = "kubernetes.denied"
    exit_status = 77


class ResourceMissing(KubernetesError):
    """The object, its namespace or its resource type does not exist."""

    code = "kubernetes.missing"
    exit_status = 66


class ResourceConflict(KubernetesError):
    """Another client created or modified the object after it was read. `context['reason']` is the API's reason."""

    code = "kubernetes.conflict"
    exit_status = 75
    retryable = True


class ResourceInvalid(KubernetesError):
    """The object failed the API server's schema validation or admission control."""

    code = "kubernetes.invalid"
    exit_status = 65


class HistoryExpired(KubernetesError):
    """The resource version of a watch is too old. The objects must be listed again."""

    code = "kubernetes.history_expired"
    retryable = True


class RequestFailed(KubernetesError):
    """The operator rejected the request or failed to complete it. `context['code']` is the operator's error code."""

    code = "kubernetes.request_failed"
    exit_status = 1


class RecoveryError(EtcdDrError):
    """The recovery cannot start or continue as planned. `subject` is the recovery ID or the cluster."""

    code = "recovery"
    exit_status = 65


class PlanStale(RecoveryError):
    """The cluster or the store changed after the plan was created. The message describes the change."""

    code = "recovery.plan_stale"


class NothingPossible(RecoveryError):
    """No recovery method is possible with the available information. The message lists the reasons."""

    code = "recovery.nothing_possible"
    exit_status = 69
    methods: Sequence[Mapping[str, str]] = ()
    """The rejected recovery methods, which are included in the JSON error output.

    Each item includes the reason for the rejection and any suggested command.
    """


class CheckFailed(RecoveryError):
    """A step of the plan is certain to fail, so the recovery was not started. `context["checks"]` names the checks."""

    code = "recovery.check_failed"
    exit_status = 69


class VerificationFailed(RecoveryError):
    """The recovered cluster does not match the state that the plan predicted."""

    code = "recovery.verification_failed"
    exit_status = 1


class JournalDamaged(RecoveryError):
    """A plan or journal cannot be parsed, has missing entries, or does not match its digest."""

    code = "recovery.journal_damaged"


class RecoveryNotVouched(RecoveryError):
    """A plan or journal entry exists only in the store and has no trusted signature."""

    code = "recovery.not_vouched"
    exit_status = 77


class RecoveryLocked(RecoveryError):
    """Another recovery of this cluster is in progress. `context` shows who started it, where and when."""

    code = "recovery.locked"
    exit_status = 75


class OwnerActive(RecoveryError):
    """An operator, GitOps tool or startup script is not paused and would undo the StatefulSet's recovery."""

    code = "recovery.owner_active"
    exit_status = 75


class StepFailed(RecoveryError):
    """A step of the plan failed. The recovery can be resumed or aborted."""

    code = "recovery.step_failed"
    exit_status = 74


class HandsNeeded(RecoveryError):
    """The recovery requires a manual step. The message describes the step and how to resume."""

    code = "recovery.hands_needed"
    exit_status = 75


class NotificationFailed(EtcdDrError):
    """A notification receiver is unreachable or timed out. `subject` is its name."""

    code = "notification.failed"
    exit_status = 69
    retryable = True


class NotificationRefused(EtcdDrError):
    """A receiver rejected the notification due to an invalid URL, token or format."""

    code = "notification.refused"
    exit_status = 77


class Busy(EtcdDrError):
    """The same operation is already in progress."""

    code = "busy"
    exit_status = 75
    retryable = True


class Cancelled(EtcdDrError):
    """The operation was canceled by a signal or a shutdown, and left no partial results."""

    code = "cancelled"
    exit_status = 130


@dataclass(frozen=True, slots=True)
class Failure:
    """A record of an error that did not stop the overall operation, such as a failed probe of one member."""

    code: str
    message: str
    next_step: str = ""
    is_certificate_expired: bool = False
    needed_role: str = ""
    """The Talos role that a denied request requires. Empty for all other failures."""

    @classmethod
    def of(cls, error: EtcdDrError) -> Failure:
        return cls(
            error.code,
            error.message,
            error.next_step,
            is_certificate_expired=bool(error.context.get("certificate_expired")),
            needed_role=str(error.context.get("needed_role") or ""),
        )

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"

    @property
    def is_refusal(self) -> bool:
        """Whether the service is running but inaccessible because of a credential, role or certificate problem."""
        return self.code in _ACCESS_ERROR_CODES

    @property
    def what_it_does(self) -> str:
        """A verb phrase that describes the failure, such as "is not responding".

        In a message, the phrase follows the name of a member or service.
        """
        if self.code == TlsRefused.code:
            return "is running, but the TLS handshake failed"
        if self.code in (ConfigError.code, MemberNotAsked.code, EtcdError.code):
            return "cannot be queried"  # The cause is local, or the endpoint uses another protocol.
        return "is running, but denies access" if self.is_refusal else "is not responding"


_ACCESS_ERROR_CODES = frozenset({AccessDenied.code, TlsRefused.code, NodeDenied.code, ApiDenied.code})
