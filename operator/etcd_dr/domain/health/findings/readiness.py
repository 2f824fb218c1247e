"""The rules for `etcd-dr status readiness`, which check whether a restore could succeed now.

`ORDERED_RULES` selects the store rules that affect a restore, and adds the rules of this module.
domain/readiness/verdict.py derives the verdict from their findings. A critical finding means that a restore is
impossible, unless that module specifies another effect.

The rules examine the newest verified snapshot and its change log. They do not consider recovery from surviving members.
Prerequisites that cannot be confirmed from the store, such as access to the private key, are reported as unverified
until they are tested.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta

from etcd_dr.domain.clock_skew import format_time_ago, is_in_future, time_since
from etcd_dr.domain.copies.lag import MAX_COPY_LAG
from etcd_dr.domain.findings import Finding, FindingCode, Severity
from etcd_dr.domain.health.findings import copies, intent, member_files, recipients, rule, store
from etcd_dr.domain.health.findings.rule import Rule, RuleMatch
from etcd_dr.domain.health.readiness_facts import ReadinessFacts
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.readiness.dry_runs import unresolved_failure, valid_passes
from etcd_dr.domain.readiness.ownership import MISMATCH_HINT
from etcd_dr.domain.readiness.redundancy import SnapshotPresence, evaluate_redundancy
from etcd_dr.domain.retention.policy import forecast_retention
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.clones import CLONE_HINT, RIVAL_HINT, describe_clone, describe_rivals
from etcd_dr.domain.snapshots.control_plane_files import LOCAL
from etcd_dr.domain.snapshots.deletion_advice import restore_hint
from etcd_dr.domain.snapshots.evaluation import evaluate_drills, evaluate_newest, with_external_hint
from etcd_dr.domain.snapshots.keys import needed_keys, unavailable_next_recipients
from etcd_dr.domain.snapshots.manifest import MissingControlPlaneFile, recipients_of
from etcd_dr.domain.snapshots.mass_deletion import describe_deletion, drop_between_snapshots
from etcd_dr.domain.snapshots.recorded_intent import recorded_operator
from etcd_dr.domain.snapshots.regressions import find_history_break, find_regressions
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import FailedDryRun, PassedDryRun, VerificationLevel
from etcd_dr.domain.text import escape_unprintable, format_count, format_duration
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint

_LIST_SNAPSHOTS_HINT = hint("List the snapshots and their verification results:", ShellCommand("etcd-dr snapshot list"))
_COMPARE_HINT = hint(
    "Take a new snapshot, which is compared with the members that respond:", ShellCommand("etcd-dr snapshot save")
)
_CONFIGURE_NODES_HINT = hint(
    "Set up access to the nodes, then test it with `etcd-dr restore --dry-run`. For instructions, run:",
    ShellCommand("etcd-dr docs set-up-node-access"),
    "The backup is not affected. To restore it manually, see `etcd-dr docs restore-without-etcd-dr`.",
)
_NODES_CHECK = "nodes"
"""The code of a dry run's check for usable nodes. The reason of a recorded failure starts with the check's code."""
_MASS_DELETION_PERCENT = 50.0
_NATIVE_RECIPIENT = re.compile(r"age1[a-z0-9]{58}")
_MAX_DRY_RUN_AGE = timedelta(days=90)
_MAX_AGE_OF_UNKNOWN_SCHEDULE = timedelta(hours=36)


@rule.readiness(
    FindingCode(
        "store.unreachable",
        "unknown",
        "etcd-dr cannot read the store. If the operator read it earlier, the other reasons describe the last known "
        "state.",
        "Run `etcd-dr snapshot list` to see the error.",
    ),
    FindingCode(
        "store.not_asked",
        "unknown",
        "The operator has not read the store yet.",
        "Check again in a moment.",
    ),
    FindingCode(
        "store.reading_old",
        "unknown",
        "The operator has not read the store recently, so the store's current contents are unknown.",
        "Check the operator's log.",
    ),
)
def store_freshness(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    failure = facts.store_failure
    read_at = facts.read_at
    if failure is not None:
        since = f" (last read {read_at:%Y-%m-%d %H:%M:%S} UTC)" if read_at else ""
        summary = f"cannot read the store{since}: {failure.message}"
        yield RuleMatch(summary, failure.next_step or _LIST_SNAPSHOTS_HINT, code="store.unreachable")
    elif read_at is None:
        yield RuleMatch("the store has not been read yet", "Check again in a moment.", code="store.not_asked")
    elif facts.now - read_at > facts.settings.reading_max_age:
        summary = (
            f"the store was last read {format_duration(facts.now - read_at)} ago, so its current contents are unknown"
        )
        yield RuleMatch(summary, "Check the operator's log.", code="store.reading_old")


@rule.restore_source(
    FindingCode(
        "snapshot.unreadable",
        "warning",
        "etcd-dr cannot read a newer snapshot's manifest, so a restore would skip that snapshot. This code also "
        "reports an unreadable verification result of the newest verified snapshot.",
        "Make the record readable, or take a new snapshot.",
    )
)
def unreadable_newer_records(facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    if unreadable := facts.catalog.unreadable_after(source):
        yield RuleMatch(
            f"cannot read the newer snapshot {unreadable[-1].name}, so a restore would skip it: {unreadable[-1].reason}",
            hint("Make its manifest readable, or take a new snapshot:", ShellCommand("etcd-dr snapshot save")),
        )
    elif unreadable := facts.catalog.unreadable_results_of(source):
        yield RuleMatch(
            f"cannot read the verification result {unreadable[0].name}, which may report damage: "
            f"{unreadable[0].reason}",
            hint("Make the result readable, or take a new snapshot:", ShellCommand("etcd-dr snapshot save")),
        )


@rule.restore_source(
    FindingCode(
        "copy.unreadable",
        "warning",
        "One of several stores cannot provide the newest verified snapshot, but another store can.",
        "Run `etcd-dr config check --store NAME`.",
    ),
    FindingCode(
        "copy.damaged",
        "warning",
        "The newest verified snapshot is damaged in one store, but intact in another.",
        "Run `etcd-dr snapshot verify --repair ID`.",
    ),
    FindingCode(
        "copy.missing",
        "warning, info",
        "A store does not have the newest verified snapshot. The severity is `info` if the store is less than 30 "
        "minutes behind.",
        "Run `etcd-dr snapshot copy --to NAME`.",
    ),
)
def source_in_each_store(facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    redundancy = evaluate_redundancy(facts.catalog, source)
    for state in redundancy.stores if redundancy is not None else ():
        next_step = hint("Copy it from another store:", ShellCommand(f"etcd-dr snapshot copy --to {state.name}"))
        if state.read_failure is not None and source.read_failure is None:
            summary = f"cannot read snapshot {source.id} from store {state.name}: {state.read_failure.message}"
            yield RuleMatch(summary, state.read_failure.next_step, code="copy.unreadable")
        elif state.presence is SnapshotPresence.DAMAGED:
            repair = hint(
                "Repair it from another store:", ShellCommand(f"etcd-dr snapshot verify --repair {source.id}")
            )
            yield RuleMatch(f"snapshot {source.id} is damaged in store {state.name}", repair, code="copy.damaged")
        elif state.presence is SnapshotPresence.MISSING:
            severity = Severity.WARNING if _is_copy_overdue(facts, state.name) else Severity.INFO
            summary = f"store {state.name} does not have snapshot {source.id}"
            yield RuleMatch(summary, next_step, code="copy.missing", severity=severity)


def _is_copy_overdue(facts: ReadinessFacts, store_name: str) -> bool:
    """Return whether a store is further behind than a copy in progress would explain."""
    for snapshot in reversed(facts.catalog.snapshots):
        if not snapshot.is_verified:
            continue
        if any(location.store == store_name for location in snapshot.locations):
            return False
        if facts.now - snapshot.finished_at > MAX_COPY_LAG:
            return True
    return True


@rule.readiness(
    FindingCode(
        "quorum.lost",
        "warning",
        "The cluster has lost quorum. A surviving member might have newer data than the store.",
        "Run `etcd-dr restore`.",
    )
)
def lost_quorum(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    if facts.quorum is not None and facts.quorum.verdict is QuorumVerdict.LOST_MAY_RETURN:
        yield RuleMatch(
            f"quorum is lost: {facts.quorum.reason}",
            hint(
                "A surviving member may have newer data than the store, and bringing the other members back online "
                "loses nothing. If you cannot, choose a recovery method:",
                ShellCommand("etcd-dr restore"),
            ),
        )


@rule.restore_source(
    FindingCode(
        "snapshot.newest_damaged",
        "warning",
        "The newest snapshot is damaged, so a restore would use an older snapshot.",
        "Take a new snapshot with `etcd-dr snapshot save`.",
    ),
    FindingCode(
        "snapshot.newest_unproven",
        "warning",
        "The newest snapshot has not been verified, so a restore would use an older snapshot.",
        "Run `etcd-dr snapshot verify ID`.",
    ),
)
def fallback_to_older_snapshot(facts: ReadinessFacts, source: Snapshot) -> Iterator[Finding]:
    newest = facts.catalog.newest or source
    finding = evaluate_newest(newest, source)
    if not finding.is_ok:
        yield replace(with_external_hint(finding, is_external=facts.settings.is_external), severity=Severity.WARNING)


@rule.readiness(
    FindingCode(
        "data.mass_deletion",
        "warning",
        "A mass deletion occurred, so the newest snapshot might be missing keys that you need.",
        "Review the deletion before you start a restore. See `etcd-dr docs detect-mass-deletion`.",
    )
)
def deleted_keys(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    """Report a mass deletion detected by the operator or found in on-demand snapshots.

    Only on-demand snapshots are checked for a large drop in the key count. Between scheduled snapshots, the operator
    monitors the count and can distinguish a sudden deletion from a gradual decline, such as batch job cleanup.
    """
    deletion = facts.snapshots.mass_deletion if facts.snapshots is not None else None
    if deletion is not None:
        yield RuleMatch(
            f"{deletion.drop.percent:.0f}% of all keys were deleted at {deletion.drop.at:%Y-%m-%d %H:%M} UTC and may "
            f"be missing from the newest snapshot; snapshot {deletion.snapshot_id} contains them",
            hint(
                "Review the deletion before you start a restore.",
                restore_hint(deletion),
                "After you have restored the keys, or if the deletion was intentional, acknowledge it:",
                ShellCommand(f"etcd-dr snapshot unpin {deletion.snapshot_id}"),
            ),
        )
        return
    drop = drop_between_snapshots(facts.catalog, facts.mass_deletion) if facts.mass_deletion is not None else None
    if drop is None or drop.percent < _MASS_DELETION_PERCENT:
        return
    before, newest = [snapshot for snapshot in facts.catalog.snapshots if snapshot.is_verified][-2:]
    if before.summary.reason == newest.summary.reason == "on-demand":
        yield RuleMatch(
            f"the newest snapshot has {format_count(drop.keys_after, 'key')}, down from {drop.keys_before} in the "
            "previous "
            "snapshot",
            hint(
                "If the deletion was unintentional, pin the previous snapshot:",
                ShellCommand(f"etcd-dr snapshot pin {before.id}"),
                restore_hint(describe_deletion(facts.catalog, drop, before)),
                "After you have restored the keys, or if the deletion was intentional, take a new snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            ),
        )


@rule.restore_source(
    FindingCode(
        "schedule.none",
        "warning, info",
        "No snapshot schedule is configured. The severity is `info` for external backups, and if a scheduled "
        "snapshot was taken in the last 36 hours by an earlier release, which did not record its schedule.",
        "Add a schedule, or specify the operator's configuration with `--config FILE`.",
    )
)
def no_schedule(facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    if facts.interval is not None:
        return
    is_external = facts.settings.is_external
    if is_external and store.evaluate_stale_snapshot(facts.snapshots, facts.now) is None:
        summary = "the backup schedule is not known yet, so a daily schedule is assumed"
        yield RuleMatch(
            summary,
            "The schedule will be inferred from the backup files. To set it now, add a schedule for the cluster in "
            "etcd-dr.yaml.",
            severity=Severity.INFO,
        )
    elif _has_unknown_schedule(facts):
        yield RuleMatch(
            "the operator has not recorded its schedule, so it is unknown whether the backups are current",
            "Upgrade the operator, or specify its configuration or Helm values with --config FILE.",
            severity=Severity.INFO,
        )
    elif not is_external:
        age = time_since(source.current_at, now=facts.now) if source.current_at is not None else None
        so_far = f" ({format_duration(age)} so far)" if age is not None else ""
        yield RuleMatch(
            f"no snapshot schedule is configured, so the potential data loss keeps growing{so_far}",
            "Add a schedule for the cluster in etcd-dr.yaml, and run the operator. If the operator already has a "
            "schedule, specify its configuration with --config FILE.",
        )


def _has_unknown_schedule(facts: ReadinessFacts) -> bool:
    if facts.is_configured or ((settings := recorded_operator(facts.catalog)) is not None and settings.cron is None):
        return False
    return any(
        snapshot.is_verified
        and snapshot.summary.reason == "scheduled"
        and facts.now - snapshot.taken_at < _MAX_AGE_OF_UNKNOWN_SCHEDULE
        for snapshot in reversed(facts.catalog.snapshots)
    )


@rule.readiness(
    FindingCode(
        "snapshot.failing",
        "warning",
        "The last scheduled snapshot failed.",
        "Run `etcd-dr snapshot save` to see the error.",
    )
)
def failed_runs(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    if facts.failures:
        runs = "scheduled snapshot" if facts.failures == 1 else f"{facts.failures} scheduled snapshots"
        yield RuleMatch(
            f"the last {runs} failed, so the next snapshot may also fail",
            hint("Fix the error in the operator's log, then take a snapshot:", ShellCommand("etcd-dr snapshot save")),
        )


@rule.restore_source(
    FindingCode(
        "nodes.no_access",
        "critical, warning",
        "None of the nodes is accessible from this machine, or none is configured and no dry run could use "
        "any. The severity is `warning` if some nodes are accessible.",
        "See `etcd-dr docs set-up-node-access`.",
    ),
    FindingCode(
        "nodes.not_checked",
        "warning, info",
        "Node access was not checked, and there is no current dry run. The operator reports the severity `info`, "
        "unless only the members' endpoints are configured.",
        "Run `etcd-dr restore --dry-run` on the machine that you would restore from.",
    ),
    FindingCode(
        "nodes.checked_earlier",
        "info",
        "Node access was checked by an earlier dry run.",
        "No action is needed.",
    ),
)
def node_access(facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    if facts.settings.server is not None:
        return  # k3s, RKE2 and k0s are restored with their own commands
    if not facts.node_access and (dry_run := _current_dry_run(facts, source)) is not None:
        checked = format_time_ago(dry_run.at, now=facts.now)
        yield RuleMatch(f"access to the nodes was last checked {checked} by {dry_run.by}", code="nodes.checked_earlier")
        return
    if (failure := _failure_without_nodes(facts)) is not None:
        yield RuleMatch(
            f"a restore cannot start, because no nodes are configured and {_describe_failure(failure, facts)}",
            _CONFIGURE_NODES_HINT,
            code="nodes.no_access",
            severity=Severity.CRITICAL,
        )
        return
    if not facts.node_access and unresolved_failure(facts.catalog.snapshots) is not None:
        return  # `failed_dry_run` has the same advice.
    if not facts.node_access:
        is_unconfigured = facts.settings.has_only_endpoints
        severity = Severity.INFO if facts.node_access is None and not is_unconfigured else Severity.WARNING
        cause = "no nodes are configured" if is_unconfigured else "access to the nodes was not checked"
        yield RuleMatch(
            f"{cause}, so it is unknown whether a restore can start",
            _node_check_hint(facts),
            code="nodes.not_checked",
            severity=severity,
        )
        return
    nodes_by_cause: dict[str, list[str]] = {}
    failures: dict[str, Failure] = {}
    for node in facts.node_access:
        if node.failure is not None:
            nodes_by_cause.setdefault(node.failure.message, []).append(node.name)
            failures.setdefault(node.failure.message, node.failure)
    has_no_access = all(node.failure is not None for node in facts.node_access)
    severity = Severity.CRITICAL if has_no_access else Severity.WARNING
    for cause, names in nodes_by_cause.items():
        summary = f"cannot access {', '.join(names) or 'the nodes'} from this machine for a restore: {cause}"
        evidence = {"nodes": ", ".join(names), "error_code": failures[cause].code}
        yield RuleMatch(
            summary, failures[cause].next_step, evidence=evidence, code="nodes.no_access", severity=severity
        )


@rule.restore_source(
    FindingCode(
        "dry_run.failed",
        "warning",
        "The last dry run failed, so earlier dry runs no longer count.",
        "Fix the cause, then run `etcd-dr restore --dry-run` again.",
    )
)
def failed_dry_run(facts: ReadinessFacts, _source: Snapshot) -> Iterator[RuleMatch]:
    failure = unresolved_failure(facts.catalog.snapshots)
    if failure is not None and facts.settings.server is None and _failure_without_nodes(facts) is None:
        yield RuleMatch(
            _describe_failure(failure, facts),
            hint(
                "Fix the cause, then repeat the dry run on the machine that you would restore from:",
                ShellCommand("etcd-dr restore --dry-run"),
                _signing_advice(facts),
            ),
        )


def _failure_without_nodes(facts: ReadinessFacts) -> FailedDryRun | None:
    """Return the last dry run if it could not use the nodes, and no other machine is known to reach them."""
    if facts.node_access or not facts.settings.has_only_endpoints:
        return None
    failure = unresolved_failure(facts.catalog.snapshots)
    if failure is None or not failure.reason.startswith(f"{_NODES_CHECK}: "):
        return None
    passes = filter(None, (snapshot.dry_run for snapshot in facts.catalog.snapshots))
    return failure if all(passed.by == failure.by for passed in passes) else None


def _node_check_hint(facts: ReadinessFacts) -> str:
    if facts.settings.has_only_endpoints and facts.settings.has_loopback_endpoints:
        # The dry run would have no address at which to look for a node.
        return hint(_CONFIGURE_NODES_HINT, _signing_advice(facts))
    return hint(
        "Check access from the machine that you would restore from:",
        ShellCommand("etcd-dr restore --dry-run"),
        _signing_advice(facts),
    )


def _describe_failure(failure: FailedDryRun, facts: ReadinessFacts) -> str:
    failed = format_time_ago(failure.at, now=facts.now)
    return escape_unprintable(f"the last dry run, {failed} by {failure.by}, failed: {failure.reason}")


def _current_dry_run(facts: ReadinessFacts, source: Snapshot) -> PassedDryRun | None:
    """Return the last successful dry run, unless it is too old or the cluster has gained a node since then."""
    for dry_run, snapshot in valid_passes(facts.catalog.snapshots):
        is_recent = facts.now - dry_run.at <= _MAX_DRY_RUN_AGE and not is_in_future(dry_run.at, now=facts.now)
        if is_recent and _peer_urls(source) <= _peer_urls(snapshot):
            return dry_run
    return None


def _peer_urls(snapshot: Snapshot) -> set[str]:
    return {url for member in snapshot.manifest.topology for url in member.peer_urls}


def _signing_advice(facts: ReadinessFacts) -> str:
    if facts.source is None or facts.source.signature.status is SignatureStatus.NOT_CHECKED:
        return ""
    return "The result counts only if it is signed. With a separate signing key, add --signing-key FILE."


@rule.readiness()
def environment_differences(facts: ReadinessFacts) -> Iterator[Finding]:
    """Report each difference under its own code, which domain/nodes/environment.py assigns."""
    for difference in facts.differences:
        severity = Severity.WARNING if difference.hinders else Severity.INFO
        yield Finding(difference.code, severity, difference.summary, difference.before or difference.after)


@rule.restore_source(
    FindingCode("drill.never", "warning", "No drill has passed yet.", "Run `etcd-dr drill run`."),
    FindingCode(
        "drill.failed",
        "warning",
        "The last drill failed.",
        "Run `etcd-dr drill list` to see the drill's checks.",
    ),
    FindingCode(
        "drill.stale",
        "warning",
        "The last successful drill is too old. Without `drill.max_age` or `drill.cron`, the limit is 90 days.",
        "Run `etcd-dr drill run`.",
    ),
    FindingCode(
        "recovery.proven",
        "info",
        "The cluster was recently recovered from a snapshot, which counts as a successful drill.",
        "No action is needed.",
    ),
)
def untested_restore(facts: ReadinessFacts, _source: Snapshot) -> Iterator[Finding | RuleMatch]:
    """Require a recent drill. Unlike `store.drills`, this rule also applies if no drills are scheduled."""
    catalog = facts.catalog
    drilled_at = catalog.last_good_drill_at
    recovered = catalog.recovered
    finding = evaluate_drills(catalog, now=facts.now, max_age=facts.settings.drill_max_age)
    if not finding.is_ok:
        yield replace(finding, severity=Severity.WARNING, next_step=hint(finding.next_step, _signing_advice(facts)))
    elif recovered is not None and (drilled_at is None or recovered.at > drilled_at):
        since = format_duration(facts.now - recovered.at)
        summary = (
            f"the cluster was recovered from snapshot {recovered.snapshot_id} {since} ago, which counts as a "
            "successful drill"
        )
        yield RuleMatch(summary, code="recovery.proven")


@rule.restore_source(
    FindingCode(
        "key.never_tried",
        "warning",
        "The store has no record that the private key has decrypted a snapshot.",
        "Run `etcd-dr snapshot verify --identity KEYFILE`.",
    )
)
def untested_key(facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    """Warn unless a private key for the `source` snapshot is known to be available.

    Successfully decrypting another snapshot is sufficient if its encryption recipients are a subset of the recipients
    of `source`.
    """
    keys = recipients_of(source.manifest.stages)
    recovered = facts.catalog.recovered
    decrypted = (
        snapshot
        for snapshot in facts.catalog.snapshots
        if snapshot.decrypted_at or (recovered and recovered.snapshot_id == snapshot.summary.id)
    )
    was_decrypted = any(
        snapshot.is_encrypted and keys.issuperset(snapshot.summary.recipients) for snapshot in decrypted
    )
    has_key = bool(keys & facts.available_keys.recipients)
    if source.summary.is_encrypted and not was_decrypted and not has_key:
        yield RuleMatch(
            "the private key may be unavailable: no successful snapshot decryption has been recorded",
            hint(
                "Test the key on a machine that has it:",
                ShellCommand("etcd-dr snapshot verify --identity KEYFILE"),
                _signing_advice(facts),
            ),
        )


@rule.readiness(
    FindingCode(
        "key.not_at_hand",
        "warning",
        "None of the available private keys can decrypt the snapshot that a restore would use.",
        "Specify the private key with `--identity FILE`.",
    ),
    FindingCode(
        "key.next_not_at_hand",
        "warning",
        "The next snapshot will require a private key that is not available.",
        "Specify that private key, or correct `encryption.recipients`.",
    ),
    FindingCode(
        "key.of_older",
        "info",
        "Older snapshots require a different private key.",
        "Keep that key until the snapshots expire.",
    ),
)
def unavailable_keys(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    """Report snapshots whose private keys are unavailable.

    If only older snapshots are affected, the result is informational, because this is normal after a key rotation.
    """
    catalog = facts.catalog
    source = facts.source
    keys = facts.available_keys
    changes = facts.snapshots.changes if facts.snapshots is not None else None
    retained_changes = changes.retained if changes is not None else None
    for needed in needed_keys(catalog.snapshots, keys):
        ids = needed.snapshot_ids
        retention = forecast_retention(
            catalog, ids, facts.policy, now=facts.now, interval=facts.interval, changes=retained_changes
        )
        summary = f"{needed.summary}; {retention}" if retention is not None else needed.summary
        if needed.is_available is False and source is not None and str(source.id) in ids:
            yield RuleMatch(summary, _missing_key_hint(facts), code="key.not_at_hand")
        else:
            yield RuleMatch(summary, needed.next_step, code="key.of_older")
    if missing_recipients := unavailable_next_recipients(catalog.snapshots, keys):
        yield RuleMatch(
            f"the next snapshot will require the private key for {' or '.join(sorted(missing_recipients))}, which is "
            "not available",
            hint(
                "If you have that private key, also specify it with --identity FILE or encryption.identity_files.",
                "Otherwise, correct encryption.recipients before the next snapshot is taken.",
            ),
            code="key.next_not_at_hand",
        )


def _missing_key_hint(facts: ReadinessFacts) -> str:
    advice = "Keep that private key, and also specify it with --identity FILE."
    keys = facts.available_keys
    if facts.running is not None and keys.recipients & keys.next_recipients:
        return hint(f"{advice} For a backup that the current key decrypts, run:", ShellCommand("etcd-dr snapshot save"))
    return f"{advice} If it is lost, see `etcd-dr docs recover-from-a-lost-key`."


@rule.restore_source(
    FindingCode(
        "restore.server_token",
        "warning, info",
        "A restore requires the k3s or RKE2 server token. The severity is `info` if the token is stored with the "
        "snapshots, or if another tool takes the backups.",
        "Add the token file to `control_plane_files.files`, and keep a copy outside the cluster.",
    )
)
def server_token(facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    """Report that a restore requires the k3s or RKE2 server token.

    These distributions use the token to encrypt their stored certificates. For external backups, the message is only
    informational, because a separate check validates the token against the backup files.
    """
    server = facts.settings.server
    if server is None or not server.token_file:
        return
    control_plane_files = source.manifest.control_plane_files
    file = server.token_file
    steps = "See `etcd-dr docs restore-an-external-backup` for the restore procedure."
    summary = f"restoring requires the {server.distribution.name} restore command and the server token"
    is_stored = control_plane_files is not None and any(
        entry.name.endswith(file) for entry in control_plane_files.files
    )
    if facts.settings.is_external or is_stored:
        yield RuleMatch(summary, steps, severity=Severity.INFO)
    else:
        yield RuleMatch(
            f"{summary}, but the token is not stored with the snapshots",
            f"Add {file} to control_plane_files.files in etcd-dr.yaml, take a new snapshot, and keep a copy of the "
            f"token outside the cluster. {steps}",
        )


@rule.restore_source(
    FindingCode(
        "companions.missing",
        "warning",
        "The snapshot is missing required control-plane files, such as certificates, or they cannot be read.",
        "See `etcd-dr docs back-up-companion-files`.",
    ),
    FindingCode(
        "companions.not_kept",
        "info",
        "The nodes' certificates and manifests are not stored with the snapshots.",
        "Configure `control_plane_files`, or keep another copy of the files.",
    ),
)
def stored_files(facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    control_plane_files = source.manifest.control_plane_files
    server = facts.settings.server
    if source.control_plane_files_failure is not None and source.read_failure is None:
        yield RuleMatch(
            f"cannot read the control-plane files of the snapshot: {source.control_plane_files_failure.message}",
            hint(
                source.control_plane_files_failure.next_step,
                "To store the files again, take a new snapshot:",
                ShellCommand("etcd-dr snapshot save"),
            ),
            code="companions.missing",
        )
    elif control_plane_files is not None and control_plane_files.missing:
        names = ", ".join(entry.name for entry in control_plane_files.missing[:3])
        more = f" and {len(control_plane_files.missing) - 3} more" if len(control_plane_files.missing) > 3 else ""
        summary = f"control-plane files that a recovery requires are missing from the snapshot: {names}{more}"
        yield RuleMatch(
            summary,
            _missing_files_hint(source, control_plane_files.missing[0]),
            code="companions.missing",
        )
    elif control_plane_files is None and facts.settings.keeps_control_plane_files:
        summary = "the snapshot includes none of the configured control-plane files"
        yield RuleMatch(
            summary,
            hint("Take a new snapshot that includes them:", ShellCommand("etcd-dr snapshot save")),
            code="companions.missing",
        )
    elif control_plane_files is None and server is None and _lacks_node_files(facts, source):
        yield RuleMatch(
            "the nodes' certificates and manifests are not stored with the snapshots, so a recovery on new machines "
            "needs another copy of them",
            ""
            if facts.settings.is_external
            else "Store them with each snapshot. See `etcd-dr docs back-up-companion-files`.",
            code="companions.not_kept",
        )


def _missing_files_hint(source: Snapshot, missing: MissingControlPlaneFile) -> str:
    node = missing.name.partition("/")[0]
    advice = f"Fix the cause ({missing.reason}), then take a new snapshot:"
    if node != LOCAL and not any(member.name == node for member in source.manifest.topology):
        advice = (
            f"If {node} has left the cluster, remove it from `control_plane.nodes` or `--ssh-node`. Otherwise, fix the "
            f"cause ({missing.reason}). Then take a new snapshot:"
        )
    return hint(escape_unprintable(advice), ShellCommand("etcd-dr snapshot save"))


def _lacks_node_files(facts: ReadinessFacts, source: Snapshot) -> bool:
    """Return whether `control_plane_files` would help. Another check covers Talos' machine configurations."""
    is_standalone = source.expects is not None and source.expects.is_kubernetes is False
    is_workload = get_platform(facts.settings.platform).advice.runs_inside_kubernetes
    return not is_standalone and not is_workload and source.summary.source_kind != "talos"


