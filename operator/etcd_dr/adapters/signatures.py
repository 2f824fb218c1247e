"""Sign and verify store records according to the `trust` configuration.

The trusted signers are loaded when the store is opened, so that errors are reported early. The local signing key is
implicitly trusted. It is loaded on first use, because read-only commands rarely need it.

A configuration may be copied to a machine that lacks the signing key, and that must not block a recovery. If the key
file cannot be opened, records are written unsigned and a warning is logged. A file with invalid content is an error.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import NoEvents
from etcd_dr.adapters.local_files import read_named
from etcd_dr.adapters.sshsig import SshSignature, armored
from etcd_dr.domain.signatures import (
    KEY_TYPES,
    NAMESPACE,
    NOT_ASKED,
    UNSIGNED,
    SignedRecord,
    Signer,
    Standing,
    Vouching,
    fingerprint,
)
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import ConfigError, EtcdDrError, FileUnreadable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import EventSink
from etcd_dr.ports.signatures import MAKE_ONE, JudgedObject, no_signing_key

if TYPE_CHECKING:
    # `snapshot list` avoids loading cryptography's key serialization and the configuration models.
    from etcd_dr.adapters.signing_key import SigningKey
    from etcd_dr.config.model import TrustSection


_ALLOWED = re.compile(
    rf"(?P<names>\S+)\s+(?:(?P<options>.*\S)\s+)?(?P<key>(?:{'|'.join(map(re.escape, KEY_TYPES))})\s+\S+)"
)


class SshSignatures:
    """Signs and verifies records with SSH keys.

    The constructor raises ConfigError or FileUnreadable if the trusted signers cannot be loaded.
    """

    def __init__(self, section: TrustSection, events: EventSink) -> None:
        self._section = section
        self._events = events
        self._listed = {signer.key: signer.name for signer in listed_signers(section)}
        self.judged: dict[str, JudgedObject] = {}
        self._reading = Lock()
        self._is_key_loaded = False
        self._loaded_key: SigningKey | None = None

    @property
    def are_asked_for(self) -> bool:
        return self._section.is_asked_for

    @property
    def own_key(self) -> str:
        return self._key.public if self._key is not None else ""

    def try_out(self) -> None:
        if self._key is not None and not self._key.public.startswith("sk-"):
            self._key.sign(b"", namespace="etcd-dr-try-out")

    def sign(self, record: bytes, *, place: str) -> bytes:
        if self._key is None:
            return record
        return SignedRecord(record, self._key.sign(record, namespace=NAMESPACE + place)).stored()

    def judge(self, record: SignedRecord, *, place: str) -> Vouching:
        if not self.are_asked_for:
            return NOT_ASKED
        if not record.signature:
            return UNSIGNED
        try:
            signature = SshSignature.parse(record.signature)
            key = signature.key_text
        except ValueError:
            return Vouching(Standing.BROKEN)
        if not signature.is_of(record.body, namespace=NAMESPACE + place):
            return Vouching(Standing.BROKEN)
        return self.trusts(key) or Vouching(Standing.UNTRUSTED, fingerprint(signature.key), key)

    def trusts(self, key: str) -> Vouching | None:
        if not self.are_asked_for:
            return NOT_ASKED
        name = self._listed.get(key) or self._own.get(key)
        return Vouching(Standing.SIGNED, name, key) if name is not None else None

    def known_key(self, record: SignedRecord, *, place: str) -> str:
        if self.are_asked_for:
            check = self.judge(record, place=place)
            return check.key if check.standing is Standing.SIGNED else ""
        try:
            signature = SshSignature.parse(record.signature)
            is_local_key = signature.key_text == self.own_key
        except ValueError:
            return ""
        return self.own_key if is_local_key and signature.is_of(record.body, namespace=NAMESPACE + place) else ""

    def sign_file(self, body: bytes, *, purpose: str) -> str:
        if self._key is None:
            raise no_signing_key()
        return armored(self._key.sign(body, namespace=purpose))

    @cached_property
    def _own(self) -> dict[str, str]:
        """A mapping from the local public key to its signer name, or an empty mapping if the key is unavailable.

        Errors and warnings about the key are suppressed, because they are irrelevant to read-only commands.
        """
        with suppress(EtcdDrError):
            if (signer := own_signer(self._section, NoEvents())) is not None:
                return {signer.key: signer.name}
        return {}

    @property
    def _key(self) -> SigningKey | None:
        with self._reading:  # threads share one key object, so the user is prompted for a passphrase only once
            if not self._is_key_loaded:
                self._loaded_key = self._read_key()
                self._is_key_loaded = True
            return self._loaded_key

    def _read_key(self) -> SigningKey | None:
        if (path := self._section.signing_key) is None:
            return None
        from etcd_dr.adapters.signing_key import read_signing_key  # noqa: PLC0415 - loads more of cryptography

        try:
            return read_signing_key(path, events=self._events)
        except FileUnreadable as error:
            if not isinstance(error.__cause__, OSError):
                raise
            self._events.emit("signing_key.not_at_hand", level="warning", file=str(path), reason=error.message)
            return None


def own_signer(section: TrustSection, events: EventSink) -> Signer | None:
    """Return the signer for the local signing key, or None if no key is configured.

    Raises FileUnreadable if the key cannot be loaded.
    """
    if section.signing_key is None:
        return None
    from etcd_dr.adapters.signing_key import read_signing_key  # noqa: PLC0415 - loads more of cryptography

    return named_signer(read_signing_key(section.signing_key, events=events).public, section.signing_key)


def named_signer(public_key: str, path: Path) -> Signer:
    """Return the signer for a public key, taking its name from the key comment in `path` or `path.pub`."""
    for candidate in (path, path.with_name(f"{path.name}.pub")):
        try:
            signer = Signer.parse(as_utf8(candidate.read_bytes()).decode().strip())
        except (OSError, ValueError):
            continue
        if signer.key == public_key:
            return signer
    return Signer.parse(public_key)


def trusted_signers(section: TrustSection | None, events: EventSink) -> tuple[Signer, ...]:
    """Return the distinct trusted signers, or an empty tuple if signatures are not required.

    The result includes the local signing key if it is readable. Raises FileUnreadable or ConfigError if a signers file
    is unusable.
    """
    if section is None or not section.is_asked_for:
        return ()
    local = None
    with suppress(FileUnreadable):
        local = own_signer(section, events)
    signers_by_key = {signer.key: signer for signer in (local, *listed_signers(section)) if signer is not None}
    return tuple(signers_by_key.values())


def listed_signers(section: TrustSection) -> Iterator[Signer]:
    """Yield the explicitly configured signers. Raises FileUnreadable or ConfigError if a signers file is unusable."""
    yield from map(Signer.parse, section.signers)  # already validated by `TrustSection`
    for path in section.signers_files:
        yield from _signers_in(path)


def _signers_in(path: Path) -> Iterator[Signer]:
    body = read_named(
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
            yield Signer.parse(_as_public_line(line.strip()))
        except ValueError as error:
            public_key_hint = hint(
                "Specify the public key, not the private key. To extract the public key, run:",
                ShellCommand(f"etcd-dr keygen -y {shlex.quote(str(path))} > signing.key.pub"),
            )
            next_step = public_key_hint if "PRIVATE KEY" in line else MAKE_ONE
            raise ConfigError(str(error), subject=f"{path}, line {number}", next_step=next_step) from error
        signer_count += 1
    if not signer_count:
        raise ConfigError(
            "the trusted signers file contains no public keys, so no records in the store can be trusted",
            subject=str(path),
            next_step=MAKE_ONE,
        )


def _as_public_line(line: str) -> str:
    """Convert an `allowed_signers` line, as used in a break-glass kit, to `.pub` file format.

    Other lines are returned unchanged. Raises ValueError if the line has unsupported options that restrict the key.
    """
    match = None if line.startswith(KEY_TYPES) else _ALLOWED.match(line)
    if match is None:
        return line
    if match["options"] not in (None, f'namespaces="{NAMESPACE}*"'):
        raise ValueError("the key has unsupported allowed_signers options (specify the key without options)")
    return f"{match['key']} {match['names']}"
