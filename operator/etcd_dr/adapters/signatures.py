"""Who signs the records in a store and whose signatures count, as `trust` of the configuration says it.

- Whoever is trusted is known when the store is opened: a file of signers that is missing or wrong is told then.
- The own key is trusted without being listed. What reads it is loaded when it is needed: a list of
  snapshots seldom does.
- A configuration travels, and its signing key does not: where that is not at hand, records are written unsigned, and an
  event says so. A recovery must not end for it. What is no key is an error.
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
from etcd_dr.adapters.sshsig import SshSignature, armored, from_armor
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
from etcd_dr.ports.object_store import MAKE_ONE, JudgedObject, no_signing_key

if TYPE_CHECKING:
    from etcd_dr.adapters.signing_key import SigningKey
    from etcd_dr.config.model import TrustSection
    from etcd_dr.ports.context import EventSink

__all__ = ["SshSignature", "from_armor"]  # for tools/release.py

_ALLOWED = re.compile(
    rf"(?P<names>\S+)\s+(?:(?P<options>.*\S)\s+)?(?P<key>(?:{'|'.join(map(re.escape, KEY_TYPES))})\s+\S+)"
)


class SshSignatures:
    """Raises ConfigError and FileUnreadable where the trusted signers cannot be read."""

    def __init__(self, section: TrustSection, events: EventSink) -> None:
        self._section = section
        self._events = events
        self._listed = {signer.key: signer.name for signer in listed_signers(section)}
        self.judged: dict[str, JudgedObject] = {}
        self._reading = Lock()
        self._read: tuple[SigningKey | None] | None = None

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
            found = self.judge(record, place=place)
            return found.key if found.standing is Standing.SIGNED else ""
        try:
            signature = SshSignature.parse(record.signature)
            is_own = signature.key_text == self.own_key
        except ValueError:
            return ""
        return self.own_key if is_own and signature.is_of(record.body, namespace=NAMESPACE + place) else ""

    def sign_file(self, body: bytes, *, purpose: str) -> str:
        if self._key is None:
            raise no_signing_key()
        return armored(self._key.sign(body, namespace=purpose))

    @cached_property
    def _own(self) -> dict[str, str]:
        """The name of the own key, where it can be read. Whoever only looks is told nothing of it."""
        with suppress(EtcdDrError):
            if (signer := own_signer(self._section, NoEvents())) is not None:
                return {signer.key: signer.name}
        return {}

    @property
    def _key(self) -> SigningKey | None:
        with self._reading:  # a passphrase is asked for once, whatever thread comes first
            if self._read is None:
                self._read = (self._read_key(),)
            return self._read[0]

    def _read_key(self) -> SigningKey | None:
        if (path := self._section.signing_key) is None:
            return None
        from etcd_dr.adapters.signing_key import read_signing_key  # noqa: PLC0415 - see above

        try:
            return read_signing_key(path, events=self._events)
        except FileUnreadable as error:
            if not isinstance(error.__cause__, OSError):
                raise
            self._events.emit("signing_key.not_at_hand", level="warning", file=str(path), reason=error.message)
            return None


def own_signer(section: TrustSection, events: EventSink) -> Signer | None:
    """Return the signer that this machine is; None: it has no key. Raises FileUnreadable."""
    if section.signing_key is None:
        return None
    from etcd_dr.adapters.signing_key import read_signing_key  # noqa: PLC0415 - see above

    return named_signer(read_signing_key(section.signing_key, events=events).public, section.signing_key)


def named_signer(public: str, path: Path) -> Signer:
    """Return the signer with this public key, by the name that its file or the `.pub` beside it has."""
    for beside in (path, path.with_name(f"{path.name}.pub")):
        try:
            signer = Signer.parse(as_utf8(beside.read_bytes()).decode().strip())
        except (OSError, ValueError):
            continue
        if signer.key == public:
            return signer
    return Signer.parse(public)


def trusted_signers(section: TrustSection | None, events: EventSink) -> tuple[Signer, ...]:
    """Return everybody whose snapshots are used on this machine, each once; none where nobody is trusted by name.

    This machine itself is one, if its key can be read. Raises FileUnreadable, ConfigError.
    """
    if section is None or not section.is_asked_for:
        return ()
    own = None
    with suppress(FileUnreadable):
        own = own_signer(section, events)
    return tuple({each.key: each for each in (own, *listed_signers(section)) if each is not None}.values())


def listed_signers(section: TrustSection) -> Iterator[Signer]:
    """Yield the signers that are trusted by name. Raises FileUnreadable, ConfigError."""
    yield from map(Signer.parse, section.signers)  # the section has seen to it that they are keys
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
    found = 0
    for number, line in enumerate(lines, start=1):
        if line.strip()[:1] in ("", "#"):
            continue
        try:
            yield Signer.parse(_as_public_line(line.strip()))
        except ValueError as error:
            public = hint(
                "Specify the public key, not the private key. To extract the public key, run:",
                ShellCommand(f"etcd-dr keygen -y {shlex.quote(str(path))} > signing.key.pub"),
            )
            next_step = public if "PRIVATE KEY" in line else MAKE_ONE
            raise ConfigError(str(error), subject=f"{path}, line {number}", next_step=next_step) from error
        found += 1
    if not found:
        raise ConfigError(
            "the trusted signers file contains no public keys, so no records in the store can be trusted",
            subject=str(path),
            next_step=MAKE_ONE,
        )


def _as_public_line(line: str) -> str:
    """Return a line of an `allowed_signers` file, such as a kit has, as a `.pub` file has it; others as they are.

    Raises ValueError for options that make less of a key than a signer.
    """
    found = None if line.startswith(KEY_TYPES) else _ALLOWED.match(line)
    if found is None:
        return line
    if found["options"] not in (None, f'namespaces="{NAMESPACE}*"'):
        raise ValueError("the key has unsupported allowed_signers options (specify the key without options)")
    return f"{found['key']} {found['names']}"
