"""Which age keys open the snapshots that are kept: what to know before an old key is thrown away.

- A snapshot names the recipients that it is encrypted to, and the key of any one of them opens it. Its companions have
  recipients of their own, and a snapshot counts as open when both are.
- What is at hand is known by the public halves of identity files. Some keep theirs to themselves (a passphrase, a
  plug-in): then nothing is claimed to be lost, and what is not known is said.
- Where no identity is at hand, as with an operator, the recipients that are configured stand for the key that is in
  use, else those of the newest snapshot.
- `snapshot list` answers with this, so it loads next to nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.text import count
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class KeysAtHand:
    """The identities that a command could open snapshots with, by their public halves.

    `untold`: identity files whose public half is not known. `next_recipients`: what the next snapshot is encrypted to.
    """

    recipients: frozenset[str] = frozenset()
    untold: tuple[str, ...] = ()
    next_recipients: frozenset[str] = frozenset()


NO_KEYS = KeysAtHand()


@dataclass(frozen=True, slots=True)
class NeededKey:
    """A key that is needed beside those at hand: any of `recipients` opens so many of all `total` snapshots.

    `is_at_hand` False: it is not; None: that cannot be told. `snapshot_ids` are oldest first.
    """

    recipients: tuple[str, ...]
    snapshot_ids: tuple[str, ...]
    total: int
    newest_at: datetime
    is_at_hand: bool | None
    untold: tuple[str, ...] = ()
    key_in_use: str = "the key used for the newest snapshot"

    @property
    def snapshot_count(self) -> int:
        return len(self.snapshot_ids)

    @property
    def newest_id(self) -> str:
        return self.snapshot_ids[-1]

    @property
    def summary(self) -> str:
        few = self.snapshot_count
        at = f"{self.newest_at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
        taken = f"taken {at}" if few == 1 else f"newest taken {at}"
        needs = (
            f"the private key for {' or '.join(self.recipients)} is required to decrypt {few} of "
            f"{count(self.total, 'snapshot')} ({taken})"
        )
        if self.is_at_hand is False:
            return f"{needs}. That key is not available"
        if self.untold:
            return f"{needs}. Cannot verify whether the key is in {' or '.join(self.untold)}"
        return f"{needs}. This is not {self.key_in_use}"

    @property
    def next_step(self) -> str:
        keep = hint(
            "Keep the private key as long as any snapshot needs it. To see why each snapshot is kept, run:",
            ShellCommand("etcd-dr snapshot prune --dry-run"),
        )
        return (
            keep
            if self.is_at_hand is None
            else hint(keep, "To decrypt these snapshots on this machine, also specify that key with --identity FILE.")
        )


def derive_recipients(keys: KeysAtHand, snapshot: Snapshot | None) -> tuple[str, ...]:
    """Return the recipients for the snapshots that a recovery takes if none is configured.

    The user's own keys take precedence, because a forged manifest could list an attacker's key.
    """
    stored = recipients_of(snapshot.manifest.stages) if snapshot is not None else frozenset()
    return tuple(sorted((keys.recipients & stored) or keys.recipients or stored))


def missing_for_the_next(snapshots: Sequence[Snapshot], keys: KeysAtHand) -> frozenset[str]:
    """Return the recipients of the next snapshot, where they were changed and no key at hand is one
    of theirs; else nothing."""
    newest = recipients_of(snapshots[-1].manifest.stages) if snapshots else frozenset()
    is_known = keys.recipients and not keys.untold
    return frozenset() if not is_known or keys.next_recipients & (newest | keys.recipients) else keys.next_recipients


def needed_keys(
    snapshots: Sequence[Snapshot], keys: KeysAtHand = NO_KEYS, *, in_use: frozenset[str] | None = None
) -> tuple[NeededKey, ...]:
    """Return the fewest keys that open what those at hand do not, the one for most snapshots first.

    `snapshots` are oldest first. Those whose data are gone need none. `in_use`: what stands for the keys where none is
    at hand; None: the recipients of the next snapshot, else of the newest encrypted one.
    """
    if in_use is None:
        newest = next((each.locks for each in reversed(snapshots) if each.locks), ())
        in_use = keys.next_recipients or frozenset().union(*newest)
    at_hand = keys.recipients or in_use
    locked = [(each, lock) for each in snapshots for lock in each.locks if lock.isdisjoint(at_hand)]
    closed = [(each, lock) for each, lock in locked if each.data is not DataPresence.MISSING]
    found = []
    while closed:
        most = Counter(recipient for _, lock in closed for recipient in lock)
        best = max(sorted(most), key=lambda recipient: most[recipient])
        opened = [(each, lock) for each, lock in closed if best in lock]
        closed = [(each, lock) for each, lock in closed if best not in lock]
        found.append(
            NeededKey(
                recipients=tuple(sorted(frozenset.intersection(*(lock for _, lock in opened)))),
                snapshot_ids=tuple(dict.fromkeys(each.summary.id for each, _ in opened)),
                total=len(snapshots),
                newest_at=opened[-1][0].taken_at,
                is_at_hand=False if keys.recipients and not keys.untold else None,
                untold=keys.untold,
                key_in_use="the key that matches encryption.recipients"
                if keys.next_recipients
                else "the key used for the newest snapshot",
            )
        )
    return tuple(found)
