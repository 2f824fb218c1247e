"""`etcd-dr snapshot sign --all` with an operator key, which makes an existing installation require signatures.

The order of the steps keeps every snapshot restorable if the command is interrupted:

1. Check that the key belongs to this store and this operator, and confirm.
2. Sign the existing snapshots and records.
3. Give the operator its signing key.
4. Add the signer comment to the identity files, which then reject unsigned snapshots.

The same steps add a second person's key, or follow a key rotation. The operator keeps its signing key and its trusted
signers for as long as it encrypts to the identities that they are derived from.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

from etcd_dr.adapters.identity_files import known_keys, recipient_of
from etcd_dr.adapters.key_files import (
    add_signer_comments,
    derive_signing_key,
    format_operator_key,
    format_signer_comments,
    parse_key_file,
    read_key_file,
)
from etcd_dr.adapters.local_files import memory_file
from etcd_dr.adapters.signing_key import Ed25519SigningKey, parse_signing_key
from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.snapshots.operator_key import OperatorKeyOptions, open_location
from etcd_dr.config.model import TrustSection
from etcd_dr.config.store_keys import StoreKeys
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count
from etcd_dr.errors import StoreDenied, UsageError
from etcd_dr.hints import hint
from etcd_dr.wiring.stores import with_keys
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import find_clusters
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.sign import attest_snapshot, describe_records, find_unsigned
from etcd_dr.workflows.snapshots.sign_records import (
    EarlierTrust,
    find_unsigned_records,
    mark_store_as_signed,
    sign_record,
)


class SigningStart:
    """The steps that surround the signing of the snapshots. The constructor runs the checks and changes nothing."""

    def __init__(
        self, invocation: Invocation, access: ClusterAccess, options: OperatorKeyOptions, stack: ExitStack
    ) -> None:
        encryption = access.target.encryption
        self._invocation = invocation
        self._files = [file for file in map(read_key_file, encryption.identity_files) if file.identities]
        if not self._files:
            raise UsageError(
                "cannot derive the operator's signing key: no readable age identity (AGE-SECRET-KEY-1…) was specified",
                next_step="Specify the key file with --identity FILE. For an SSH key or a hardware key, see "
                "`etcd-dr docs sign-snapshots`.",
            )
        configured = known_keys(encryption).next_recipients
        self._location = open_location(invocation, options, stack, configured_recipients=configured)
        stored = _newest_recipients(access.archive)
        in_use = self._location.read_recipients() or stored
        self._location.check()
        identities = {recipient_of(entry): entry for file in self._files for entry in file.identities}
        _require_key(identities, in_use, of=f"the operator that reads {self._location}")
        _require_key(identities, stored, of="the newest snapshot")
        derived = {
            recipient: derive_signing_key(entry.text)
            for recipient, entry in identities.items()
            if recipient in in_use or not in_use
        }
        body = self._location.read()
        self._key_text = _build_operator_key(body, derived, in_use, location=str(self._location))
        self._trusted_keys = list(parse_key_file(self._key_text.encode(), Path()).listed_keys)
        previous = TrustSection(signers=tuple(parse_key_file(body, Path()).listed_keys))
        previous_archive = with_keys(access.archive, StoreKeys(previous))
        self._earlier = EarlierTrust.of(previous_archive.without_copies)
        is_first = not body and not any(file.requires_signatures for file in self._files)
        other_clusters = _find_other_clusters(previous_archive, identities) if is_first else []
        # The operator key alone determines what is signed and trusted here, as it will in the operator.
        key_file = Path(f"/dev/fd/{stack.enter_context(memory_file(self._key_text.encode()))}")
        trust = TrustSection(signers=tuple(f"{key} operator" for key in self._trusted_keys), signing_key=key_file)
        self.access = replace(access, archive=with_keys(access.archive, StoreKeys(trust)))
        self._other_clusters = other_clusters
        self._records = [
            (archive, find_unsigned_records(archive, self._earlier))
            for archive in (*self.access.archive.per_store, *other_clusters)
        ]

    @property
    def accepts_lost_snapshots(self) -> bool:
        """Whether the operator has had no key, so that it may have pruned snapshots without a signed record."""
        return self._earlier.signed_since is None

    def is_genuine(self, snapshot: Snapshot) -> bool:
        return self._earlier.allows_snapshot(self.access.archive, snapshot)

    @property
    def description(self) -> str:
        records = f"{self._other_work} will be signed. " if self._other_work else ""
        files = " and ".join(str(file.path) for file in self._files)
        return (
            f"{records}The operator's signing key will be written to {self._location}. {files} will then reject "
            "unsigned snapshots, also those of any other cluster that uses the same key"
        )

    @property
    def _other_work(self) -> str:
        count = sum(len(keys) for _, keys in self._records)
        parts = [f"{format_count(count, 'record')} of the change log, recoveries and the store"] if count else []
        parts += [f"the snapshots of cluster {archive.cluster}" for archive in self._other_clusters]
        return " and ".join(parts)

    def finish(self, *, by: str) -> str:
        """Run the remaining steps after the snapshots were signed, and return what the user must know."""
        for archive, keys in self._records:
            self._sign_records(archive, keys)
        for archive in self._other_clusters:
            for snapshot in find_unsigned(archive, read_catalog(archive)):
                if not (candidate := describe_records(snapshot, archive)).problem:
                    attest_snapshot(candidate, by=by, archive=archive)
        self._location.write(self._key_text)
        for archive in (self.access.archive, *self._other_clusters):
            mark_store_as_signed(archive)
        unchanged = [str(file.path) for file in self._files if not add_signer_comments(file, self._trusted_keys)]
        if unchanged:
            comments = format_signer_comments(self._trusted_keys).splitlines()
            self._invocation.warn(
                hint(f"cannot append to {' and '.join(unchanged)}. Add this text to the key file:", *comments)
            )
        return hint(
            f"Also signed {self._other_work}." if self._other_work else None,
            f"Wrote the signing key to {self._location}. The operator uses it within two minutes.",
            "If the operator's process is older than this release of etcd-dr, restart it now.",
            "Replace your other copies of the key file, because it now lists the signer. If a cluster in another store "
            "uses this key, run this command for that cluster too.",
        )

    def _sign_records(self, archive: Archive, keys: Sequence[str]) -> None:
        denied = []
        for key in keys:
            try:
                sign_record(archive, key, self._earlier)
            except StoreDenied:
                denied.append(key)
        if denied:
            self._invocation.warn(
                f"cannot sign {format_count(len(denied), 'record')}, such as {archive.store.url(denied[-1])}, because "
                "the store does not allow overwriting them. The snapshots are not affected, but point-in-time recovery "
                "covers only the time after the next snapshot"
            )


def _newest_recipients(archive: Archive) -> frozenset[str]:
    encrypted = [snapshot for snapshot in read_catalog(archive).all_snapshots if snapshot.is_encrypted]
    return frozenset(encrypted[-1].summary.recipients if encrypted else ())


def _find_other_clusters(archive: Archive, available: Collection[str]) -> list[Archive]:
    """Return the store's other clusters that use the same key, because it is about to reject their snapshots too."""
    others = []
    with suppress(StoreDenied):  # The credentials may allow only this cluster's folder.
        for name in find_clusters(archive.store, prefix=archive.layout.prefix):
            other = Archive(archive.store, replace(archive.layout, cluster=name), archive.context)
            if name != archive.cluster and not _newest_recipients(other).isdisjoint(available):
                others.append(Archive(other.store, other.layout, other.context))  # without the cached checks
    return others


