"""Load the local signing key and sign messages with it.

Unencrypted Ed25519 keys in OpenSSH or PKCS#8 format are handled in-process. Hardware keys, ECDSA keys,
passphrase-protected keys and keys in ssh-agent require ssh-keygen.

ssh-keygen receives a private in-memory copy of the key, because it rejects files with loose permissions or Windows line
endings. It runs with a timeout, so that an unresponsive ssh-agent cannot block a backup.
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
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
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

from etcd_dr.adapters.local_files import memory_file, read_user_file
from etcd_dr.adapters.programs import ProgramTimeout, run_interactive, write_to_terminal
from etcd_dr.adapters.sshsig import SshSignature, format_public_key, from_armor, parse_private_key_header, sign
from etcd_dr.domain.key_text import decode_key_file
from etcd_dr.domain.signatures import KEY_TYPES, Signer
from etcd_dr.errors import FileUnreadable, ToolFailed, ToolMissing
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import EventSink
from etcd_dr.ports.signatures import CREATE_SIGNING_KEY_HINT

SSH_KEYGEN_TIMEOUT_SECONDS = 120.0
"""The ssh-keygen timeout, which gives the user time to find a hardware key, enter its PIN and touch it."""
_MAX_BYTES = 1 << 16
_NO_PRIVATE_KEY = "No private key found"
_KEY_NOT_IN_AGENT = rf"{_NO_PRIVATE_KEY}|Load key .*: (invalid format|error in libcrypto)"
"""Matches the errors that ssh-keygen prints if a key is not in ssh-agent.

