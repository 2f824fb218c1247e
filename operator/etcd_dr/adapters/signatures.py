"""Sign and verify records in the backup store.

Signatures are required if the `trust` configuration or a key file lists a signer. Otherwise, they are required if a key
that is derived from an identity has signed recent snapshots. The listed signers are loaded when the store is opened, so
that errors are reported early. The local signing key is always trusted. That key is loaded on first use, because
read-only commands rarely need it.

A machine without a signing key file signs with a derived key, but only if that key is trusted. A recovery therefore
never starts signing a store whose operator does not sign, which would make the operator's later snapshots untrusted.

If there is no such key and the signing key file cannot be opened, records are written unsigned and a warning is logged.
This allows a recovery to run with a configuration that was copied to a machine without the key. If the file can be
opened but has invalid content, an error is raised.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import NoEvents
from etcd_dr.adapters.key_files import read_key_file
from etcd_dr.adapters.local_files import read_user_file
from etcd_dr.adapters.sshsig import SshSignature, to_armor
from etcd_dr.domain.signatures import (
    KEY_TYPES,
    SIGNATURE_NAMESPACE_PREFIX,
    SIGNATURE_NOT_CHECKED,
    UNSIGNED,
    SignatureCheck,
    SignatureStatus,
    SignedRecord,
    Signer,
    fingerprint,
)
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import ConfigError, EtcdDrError, FileUnreadable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.input_files import read_input_file
from etcd_dr.ports.context import EventSink
from etcd_dr.ports.signatures import CREATE_SIGNING_KEY_HINT, CachedSignatureCheck, no_signing_key_error

if TYPE_CHECKING:
    # `snapshot list` avoids loading cryptography's key serialization and the configuration models.
    from etcd_dr.adapters.signing_key import SigningKey
    from etcd_dr.config.store_keys import StoreKeys


_ALLOWED_SIGNERS_LINE = re.compile(
    rf"(?P<names>\S+)\s+(?:(?P<options>.*\S)\s+)?(?P<key>(?:{'|'.join(map(re.escape, KEY_TYPES))})\s+\S+)"
)


RecentRecords = Callable[[], Iterable[tuple[SignedRecord, str]]]
"""Returns a store's recent records with their signing paths, newest first. Raises StoreError."""


