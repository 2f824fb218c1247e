"""Chooses the age recipients of new data if the user has configured none, as is usual in an outage.

New data gets the recipients of the newest snapshot. The user's identities are no substitute, because they can be
retired, and do not include the keys of other people. Anyone with write access to the store can forge an unsigned
manifest, so such a manifest can raise a question, but never adds a reader.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.ordering import oldest_first
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import ConfigError
from etcd_dr.hints import ShellCommand, format_flags, hint


@dataclass(frozen=True, slots=True)
class RecipientOption:
    """One answer to the question of who can read new data. Without recipients, the data is unencrypted."""

    source: str
    recipients: tuple[str, ...]

    @property
    def description(self) -> str:
        return f"{self.source}: {format_recipients(self.recipients) or 'no encryption'}"

    @property
    def flags(self) -> str:
        return escape_unprintable(format_flags({"--recipient": self.recipients})) or " --no-encryption"


@dataclass(frozen=True, slots=True)
class RecipientChoice:
    """The recipients that are safe whichever option is right. If there are `options`, the user should choose one.

    `is_unencrypted` is set if new data needs no encryption, because the stored snapshots have none. `is_skipped` is set
    if no recipient is known, and a recovery continues without saving snapshots.
    """

    recipients: tuple[str, ...] = ()
    is_unencrypted: bool = False
    is_skipped: bool = False
    reason: str = ""
    options: tuple[RecipientOption, ...] = ()

    @classmethod
    def of(cls, option: RecipientOption) -> RecipientChoice:
        return cls(option.recipients, is_unencrypted=not option.recipients)

    @property
    def problem(self) -> str:
        return f"cannot determine the recipients (public keys) for new data, because {self.reason}"

    def next_step(self, command: str) -> str:
        """Return a hint with one variant of `command` for each option."""
        parts: list[str | ShellCommand] = [
            "Compare the keys with `encryption.recipients` in the operator's configuration."
        ]
        for option in self.options:
            parts += [f"To use {option.source}, run:", ShellCommand(f"{command}{option.flags}")]
        return hint(*parts)

    def error(self, command: str) -> ConfigError:
        return ConfigError(self.problem, subject="encryption.recipients", next_step=self.next_step(command))


def format_recipients(recipients: Iterable[str]) -> str:
    return escape_unprintable(", ".join(sorted(recipients)))


def own_snapshots(catalog: Catalog) -> tuple[Snapshot, ...]:
    """Return the cluster's snapshots, including the untrusted ones.

    A machine that has only a retired key does not trust the snapshots that show the rotation.
    """
    return oldest_first((*catalog.snapshots, *catalog.unsigned))


def choose_recipients(
    catalog: Catalog,
    own_keys: Collection[str],
    *,
    requires_encryption: bool,
    is_confirmed: Callable[[str], bool] = lambda _: False,
) -> RecipientChoice:
    """Choose the recipients from the stored snapshots and the public keys of the user's identities.

    `is_confirmed` checks a recipient against a source outside the store. It is called only if the choice depends on it.
    """
    snapshots = own_snapshots(catalog)
    encrypted = [snapshot for snapshot in snapshots if snapshot.summary.recipients]
    own = RecipientOption("the keys of your identities", tuple(sorted(own_keys)))
    may_be_unencrypted = not requires_encryption and bool(snapshots) and not snapshots[-1].is_encrypted
    if may_be_unencrypted and (not encrypted or _is_signed(snapshots[-1])):
        return RecipientChoice(is_unencrypted=True)
    if not encrypted:
        return RecipientChoice(own.recipients)

    newest = encrypted[-1]
    stored = _option_of(newest)
    if may_be_unencrypted:
        reason = (
            f"snapshot {snapshots[-1].id} is unencrypted and has no trusted signature, but {newest.id} is encrypted"
        )
        return RecipientChoice(reason=reason, options=(stored, _option_of(snapshots[-1])))

    signed = next((snapshot for snapshot in reversed(encrypted) if _is_signed(snapshot)), None)
    trusted = _option_of(signed) if signed is not None else own
    if signed is not None and set(trusted.recipients) <= set(stored.recipients):
        used_keys = {recipient for snapshot in encrypted for recipient in snapshot.summary.recipients}
        if not own_keys or not used_keys.isdisjoint(own_keys):
            return RecipientChoice(trusted.recipients)
        # The user's key is not a retired one, so it may replace a key that was lost.
        return _ask(f"snapshot {signed.id} is not encrypted to any of your identities", trusted, own)

    known = {*own_keys, *trusted.recipients}
    if all(recipient in known or is_confirmed(recipient) for recipient in stored.recipients):
        return RecipientChoice(stored.recipients)
    unknown = format_recipients(set(stored.recipients) - known)
    doubt = "has no trusted signature" if own_keys else "a signature cannot be checked without --identity"
    return _ask(f"snapshot {newest.id} is encrypted to {unknown}, but {doubt}", stored, trusted)


def _is_signed(snapshot: Snapshot) -> bool:
    return snapshot.signature.status is SignatureStatus.SIGNED


def _option_of(snapshot: Snapshot) -> RecipientOption:
    return RecipientOption(f"the encryption of snapshot {snapshot.id}", tuple(sorted(snapshot.summary.recipients)))


def _ask(reason: str, first: RecipientOption, second: RecipientOption) -> RecipientChoice:
    common = tuple(recipient for recipient in first.recipients if recipient in second.recipients)
    return RecipientChoice(common, reason=reason, options=(first, second) if second.recipients else (first,))
