"""Descriptions of the JSON output keys that are not self-explanatory, for docs/reference/json-output.md.

Descriptions are grouped by command, or by an object that several commands print, such as `<snapshot>`. Nested keys use
dot notation. A test fails if a described key does not exist.

If a key has a fixed set of values, its entry refers to the enum, so that the documented values stay up to date.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from etcd_dr.documents.key_restore import KeyOutcome
from etcd_dr.documents.kit import CheckResult
from etcd_dr.documents.readiness import ReasonWeight
from etcd_dr.domain.clients.impact import LaterChange
from etcd_dr.domain.clients.leases import LeaseState
from etcd_dr.domain.database import DamageSeverity
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.report import MemberRole
from etcd_dr.domain.keys.comparison import KeyDiffState
from etcd_dr.domain.keys.plan import KeyAction
from etcd_dr.domain.keys.undo_jobs import UndoJobStatus
from etcd_dr.domain.maintenance.plan import DefragmentationBlockReason
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.monthly_report.report import ReportVerdict
from etcd_dr.domain.nodes.old_files import OldKind
from etcd_dr.domain.nodes.owners import OwnerState
from etcd_dr.domain.objects.plan import ObjectAction, ObjectOutcome
from etcd_dr.domain.objects.rules import RestoreApproval
from etcd_dr.domain.operator.requests import RequestPhase
from etcd_dr.domain.readiness.objectives import ObjectiveStatus, RtoBasis
from etcd_dr.domain.readiness.reprovision import ReprovisionAnswer
from etcd_dr.domain.readiness.verdict import ReadinessVerdict
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.snapshot import DataPresence
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.domain.status import BackupState, EtcdState
from etcd_dr.domain.upgrades.status import RollbackPathName, UpgradeStage
from etcd_dr.domain.workloads.availability import WorkloadState
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.workflows.objects.dry_run import ObjectDiffState

KeyDescription = str | type[StrEnum] | tuple[type[StrEnum], str]

_FORMER_KEY = "a renamed key appears under its [former name](reference/renamed.md#configuration-keys)"
_CURRENT_STATE = "the current state of the cluster, or null if a recovery is unfinished"

KEY_DESCRIPTIONS: Mapping[str, Mapping[str, KeyDescription]] = {
    "<snapshot>": {
        "current_at": "the last time at which the data is known to have had every acknowledged write, or null if unknown",
        "level": (
            VerificationLevel,
            "the highest verification level that passed, or null if the snapshot is unverified or damaged",
        ),
        "data": (
            DataPresence,
            "the state of the data object in the store listing; `is_damaged` is true unless the object is present",
        ),
        "signature.standing": (SignatureStatus, "not-asked means that no trusted signers are configured"),
        "signature.signer": "the name of the signer, or the key fingerprint if the signer is not trusted",
    },
    "<proof>": {
        "level": VerificationLevel,
        "result": VerificationResult,
        "drill": "null unless the level is restorable",
        "drill.rto_seconds": "null if the drill did not run every phase",
        "drill.moment": "the point in time after the snapshot that was also tested, or null",
    },
    "<damaged source>": {
        "unreadable_pages": "the number of unreadable pages that were needed to read the keys",
        "lost_revisions": "the inclusive ranges whose changes may be missing; empty if all keys could be read",
        "lost_revisions.last_revision": "null if all later revisions may be missing",
        "has_unlinked_pages": "whether data was found by scanning the file, which can also find deleted keys",
    },
    "<needed key>": {
        "recipients": "the identity of any of these recipients can decrypt the snapshots",
        "snapshots": "the number of snapshots that this key can decrypt and the available keys cannot",
        "is_at_hand": (
            "whether the key is available, or null if that [cannot be determined](how-to/encrypt-snapshots.md)"
        ),
    },
    "<member status>": {"role": (MemberRole, "voter means a listed voting member that is not responding")},
    "<finding>": {
        "code": "see the [list of findings](findings.md)",
        "severity": Severity,
        "member": "null if the finding applies to the cluster",
    },
    "<rebuild>": {
        "answer": (
            ReprovisionAnswer,
            "whether the backup [survives the loss of all machines](concepts/recovery-readiness.md#loss-of-all-machines)",
        ),
    },
    "<way>": {
        "way": RecoveryMethod,
        "obstacle": "why the method is not possible, or empty if it is possible",
        "needs_hands": "the manual steps that the method requires",
    },
    "<key range>": {"prefix": "the prefix or the single key, in base64; empty with `--all`"},
    "<key source>": {
        "taken_at": "a time at which the keys had this state, or null if unknown",
        "is_complete": "false if keys may be missing at `revision`, because the source is damaged or has only a partial WAL",
    },
    "<key version>": {
        "key": "in base64, as in etcdctl",
        "lease": "the lease ID, or 0 for no lease; as in etcdctl, this is a number that can exceed 2^53",
        "value": "in base64; present only with `--show-values`, in `keys get`, and in `keys diff` for a single key",
    },
    "<key deletion>": {
        "at": "null unless the deletion is in the change log",
        "is_exact": "false if the deletion was inferred from two states, and happened somewhere in these revisions",
        "key_count": "the number of deleted keys, excluding keys that had a lease",
        "missing_count": "the number of these keys that have not been recreated",
    },
    "<history gap>": {
        "first_revision": "the first revision that could not be searched; both revisions are null if they are unknown",
    },
    "snapshot list": {
        "snapshots": "sorted from newest to oldest",
        "snapshots.caution": (
            "null, or a warning against restoring this snapshot, with `message` and `kind` (`emptied-cluster`, "
            "`before-recovery` or `clone`)"
        ),
        "unsigned": "snapshots without a trusted signature; they are not included in `snapshots`",
        "hidden": "hidden snapshots, newest first, with `snapshot_id`, `taken_at` and `hidden_at` (for a previous "
        "version in Azure, the earliest possible time)",
        "hidden_warning": (
            "null, or the warning about `hidden` or `hidden_check_failure`: `code`, `summary`, `next_step`"
        ),
        "hidden_check_failure": "null, or why the bucket could not be checked for hidden snapshots: `error_code`, "
        "`reason`, `next_step`, `is_versioned` (null if unknown)",
        "vanished": "snapshots that are missing and have no deletion record, with `snapshot_id` and `named_by`",
        "unreadable": "folders whose manifest cannot be read: `name`, `code`, `reason`",
        "uncommitted": "folders without a manifest: `name`, `newest_object_at`, `objects`, `bytes`",
        "elsewhere": (
            "if there are no snapshots, the other clusters in the store that have snapshots, with `cluster` and `store`"
        ),
        "changes.covered": (
            "the periods in which [point-in-time recovery](concepts/point-in-time-recovery.md) is possible; each gap "
            "starts a new entry"
        ),
        "changes.is_recorded": "whether changes are still being recorded, or null if there is no change log",
    },
    "snapshot sign": {
        "snapshots.problem": "the problem that prevented the snapshot from being signed",
        "snapshots.not_made": "same as in `snapshot verify`",
        "signed_before": "the IDs of the specified snapshots that already had a trusted signature",
        "removed": "the IDs of missing snapshots that are now recorded as deleted",
    },
    "snapshot import": {
        "imported.member_data": "null unless the file is a member's data directory or its archive",
        "imported.is_new": "false if the store already contained the same database",
        "refused": "objects under `--object PREFIX/` that could not be imported, with `file`, `code` and `message`",
    },
    "<member data>": {
        "origin": "the source of the data, in words",
        "added_revisions": "the number of revisions that were applied from the WAL",
        "missing_writes": "an upper bound on the writes in the WAL that the result lacks, or null if it is unknown",
    },
    "snapshot download": {
        "snapshot": "null if the source is a data directory or a file",
        "member_data": "null unless the source is a member's data directory or its archive",
        "file": "null without `--to`; the same applies to `size_bytes` and `digest`",
        "companions": "the files written by `--control-plane-files`",
        "restore_command": "the command that restores a single-member cluster, or null if no file was written",
        "member_commands": "the command to run on each node to restore a multi-member cluster, by member name",
        "moment": (
            "the point in time that was built from the snapshot and the change log, or null for an unmodified snapshot"
        ),
        "moment.at": "the time of the last applied change",
        "raised_by": "the revision bump that `--with-revision-bump` applied to the file",
    },
    "snapshot copy": {
        "destination.copied": "the IDs of the copied snapshots, or of the snapshots that a dry run would copy",
        "destination.not_retained": "the number of snapshots that the destination has deleted or would not keep",
        "destination.repaired": "the damaged or missing objects that were replaced",
        "destination.problems": "the items that could not be copied",
        "destination.error": "the error that stopped the copy, or null",
    },
    "snapshot pin": {"pin": "the pin as it is [stored](stored-records.md)"},
    "snapshot delete": {
        "moments_lost": (
            "the periods of the [change log](concepts/point-in-time-recovery.md) that are no longer available for "
            "point-in-time recovery"
        )
    },
    "drill list": {"drills": "the latest drill of each snapshot, newest first"},
    "snapshot undelete": {
        "snapshots": "the snapshots that were restored (or would be, with `--dry-run`), newest first",
        "objects": "the keys of all objects that were undeleted, or would be",
    },
    "config check": {"asked_store": "with `--store`: `url`, `seen`, `advice`"},
    "config show": {
        "settings.key": _FORMER_KEY,
        "settings.from": "the source of the setting: an environment variable, the file or the default",
    },
    "config systemd-unit": {"unit": "the complete systemd unit as a string"},
    "config keygen": {
        "recipient": (
            "the public key, if `--to` is specified. Without `--to`, the key pair is printed. With `--signing`, the "
            "fields are `file`, `public_key_file` and `signer`"
        )
    },
    "error": {
        "error.code": "see the [list of error codes](exit-statuses.md#errors-and-their-codes)",
        "error.context": "additional details as key-value pairs",
        "error": (
            "for `recovery.nothing_possible`, also contains `ways`, which lists each recovery method with `way`, "
            "`target`, `command`, `loses` (the data loss), `because` (why it requires confirmation) and `obstacle`"
        ),
    },
    "snapshot save": {
        "proofs": "the verifications that ran while the snapshot was saved",
        "phases": "phases overlap, so their durations can add up to more than the total",
    },
    "snapshot show": {
        "manifest": "the public fields of the [stored manifest](stored-records.md); the same applies to `proofs` and `pin`",
        "caution": "same as in `snapshot list`",
        "moment": "the specified point in time between two snapshots, if any",
        "moment.revision": "null if a time was specified instead of a revision",
        "moment.stored_bytes": "the stored size of the changes",
        "usage": (
            "the [database usage](../how-to/analyze-database-usage.md), or null if an older release took the snapshot"
        ),
    },
    "snapshot status": {
        "file": "for a point in time between two snapshots, the base snapshot",
        "layers": "the encodings of the file, outermost first",
        "warnings": (
            "reasons why `etcdutl` rejects an intact file, each with `code`, `summary`, `next_step` and `command` "
            "([padded snapshots](../how-to/import-snapshots.md#padded-snapshots))"
        ),
        "trailer.matches": "null if the checksum was skipped because the file is large (see `--full`)",
        "status": "null if part of the database is unreadable, because the figures would be wrong",
        "status.hash_kv": "null unless `--full` is specified",
        "status.usage": (
            "the [database usage](../how-to/analyze-database-usage.md), or null if the file is damaged or large (see "
            "`--full`)"
        ),
        "findings": "`code`, `severity` (" + ", ".join(DamageSeverity) + "), `where`, `detail`",
    },
    "snapshot verify": {
        "verified.not_made": "verification levels that could not be checked, with `level`, `code` and `reason`",
        "verified.error": "the store error or wrong key that left a part of the snapshot unverified, or null",
        "verified.not_recorded": "why the results could not be saved in the store, or null if they were saved",
        "verified.companions": (
            "the result of verifying the control-plane files, or null if the snapshot has no control-plane files"
        ),
        "verified.key_files": (
            "the number of encrypted values that the API server's key files can decrypt; requires an identity for "
            "the snapshot"
        ),
        "verified.changes": (
            "whether replaying the [change log](concepts/point-in-time-recovery.md) on the previous snapshot "
            "produces this snapshot, or null if no change log covers that period"
        ),
    },
    "snapshot prune": {
        "decisions": "the retention decision for each snapshot, with all reasons",
        "decisions.spared_because": (
            "why a snapshot that was due for deletion was kept: it was pinned in the meantime, the store locks it, "
            "or the pins in another store cannot be read"
        ),
        "undo_records": "the expired undo records of `keys restore`",
        "uploads": "interrupted uploads, with `name`, `action` (remove, keep or locked) and `reason`",
        "changes": "the parts of the [change log](concepts/point-in-time-recovery.md) that are deleted",
    },
    "objects list": {
        "counts": "empty if `objects` is filled, and vice versa",
        "objects.encrypted": "set if the API server's encryption key is missing",
        "objects.deleted_at": "set with `--deleted`",
        "objects.went_with": "with `--deleted`, the namespace or CRD whose deletion also deleted this object",
    },
    "objects show": {
        "kind": (
            "the output is the object as the API returns it, without the status if the object was deleted. If no "
            "API server can decode the object, the output has `protobuf` instead, with apiVersion, kind, metadata "
            "and numbered fields"
        ),
    },
    "objects diff": {
        "objects.state": ObjectDiffState,
        "objects.problem": "why the object could not be compared",
        "objects.changes.then": "null if the field does not exist; the same applies to `now`",
    },
    "objects history": {
        "versions": "sorted from newest to oldest",
        "versions.writes": "the number of writes since the object was created",
        "versions.source": "a snapshot ID, etcd (its uncompacted history) or log (the change log)",
    },
    "objects restore": {
        "plan.action": ObjectAction,
        "plan.needs": (RestoreApproval, "the `--allow` value that is required if the action is ask"),
        "plan.dry_run": "the API server's response to `--dry-run`",
        "results": "empty with `--dry-run`",
        "results.outcome": ObjectOutcome,
        "results.way_on": "how to resolve the problem that blocks the object",
        "left_out": "selected objects that require a manual step",
        "left_out.command": "the command that restores the object, or null for an entry of the plan",
    },
    "keys list": {"kvs": "sorted by key"},
    "keys list --deleted": {
        "missing_in": "the source from which the keys are still missing at `revision`",
        "deletions": "the operations that deleted the keys, newest first",
        "leased_count": "the number of deleted keys that are not listed because they had a lease",
        "deleted.revision": "the revision of the deletion, or an upper bound if `is_exact` is false",
        "deleted.prev_kv": "the last known version of the key",
    },
    "keys history": {
        "is_truncated": "true if `--limit` excluded older events",
        "events": "sorted from newest to oldest",
        "events.type": "`put` or `delete`; a deletion has no `kv.value`",
        "events.at": "null unless the event is in the change log",
        "events.is_exact": "false for a deletion in a gap; `kv.mod_revision` is then an upper bound",
    },
    "keys diff": {
        "after": "the running cluster, the source in `--to`, or the final state of `--from` if no etcd is configured",
        "differences.state": (KeyDiffState, "only values are compared, and unchanged keys are not listed"),
        "differences.before": "null if the key does not exist; the same applies to `after`",
    },
    "keys restore": {
        "deletion": "the deletion that `--before-deletion` selected, or null",
        "other_deletions": "other deletions in the range whose keys are still missing",
        "target.range": "the range that is written; it differs from `range` with `--to-prefix`",
        "resumes": "the ID of the interrupted run that this run continues, or null",
        "undoes": "the ID of the restore that `keys undo` reverts, or null",
        "result": "null with `--dry-run`",
        "undo": "null if no undo record was saved",
        "keys.key": "in base64",
        "keys.action": KeyAction,
        "keys.outcome": (KeyOutcome, "mismatch means that the key differed from the plan when it was read back"),
        "keys.source_value": "in base64; present only with `--show-values`; the same applies to `current_value`",
    },
    "keys undo without an ID": {
        "restores": "sorted from newest to oldest",
        "restores.range": "null if the record cannot be decrypted",
        "restores.status": UndoJobStatus,
        "restores.undoes": "the ID of the restore that this entry reverted, or null",
        "restores.undone_by": "the ID of the entry that reverted this restore, or null",
    },
    "drill run": {
        "meets_objective": "null if no objective is configured or no RTO was measured",
        "checks": "in the order in which they ran; a failed check stops the drill, unless it is among the last five",
        "checks.passed": "null if the check could not run",
        "proof": "the verification result that was saved",
        "key_files": "same as in `snapshot verify`",
        "differences": (
            "differences between the snapshot and the current nodes and credentials, with `code`, `summary`, "
            "`before`, `after` and `hinders`. A plan lists them in `surroundings`. The codes are `login.of_then`, "
            "`login.changed`, `login.unknown`, `login.off`, `kubernetes.old_addresses`, `kubernetes.gone_nodes`, "
            "`kubernetes.version`, `kubelet.newer`, `kubelet.version`, `kubelet.configuration`, "
            "`kubernetes.closed_webhooks`, `tokens.refused`, `tokens.nodes_differ`, `authority.changed`, "
            "`authority.nodes_differ`, `encryption.keys_missing`, and `apiserver.` followed by an API server flag "
            "that does not match the database, such as `apiserver.etcd_prefix`"
        ),
    },
    "recover assess": {
        "standing": QuorumStatus,
        "would_tell": "how to determine the quorum status if it is may-return or cannot-tell",
        "members.verdict": MemberVerdict,
        "candidates": "the recommended method first, then the other methods ordered by the data that they keep",
        "candidates.needs": (
            "the flags that you must specify to use the method. Each appears under its [former "
            "name](reference/renamed.md)"
        ),
        "candidates.because": "why the flags are required",
        "candidates.command": "the command that creates the plan for this method",
        "dispute": (
            "why you must choose the method yourself (the members' data differs, or the cluster had more data "
            "earlier), or empty"
        ),
        "urgent": "actions to take first, because data is about to be lost",
        "owners": (
            "controllers and scripts that modify the StatefulSet or its data; all of them must be paused before a "
            "recovery can start"
        ),
        "owners.state": OwnerState,
        "owners.say": "the command that declares the owner as paused, if etcd-dr cannot detect that",
        "histories": (
            "the histories that the data belongs to if there are several, starting with the history of this cluster"
        ),
    },
    "recover plan": {
        "digest": "the digest of all other fields in canonical form; a plan that was edited is rejected",
        "steps.kind": "each kind of step has additional keys",
        "source": "contains `signed_by` if the snapshot has a trusted signature",
        "chosen": (
            "if the change log is replayed on the snapshot, contains `moment` (as does the `fetch-snapshot` step) "
            "with `revision`, `at` (all changes up to this time are included), `stretch`, `changes`, `size_bytes` "
            "and `digest`. For Kubernetes data or a restore point that you specified, "
            "`given_up` describes the discarded later writes with "
            "`since`, `until`, `revisions`, `summed_up` (Events and Leases), `notes`, `more_kinds` and `kinds`. "
            "Each entry of `kinds` has `kind`, `namespace`, `gone_again`, `as_before` and `comes_back`. "
            "A restore's plan can also have `workloads` and `clients`, as in `restore --dry-run`. Another plan has "
            "`checks_current_workloads` if the workloads are checked after it"
        ),
        "statements": (
            "the member states that you declared. If you trusted unsigned snapshots, the plan also lists their IDs "
            "in `trusted_unsigned`"
        ),
    },
    "restore --dry-run": {
        "result": (CheckResult, "the worst result of the checks"),
        "workloads": "the effects on workloads; null unless Kubernetes data would be restored from a backup",
        "workloads.compared_with": "the newer state; empty if none was readable",
        "workloads.source_flags": "the flags of `objects restore` that select the newer state, if it is in the store",
        "workloads.edits": "the changes that etcd-dr makes to the restored data",
        "workloads.edits.etcd_prefix": "empty unless several Kubernetes clusters share this etcd",
        "workloads.effects.is_prevented": "whether etcd-dr prevents the effect",
        "workloads.effects.code": EffectCode,
        "clients": (
            "the keys outside Kubernetes; null unless the recovery affects any. It has `ended_leases` only if leases are not "
            "restored, and `wait_seconds` if etcd stays down until leases have expired"
        ),
        "clients.compared_with": "the newer state; empty if none was readable",
        "clients.is_examined": "false if not even the restore point could be read",
        "clients.leased": (
            "the keys with a lease, grouped by state and prefix. A group of blocked keys has `blocked_seconds`, and "
            "`may_be_data` if blocking needs consent"
        ),
        "clients.leased.state": LeaseState,
        "clients.leased.follows_newer_state": "whether etcd-dr changes the restored data to match the newer state",
        "clients.leased.is_data": "whether the leases are longer than an hour, so that the keys are restored as data",
        "clients.is_final": "whether the newer state is small and current, so that newer holders can keep their keys",
        "clients.leased.names": "the first few keys, without the prefix",
        "clients.changed": "the other keys that have changed since the restore point",
        "clients.changed.state": LaterChange,
    },
    "recover run": {
        "state": (
            RecoveryState,
            (
                "aborted after an abort. A recovery that never started has only `recovery_id`, `cluster`, `state` "
                "and `warnings`"
            ),
        ),
        "journal_lag": "the number of journal entries that have not been copied to the store",
        "now": (
            "null if this command ran the recovery. If the recovery had already finished, nothing is resumed or "
            "undone, and this key contains the current state of the cluster"
        ),
        "now.standing": (QuorumStatus, "same as in `recover assess`"),
        "now.next_step": (
            "empty if the cluster is serving requests with all of its data; otherwise the exit status is 69"
        ),
        "report": "the report that is stored with the journal; if it has `ended_at`, it describes a past state",
        "report.workloads": "as in `restore --dry-run`; null after an abort",
        "report.availability": (
            "the [state of the workloads](../concepts/workloads.md#check-the-workloads) after the recovery; null if "
            "Kubernetes was not interrupted, or if a restore point had no available workloads"
        ),
        "report.availability.problem": "why the workloads were not checked; empty if they were",
        "report.availability.evicted_pods": "the number of pods that the check evicted from lost Nodes",
        "report.availability.workloads.state": WorkloadState,
        "report.availability.workloads.required": "the number of ready pods that the workload needs to count as available",
        "report.clients": "as in `restore --dry-run`; null after an abort",
        "report.advice": "general advice, which the screen omits",
        "report.still_out": "members that the finished recovery did not restore",
        "report.real_loss_revisions": (
            "the number of discarded revisions, or null if it is unknown; never a lower bound"
        ),
        "report.safety_copies": (
            "the path of each node's old data on the machine that ran the recovery. Without a key, only wiped nodes have "
            "a copy. `warnings` explains any other missing copy"
        ),
        "report.safety_snapshot": (
            "the `snapshot_id` and `revision` of the snapshot that contains the discarded writes; empty if none was "
            "taken"
        ),
        "undo": (
            "the `command` that returns to the discarded data with `recover undo`; null if the recovery discarded "
            "nothing, or if a later one has replaced the data"
        ),
        "unencrypted_copies": (
            "the `path`, `size_bytes` and `recovery_id` of each unencrypted copy of etcd's data that this cluster's "
            "recoveries have left on this machine"
        ),
    },
    "recover clean": {
        "deleted": "the deleted items; in a dry run, the items that would be deleted",
        "deleted.node": "null for the copies on this machine",
        "deleted.kind": (OldKind, "what the recovery has left"),
        "deleted.snapshot_id": "the snapshot that has the same data; null if the decision needs no snapshot",
        "deleted.may_be_only_copy": "whether some or all of its data may exist nowhere else, so that its deletion needs consent",
        "kept.next_step": "how to delete the item",
        "unchecked": "the nodes that could not be listed, and may still have old data",
    },
    "recover status": {
        "now": _CURRENT_STATE,
        "recoveries.availability": (
            "the current state of the workloads, like `report.availability` of `restore`; null unless you specify the ID "
            "of a finished recovery that checks them"
        ),
        "recoveries": "all recoveries of the cluster; if you specify an ID, the output is that single recovery",
        "recoveries.undo": "like `undo` of `restore`",
        "recoveries.lock": "the holder of the cluster's lock, for this or another recovery",
        "recoveries.steps.standing": "done, open (started but not finished), failed, undone, to-do or skipped (on a lost node)",
    },
    "recover kit create": {
        "needed": "files that the configuration refers to and that are not included in the kit",
        "needed.setting": _FORMER_KEY,
        "recipients": "the public keys to which the latest verified snapshot is encrypted",
        "snapshot_id": "the latest verified snapshot, or null if no snapshot is verified yet",
        "needed_keys": "the keys that are required to decrypt the other snapshots",
        "signers": "the signers that the kit trusts",
    },
    "recover kit check": {"result": (CheckResult, "the worst result of the checks")},
    "operator request snapshot": {
        "phase": (RequestPhase, "the phase at the time the command exits"),
        "snapshot": "null for a drill, and with `--no-wait`",
        "drill": "null for a snapshot, and with `--no-wait`",
    },
    "operator notify test": {"receivers": "in the order of the configuration; the output never includes their URLs"},
    "status": {
        "severity": (Severity, "the worst severity of any cluster, which is never `info`"),
        "clusters": "one entry for each cluster that was checked",
        "clusters.etcd": EtcdState,
        "clusters.backups": BackupState,
        "clusters.recovery": "the unfinished recovery with the keys of the [status API](status-api.md), or null",
        "clusters.health": "the output of [`status health`](#status-health)",
        "clusters.readiness": "the output of [`status readiness`](#status-readiness)",
        "clusters.objectives": (
            "the output of [`status objectives`](#status-objectives), or null if the store cannot be read"
        ),
    },
    "status health": {
        "version": "with `--watch`, each change prints one document on a single line",
        "severity": Severity,
        "quorum.verdict": (QuorumVerdict, "see [health](concepts/health-checks.md#quorum-status)"),
        "defragmented": (
            "the last [defragmentation](how-to/defragment.md) of each member; `after_bytes` is null if it failed"
        ),
    },
    "recover unblock-pods": {"started": "the pods that were blocked by the scheduling gate"},
    "members defragment": {
        "plan": "the plan before the first member was defragmented; `skipped` gives the reason for skipping a member",
        "obstacle": (
            "the condition that [prevented or stopped](concepts/defragmentation.md#safety-checks) the "
            "defragmentation, or null"
        ),
        "obstacle.reason": DefragmentationBlockReason,
        "alarm": (
            "the [NOSPACE alarm](how-to/defragment.md#disarm-the-nospace-alarm) if it is still active, with the step "
            "that clears it; else null"
        ),
    },
    "doctor": {
        "has_quorum": "null if no member could be queried",
        "nodes": "the keys depend on the platform; this example is for Talos",
        "findings": (
            "on Talos, a finding with a [former code](findings.md#former-codes) appears twice. The second entry has "
            "the former code, and the current code in `same_as`"
        ),
        "not_looked_at": "the checks that could not run on a node, with the reason",
        "summary": "`doctor --explain CODE` prints `code`, `symptom`, `checked` and `remedy` instead",
    },
    "doctor over ssh": {
        "platform": "static-pod or systemd",
        "nodes.etcd_running": "null if it could not be determined",
        "nodes.member_id": "null if the member list has no member for the node",
    },
    "upgrade check": {
        "findings": "in the order in which to fix them",
        "running": "only the minor version if the patch version cannot be determined from a file",
        "not_looked_at": "the checks that could not run and are required for the verdict READY",
        "not_looked_at.member": "null if the check applies to the cluster",
        "way_back": "the pinned snapshot: `snapshot`, `taken_at`, `etcd`",
    },
    "upgrade status": {
        "stage": (
            UpgradeStage,
            "last-moment means that all members run the new release, but the cluster version is still the old one",
        ),
        "returned_members": "for each member, the removed members that have reappeared in its member list",
        "ways": "for `upgrade rollback-plan`, the rollback paths with the best available path first; empty for `upgrade status`",
        "ways.name": RollbackPathName,
    },
    "upgrade test": {
        "passed": "null if it could not be determined",
        "does_not_prove": "the limitations of a rehearsal from a snapshot, or null",
    },
    "snapshot verify-external": {
        "interval_seconds": "the interval between external backups, or null if there are too few files to determine it",
        "files": "the files that were read, newest first",
        "files.fault": "the type of problem with the file; `reason` has the details",
        "files.proven": "same as the `level` of a snapshot",
        "files.warnings": "same as in `snapshot status`",
        "passed_over": "the number of skipped files in each category",
        "skipped": "the `name` and category (`what`) of each file that was inspected and skipped",
        "findings": "for the codes, see [external backups](external-backups.md#findings)",
        "restored_in_seconds": "null without `--drill`, or if the drill could not run",
        "drill_problem": "why the drill could not run",
    },
    "status readiness": {
        "recoverable": (ReadinessVerdict, "[why](concepts/recovery-readiness.md)"),
        "as_of": "when the store was last read",
        "loss_at_worst_seconds": (
            "the data loss window just before the next snapshot is verified, or null if no snapshot is scheduled"
        ),
        "estimate.basis": (
            RtoBasis,
            "either measured in a drill and scaled by database size, or based on typical rates",
        ),
        "estimate.nodes_seconds": "the estimated time of the steps on the nodes, which a drill does not measure",
        "reasons.weight": ReasonWeight,
    },
    "status objectives": {
        "status": (
            ObjectiveStatus,
            "the worse of the RPO and RTO statuses (see [objectives](how-to/set-objectives.md))",
        ),
        "rto.basis": (RtoBasis, "same as in `status readiness`"),
        "rto.growth": "the growth of the database since the drill",
        "history": "null if no RPO is configured; shares are fractions of 1",
        "history.budget_left": "negative if the error budget is exceeded",
        "drills": "same as in `drill list`, newest first",
    },
    "status report": {
        "signer": "null if the reports are not signed",
        "reports.answer": ReportVerdict,
        "refused": "clusters without a report, each with its error",
    },
    "report file": {
        "answer": (ReportVerdict, "unknown means that no data is available"),
        "since": "the start of the reporting period, which lasts until `until`",
        "snapshots.kept": (
            "the number of retained snapshots; `encrypted` is the number of those snapshots that are encrypted"
        ),
        "rpo.kept_share": "the fraction of the time with data in which the RPO was met",
        "rpo.gaps.end": "null if the gap was ongoing",
        "rpo.gaps.seconds": "the duration of the gap within the month",
        "rpo.unknown": "periods for which no data is available",
    },
}