class SshSignatures:
    """Signs and verifies records with SSH keys.

    The constructor raises ConfigError or FileUnreadable if the trusted signers cannot be loaded.
    """

    def __init__(self, keys: StoreKeys, events: EventSink, *, read_recent_records: RecentRecords = tuple) -> None:
        self.expects_encryption = keys.expects_encryption
        self.check_cache: dict[str, CachedSignatureCheck] = {}
        self._key_path = find_signing_key(keys)
        listed_keys = read_key_file(self._key_path).listed_keys if self._key_path is not None else {}
        self._checking_recipients = frozenset(filter(None, listed_keys.values()))
        self._events = events
        self._read_recent_records = read_recent_records
        self._identity_files = [read_key_file(path) for path in keys.identity_files]
        self._listed_names = {signer.key: signer.name for signer in list_signers(keys)}
        # A cached_property would not do: in Python 3.11, an unresponsive store would block it for all other stores.
        self._derived_key_in_use = cache(self._find_derived_key_in_use)
        self._key_lock = Lock()
        self._is_key_loaded = False
        self._loaded_key: SigningKey | None = None

    @property
    def are_required(self) -> bool:
        return bool(self._trusted_names)

    @property
    def signers(self) -> tuple[Signer, ...]:
        names = self._local_names | self._trusted_names if self.are_required else {}
        return tuple(Signer(key, name) for key, name in names.items())

    @property
    def public_key(self) -> str:
        return self._key.public_key if self._key is not None else ""

    def check_can_sign(self) -> None:
        if self._key is not None and not self._key.public_key.startswith("sk-"):
            self._key.sign(b"", namespace="etcd-dr-try-out")

    def sign(self, record: bytes, *, record_path: str) -> bytes:
        if self._key is None:
            return record
        return SignedRecord(
            record, self._key.sign(record, namespace=SIGNATURE_NAMESPACE_PREFIX + record_path)
        ).to_bytes()

    def verify(self, record: SignedRecord, *, record_path: str) -> SignatureCheck:
        if not self.are_required:
            return SIGNATURE_NOT_CHECKED
        if not record.signature:
            return UNSIGNED
        try:
            signature = SshSignature.parse(record.signature)
            key = signature.key_text
        except ValueError:
            return SignatureCheck(SignatureStatus.BROKEN)
        if not signature.is_valid_for(record.body, namespace=SIGNATURE_NAMESPACE_PREFIX + record_path):
            return SignatureCheck(SignatureStatus.BROKEN)
        return self.trusts(key) or SignatureCheck(SignatureStatus.UNTRUSTED, fingerprint(signature.key), key)

    def trusts(self, key: str) -> SignatureCheck | None:
        if not self.are_required:
            return SIGNATURE_NOT_CHECKED
        name = self._trusted_names.get(key) or self._local_names.get(key)
        if name is None:
            return None
        return SignatureCheck(SignatureStatus.SIGNED, name, key, checking_recipients=self._checking_recipients)

    def known_key(self, record: SignedRecord, *, record_path: str) -> str:
        if self.are_required:
            check = self.verify(record, record_path=record_path)
            return check.key if check.status is SignatureStatus.SIGNED else ""
        try:
            signature = SshSignature.parse(record.signature)
            is_local_key = signature.key_text == self.public_key
        except ValueError:
            return ""
        return (
            self.public_key
            if is_local_key and signature.is_valid_for(record.body, namespace=SIGNATURE_NAMESPACE_PREFIX + record_path)
            else ""
        )

    def sign_file(self, body: bytes, *, purpose: str) -> str:
        if self._key is None:
            raise no_signing_key_error()
        return to_armor(self._key.sign(body, namespace=purpose))

    @property
    def _trusted_names(self) -> dict[str, str]:
        """Maps each trusted public key to its signer name."""
        if self._listed_names or self._derived_key_in_use() is None:
            return self._listed_names
        return self._derived_names

    @cached_property
    def _derived_names(self) -> dict[str, str]:
        return {signer.key: signer.name for file in self._identity_files for signer in file.signers()}

    @cached_property
    def _derived_keys(self) -> dict[str, SigningKey]:
        return {key.public_key: key for file in self._identity_files for key in file.derive_keys()}

    def _find_derived_key_in_use(self) -> SigningKey | None:
        """Return the derived key that has signed the store most recently, if any."""
        for record, record_path in self._read_recent_records() if self._derived_keys else ():
            with suppress(ValueError):
                signature = SshSignature.parse(record.signature)
                key = self._derived_keys.get(signature.key_text)
                if key and signature.is_valid_for(record.body, namespace=SIGNATURE_NAMESPACE_PREFIX + record_path):
                    return key
        return None

    @cached_property
    def _local_names(self) -> dict[str, str]:
        """Maps the local public key to its signer name.

        The mapping is empty if the key cannot be loaded, because read-only commands must work without it.
        """
        with suppress(EtcdDrError):
            if (signer := load_local_signer(self._key_path, NoEvents())) is not None:
                return {signer.key: signer.name}
        return {}

    @property
    def _key(self) -> SigningKey | None:
        with self._key_lock:  # threads share one key object, so the user is prompted for a passphrase only once
            if not self._is_key_loaded:
                self._loaded_key = self._read_key()
                self._is_key_loaded = True
            return self._loaded_key

    def _read_key(self) -> SigningKey | None:
        if self._key_path is None:
            return self._choose_derived_key()
        from etcd_dr.adapters.signing_key import read_signing_key  # noqa: PLC0415 - loads more of cryptography

        try:
            return read_signing_key(self._key_path, events=self._events)
        except FileUnreadable as error:
            if not isinstance(error.__cause__, OSError):
                raise
            if (key := self._choose_derived_key()) is None:
                path = str(self._key_path)
                self._events.emit("signing_key.not_at_hand", level="warning", file=path, reason=error.message)
            return key

    def _choose_derived_key(self) -> SigningKey | None:
        """Return a trusted derived key. Of several keys, the operator is most likely to trust the one in use."""
        trusted = [key for public_key, key in self._derived_keys.items() if public_key in self._trusted_names]
        if len(trusted) > 1 and self._derived_key_in_use() in trusted:
            return self._derived_key_in_use()
        return trusted[0] if trusted else None


