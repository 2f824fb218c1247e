"""The key that this machine signs with, from the file that the configuration names.

- A plain Ed25519 key, in OpenSSH's form or PKCS#8, signs here. All others sign through the stock ssh-keygen: keys in
  hardware, those with a passphrase, ECDSA, and the public half of one that an ssh agent has.
- A passphrase is asked for once, by ssh-keygen on the terminal, and not at all where an agent has the
  key. What it opens stays in memory.
- A public key file beside its private one means the private one, as with ssh.
- What Windows does to a text file does no harm; a private key that others can read is told, and used.
- ssh-keygen gets keys in memory that has no name and that only we may read: so it takes one that others can read, and
  one with Windows' line ends. It is not waited for without end: an agent that hangs must not hold up a snapshot for
  ever.
"""

from __future__ import annotations

import base64
import binascii
import os
import re
import shlex
import shutil
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock
from typing import Protocol

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
    load_ssh_private_key,
)

from etcd_dr.adapters.local_files import in_memory, read_named
from etcd_dr.adapters.programs import DeadlinePassed, talk_through, tell_person
from etcd_dr.adapters.sshsig import SshSignature, from_armor, key_text, public_half, sign
from etcd_dr.domain.signatures import KEY_TYPES, Signer
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import FileUnreadable, ToolFailed, ToolMissing
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import EventSink
from etcd_dr.ports.object_store import MAKE_ONE

PATIENCE_SECONDS = 120.0
"""Long enough to find a hardware key, type its PIN and touch it."""
_MOST_BYTES = 1 << 16
_NO_PRIVATE_HALF = "No private key found"
_NOBODY_HAS_IT = rf"{_NO_PRIVATE_HALF}|Load key .*: (invalid format|error in libcrypto)"
"""OpenSSH 8.1 to 9.0 try a public key as a private one where no agent has it."""
_USE_AGENT = "Add the key to ssh-agent, which prompts for the passphrase only once:"
_START_AGENT = ShellCommand('eval "$(ssh-agent)"')
_CAUSES = (
    (
        r"unknown option|invalid option|illegal option",
        "this version of ssh-keygen does not support signing",
        "Install OpenSSH 8.1 or later.",
    ),
    (r"device not found", "hardware key not found", "Connect the hardware key, then run the command again."),
    (
        r"incorrect passphrase|PIN",
        "the PIN for the hardware key is missing or incorrect",
        "Run the command again and enter the correct PIN.",
    ),
    (
        r"agent refused|communication with agent",
        "ssh-agent failed to sign with the key",
        hint("List the keys in the agent:", ShellCommand("ssh-add -l")),
    ),
)
_PRIVATE = re.compile(rb"-----BEGIN ([A-Z ]*)PRIVATE KEY-----.*-----END \1PRIVATE KEY-----", re.DOTALL)
_OTHERS = (
    (r"AGE-SECRET-KEY|AGE-PLUGIN|^age1", "the file contains an age encryption key, not a signing key", MAKE_ONE),
    (r"^ssh-(rsa|dss) ", "RSA and DSA keys are not supported for signing", MAKE_ONE),
    (
        r"-cert-v01@",
        "the file contains an SSH certificate instead of a key",
        hint("Specify the key that the certificate was issued for.", MAKE_ONE),
    ),
    (
        r"^PuTTY-User-Key",
        "PuTTY keys are not supported",
        hint("Convert the key to OpenSSH format:", ShellCommand("puttygen FILE -O private-openssh -o signing.key")),
    ),
    (
        r"PRIVATE KEY-----",
        "the private key is incomplete",
        hint("Copy the key again from its source.", MAKE_ONE),
    ),
    (r"^$", "the signing key file is empty", MAKE_ONE),
)