OpenSSH 8.1 to 9.0 report a "Load key" error in this case, because they try to load the public key as a private key.
"""
_USE_AGENT = "Add the key to ssh-agent, which prompts for the passphrase only once:"
_START_AGENT = ShellCommand('eval "$(ssh-agent)"')
_SSH_KEYGEN_ERRORS = (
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
_PRIVATE_KEY_PEM = re.compile(rb"-----BEGIN ([A-Z ]*)PRIVATE KEY-----.*-----END \1PRIVATE KEY-----", re.DOTALL)
_UNSUPPORTED_KEY_ERRORS = (
    (
        r"AGE-SECRET-KEY|AGE-PLUGIN|^age1",
        "the file contains an age encryption key, not a signing key",
        CREATE_SIGNING_KEY_HINT,
    ),
    (r"^ssh-(rsa|dss) ", "RSA and DSA keys are not supported for signing", CREATE_SIGNING_KEY_HINT),
    (
        r"-cert-v01@",
        "the file contains an SSH certificate instead of a key",
        hint("Specify the key that the certificate was issued for.", CREATE_SIGNING_KEY_HINT),
    ),
    (
        r"^PuTTY-User-Key",
        "PuTTY keys are not supported",
        hint("Convert the key to OpenSSH format:", ShellCommand("puttygen FILE -O private-openssh -o NEW-FILE")),
    ),
    (
        r"PRIVATE KEY-----",
        "the private key is incomplete",
        hint("Copy the key again from its source.", CREATE_SIGNING_KEY_HINT),
    ),
    (r"^$", "the signing key file is empty", CREATE_SIGNING_KEY_HINT),
)


class SshKeygen:
    """A wrapper for the ssh-keygen program. Its methods raise ToolMissing or ToolFailed on failure."""

    def __init__(self, *, timeout_seconds: float = SSH_KEYGEN_TIMEOUT_SECONDS) -> None:
        self._timeout_seconds = timeout_seconds

    def sign(self, key: bytes, message: bytes, *, namespace: str, subject: str) -> bytes | None:
        """Return a binary SSHSIG signature, or None if `key` is a public key whose private key is not in ssh-agent."""
        with memory_file(key) as key_file, memory_file(message) as message_file:
            arguments = ["-Y", "sign", "-n", namespace, "-f", f"/dev/fd/{key_file}"]
            status, output, stderr = self._run(arguments, stdin=message_file, shared=(key_file,), subject=subject)
        if status == 0:
            with suppress(ValueError):
                return from_armor(output)
        if re.search(_KEY_NOT_IN_AGENT if b"PRIVATE KEY" not in key else _NO_PRIVATE_KEY, stderr):
            return None
        raise _ssh_keygen_error(status, stderr, subject=subject)

    def decrypt_key(self, key: bytes, *, subject: str) -> bytes:
        write_to_terminal(
            f"The signing key {subject} is protected by a passphrase. Enter it when ssh-keygen prompts for the old "
            "passphrase.\n"
        )
        with memory_file(key) as key_file, _open_terminal() as stdin:
            arguments = ["-p", "-N", "", "-f", f"/dev/fd/{key_file}"]
            status, _, stderr = self._run(arguments, stdin=stdin, shared=(key_file,), subject=subject)
            if status == 0:
                return os.pread(key_file, 1 << 16, 0)
        if "incorrect passphrase" in stderr:
            raise ToolFailed(
                "the passphrase for the signing key is missing or incorrect",
                subject=subject,
                next_step=hint(_USE_AGENT, _START_AGENT, ShellCommand(f"ssh-add {shlex.quote(subject)}")),
            )
        raise _ssh_keygen_error(status, stderr, subject=subject)

    def _run(
        self, arguments: Sequence[str], *, stdin: int, shared: tuple[int, ...], subject: str
    ) -> tuple[int, bytes, str]:
        program = shutil.which("ssh-keygen")
        if program is None:
            raise ToolMissing(
                "signing with this key requires ssh-keygen, which is not installed",
                subject=subject,
                next_step=hint(
                    "Install OpenSSH 8.1 or later, or create a key that etcd-dr can use without ssh-keygen:",
                    ShellCommand("etcd-dr config keygen --signing --to signing.key"),
                ),
            )
        output = bytearray()

        def collect_output(data: bytes) -> None:
            output[:] = (output + data)[-_MAX_BYTES:]

        try:
            status, stderr = run_interactive(
                [program, "-q", *arguments],
                stdin=stdin,
                write=collect_output,
                should_display=lambda line: "onfirm" in line,
                idle_timeout_seconds=self._timeout_seconds,
                pass_fds=shared,
            )
        except ProgramTimeout as error:
            raise ToolFailed(
                "ssh-keygen timed out: ssh-agent or the hardware key is not responding",
                subject=subject,
                next_step=_manual_signing_hint(subject),
            ) from error
        return status, bytes(output), stderr


@contextmanager
def _open_terminal() -> Iterator[int]:
    try:
        descriptor = os.open("/dev/tty", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        descriptor = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def missing_private_key_error(subject: str) -> ToolFailed:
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


def _ssh_keygen_error(status: int, stderr: str, *, subject: str) -> ToolFailed:
    for pattern, message, next_step in _SSH_KEYGEN_ERRORS:
        if re.search(pattern, stderr):
            return ToolFailed(message, subject=subject, next_step=next_step)
    lines = [line.strip() for line in stderr.splitlines() if line.strip()]
    reason = lines[-1].replace("/dev/fd/", "file ")[:300] if lines else f"exit status {status}"
    return ToolFailed(f"ssh-keygen failed to sign: {reason}", subject=subject, next_step=_manual_signing_hint(subject))


def _manual_signing_hint(key_file: str) -> str:
    return hint(
        "For more details, run ssh-keygen manually:",
        ShellCommand(f"echo test | ssh-keygen -Y sign -n test -f {shlex.quote(key_file)}"),
    )


class SigningKey(Protocol):
    """A key that can sign messages. `public_key` is in `.pub` file format, without a comment."""

    public_key: str

    def sign(self, message: bytes, *, namespace: str) -> bytes:
        """Return a binary SSHSIG signature. Raises ToolMissing or ToolFailed if ssh-keygen is required and fails."""


class Ed25519SigningKey:
    def __init__(self, key: Ed25519PrivateKey) -> None:
        self._key = key
        self.public_key = _public_key_text(key)

    @property
    def private_text(self) -> str:
        """The private key in OpenSSH format."""
        return self._key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()).decode()

    def sign(self, message: bytes, *, namespace: str) -> bytes:
        return sign(message, self._key, namespace=namespace)


class SshKeygenSigningKey:
    """A key that signs by running ssh-keygen.

    `text` is the content of the key file: a private key, a hardware key handle, or the public half of a key held by
    ssh-agent.
    """

    def __init__(self, public_key: str, text: bytes, *, subject: str, program: SshKeygen) -> None:
        self.public_key = public_key
        self._text = text
        self._subject = subject
        self._program = program
        self._lock = Lock()  # a user can confirm only one signature at a time

    def sign(self, message: bytes, *, namespace: str) -> bytes:
        signature = self.try_sign(message, namespace=namespace)
        if signature is None:
            raise missing_private_key_error(self._subject)
        return signature

    def try_sign(self, message: bytes, *, namespace: str) -> bytes | None:
        with self._lock:
            blob = self._program.sign(self._text, message, namespace=namespace, subject=self._subject)
        if blob is None:
            return None
        if not SshSignature.parse(blob).is_valid_for(message, namespace=namespace):
            raise ToolFailed(
                "user presence (touch) is required, but the hardware key signed without it",
                subject=self._subject,
                next_step=hint(
                    "Create a key without the -O no-touch-required option:",
                    ShellCommand("ssh-keygen -t ed25519-sk -f signing.key"),
                ),
            )
        return blob


class EncryptedSigningKey:
    """A private key that is protected by a passphrase.

    If ssh-agent does not have the key, the user is prompted for the passphrase once, and the decrypted key is kept in
    memory.
    """

    def __init__(self, public_key: str, text: bytes, *, subject: str, program: SshKeygen) -> None:
        self.public_key = public_key
        self._text = text
        self._subject = subject
        self._program = program
        self._agent_key = SshKeygenSigningKey(public_key, public_key.encode() + b"\n", subject=subject, program=program)
        self._decrypted_key: SigningKey | None = None
        self._lock = Lock()

    def sign(self, message: bytes, *, namespace: str) -> bytes:
        with self._lock:
            if self._decrypted_key is None:
                if (signature := self._agent_key.try_sign(message, namespace=namespace)) is not None:
                    return signature
                text = self._program.decrypt_key(self._text, subject=self._subject)
                self._decrypted_key = _parse_private_key(text, subject=self._subject, program=self._program)
        return self._decrypted_key.sign(message, namespace=namespace)


def generate_key_pair() -> tuple[str, str]:
    """Generate an Ed25519 key pair, and return the public and private keys in OpenSSH format."""
    key = Ed25519SigningKey(Ed25519PrivateKey.generate())
    return key.public_key, key.private_text


def read_signing_key(path: Path, *, events: EventSink, program: SshKeygen | None = None) -> SigningKey:
    """Load a signing key from a file.

    If `path` is a `.pub` file and the private key is stored next to it, the private key is loaded instead, as in ssh.

    Raises FileUnreadable on failure. If the file cannot be opened, the exception's `__cause__` is the underlying
    OSError.
    """
    next_step = hint("Specify the path of the signing key with --signing-key FILE.", CREATE_SIGNING_KEY_HINT)
    text = read_user_file(path, "the signing key", limit_bytes=_MAX_BYTES, next_step=next_step)
    if _PRIVATE_KEY_PEM.search(decode_key_file(text).encode()):
        _warn_if_readable_by_others(path, events)
    elif path.suffix == ".pub" and path.with_suffix("").is_file():
        return read_signing_key(path.with_suffix(""), events=events, program=program)
    return parse_signing_key(text, subject=str(path), program=program)


def parse_signing_key(text: bytes, *, subject: str, program: SshKeygen | None = None) -> SigningKey:
    text = decode_key_file(text).encode()
    program = program or SshKeygen()
    if _PRIVATE_KEY_PEM.search(text):
        return _parse_private_key(text, subject=subject, program=program)
    line = next((line for line in text.decode(errors="replace").splitlines() if line.strip()[:1] not in ("", "#")), "")
    if not line.strip().startswith(KEY_TYPES):
        raise _unsupported_key_error(line, text, subject=subject)
    try:
        public_key = Signer.parse(line).key
    except ValueError as error:
        raise FileUnreadable(
            str(error), subject=subject, next_step="Copy the public key again from the .pub file."
        ) from error
    return SshKeygenSigningKey(public_key, public_key.encode() + b"\n", subject=subject, program=program)


def _warn_if_readable_by_others(path: Path, events: EventSink) -> None:
    """Log a warning if other users have access to the private key file.

    As in ssh, the check applies only to files that the current user owns. This avoids a warning for mounted Kubernetes
    Secrets, which are owned by root.
    """
    if not path.is_file():
        return
    file_stat = path.stat()
    if file_stat.st_uid == os.geteuid() and file_stat.st_mode & 0o077:
        mode = f"{stat.S_IMODE(file_stat.st_mode):04o}"
        events.emit(
            "signing_key.readable_by_others", level="warning", file=str(path), mode=mode, mend=f"chmod 600 {path}"
        )


def _parse_private_key(text: bytes, *, subject: str, program: SshKeygen) -> SigningKey:
    match = _PRIVATE_KEY_PEM.search(text)
    assert match is not None  # noqa: S101 - guaranteed by the callers
    pem = match[0] + b"\n"
    public_key = None
    is_encrypted = b"ENCRYPTED" in pem
    if match[1] == b"OPENSSH ":
        try:
            cipher, blob = parse_private_key_header(base64.b64decode(b"".join(pem.splitlines()[1:-1])))
            public_key = format_public_key(blob)
            is_encrypted = cipher != b"none"
        except (ValueError, binascii.Error) as error:
            raise _damaged_key_error(subject) from error
        _validate_key_type(public_key.partition(" ")[0], subject)
        if is_encrypted:
            return EncryptedSigningKey(public_key, pem, subject=subject, program=program)
        if not public_key.startswith("ssh-ed25519 "):
            return SshKeygenSigningKey(public_key, pem, subject=subject, program=program)
    if is_encrypted:
        raise FileUnreadable(
            "passphrase-protected keys are supported only in OpenSSH format",
            subject=subject,
            next_step=hint(
                "Convert the key to OpenSSH format:", ShellCommand(f"ssh-keygen -p -f {shlex.quote(subject)}")
            ),
        )
    try:
        key = load_pem_private_key(pem, None) if public_key is None else load_ssh_private_key(pem, None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise _damaged_key_error(subject) from error
    if isinstance(key, Ed25519PrivateKey):
        return Ed25519SigningKey(key)
    try:
        public_key = _public_key_text(key)
    except (ValueError, UnsupportedAlgorithm) as error:  # SSH has no format for types such as Ed448 and secp256k1.
        key_type = key.curve.name if isinstance(key, EllipticCurvePrivateKey) else type(key).__name__
        raise _unsupported_type_error(key_type.removesuffix("PrivateKey"), subject) from error
    _validate_key_type(public_key.partition(" ")[0], subject)
    # For any other format, ssh-keygen would require an adjacent .pub file.
    text = key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
    return SshKeygenSigningKey(public_key, text, subject=subject, program=program)


def _public_key_text(key: PrivateKeyTypes) -> str:
    return key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def _damaged_key_error(subject: str) -> FileUnreadable:
    return FileUnreadable(
        "the private key is incomplete or damaged", subject=subject, next_step=CREATE_SIGNING_KEY_HINT
    )


def _validate_key_type(key_type: str, subject: str) -> None:
    if key_type not in KEY_TYPES:
        raise _unsupported_type_error(key_type, subject)


def _unsupported_type_error(key_type: str, subject: str) -> FileUnreadable:
    return FileUnreadable(
        f"keys of type {key_type} are not supported for signing", subject=subject, next_step=CREATE_SIGNING_KEY_HINT
    )


def _unsupported_key_error(line: str, text: bytes, *, subject: str) -> FileUnreadable:
    """Return an error that explains why a file contains no usable signing key.

    The error never quotes the file, because its content may be secret.
    """
    content = text.decode(errors="replace")
    for pattern, message, next_step in _UNSUPPORTED_KEY_ERRORS:
        if re.search(pattern, line) or (pattern[0] != "^" and re.search(pattern, content)):
            return FileUnreadable(message, subject=subject, next_step=next_step)
    return FileUnreadable("the file does not contain a signing key", subject=subject, next_step=CREATE_SIGNING_KEY_HINT)