def find_signing_key(keys: StoreKeys) -> Path | None:
    """Return the configured signing key file, or the default file if it is an operator key."""
    if keys.trust is not None and keys.trust.signing_key is not None:
        return keys.trust.signing_key
    default = keys.default_signing_key
    return default if default is not None and read_key_file(default).requires_signatures else None


def list_signers(keys: StoreKeys) -> tuple[Signer, ...]:
    """Return the signers that the configuration and the key files list. Raises ConfigError or FileUnreadable."""
    signers: list[Signer] = []
    for path in filter(None, (find_signing_key(keys), *keys.identity_files)):
        file = read_key_file(path)
        if file.requires_signatures or keys.starts_signing:
            signers += file.signers()
    if keys.trust is not None:
        signers += map(Signer.parse, keys.trust.signers)  # already validated by `TrustSection`
        for path in keys.trust.signers_files:
            signers += _read_signers_file(path)
    return tuple({signer.key: signer for signer in signers}.values())


def load_local_signer(path: Path | None, events: EventSink) -> Signer | None:
    if path is None:
        return None
    from etcd_dr.adapters.signing_key import read_signing_key  # noqa: PLC0415 - loads more of cryptography

    return signer_for_key(read_signing_key(path, events=events).public_key, path)


def signer_for_key(public_key: str, path: Path) -> Signer:
    for candidate in (path, path.with_name(f"{path.name}.pub")):
        try:
            signer = Signer.parse(as_utf8(read_input_file(candidate)).decode().strip())
        except (OSError, ValueError):
            continue
        if signer.key == public_key:
            return signer
    return Signer.parse(public_key)


def _read_signers_file(path: Path) -> Iterator[Signer]:
    body = read_user_file(
        path,
        "the trusted signers file",
        next_step="Specify a file with one public key per line, such as `ssh-ed25519 AAAA… operator@prod`. "
        "Alternatively, specify the key directly with --signer 'ssh-ed25519 AAAA…'.",
    )
    lines = as_utf8(body).decode(errors="replace").splitlines()
    signer_count = 0
    for number, line in enumerate(lines, start=1):
        if line.strip()[:1] in ("", "#"):
            continue
        try:
            yield Signer.parse(_to_public_key_line(line.strip()))
        except ValueError as error:
            public_key_hint = hint(
                "Specify the public key, not the private key. To extract the public key, run:",
                ShellCommand(f"etcd-dr config keygen -y {shlex.quote(str(path))} > NEW-FILE"),
            )
            next_step = public_key_hint if "PRIVATE KEY" in line else CREATE_SIGNING_KEY_HINT
            raise ConfigError(str(error), subject=f"{path}, line {number}", next_step=next_step) from error
        signer_count += 1
    if not signer_count:
        raise ConfigError(
            "the trusted signers file contains no public keys, so no records in the store can be trusted",
            subject=str(path),
            next_step=CREATE_SIGNING_KEY_HINT,
        )


def _to_public_key_line(line: str) -> str:
    """Convert an `allowed_signers` line, as used in a break-glass kit, to `.pub` file format.

    Other lines are returned unchanged. Raises ValueError if the line has unsupported options that restrict the key.
    """
    match = None if line.startswith(KEY_TYPES) else _ALLOWED_SIGNERS_LINE.match(line)
    if match is None:
        return line
    if match["options"] not in (None, f'namespaces="{SIGNATURE_NAMESPACE_PREFIX}*"'):
        raise ValueError("the key has unsupported allowed_signers options (specify the key without options)")
    return f"{match['key']} {match['names']}"