class SshKeygen:
    def __init__(self, *, patience_seconds: float = PATIENCE_SECONDS) -> None:
        self._patience_seconds = patience_seconds

    def sign(self, key: bytes, message: bytes, *, namespace: str, subject: str) -> bytes | None:
        """Return an SSHSIG in its binary form; None: `key` is a public one, and no agent at hand has its private half.
        Raises ToolFailed, ToolMissing."""
        with in_memory(key) as key_file, in_memory(message) as said:
            words = ["-Y", "sign", "-n", namespace, "-f", f"/dev/fd/{key_file}"]
            status, output, told = self._run(words, stdin=said, shared=(key_file,), subject=subject)
        if status == 0:
            with suppress(ValueError):
                return from_armor(output)
        if re.search(_NOBODY_HAS_IT if b"PRIVATE KEY" not in key else _NO_PRIVATE_HALF, told):
            return None
        raise _failed(status, told, subject=subject)

    def opened(self, key: bytes, *, subject: str) -> bytes:
        """Return a private key without the passphrase, which is asked for on the terminal. Raises
        ToolFailed, ToolMissing."""
        tell_person(
            f"The signing key {subject} is protected by a passphrase. Enter it when ssh-keygen prompts for the old "
            "passphrase.\n"
        )
        with in_memory(key) as key_file, _terminal() as stdin:
            words = ["-p", "-N", "", "-f", f"/dev/fd/{key_file}"]
            status, _, told = self._run(words, stdin=stdin, shared=(key_file,), subject=subject)
            if status == 0:
                return os.pread(key_file, 1 << 16, 0)
        if "incorrect passphrase" in told:
            raise ToolFailed(
                "the passphrase for the signing key is missing or incorrect",
                subject=subject,
                next_step=hint(_USE_AGENT, _START_AGENT, ShellCommand(f"ssh-add {shlex.quote(subject)}")),
            )
        raise _failed(status, told, subject=subject)

    def _run(
        self, words: Sequence[str], *, stdin: int, shared: tuple[int, ...], subject: str
    ) -> tuple[int, bytes, str]:
        """Return the status, what it answered, and what it complained of."""
        program = shutil.which("ssh-keygen")
        if program is None:
            raise ToolMissing(
                "signing with this key requires ssh-keygen, which is not installed",
                subject=(subject),
                next_step=hint(
                    "Install OpenSSH 8.1 or later, or create a key that etcd-dr can use without ssh-keygen:",
                    ShellCommand("etcd-dr keygen --signing --to signing.key"),
                ),
            )
        output = bytearray()

        def keep(data: bytes) -> None:
            output[:] = (output + data)[-_MOST_BYTES:]

        try:
            status, told = talk_through(
                [program, "-q", *words],
                stdin=stdin,
                write=keep,
                shows=lambda said: "onfirm" in said,
                patience_seconds=self._patience_seconds,
                shared=shared,
            )
        except DeadlinePassed as error:
            raise ToolFailed(
                "ssh-keygen timed out: ssh-agent or the hardware key is not responding",
                subject=(subject),
                next_step=_manual_signing_hint(subject),
            ) from error
        return status, bytes(output), told


