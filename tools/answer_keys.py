"""What keys of JSON answers mean, where their names do not say it: rows of docs/reference/json-output.md.

- A row belongs to an answer, or to an object that stands in several (`<snapshot>`), and is named as its key is, a deeper
  one with dots. A test fails where there is no such key.
- Where a key has one of some words, the row names their enumeration, so that they are never out of date.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from etcd_dr.domain.database import DamageSeverity
from etcd_dr.domain.health.quorum import QuorumVerdict
from etcd_dr.domain.health.report import MemberRole, Severity
from etcd_dr.domain.nodes.owners import OwnerState
from etcd_dr.domain.objects.plan import ObjectAction, Outcome
from etcd_dr.domain.objects.rules import Word
from etcd_dr.domain.readiness.kit import KitResult
from etcd_dr.domain.readiness.objectives import ObjectiveStatus, RtoBasis
from etcd_dr.domain.readiness.report import Answer
from etcd_dr.domain.readiness.verdict import Recoverable, Weight
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import Way
from etcd_dr.domain.recovery.journal import RecoveryState
from etcd_dr.domain.requests import RequestPhase
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import DataPresence
from etcd_dr.domain.snapshots.proof import ProofLevel, ProofResult
from etcd_dr.domain.upgrades.standing import Stage, WayName
from etcd_dr.domain.upkeep.plan import Reason
from etcd_dr.workflows.objects.dry_run import State

Meaning = str | type[StrEnum] | tuple[type[StrEnum], str]

_SEEN_NOW = "what is seen at this moment, where no recovery is unfinished; else null"

MEANINGS: Mapping[str, Mapping[str, Meaning]] = {
    "<snapshot>": {
        "level": (ProofLevel, "the highest proof that passed; null: none, or damaged"),
        "data": (DataPresence, "what the listing tells of the data object; `is_damaged` is true unless it is present"),
        "signature.standing": (Standing, "not-asked: no signer is trusted by name"),
        "signature.signer": "who signed it; of an untrusted one the key's fingerprint",
    },
    "<proof>": {
        "level": ProofLevel,
        "result": ProofResult,
        "drill": "null at every level but restorable",
        "drill.rto_seconds": "null where not every phase was run",
        "drill.moment": "a moment behind the snapshot that was tried as well, or null",
    },
    "<needed key>": {
        "recipients": "any one of them is enough",
        "snapshots": "how many this key opens, and those at hand do not",
        "is_at_hand": "null where that [cannot be told](security.md)",
    },
    "<member status>": {"role": (MemberRole, "voter: a listed one that does not answer")},
    "<finding>": {
        "code": "all of them: [findings](findings.md)",
        "severity": Severity,
        "member": "null: it is about the cluster",
    },
    "<way>": {
        "way": Way,
        "obstacle": "why it cannot be taken; empty: it can",
        "needs_hands": "what is left to you",
    },
    "snapshot list": {
        "snapshots": "the newest first",
        "snapshots.caution": "null, or why it is probably not the snapshot to restore: `message`, and `kind`, which is "
        "`emptied-cluster` or `before-recovery`",
        "unsigned": "snapshots that no trusted signer vouches for, which are never among the others",
        "hidden": "snapshots that delete markers hide, newest first: `snapshot_id`, `taken_at`, `hidden_at`",
        "hidden_warning": "null, or the warning about `hidden` or `hidden_check_failure`: `code`, `summary`, `next_step`",
        "hidden_check_failure": "null, or why the bucket could not be checked for hidden snapshots: `error_code`, "
        "`reason`, `next_step`, `is_versioned` (null if unknown)",
        "vanished": "those that are gone, and that nobody says to have removed: `snapshot_id`, `named_by`",
        "unreadable": "folders whose manifest cannot be read: `name`, `code`, `reason`",
        "uncommitted": "folders without a manifest: `name`, `newest_object_at`, `objects`, `bytes`",
        "elsewhere": "where there are no snapshots, clusters nearby that have some: `cluster`, `store`",
        "changes.covered": "of which times [every moment](changes.md) can be had; one entry more for each gap",
        "changes.is_recorded": "whether changes are still recorded; null: there is no log",
    },
    "snapshot sign": {
        "snapshots.problem": "what was found, and why it is not signed",
        "snapshots.not_made": "as with `snapshot verify`",
        "signed_before": "ids that were named and that a trusted signer vouches for already",
        "removed": "ids of snapshots that were gone, and that are recorded as removed",
    },
    "snapshot import": {
        "imported.is_new": "false: the same database was in the store before",
        "refused": "objects below `--object PREFIX/` that could not be used: `file`, `code`, `message`",
    },
    "snapshot fetch": {
        "file": "null without `--to`, as `size_bytes` and `digest` are",
        "companions": "the files that `--companions` wrote",
        "restore_command": "makes a cluster of one member; null where there is no file",
        "member_commands": "restore several members as one cluster, each on its own node, by their names",
        "moment": "what was built of the snapshot and the changes behind it; null: the snapshot as it is",
        "moment.at": "when its last change came",
        "raised_by": "by how much `--raised` raised the file's revisions",
    },
    "snapshot pin": {"pin": "as it is [stored](stored-records.md)"},
    "snapshot delete": {"moments_lost": "times of which the [log of changes](changes.md) had every moment"},
    "drill list": {"drills": "the last one of each snapshot, the newest first"},
    "snapshot undelete": {
        "snapshots": "the snapshots that were restored, or with `--dry-run` would be, newest first",
        "objects": "the keys of all objects whose delete markers were removed, or would be",
    },
    "config check": {"asked_store": "with `--store`: `url`, `seen`, `advice`"},
    "config show": {"settings.from": "a variable, file or default"},
    "config unit": {"unit": "the whole unit as one text"},
    "keygen": {
        "recipient": "with `--to` only, else the key pair itself is printed; with `--signing`: `file`, `public_key_file`, `signer`"
    },
    "error": {
        "error.code": "all of them, and which are retryable: [exit statuses](exit-statuses.md#errors-and-their-codes)",
        "error.context": "evidence, as pairs of its own",
        "error": "with `recovery.nothing_possible` it has `ways` as well: of each `way`, `target`, `command`, what it `loses`, "
        "`because` of what it needs a word, and its `obstacle`",
    },
    "snapshot save": {
        "proofs": "those made on the way",
        "phases": "they overlap, so their seconds add up to more than the whole",
    },
    "snapshot show": {
        "manifest": "as it is [stored](stored-records.md), and so are proofs and pin",
        "caution": "as in `snapshot list`",
        "moment": "the one between two snapshots that was named, if one was",
        "moment.revision": "null where a time was named",
        "moment.stored_bytes": "those of the changes",
        "usage": "[what fills it](../snapshots.md#what-fills-etcd); null: taken before this was kept",
    },
    "snapshot status": {
        "file": "of a moment between two snapshots, the one that it was built of",
        "layers": "from the outside in",
        "warnings": "reasons why `etcdutl` rejects an intact file, each with `code`, `summary`, `next_step` and `command` "
        "([padded snapshots](../import.md#padded-snapshots))",
        "trailer.matches": "null: not compared, because the file is large (`--full`)",
        "status": "null: a part of the database could not be read, so no number would be true",
        "status.hash_kv": "null unless `--full` was said",
        "status.usage": "[what fills it](../snapshots.md#what-fills-etcd); null: it is damaged, or large (`--full`)",
        "findings": "`code`, `severity` (" + ", ".join(DamageSeverity) + "), `where`, `detail`",
    },
    "snapshot verify": {
        "verified.not_made": "levels that could not be carried out: `level`, `code`, `reason`",
        "verified.not_recorded": "why the store refused to keep the proofs; null: it kept them",
        "verified.companions": "the result of comparing the files beside the database; null: there are none",
        "verified.key_files": "how many encrypted values the API server's key files open, where an identity opens the snapshot",
        "verified.changes": "whether the snapshot before it and the [log of changes](changes.md) behind that one give this "
        "snapshot; null: no log leads to it",
    },
    "snapshot prune": {
        "decisions": "one for each snapshot, with all of its reasons",
        "decisions.spared_because": "why one that was to be removed was not: pinned meanwhile, or locked by the store",
        "uploads": "interrupted ones: `name`, `action` (remove, keep, locked), `reason`",
        "changes": "what goes of the [log of changes](changes.md)",
    },
    "objects list": {
        "counts": "empty where objects are listed, and the other way round",
        "objects.encrypted": "set where the API server's key is missing",
        "objects.deleted_at": "with `--deleted`",
        "objects.went_with": "with `--deleted`: the namespace or definition that took it along",
    },
    "objects show": {
        "kind": "the object itself, as the API has it; a deleted one without its status. What no API server translates has "
        "protobuf instead, with apiVersion, kind and metadata in it, and fields by their numbers",
    },
    "objects diff": {
        "objects.state": State,
        "objects.problem": "why it could not be compared",
        "objects.changes.then": "null: the field is not there; so for now",
    },
    "objects history": {
        "versions": "the newest first",
        "versions.writes": "since the object was created",
        "versions.source": "the id of a snapshot; etcd: its last minutes; log: the log of changes",
    },
    "objects restore": {
        "plan.action": ObjectAction,
        "plan.needs": (Word, "what `--allow` must say for an action ask"),
        "plan.dry_run": "what the server said with `--dry-run`",
        "results": "empty with `--dry-run`",
        "results.outcome": Outcome,
        "results.way_on": "what to do about that which holds an object",
        "left_out": "what was meant and needs a person",
        "left_out.command": "brings it back; null: it is from the plan",
    },
    "drill run": {
        "meets_objective": "null: there is no objective, or no RTO",
        "checks": "in the order in which they were made; one that fails ends the drill, except among the last five",
        "checks.passed": "null: it could not be made",
        "proof": "what was kept",
        "key_files": "as with `snapshot verify`",
        "differences": "in what the snapshot does not fit the nodes and logins of today: `code`, `summary`, `before`, `after`, "
        "`hinders`; a plan has the same as `surroundings`. Codes: `login.of_then`, `login.changed`, `login.unknown`, `login.off`, "
        "`kubernetes.old_addresses`, `kubernetes.gone_nodes`, `kubernetes.closed_webhooks`, `tokens.refused`, "
        "`tokens.nodes_differ`, `authority.changed`, `authority.nodes_differ`, `encryption.keys_missing`, and `apiserver.` with a "
        "flag of the API server that does not fit the database, such as `apiserver.etcd_prefix`",
    },
    "recover assess": {
        "standing": QuorumStatus,
        "would_tell": "what would decide it, where the standing is may-return or cannot-tell",
        "members.verdict": MemberVerdict,
        "candidates": "the recommended method first, then the others by the data that they keep",
        "candidates.needs": "the flags that a person must say before it is taken",
        "candidates.because": "why they are needed",
        "candidates.command": "makes its plan",
        "dispute": "why only a person can decide: members' data differ, or the cluster had more before; else empty",
        "urgent": "what to do before anything else, because data is about to vanish",
        "owners": "what else writes a StatefulSet or its data; no recovery begins while one is not paused",
        "owners.state": OwnerState,
        "owners.say": "the command by which a person says that it is paused, where that cannot be seen",
        "histories": "each history that the data is of, where there are several; this cluster's own first",
    },
    "recover plan": {
        "digest": "of everything else in canonical form, so that a plan that was changed by hand is refused",
        "steps.kind": "a step has what its kind needs, beside the first keys",
        "source": "has `signed_by` where a trusted signer vouches for the snapshot",
        "chosen": "has `moment`, as a step `fetch-snapshot` has, where the log of changes goes behind the snapshot: `revision`, `at` "
        "(everything until then is in it), `stretch`, `changes`, `size_bytes`, `digest`. One to a moment that was named has `given_up`, "
        "what came later: `since`, `until`, `revisions`, `summed_up` (Events and Leases), `notes`, `more_kinds`, and `kinds` with `kind`, "
        "`namespace`, `gone_again`, `as_before`, `comes_back`",
        "statements": "what a person said about members; where snapshots that nobody signed were trusted, the plan has "
        "`trusted_unsigned` with their ids, too",
    },
    "restore --dry-run": {"result": (KitResult, "the worst result of the checks")},
    "recover run": {
        "state": (
            RecoveryState,
            "after an abort aborted. One that never began has `recovery_id`, `cluster`, `state` and `warnings` alone",
        ),
        "journal_lag": "how many entries the store lacks",
        "now": "null after what this command did. Where the recovery was over before, nothing is resumed or taken back, and this "
        "is what is seen at this moment",
        "now.standing": (QuorumStatus, "as with `recover assess`"),
        "now.next_step": "empty while the cluster serves with all that it had; else the exit status is 69",
        "report": "what was kept beside the journal; history where it has `ended_at`",
        "report.still_out": "members that a finished recovery did not bring back",
        "report.real_loss_revisions": "the number of discarded revisions, or null if it is unknown; never a lower bound",
        "report.safety_snapshot": "the `snapshot_id` and `revision` of the snapshot that contains the discarded writes; "
        "empty if none was taken",
        "unencrypted_copies": "the `path`, `size_bytes` and `recovery_id` of each copy of etcd's data that this cluster's "
        "recoveries have left on this machine",
    },
    "recover status": {
        "now": _SEEN_NOW,
        "recoveries": "all of the cluster; with an id one of them by itself",
        "recoveries.lock": "who holds the cluster's lock, for this recovery or another one",
        "recoveries.steps.standing": "done, open (begun and not ended), failed, undone or to-do",
    },
    "kit create": {
        "needed": "files that the configuration names and the kit does not hold",
        "recipients": "public halves of the keys that open the newest proven snapshot",
        "snapshot_id": "that snapshot; null: there is none yet",
        "needed_keys": "they open the others",
        "signers": "trusted by the kit",
    },
    "kit check": {"result": (KitResult, "the worst of the checks")},
    "request snapshot": {
        "phase": (RequestPhase, "as it is when the command ends"),
        "snapshot": "null for a drill, and with `--no-wait`",
        "drill": "null for a snapshot, and with `--no-wait`",
    },
    "notify test": {"receivers": "in the order of the configuration; no answer has their addresses"},
    "health": {
        "version": "with `--watch` there is one such document a line, for each change",
        "severity": Severity,
        "quorum.verdict": (QuorumVerdict, "[what they mean](health.md)"),
        "defragmented": "the last [defragmentation](upkeep.md) of each member; `after_bytes` is null where it failed",
    },
    "recover release": {"started": "the pods that waited behind the gate"},
    "members defragment": {
        "plan": "as it was before the first member; `skipped` says why one is left out",
        "obstacle": "what [forbids it](upkeep.md#what-forbids-it), or ended it early; else null",
        "obstacle.reason": Reason,
        "alarm": "the [NOSPACE alarm](upkeep.md#the-nospace-alarm) if it is still active, with the step that clears it; else null",
    },
    "doctor": {
        "has_quorum": "null: no member could be asked",
        "nodes": "as the platform has them; these are Talos'",
        "findings": "one that [once had another code](findings.md#former-codes) comes twice on Talos: the second has the former "
        "code, and the present one in `same_as`",
        "not_looked_at": "every question that a node left open, with the reason",
        "summary": "`doctor --explain CODE` answers with `code`, `symptom`, `checked` and `remedy` instead",
    },
    "doctor over ssh": {
        "platform": "static-pod or systemd",
        "nodes.etcd_running": "null: that could not be told",
        "nodes.member_id": "null: the member list has no member for the node",
    },
    "upgrade check": {
        "findings": "in the order of their cure",
        "running": "only a minor where a file does not tell the patch",
        "not_looked_at": "what a verdict of sound lacks",
        "not_looked_at.member": "null: it is of the whole cluster",
        "way_back": "the pinned snapshot: `snapshot`, `taken_at`, `etcd`",
    },
    "upgrade status": {
        "stage": (Stage, "last-moment: all members run the new release, and the cluster still goes by the old one"),
        "returned_members": "by member, whom its list shows again though they were removed",
        "ways": "of `upgrade back`, the best open one first; empty for `upgrade status`",
        "ways.name": WayName,
    },
    "upgrade rehearse": {
        "passed": "null: that could not be told",
        "does_not_prove": "what a rehearsal from a snapshot leaves open; else null",
    },
    "watch": {
        "interval_seconds": "how often the other tool writes; null: too few files tell it",
        "files": "those that were read, the newest first",
        "files.fault": "what is wrong with one, and `reason` says why",
        "files.proven": "as level of a snapshot",
        "files.warnings": "as in `snapshot status`",
        "passed_over": "the number of skipped files in each category",
        "skipped": "the `name` and category (`what`) of each file that was inspected and skipped",
        "findings": "their codes: [watching](watching.md)",
        "restored_in_seconds": "null without `--drill`, and where that could not be tried",
        "drill_problem": "why it could not be tried",
    },
    "readiness": {
        "recoverable": (Recoverable, "[why](status-page.md)"),
        "as_of": "when the store was last read",
        "loss_at_worst_seconds": "what would be lost just before the next snapshot is proven; null: no next one is known",
        "estimate.basis": (RtoBasis, "measured and scaled by size, or typical rates that were never tried here"),
        "estimate.nodes_seconds": "what is done on the nodes, which no drill measures",
        "reasons.weight": Weight,
    },
    "objectives": {
        "status": (ObjectiveStatus, "the worse of the two ([objectives](objectives.md))"),
        "rto.basis": (RtoBasis, "as in `readiness`"),
        "rto.growth": "how much larger the database is than the drilled one",
        "history": "null: no RPO is configured. Its shares are of 1",
        "history.budget_left": "below 0: it is overdrawn",
        "drills": "as in `drill list`, the last ones first",
    },
    "report": {
        "signer": "null: nothing was signed",
        "reports.answer": Answer,
        "refused": "clusters without a report, each with its error",
    },
    "report file": {
        "answer": (Answer, "unknown: there is no evidence"),
        "since": "it speaks of the time from here to `until`",
        "snapshots.kept": "how many are still there, and `encrypted` says how many of them are",
        "rpo.kept_share": "of the known time",
        "rpo.gaps.end": "null: it was not over",
        "rpo.gaps.seconds": "what lies in the month",
        "rpo.unknown": "time of which there is no evidence",
    },
}
