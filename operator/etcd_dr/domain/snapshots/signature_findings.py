"""Findings about snapshots that have vanished or have a missing, invalid or untrusted signature."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime

from etcd_dr.domain.findings import Finding, Severity, worst_first
from etcd_dr.domain.signatures import START_SIGNING_HINT, SignatureStatus, UncheckedSigning
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.evaluation import snapshot_evidence
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_timestamp, singular_or_plural
from etcd_dr.hints import ShellCommand, hint


def evaluate_signatures(catalog: Catalog, signing_advice: str = START_SIGNING_HINT) -> tuple[Finding, ...]:
    """Return snapshot signature problems, most severe first.

    Signatures are evaluated only if a signer is trusted. Unsigned snapshots from before signing was enabled
    produce an informational finding. Newer unsigned snapshots are never selected automatically, but are reported
    because they indicate a misconfiguration or an attack.

    Bulk signing is suggested only for snapshots from before signing was enabled. Deleting a snapshot is suggested only
    if its data no longer exists.
    """
    if catalog.newest is not None and catalog.newest.signature.status is SignatureStatus.NOT_CHECKED:
        return worst_first(
            [*_check_vanished(catalog), *_check_without_signers(catalog, catalog.newest, signing_advice)]
        )
    return worst_first([*_check_vanished(catalog), *_check_rejected_signatures(catalog), *_check_unsigned(catalog)])


def _check_without_signers(catalog: Catalog, newest: Snapshot, signing_advice: str) -> Iterator[Finding]:
    if unencrypted := catalog.unsigned[::-1]:
        yield Finding(
            "signature.missing",
            Severity.WARNING,
            f"{_describe_snapshots(unencrypted)} {singular_or_plural(len(unencrypted), 'is', 'are')} not encrypted, "
            "unlike earlier snapshots. Without a trusted signature, a restore skips such snapshots",
            hint(
                "If you have disabled encryption, add --no-encryption to each command. Otherwise, find out who has "
                "written to the store:",
                ShellCommand(f"etcd-dr snapshot show {unencrypted[0].id}"),
            ),
            evidence=snapshot_evidence(_ids(unencrypted)),
        )
    elif newest.signature.signing is UncheckedSigning.STOPPED:
        yield Finding(
            "signature.missing",
            Severity.WARNING,
            "the newest snapshot is unsigned, unlike earlier snapshots, so a restore with your key skips it. Either "
            "the operator has no signing key, or someone else is writing to the store",
            hint(f"If snapshot {newest.id} is the operator's, give the operator its key.", signing_advice),
            evidence=snapshot_evidence(_ids([newest])),
        )


def _signing_enabled_at(catalog: Catalog) -> datetime | None:
    signed = (
        snapshot.taken_at
        for snapshot in catalog.snapshots
        if snapshot.signature.status is SignatureStatus.SIGNED and not snapshot.signature.is_attested
    )
    return min(signed, default=None)


def count_unsigned(catalog: Catalog) -> dict[str, int]:
    counts = {finding.code: finding.evidence["snapshots"] for finding in evaluate_signatures(catalog)}
    counted = {reason: int(counts.get(f"signature.{reason}") or 0) for reason in ("missing", "untrusted", "broken")}
    return {**counted, "older": max(0, len(catalog.unsigned) - sum(counted.values()))}


def _check_unsigned(catalog: Catalog) -> Iterator[Finding]:
    unsigned = [
        snapshot for snapshot in reversed(catalog.unsigned) if snapshot.signature.status is SignatureStatus.UNSIGNED
    ]
    if not unsigned or catalog.newest is None:
        return
    enabled_at = _signing_enabled_at(catalog)
    when = (
        f"after signing was enabled on {format_timestamp(enabled_at)}"
        if enabled_at
        else "after the last signed snapshot"
    )
    cutoff = enabled_at or catalog.newest.taken_at
    new = [snapshot for snapshot in unsigned if snapshot.taken_at >= cutoff]
    old = [snapshot for snapshot in unsigned if snapshot.taken_at < cutoff]
    if new:
        yield Finding(
            "signature.missing",
            Severity.WARNING,
            f"{format_count(len(new), 'unsigned snapshot')} {singular_or_plural(len(new), 'was', 'were')} stored "
            f"{when}. Either one "
            "of your machines has no signing key, or someone else is writing to the store",
            hint(
                f"Check where the {singular_or_plural(len(new), 'snapshot', 'snapshots')} came from:",
                ShellCommand(f"etcd-dr snapshot show {new[0].id}"),
                "If one of your machines took the snapshots, add --identity FILE or set trust.signing_key there. Then "
                "sign each of those snapshots by ID:",
                ShellCommand(f"etcd-dr snapshot sign {new[0].id}"),
            ),
            evidence=snapshot_evidence(_ids(new)),
        )
    if old:
        yield Finding(
            "signature.older",
            Severity.INFO,
            f"{format_count(len(old), 'snapshot')} {singular_or_plural(len(old), 'was', 'were')} taken before signing "
            "was enabled "
            "and will not be selected automatically for a restore",
            hint(
                "If the snapshots are yours, sign them on a machine that has the signing key:",
                ShellCommand("etcd-dr snapshot sign --all"),
            ),
            evidence=snapshot_evidence(_ids(old)),
        )


def _check_rejected_signatures(catalog: Catalog) -> Iterator[Finding]:
    broken = [
        snapshot for snapshot in reversed(catalog.unsigned) if snapshot.signature.status is SignatureStatus.BROKEN
    ]
    untrusted = [
        snapshot for snapshot in reversed(catalog.unsigned) if snapshot.signature.status is SignatureStatus.UNTRUSTED
    ]
    if broken:
        yield Finding(
            "signature.broken",
            Severity.CRITICAL,
            singular_or_plural(
                len(broken),
                f"snapshot {broken[0].id} has an invalid signature. It was modified or copied from another location",
                f"{len(broken)} snapshots have invalid signatures. They were modified or copied from another location",
            ),
            hint(
                f"Do not use {singular_or_plural(len(broken), 'this snapshot', 'these snapshots')} until you know who "
                "wrote "
                "to the store. Show the details:",
                ShellCommand(f"etcd-dr snapshot show {broken[0].id}"),
                "To resolve the problem, see `etcd-dr docs runbooks/signatures`.",
            ),
            evidence=snapshot_evidence(_ids(broken)),
        )
    if untrusted:
        signers = ", ".join(dict.fromkeys(snapshot.signature.signer for snapshot in untrusted))
        yield Finding(
            "signature.untrusted",
            Severity.WARNING,
            f"{_describe_snapshots(untrusted)} {singular_or_plural(len(untrusted), 'is', 'are')} signed by an "
            f"untrusted signer: {signers}",
            hint(
                "If the key is yours, add its public key to trust.signers. After a key rotation, list both the old "
                "and the new key.",
                "Otherwise, find out who has write access to the store. List the snapshots and their signers:",
                ShellCommand("etcd-dr snapshot list"),
            ),
            evidence=snapshot_evidence(_ids(untrusted)),
        )


def _check_vanished(catalog: Catalog) -> Iterator[Finding]:
    """Report snapshots that were deleted or whose manifest was replaced.

    Invalid signatures are reported separately. If only the manifest was replaced, the data may be intact, so never
    advise deleting the snapshot.
    """
    broken_ids = {
        str(snapshot.id) for snapshot in catalog.unsigned if snapshot.signature.status is SignatureStatus.BROKEN
    }
    vanished = [entry for entry in catalog.vanished if entry.snapshot_id not in broken_ids]
    lost = [entry for entry in vanished if entry.snapshot_id in catalog.lost_ids]
    if not vanished:
        return
    last = (lost or vanished)[-1]
    others = f" (and {len(vanished) - 1} more)" if len(vanished) > 1 else ""
    if lost:
        summary = (
            f"snapshot {last.snapshot_id}{others} is missing from the store, but is still referenced by "
            f"{last.named_by}. No signed deletion record was found"
        )
        next_step = hint(
            "After you have found the cause, acknowledge the removal:",
            ShellCommand(f"etcd-dr snapshot delete {last.snapshot_id}"),
        )
    else:
        summary = (
            f"the manifest of snapshot {last.snapshot_id}{others} was replaced and no longer matches the manifest "
            f"referenced by {last.named_by}"
        )
        next_step = "The snapshot data may be intact. Restore the original version of manifest.json."
    yield Finding(
        "snapshot.vanished",
        Severity.CRITICAL,
        summary,
        hint("Check the older object versions in the bucket. See `etcd-dr docs runbooks/signatures`.", next_step),
        evidence=snapshot_evidence(tuple(entry.snapshot_id for entry in reversed(vanished))),
    )


def _describe_snapshots(snapshots: Sequence[Snapshot]) -> str:
    return f"snapshot {snapshots[0].id}" if len(snapshots) == 1 else f"{len(snapshots)} snapshots"


def _ids(snapshots: Sequence[Snapshot]) -> tuple[str, ...]:
    return tuple(str(snapshot.id) for snapshot in snapshots)
