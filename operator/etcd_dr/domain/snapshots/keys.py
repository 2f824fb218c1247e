"""Determines which age keys are still needed to decrypt the stored snapshots and their control-plane files.

Available identities (private keys) are matched to snapshots by public key. An identity that uses a passphrase or plugin
may not expose its public key. In that case, unmatched keys are reported as unknown instead of missing.

If no identities are available (in the operator, for example), the user is assumed to have the key for the configured
recipients. If no recipients are configured, the user is assumed to have the key for the newest snapshot.

Avoid slow imports in this module, because `snapshot list` loads it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class AvailableKeys:
    """The public keys of the available age identities.

    `opaque_identities` lists the identity files whose public key cannot be determined.
    """

    recipients: frozenset[str] = frozenset()
    opaque_identities: tuple[str, ...] = ()
    next_recipients: frozenset[str] = frozenset()


NO_KEYS = AvailableKeys()


@dataclass(frozen=True, slots=True)
class NeededKey:
    """An additional private key that is required to decrypt some snapshots.

    Any private key that matches an entry in `recipients` is sufficient. `snapshot_ids` is ordered oldest first.
    `is_available` is None if unknown.
    """

    recipients: tuple[str, ...]
    snapshot_ids: tuple[str, ...]
    total: int
    newest_at: datetime
    is_available: bool | None
    opaque_identities: tuple[str, ...] = ()
    key_in_use: str = "the key used for the newest snapshot"

    @property
    def snapshot_count(self) -> int:
        return len(self.snapshot_ids)

    @property
    def newest_id(self) -> str:
        return self.snapshot_ids[-1]

    @property
    def summary(self) -> str:
        affected = self.snapshot_count
        at = f"{self.newest_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
        taken = f"taken {at}" if affected == 1 else f"newest taken {at}"
        requirement = (
            f"the private key for {' or '.join(self.recipients)} is required to decrypt {affected} of "
            f"{format_count(self.total, 'snapshot')} ({taken})"
        )
        if self.is_available is False:
            return f"{requirement}. That key is not available"
        if self.opaque_identities:
            return f"{requirement}. Cannot verify whether the key is in {' or '.join(self.opaque_identities)}"
        return f"{requirement}. This is not {self.key_in_use}"

    @property
    def next_step(self) -> str:
        keep = hint(
            "Keep the private key as long as any snapshot needs it. To see why each snapshot is kept, run:",
            ShellCommand("etcd-dr snapshot prune --dry-run"),
        )
        if self.is_available is None:
            return keep
        return hint(keep, "To decrypt these snapshots on this machine, also specify that key with --identity FILE.")


def unavailable_next_recipients(snapshots: Sequence[Snapshot], keys: AvailableKeys) -> frozenset[str]:
    """Return the newly configured age recipients if no private key is available for any of them.

    Returns an empty set if a matching key may be available, or if the newest snapshot already uses one of these
    recipients.
    """
    newest = recipients_of(snapshots[-1].manifest.stages) if snapshots else frozenset()
    if not keys.recipients or keys.opaque_identities:
        return frozenset()
    return frozenset() if keys.next_recipients & (newest | keys.recipients) else keys.next_recipients


def needed_keys(
    snapshots: Sequence[Snapshot], keys: AvailableKeys = NO_KEYS, *, in_use: frozenset[str] | None = None
) -> tuple[NeededKey, ...]:
    """Return the additional private keys that are needed to decrypt all snapshots.

    The key that decrypts the most snapshots comes first. `snapshots` must be ordered oldest first. If no age identity
    is available, the user is assumed to have the private keys for the recipients in `in_use`.
    """
    if in_use is None:
        newest = next((snapshot.recipient_sets for snapshot in reversed(snapshots) if snapshot.recipient_sets), ())
        in_use = keys.next_recipients or frozenset().union(*newest)
    available = keys.recipients or in_use
    if keys.next_recipients:
        key_in_use = "the key that matches encryption.recipients"
    else:
        key_in_use = "the key used for the newest snapshot"

    remaining = [
        (snapshot, recipients)
        for snapshot in snapshots
        for recipients in snapshot.recipient_sets
        if recipients.isdisjoint(available) and snapshot.data is not DataPresence.MISSING
    ]

    needed = []
    while remaining:
        counts = Counter(recipient for _, recipients in remaining for recipient in recipients)
        best = max(sorted(counts), key=lambda recipient: counts[recipient])
        decryptable = [(snapshot, recipients) for snapshot, recipients in remaining if best in recipients]
        remaining = [(snapshot, recipients) for snapshot, recipients in remaining if best not in recipients]
        needed.append(
            NeededKey(
                recipients=tuple(sorted(frozenset.intersection(*(recipients for _, recipients in decryptable)))),
                snapshot_ids=tuple(dict.fromkeys(snapshot.summary.id for snapshot, _ in decryptable)),
                total=len(snapshots),
                newest_at=decryptable[-1][0].taken_at,
                is_available=False if keys.recipients and not keys.opaque_identities else None,
                opaque_identities=keys.opaque_identities,
                key_in_use=key_in_use,
            )
        )
    return tuple(needed)