@contextmanager
def _terminal() -> Iterator[int]:
    """Lend the terminal of this session; where there is none, nothing can be asked."""
    try:
        file = os.open("/dev/tty", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        file = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
    try:
        yield file
    finally:
        os.close(file)


def nobody_signs(subject: str) -> ToolFailed:
    """Return the error for a public key whose private half is nowhere at hand."""
    has_agent = bool(os.environ.get("SSH_AUTH_SOCK"))
    message = (
        "the signing key file contains only a public key, and ssh-agent does not have the matching private key"
        if has_agent
        else "the signing key file contains only a public key, and no ssh-agent is available"
    )
    return ToolFailed(
        message,
        subject=subject,
        next_step=hint(
            "Specify the private key with --signing-key FILE, or add it to ssh-agent:",
            None if has_agent else _START_AGENT,
            ShellCommand("ssh-add FILE"),
        ),
    )


def _failed(status: int, told: str, *, subject: str) -> ToolFailed:
    """Return the error for what ssh-keygen complained of."""
    for pattern, what, next_step in _CAUSES:
        if re.search(pattern, told):
            return ToolFailed(what, subject=subject, next_step=next_step)
    lines = [line.strip() for line in told.splitlines() if line.strip()]
    why = lines[-1].replace("/dev/fd/", "file ")[:300] if lines else f"exit status {status}"
    return ToolFailed(f"ssh-keygen failed to sign: {why}", subject=subject, next_step=_manual_signing_hint(subject))


def _manual_signing_hint(key_file: str) -> str:
    return hint(
        "For more details, run ssh-keygen manually:",
        ShellCommand(f"echo test | ssh-keygen -Y sign -n test -f {shlex.quote(key_file)}"),
    )


class SigningKey(Protocol):
    """`public` is the public half as text, without a comment."""

    public: str

    def sign(self, message: bytes, *, namespace: str) -> bytes:
        """Return an SSHSIG in its binary form. Raises ToolMissing, ToolFailed."""


class PlainKey:
    """An Ed25519 key without a passphrase."""

    def __init__(self, key: Ed25519PrivateKey) -> None:
        self._key = key
        self.public = _public_text(key)

    def sign(self, message: bytes, *, namespace: str) -> bytes:
        return sign(message, self._key, namespace=namespace)


class KeyOfProgram:
    """A key that ssh-keygen uses; `text` is its file: private, a handle to hardware, or public, where
    an agent has it."""

    def __init__(self, public: str, text: bytes, *, subject: str, program: SshKeygen) -> None:
        self.public = public
        self._text = text
        self._subject = subject
        self._program = program
        self._one_at_a_time = Lock()  # nobody touches a key for two at once

    def sign(self, message: bytes, *, namespace: str) -> bytes:
        signed = self.signed_or_none(message, namespace=namespace)
        if signed is None:
            raise nobody_signs(self._subject)
        return signed

    def signed_or_none(self, message: bytes, *, namespace: str) -> bytes | None:
        """Return the signature, None where nobody has the private half. Raises as `sign`."""
        with self._one_at_a_time:
            blob = self._program.sign(self._text, message, namespace=namespace, subject=self._subject)
        if blob is None:
            return None
        if not SshSignature.parse(blob).is_of(message, namespace=namespace):
            raise ToolFailed(
                "user presence (touch) is required, but the hardware key signed without it",
                subject=self._subject,
                next_step=hint(
                    "Create a key without the -O no-touch-required option:",
                    ShellCommand("ssh-keygen -t ed25519-sk -f signing.key"),
                ),
            )
        return blob


class LockedKey:
    """A private key with a passphrase. An agent that has it is asked first."""

    def __init__(self, public: str, text: bytes, *, subject: str, program: SshKeygen) -> None:
        self.public = public
        self._text = text
        self._subject = subject
        self._program = program
        self._agents = KeyOfProgram(public, public.encode() + b"\n", subject=subject, program=program)
        self._opened: SigningKey | None = None
        self._one_at_a_time = Lock()

    def sign(self, message: bytes, *, namespace: str) -> bytes:
        with self._one_at_a_time:
            if self._opened is None:
                if (signed := self._agents.signed_or_none(message, namespace=namespace)) is not None:
                    return signed
                text = self._program.opened(self._text, subject=self._subject)
                self._opened = _private_key(text, subject=self._subject, program=self._program)
        return self._opened.sign(message, namespace=namespace)


def make_pair() -> tuple[str, str]:
    """Return a new public key as a line, and its private one as OpenSSH writes it."""
    key = Ed25519PrivateKey.generate()
    return _public_text(key), key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode()


def read_signing_key(path: Path, *, events: EventSink, program: SshKeygen | None = None) -> SigningKey:
    """Return the key of a file. Raises FileUnreadable, with the OSError as its cause where the file is not at hand."""
    where = hint("Specify the path of the signing key with --signing-key FILE.", MAKE_ONE)
    text = as_utf8(read_named(path, "the signing key", limit_bytes=_MOST_BYTES, next_step=where))
    if _PRIVATE.search(text):
        _tell_if_others_read(path, events)
    elif path.suffix == ".pub" and path.with_suffix("").is_file():
        return read_signing_key(path.with_suffix(""), events=events, program=program)
    return parse_signing_key(text, subject=str(path), program=program)


def parse_signing_key(text: bytes, *, subject: str, program: SshKeygen | None = None) -> SigningKey:
    """Return the key of a file's text. Raises FileUnreadable for what does not sign, with what to do instead."""
    text = as_utf8(text).replace(b"\r\n", b"\n")
    program = program or SshKeygen()
    if _PRIVATE.search(text):
        return _private_key(text, subject=subject, program=program)
    line = next((line for line in text.decode(errors="replace").splitlines() if line.strip()[:1] not in ("", "#")), "")
    if not line.strip().startswith(KEY_TYPES):
        raise _other_kind(line, text, subject=subject)
    try:
        public = Signer.parse(line).key
    except ValueError as error:
        raise FileUnreadable(
            str(error), subject=subject, next_step="Copy the public key again from the .pub file."
        ) from error
    return KeyOfProgram(public, public.encode() + b"\n", subject=subject, program=program)


def _tell_if_others_read(path: Path, events: EventSink) -> None:
    """As ssh judges it: of our own files only, because what Kubernetes mounts belongs to root."""
    found = path.stat()
    if found.st_uid == os.geteuid() and found.st_mode & 0o077:
        mode = f"{stat.S_IMODE(found.st_mode):04o}"
        events.emit(
            "signing_key.readable_by_others", level="warning", file=str(path), mode=mode, mend=f"chmod 600 {path}"
        )


def _private_key(text: bytes, *, subject: str, program: SshKeygen) -> SigningKey:
    found = _PRIVATE.search(text)
    assert found is not None  # noqa: S101 - the callers saw to it
    pem = found[0] + b"\n"
    public = None
    is_locked = b"ENCRYPTED" in pem
    if found[1] == b"OPENSSH ":
        try:
            cipher, blob = public_half(base64.b64decode(b"".join(pem.splitlines()[1:-1])))
            public = key_text(blob)
            is_locked = cipher != b"none"
        except (ValueError, binascii.Error) as error:
            raise _broken(subject) from error
        _refuse_kind(public.partition(" ")[0], subject)
        if is_locked:
            return LockedKey(public, pem, subject=subject, program=program)
        if not public.startswith("ssh-ed25519 "):
            return KeyOfProgram(public, pem, subject=subject, program=program)
    if is_locked:
        raise FileUnreadable(
            "passphrase-protected keys are supported only in OpenSSH format",
            subject=subject,
            next_step=hint(
                "Convert the key to OpenSSH format:", ShellCommand(f"ssh-keygen -p -f {shlex.quote(subject)}")
            ),
        )
    try:
        key = load_pem_private_key(pem, None) if public is None else load_ssh_private_key(pem, None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise _broken(subject) from error
    if isinstance(key, Ed25519PrivateKey):
        return PlainKey(key)
    public = _public_text(key)
    _refuse_kind(public.partition(" ")[0], subject)
    # In any other form ssh-keygen looks for the public half in a file beside it, and here is none.
    text = key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
    return KeyOfProgram(public, text, subject=subject, program=program)


def _public_text(key: PrivateKeyTypes) -> str:
    return key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def _broken(subject: str) -> FileUnreadable:
    return FileUnreadable("the private key is incomplete or damaged", subject=subject, next_step=MAKE_ONE)


def _refuse_kind(kind: str, subject: str) -> None:
    if kind not in KEY_TYPES:
        raise FileUnreadable(f"keys of type {kind} are not supported for signing", subject=subject, next_step=MAKE_ONE)


def _other_kind(line: str, text: bytes, *, subject: str) -> FileUnreadable:
    """Return what is said of a file that holds no key that signs. Nothing of it is repeated: it may be a secret."""
    whole = text.decode(errors="replace")
    for pattern, what, next_step in _OTHERS:
        if re.search(pattern, line) or (pattern[0] != "^" and re.search(pattern, whole)):
            return FileUnreadable(what, subject=subject, next_step=next_step)
    return FileUnreadable("the file does not contain a signing key", subject=subject, next_step=MAKE_ONE)