def _require_key(available: Collection[str], recipients: frozenset[str], *, of: str) -> None:
    """A mistaken key file, store or kubeconfig would make the right key reject the operator's snapshots."""
    if recipients and recipients.isdisjoint(available):
        raise UsageError(
            f"{of} uses another encryption key ({', '.join(sorted(recipients))}), so nothing was changed",
            next_step="Check that --identity, the store and the kubeconfig belong to the same cluster. After a key "
            "rotation, apply the configuration and take a snapshot first.",
        )


def _build_operator_key(
    body: bytes, derived: Mapping[str, Ed25519SigningKey], in_use: frozenset[str], *, location: str
) -> str:
    """Return the operator's new key file. `derived` has the signing key of each available identity, by recipient."""
    current = parse_key_file(body, Path())
    if body and (current.identities or not current.requires_signatures):
        raise UsageError(
            f"refusing to overwrite {location}, because it has a key that is not derived from an identity",
            next_step="If you no longer need that key, remove it, and run the command again.",
        )
    trusted = {public_key: recipient for public_key, recipient in current.listed_keys.items() if recipient in in_use}
    key = parse_signing_key(body, subject=location) if trusted else None
    if not isinstance(key, Ed25519SigningKey) or key.public_key not in trusted:
        key = next(iter(derived.values()))
    return format_operator_key(key, trusted | {own.public_key: recipient for recipient, own in derived.items()})