@rule.readiness(
    FindingCode(
        "snapshot.alarm",
        "info, warning",
        "The newest snapshot contains an etcd alarm. The severity is `warning` for a `CORRUPT` alarm.",
        "Clear the alarm, then take a new snapshot.",
    ),
    FindingCode(
        "cluster.began_anew",
        "warning",
        "The newest snapshots lack data that an earlier snapshot has. The cluster was bootstrapped again, continues "
        "from an old copy of its data, or was restored to an older state outside etcd-dr.",
        "Restore the last snapshot from before the loss, or accept the new history with "
        "`etcd-dr snapshot save --accept-new-cluster-id`.",
    ),
    FindingCode(
        "companions.fewer",
        "warning, info",
        "Some control-plane files that were in earlier snapshots are missing from the newest snapshot. The severity is "
        "`info` if no required key is affected, or after you pin the last snapshot that has the files.",
        "Check that the files exist and are listed under `control_plane_files`.",
    ),
    FindingCode(
        "auth.switched_off",
        "info",
        "etcd authentication is disabled, but it was enabled in an earlier snapshot.",
        "If this was not intended, enable authentication.",
    ),
    FindingCode(
        "encryption.off",
        "info",
        "Some snapshots are unencrypted, although earlier snapshots are encrypted.",
        "Check the encryption settings, and delete the unencrypted snapshots.",
    ),
)
def regressions(facts: ReadinessFacts) -> Iterator[Finding]:
    yield from find_history_break(facts.catalog.timeline)
    yield from find_regressions(facts.catalog.snapshots)


