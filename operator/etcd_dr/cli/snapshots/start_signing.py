"""`etcd-dr snapshot sign --all` with an operator key, which makes an existing installation require signatures.

The order of the steps keeps every snapshot restorable if the command is interrupted:

1. Check that the key belongs to this store and this operator, and confirm.
2. Sign the existing snapshots and records.
3. Give the operator its signing key.
4. Add the signer comment to the identity files, which then reject unsigned snapshots.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol

from etcd_dr.adapters.identity_files import known_keys
from etcd_dr.adapters.key_files import add_signer_comments, format_operator_key, format_signer_comments, read_key_file
from etcd_dr.adapters.local_files import translate_file_errors, write_atomically
from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.kubeconfig import find_kubeconfig
from etcd_dr.config.model import NAMESPACE_PATTERN
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.text import format_count
from etcd_dr.errors import StoreDenied, UsageError
from etcd_dr.hints import hint
from etcd_dr.wiring.stores import with_keys
from etcd_dr.workflows.snapshots.sign_records import find_unsigned_records, mark_store_as_signed, sign_record

_SECRET_NAME = re.compile(r"[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?")


class KeyDestination(Protocol):
    def check(self, recipients: Collection[str]) -> None: ...

    def write(self, key_text: str) -> None: ...


@dataclass(frozen=True, slots=True)
class OperatorKeyOptions:
    operator_key: Path | None
    operator_secret: str | None
    kubeconfig: str | None
    kube_context: str | None

    @property
    def is_requested(self) -> bool:
        return self.operator_key is not None or self.operator_secret is not None


@dataclass(frozen=True, slots=True)
class OperatorKeyFile:
    path: Path

    def __str__(self) -> str:
        return str(self.path)

    def check(self, recipients: Collection[str]) -> None:
        del recipients
        existing = read_key_file(self.path)
        if self.path.exists() and (existing.identities or not existing.requires_signatures):
            raise UsageError(
                "refusing to overwrite the existing file, because it is not an operator key",
                subject=f"--operator-key {self.path}",
                next_step="Move the file away, or specify another file.",
            )
        if not self.path.parent.is_dir():
            raise UsageError("the directory does not exist", subject=f"--operator-key {self.path}")

    def write(self, key_text: str) -> None:
        with translate_file_errors(
            self.path, next_step="Specify a file that you can write, and run the command again."
        ):
            write_atomically(self.path, key_text.encode())


class SigningStart:
    """The steps that surround the signing of the snapshots. The constructor changes nothing."""

    def __init__(
        self, invocation: Invocation, access: ClusterAccess, options: OperatorKeyOptions, stack: ExitStack
    ) -> None:
        target = access.target
        self._invocation = invocation
        self._files = [read_key_file(path) for path in target.encryption.identity_files]
        derived = [key for file in self._files for key in file.derive_keys()]
        if not derived:
            raise UsageError(
                "cannot derive the operator's signing key: no readable age identity (AGE-SECRET-KEY-1…) was specified",
                next_step="Specify the key file with --identity FILE. For an SSH key or a hardware key, see "
                "`etcd-dr docs sign-snapshots`.",
            )
        self._key = derived[0]
        self._recipients = known_keys(target.encryption)
        self._destination = _open_destination(invocation, options, stack)
        # The identity alone must be enough afterward, so the configured keys neither sign nor count as trusted.
        keys = replace(target.store_keys, trust=None, default_signing_key=None, starts_signing=True)
        self.access = replace(access, archive=with_keys(access.archive, keys))
        self._trusted_keys = list(
            dict.fromkeys([self._key.public_key, *(signer.key for signer in self.access.store.signatures.signers)])
        )
        self._records: list[tuple[ClusterAccess, list[str]]] = []

    def prepare(self, catalog: Catalog) -> None:
        """Check the key and the operator, and find the records to sign. Raises UsageError if the key does not fit."""
        available = self._recipients
        encrypted = [snapshot for snapshot in catalog.all_snapshots if snapshot.is_encrypted]
        recipients = frozenset() if available.opaque_identities else available.recipients
        if recipients and encrypted and recipients.isdisjoint(encrypted[-1].summary.recipients):
            raise UsageError(
                "the newest snapshot is encrypted to another key, which would not check the signatures",
                subject=str(encrypted[-1].id),
                next_step="Specify that key with --identity FILE. After a key rotation, take a snapshot first.",
            )
        self._destination.check(recipients)
        for archive in self.access.archive.per_store:
            self._records.append((replace(self.access, archive=archive), find_unsigned_records(archive)))

    @property
    def description(self) -> str:
        count = sum(len(keys) for _, keys in self._records)
        records = f"{format_count(count, 'other record')} will be signed. " if count else ""
        return (
            f"{records}The operator's signing key will be written to {self._destination}. {self._file_names} will then "
            "reject unsigned snapshots, also those of any other cluster that uses the same key"
        )

    @property
    def _file_names(self) -> str:
        return " and ".join(str(file.path) for file in self._files)

    def finish(self) -> str:
        """Run the remaining steps after the snapshots were signed, and return what the user must know."""
        for access, keys in self._records:
            self._sign_records(access, keys)
        self._destination.write(format_operator_key(self._key, self._trusted_keys))
        mark_store_as_signed(self.access.archive)
        unchanged = [str(file.path) for file in self._files if not add_signer_comments(file, self._trusted_keys)]
        if unchanged:
            comments = format_signer_comments(self._trusted_keys).splitlines()
            self._invocation.warn(
                hint(f"cannot append to {' and '.join(unchanged)}. Add this text to the key file:", *comments)
            )
        return (
            f"Wrote the signing key to {self._destination}. The operator starts to sign within two minutes.\n"
            "Replace your other copies of the key file with this one, which now lists the signer."
        )

    def _sign_records(self, access: ClusterAccess, keys: Sequence[str]) -> None:
        denied = []
        for key in keys:
            try:
                sign_record(access.archive, key)
            except StoreDenied:
                denied.append(key)
        if denied:
            self._invocation.warn(
                f"cannot sign {format_count(len(denied), 'record')}, such as {access.store.url(denied[-1])}, because "
                "the store does not allow overwriting them. The snapshots are not affected, but point-in-time recovery "
                "covers only the time after the next snapshot"
            )


def _open_destination(invocation: Invocation, options: OperatorKeyOptions, stack: ExitStack) -> KeyDestination:
    if options.operator_secret is None and options.operator_key is not None:
        return OperatorKeyFile(options.operator_key)
    namespace, _, name = (options.operator_secret or "").partition("/")
    if options.operator_key is not None or not (
        re.fullmatch(NAMESPACE_PATTERN, namespace) and _SECRET_NAME.fullmatch(name)
    ):
        raise UsageError(
            "specify either --operator-secret NAMESPACE/NAME or --operator-key FILE",
            subject="--operator-secret",
            next_step="Use the command that the operator's `etcd-dr status` prints.",
        )
    # The kubernetes library takes a second to load.
    from etcd_dr.adapters.kubernetes.login import open_api
    from etcd_dr.adapters.kubernetes.signing_secret import SigningSecret

    api = open_api(kubeconfig=find_kubeconfig(invocation, options.kubeconfig), context=options.kube_context)
    stack.callback(api.close)
    return SigningSecret(api, namespace, name)