@rule.readiness(
    FindingCode(
        "cluster.cloned",
        "warning, info",
        "The newest snapshot has the cluster's data, but is from other machines. The severity is `info` if the original "
        "cluster is known to be running. It is also reported if machines that a recovery has replaced are still backed up.",
        "Give the clone its own cluster name or store, or confirm that the cluster has moved. See `etcd-dr docs histories`.",
    )
)
def cloned(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    catalog = facts.catalog
    head = catalog.timeline.head if catalog.clone is not None else next(iter(catalog.possible_moves), None)
    if catalog.rivals:
        yield RuleMatch(describe_rivals(catalog.rivals), RIVAL_HINT, severity=Severity.WARNING)
    elif head is not None:
        is_original = catalog.is_located and catalog.clone is None
        yield RuleMatch(
            describe_clone(head.tip), CLONE_HINT, severity=Severity.INFO if is_original else Severity.WARNING
        )


@rule.readiness(
    FindingCode(
        "pin.damaged",
        "info",
        "A pinned snapshot is damaged.",
        "Pin another snapshot from the same period.",
    )
)
def damaged_pins(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    """Report pinned snapshots that are damaged.

    Users rely on pinned snapshots, but the other readiness rules check only the newest snapshot.
    """
    for snapshot in facts.catalog.snapshots:
        if snapshot.pin is not None and snapshot.is_damaged:
            reason = snapshot.pin.reason or "no reason given"
            summary = (
                f"snapshot {snapshot.id} is damaged ({snapshot.damage}); it was pinned by {snapshot.pin.by}: {reason}"
            )
            yield RuleMatch(
                summary,
                hint(
                    "Pin another snapshot from the same period, if there is one. List the snapshots:",
                    ShellCommand("etcd-dr snapshot list"),
                ),
            )


@rule.restore_source(
    FindingCode(
        "snapshot.not_compared",
        "info",
        "The snapshot passed the integrity check, but it was not compared with the live members.",
        "Take a new snapshot. No action is needed for imported snapshots, or for snapshots from the Talos API.",
    ),
    FindingCode(
        "snapshot.only_one",
        "info",
        "Only one verified snapshot exists, so there is no fallback.",
        "No action is needed.",
    ),
)
def verification_level(facts: ReadinessFacts, source: Snapshot) -> Iterator[RuleMatch]:
    if source.level is not None and source.level.rank < VerificationLevel.CONSISTENT.rank:
        # The Talos API has no HashKV call, and another tool takes the imported snapshots.
        can_compare = source.summary.source_kind not in ("talos", "import")
        yield RuleMatch(
            "the snapshot passed the integrity check, but its contents were not compared with the live members",
            _COMPARE_HINT if can_compare else "",
            code="snapshot.not_compared",
        )
    catalog = facts.catalog
    usable = [snapshot for snapshot in catalog.snapshots if snapshot.is_verified and catalog.has_cluster_data(snapshot)]
    if len(usable) == 1:
        yield RuleMatch("only one verified snapshot exists, so there is no fallback copy", code="snapshot.only_one")


@rule.readiness(
    FindingCode(
        "signature.unchecked",
        "info",
        "The snapshots are signed, but the command trusts no signer, so it does not check who wrote a snapshot.",
        "Specify your key with `--identity`. See `etcd-dr docs sign-snapshots`.",
    ),
    FindingCode(
        "signature.not_asked",
        "info",
        "The snapshots are not signed, or one of the keys does not check signatures. Anyone with write access to the "
        "store can then forge a snapshot.",
        "Run the command that the operator's `etcd-dr status` prints. See `etcd-dr docs sign-snapshots`.",
    ),
)
def no_trusted_signer(facts: ReadinessFacts) -> Iterator[RuleMatch]:
    if (source := facts.source) is None:
        return
    if source.signature.status is not SignatureStatus.NOT_CHECKED:
        checking = source.signature.checking_recipients
        others = [key for key in source.summary.recipients if _NATIVE_RECIPIENT.fullmatch(key) and key not in checking]
        if checking and others:
            yield RuleMatch(
                f"the key file of {others[0]} does not check signatures, so a recovery with that key would restore a "
                "forged snapshot",
                facts.settings.signing_advice,
                code="signature.not_asked",
            )
    elif facts.catalog.has_unchecked_signatures:
        yield RuleMatch(
            "the snapshots are signed, but this command does not check the signatures",
            "Specify your key with --identity FILE. For a separate signing key, add its public key to trust.signers, "
            "or specify it with --signer FILE.",
        )
    else:
        yield RuleMatch(
            "the snapshots are not signed, so anyone with write access to the store can forge one that a recovery "
            "would restore",
            facts.settings.signing_advice,
            code="signature.not_asked",
        )


@rule.restore_source(
    FindingCode(
        "cluster.mismatch",
        "unknown",
        "The snapshot may be a backup of another cluster. No data loss or recovery time is stated.",
        "See `etcd-dr docs histories`.",
    ),
    FindingCode(
        "cluster.not_compared",
        "info",
        "The running cluster could not be identified, so the snapshots are assumed to belong to it.",
        "No action is needed.",
    ),
)
def ownership(facts: ReadinessFacts, _source: Snapshot) -> Iterator[RuleMatch]:
    if mismatch := facts.cluster_mismatch:
        yield RuleMatch(mismatch, MISMATCH_HINT, code="cluster.mismatch")
    elif facts.running is None:
        yield RuleMatch(
            "the running cluster could not be identified, so the snapshots are assumed to belong to it",
            code="cluster.not_compared",
        )


ORDERED_RULES: tuple[Rule, ...] = (
    store_freshness,
    copies.failing_store,
    store.unreadable_newest,
    unreadable_newer_records,
    store.marker_damaged,
    source_in_each_store,
    store.hidden_snapshots,
    store.no_verified_snapshot,
    lost_quorum,
    fallback_to_older_snapshot,
    deleted_keys,
    member_files.v2_keys_missing_from_source,
    store.future_timestamp,
    no_schedule,
    store.stale_snapshot,
    intent.absent_operator,
    store.external_backups,
    store.change_log,
    failed_runs,
    node_access,
    failed_dry_run,
    environment_differences,
    untested_restore,
    untested_key,
    unavailable_keys,
    recipients.unknown_recipients,
    server_token,
    stored_files,
    regressions,
    intent.fewer_members_in_snapshot,
    cloned,
    damaged_pins,
    store.undecryptable_secrets,
    verification_level,
    store.signatures,
    no_trusted_signer,
    store.moved_store,
    ownership,
    store.rpo,
    store.rto,
)
"""The rules that affect readiness, with the most basic checks first. Reasons of equal severity keep this order."""
