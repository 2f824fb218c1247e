"""Key parsing and streaming encryption for the age format (age-encryption.org/v1).

pyrage handles X25519 keys and SSH keys (Ed25519 and RSA). Plugin keys and post-quantum keys require the `age` program.
Decryption tries pyrage first, so the user has to touch a hardware key only if no other key matches. Passphrases are not
supported.

Identities are never passed as command-line arguments or written to disk, because other users could read them there.
Errors identify a key by file and line number, and never quote content that might be secret.
"""

from __future__ import annotations

import base64
import binascii
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyrage

from etcd_dr.adapters.local_files import memory_file, read_user_file
from etcd_dr.adapters.programs import InputNotConsumed, ProgramTimeout, run_interactive
from etcd_dr.domain.key_text import decode_key_file, find_identity_entries
from etcd_dr.domain.snapshots.manifest import plugin_of
from etcd_dr.domain.text import as_utf8
from etcd_dr.errors import (
    DecryptionFailed,
    EtcdDrError,
    RecipientInvalid,
    SnapshotDamaged,
    ToolFailed,
    ToolMissing,
    UnsupportedFormat,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Write

_IDLE_TIMEOUT_SECONDS = 300.0
"""The idle timeout for `age`, which gives the user time to find and touch a hardware key."""
_NO_PLUGIN = re.compile(r"([\w.+-]+) plugin: couldn't start plugin|age-plugin-([\w.+-]+)\W.*not found")
_PLUGIN_IDENTITY = re.compile(r"AGE-PLUGIN-(.+)-1", re.IGNORECASE)
_POST_QUANTUM_PAIR = re.compile(r"^# public key: (age1pq1\S+)\s+(AGE-SECRET-KEY-PQ-1\S+)", re.MULTILINE)
_NO_MATCH = re.compile(r"no identity matched|no matching keys", re.IGNORECASE)
_DAMAGED_INPUT = re.compile(
    r"failed to read header|payload chunk|unexpected EOF|trailing data|bad header MAC", re.IGNORECASE
)
_OLD_PROGRAM = re.compile(r"unknown (identity|recipient) type|malformed (secret key|recipient)", re.IGNORECASE)
_BUILT_IN_KEY_TYPES = frozenset({"pq", "tag", "tagpq"})
"""Key types that are built into age 1.3 and later, but require a plugin in older versions."""
_RUN_MANUALLY_HINT = hint(
    "For more details, run age manually:",
    ShellCommand("age --encrypt --recipient RECIPIENT --output /dev/null /dev/null"),
)
_MAX_KEY_FILE_BYTES = 1 << 20
_CONFIG_NEXT_STEP = (
    "Specify an age public key (age1…) as printed by `etcd-dr config keygen` or `age-keygen`, or an ssh-ed25519 or "
    "ssh-rsa public key."
)
_IDENTITY_NEXT_STEP = hint(
    "Do not modify or overwrite this file. It may contain the only key to your snapshots.",
    "An identity file must contain an SSH private key or an age key (AGE-SECRET-KEY-1…) from `etcd-dr config keygen` "
    "or `age-keygen`.",
    "A new key cannot decrypt existing snapshots. Restore the original key from a backup.",
)
_POST_QUANTUM = re.compile(r"AGE-SECRET-KEY-PQ-1[AC-HJ-NP-Z02-9]{58}", re.IGNORECASE)
_ARMOR = b"-----BEGIN AGE ENCRYPTED FILE-----"
_SCRYPT = re.compile(rb"age-encryption\.org/v1\r?\n-> scrypt ")
_NO_KEY_MATCHES = "No matching keys found"  # pinned by tests/contract/test_codec.py
_HEAD_BYTES = 256


@dataclass(frozen=True, slots=True)
class ExternalAgeKey:
    """A recipient or identity that requires the `age` program. `text` may be secret."""

    text: str = field(repr=False)


class NoMatchingIdentity(Exception):
    """None of the identities can decrypt the file."""


@dataclass(frozen=True, slots=True)
class AgeProgram:
    """Runs the `age` program, which is looked up first in `directories` and then in PATH.

    Partial output is never accepted. The methods raise ToolMissing or ToolFailed if `age` is missing, fails or does not
    read all of its input.
    """

    directories: tuple[Path, ...] = ()

    def check_recipients(self, recipients: Sequence[str]) -> None:
        self.encrypt(iter(()), lambda _data: None, recipients=recipients)

    def make_post_quantum_pair(self) -> tuple[str, str]:
        """Generate a post-quantum key pair, and return the recipient (public key) and identity (private key)."""
        program = shutil.which("age-keygen", path=self._search_path)
        if program is None:
            raise _missing_program_error("age-keygen")
        result = subprocess.run([program, "-pq"], capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
        match = _POST_QUANTUM_PAIR.search(result.stdout)
        if result.returncode != 0 or match is None:  # versions before 1.3 do not support -pq
            raise _missing_program_error("age-plugin-pq")
        return match[1], match[2]

    @property
    def _search_path(self) -> str:
        return os.pathsep.join([*map(str, self.directories), os.environ.get("PATH", os.defpath)])

    def encrypt(self, chunks: Iterator[bytes], write: Write, *, recipients: Sequence[str]) -> None:
        arguments = [argument for recipient in recipients for argument in ("--recipient", recipient)]
        plugins = {plugin_of(recipient) for recipient in recipients}
        status, stderr = self._run(["--encrypt", *arguments], chunks, write, plugins=plugins)
        if status != 0:
            raise _program_error(stderr, status, "encrypt")

    def decrypt(self, chunks: Iterator[bytes], write: Write, *, identities: Sequence[str], subject: str) -> None:
        plugins = {match[1].lower() for identity in identities if (match := _PLUGIN_IDENTITY.match(identity))}
        with memory_file("".join(f"{identity}\n" for identity in identities).encode()) as keys:
            arguments = ["--decrypt", "--identity", f"/dev/fd/{keys}"]
            status, stderr = self._run(arguments, chunks, write, plugins=plugins, shared=(keys,))
        if status == 0:
            return
        if _NO_MATCH.search(stderr):
            raise NoMatchingIdentity(stderr)
        if "passphrase" in stderr:
            raise _passphrase_error(subject)
        if _DAMAGED_INPUT.search(stderr):
            raise damaged_envelope_error(subject, "age", _last_error_line(stderr))
        raise _program_error(stderr, status, "decrypt")

    def _run(
        self,
        arguments: Sequence[str],
        chunks: Iterator[bytes],
        write: Write,
        *,
        plugins: Collection[str],
        shared: tuple[int, ...] = (),
    ) -> tuple[int, str]:
        program = shutil.which("age", path=self._search_path)
        if program is None:
            raise _missing_program_error(
                "age", *(f"age-plugin-{name}" for name in sorted({*plugins} - _BUILT_IN_KEY_TYPES - {""}))
            )
        try:
            return run_interactive(
                [program, *arguments],
                stdin=chunks,
                write=write,
                should_display=lambda line: "error: " not in line,  # errors are reported as exceptions instead
                idle_timeout_seconds=_IDLE_TIMEOUT_SECONDS,
                pass_fds=shared,
                environ={**os.environ, "PATH": self._search_path},
            )
        except ProgramTimeout as error:
            raise ToolFailed(
                f"age timed out after {_IDLE_TIMEOUT_SECONDS:.0f} s of inactivity",
                subject="age",
                next_step=_RUN_MANUALLY_HINT,
            ) from error
        except InputNotConsumed as error:
            raise ToolFailed(
                "age exited before it read all of its input", subject=program, next_step=_RUN_MANUALLY_HINT
            ) from error


def _last_error_line(stderr: str) -> str:
    lines = [line.strip() for line in stderr.splitlines() if line.strip() and "age/report" not in line]
    return lines[-1].removeprefix("age: ").removeprefix("error: ")[:300] if lines else "no error output"


def _program_error(stderr: str, status: int, operation: str) -> EtcdDrError:
    if match := _NO_PLUGIN.search(stderr):
        return _missing_program_error(f"age-plugin-{match[1] or match[2]}")
    if _OLD_PROGRAM.search(stderr):
        return _missing_program_error("age-plugin-pq")
    summary = f"age was killed by signal {-status}" if status < 0 else f"failed to {operation}"
    return ToolFailed(f"{summary}: {_last_error_line(stderr)}", subject="age", next_step=_RUN_MANUALLY_HINT)


def _missing_program_error(name: str, *plugins: str) -> ToolMissing:
    is_built_in = name.removeprefix("age-plugin-") in _BUILT_IN_KEY_TYPES
    required = ["age 1.3 or later"]
    if name.startswith("age-plugin-") and not is_built_in:
        required.append(name)
    else:
        required.extend(plugins)
    next_step = f"Install {' and '.join(required)} in a directory that is listed in PATH or tools.directories."

    if is_built_in:
        return ToolMissing(
            "the installed version of age is too old: this key type requires age 1.3 or later",
            subject="age",
            next_step=f"{next_step} To use your current version of age, install {name} instead.",
        )
    return ToolMissing(f"this key type requires {name}, which is not installed", subject=name, next_step=next_step)


@dataclass(frozen=True, slots=True)
class AgeRecipient:
    """A public key for encryption."""

    text: str
    handle: object = field(repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class AgeIdentity:
    """A private key for decryption.

    `recipient` is safe to display. It contains the public key or, if the public key is unknown, a description of the
    file that the private key came from.
    """

    recipient: str
    handle: object = field(repr=False, compare=False)


def parse_recipients(texts: Iterable[str]) -> tuple[AgeRecipient, ...]:
    recipients: dict[str, AgeRecipient] = {}
    for number, text in enumerate(texts, start=1):
        recipient = _parse_recipient(text.strip(), location=f"encryption.recipients, entry {number}")
        recipients[recipient.text] = recipient
    return tuple(recipients.values())


def read_recipients_files(paths: Sequence[Path]) -> tuple[AgeRecipient, ...]:
    recipients: dict[str, AgeRecipient] = {}
    for path in paths:
        file_recipients = [
            _parse_recipient(line, location=f"{path}, line {number}")
            for number, line in _content_lines(as_utf8(_read_key_file(path)).decode(errors="replace"))
        ]
        if not file_recipients:
            raise _invalid_key_error("the recipients file contains no recipients (public keys)", location=str(path))
        recipients |= {recipient.text: recipient for recipient in file_recipients}
    return tuple(recipients.values())


def read_identity_files(paths: Sequence[Path]) -> tuple[AgeIdentity, ...]:
    """Read identity files. Each contains age identities or an SSH private key."""
    return tuple(identity for path in paths for identity in _read_identities(path))


def _parse_recipient(text: str, *, location: str) -> AgeRecipient:
    if text.upper().startswith(("AGE-SECRET-KEY-", "AGE-PLUGIN-")):
        raise RecipientInvalid(
            "expected a recipient (public key), but found an age identity (private key)",
            subject=location,
            next_step=hint(
                "Remove the private key from the configuration and specify its public key instead. To print the "
                "public key, run:",
                ShellCommand("age-keygen -y IDENTITY-FILE"),
            ),
        )
    try:
        if text.startswith("ssh-"):
            text = " ".join(text.split()[:2])  # drop the key comment
            return AgeRecipient(text, pyrage.ssh.Recipient.from_str(text))
        if plugin_of(text):
            normalized = str(pyrage.plugin.Recipient.from_str(text.lower()))
            return AgeRecipient(normalized, ExternalAgeKey(normalized))
        recipient = pyrage.x25519.Recipient.from_str(text)
    except pyrage.RecipientError as error:
        raise _invalid_key_error("invalid or unsupported recipient (public key)", location=location) from _redact(error)
    return AgeRecipient(str(recipient), recipient)


def _read_identities(path: Path) -> Iterator[AgeIdentity]:
    text = decode_key_file(_read_key_file(path))
    if "-----BEGIN" in text and "PRIVATE KEY-----" in text:
        yield _parse_ssh_identity(text, path)
        return
    if text.startswith(("age-encryption.org/", "-----BEGIN AGE ENCRYPTED FILE-----")):
        raise RecipientInvalid(
            "the identity file is encrypted, which is not supported",
            subject=str(path),
            next_step=hint(
                "Decrypt the identity file into a private directory:",
                ShellCommand(f"age --decrypt --output NEW-FILE {shlex.quote(str(path))}"),
            ),
        )
    entries = find_identity_entries(text)
    for entry in entries:
        yield _parse_age_identity(entry.text, location=f"{path}, line {entry.line_number}", public_key=entry.recipient)
    if not entries:
        raise _invalid_key_error(
            "the identity file contains no age identities (private keys)",
            location=str(path),
            next_step=_IDENTITY_NEXT_STEP,
        )


def _parse_age_identity(line: str, *, location: str, public_key: str) -> AgeIdentity:
    try:
        if line.upper().startswith("AGE-PLUGIN-"):
            name = pyrage.plugin.Identity.from_str(line.upper()).plugin()
            return AgeIdentity(public_key or f"the age-plugin-{name} key in {location}", ExternalAgeKey(line.upper()))
        if _POST_QUANTUM.fullmatch(line):
            return AgeIdentity(public_key or f"the post-quantum key in {location}", ExternalAgeKey(line.upper()))
        identity = pyrage.x25519.Identity.from_str(line)
    except pyrage.IdentityError as error:
        raise _invalid_key_error(
            "invalid or unsupported age identity (private key)", location=location, next_step=_IDENTITY_NEXT_STEP
        ) from _redact(error)
    return AgeIdentity(str(identity.to_public()), identity)


def _parse_ssh_identity(text: str, path: Path) -> AgeIdentity:
    try:
        return AgeIdentity(f"the SSH key {path}", pyrage.ssh.Identity.from_buffer(text.encode()))
    except pyrage.IdentityError as error:
        raise _invalid_key_error(
            "cannot use the SSH private key: only ed25519 and RSA keys without a passphrase are supported",
            location=str(path),
            next_step=hint(
                "Copy the key to a private directory and remove the passphrase from the copy:",
                ShellCommand("ssh-keygen -p -N '' -f COPY"),
            ),
        ) from _redact(error)


def _read_key_file(path: Path) -> bytes:
    next_step = hint("Check the path and its permissions:", ShellCommand(f"ls -l {shlex.quote(str(path))}"))
    body = read_user_file(path, limit_bytes=_MAX_KEY_FILE_BYTES + 1, next_step=next_step)
    if not body and path.is_fifo():
        raise _invalid_key_error(
            "the pipe contains no key, because it is empty",
            location=str(path),
            next_step="Check that the command that writes the key to the pipe succeeds.",
        )
    if len(body) > _MAX_KEY_FILE_BYTES:
        raise _invalid_key_error("the file is too large to be a key file", location=str(path))
    return body


def _content_lines(text: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(text.splitlines(), start=1):
        if line.strip() and not line.lstrip().startswith("#"):
            yield number, line.strip()


def _invalid_key_error(message: str, *, location: str, next_step: str = _CONFIG_NEXT_STEP) -> RecipientInvalid:
    return RecipientInvalid(message, subject=location, next_step=next_step)


def _redact(error: Exception) -> Exception:
    """Return an exception of the same type without the original message, which may contain a private key."""
    return type(error)("the original error message is redacted because it may contain a secret")


def encrypt(chunks: Iterator[bytes], write: Write, *, recipients: Sequence[AgeRecipient], program: AgeProgram) -> None:
    """Encrypt `chunks` and pass the output to `write` in 64 KiB blocks.

    Exceptions raised by `chunks` or `write` propagate to the caller.
    """
    if needs_program(recipients):
        program.encrypt(chunks, write, recipients=[recipient.text for recipient in recipients])
        return
    failure = _PyrageStreams(chunks, write).run(pyrage.encrypt_io, recipients)
    if failure is not None:
        raise EtcdDrError(f"age encryption failed: {failure}") from failure


def needs_program(keys: Iterable[AgeRecipient | AgeIdentity]) -> bool:
    return any(isinstance(key.handle, ExternalAgeKey) for key in keys)


def decrypt(
    chunks: Iterator[bytes],
    write: Write,
    *,
    identities: Sequence[AgeIdentity],
    program: AgeProgram,
    encrypted_to: Sequence[str],
    subject: str,
) -> None:
    """Decrypt binary or ASCII-armored `chunks` and pass the plaintext to `write`.

    Raises DecryptionFailed if no identity matches, SnapshotDamaged if the data is corrupt, and UnsupportedFormat if the
    file requires a passphrase.
    """
    external_identities = [
        identity.handle.text for identity in identities if isinstance(identity.handle, ExternalAgeKey)
    ]
    pyrage_identities = [identity for identity in identities if not isinstance(identity.handle, ExternalAgeKey)]
    failure: Exception | None = None
    if pyrage_identities:
        streams = _PyrageStreams(chunks, write, can_replay=bool(external_identities))
        failure = streams.run(pyrage.decrypt_io, pyrage_identities)
        if failure is None:
            return
        if _NO_KEY_MATCHES not in str(failure):
            raise damaged_envelope_error(subject, "age", failure) from failure
        if _is_passphrase_encrypted(streams.head):
            raise _passphrase_error(subject) from failure
        chunks = streams.replay()
    if external_identities:
        try:
            program.decrypt(chunks, write, identities=external_identities, subject=subject)
        except NoMatchingIdentity as error:
            failure = error
        else:
            return
    target = format_recipients(encrypted_to)
    available_keys = ", ".join(dict.fromkeys(identity.recipient for identity in identities))
    raise DecryptionFailed(
        f"no age identity matches: the file is encrypted to {target} (available keys: {available_keys})",
        subject=subject,
        next_step=hint(
            "Use --identity FILE or encryption.identity_files to specify the identity file for one of the file's "
            "recipients.",
            "If the identity file is correct, the age header may be damaged. Verify the snapshot's checksum:",
            ShellCommand("etcd-dr snapshot verify SNAPSHOT"),
            "If the key is lost, see `etcd-dr docs recover-from-a-lost-key`.",
        ),
        context={"encrypted_to": target, "identities_of": available_keys},
    ) from failure


def format_recipients(recipients: Sequence[str]) -> str:
    return ", ".join(recipients) or "unknown recipients"


class _PyrageStreams:
    """Provides read and write callbacks to pyrage, and preserves the exceptions that they raise.

    pyrage converts callback exceptions to its own error types. It also ignores a failure of the last write, because its
    `BufWriter` is flushed in a destructor. As a result, an upload to a full disk would appear to succeed. To prevent
    this, the class records the first exception, and `run` raises it again.

    The callbacks are generators so that exceptions from signal handlers are recorded too. Python runs a pending signal
    handler as soon as it enters a callback. An ordinary function has not reached its `try` block at that point, whereas
    a generator resumes inside its `try` block.
    """

    def __init__(self, chunks: Iterator[bytes], write: Write, *, can_replay: bool = False) -> None:
        self.head = b""
        self._replay_buffer: list[bytes] | None = [] if can_replay else None
        self._chunks = chunks
        self._unread = memoryview(b"")
        self._failures: list[BaseException] = []
        self._write = write

    def run(self, function: Callable[..., object], keys: Sequence[AgeRecipient | AgeIdentity]) -> Exception | None:
        """Call a pyrage streaming function and return its error, or None on success.

        Exceptions from the read and write callbacks are re-raised instead of returned.
        """
        # As attributes, the callbacks would form a reference cycle that keeps the input and output in memory.
        read_calls = self._guard(self._read)
        write_calls = self._guard(self._write_output)
        reader = SimpleNamespace(read=read_calls.send)
        # `flush()` resumes the generator with None, which the generator ignores.
        writer = SimpleNamespace(write=write_calls.send, flush=write_calls.__next__)
        failure: Exception | None = None
        try:
            function(reader, writer, [key.handle for key in keys])
        except (pyrage.EncryptError, pyrage.DecryptError, OSError) as error:
            failure = error
        if self._failures:
            raise self._failures[0]
        return failure

    def replay(self) -> Iterator[bytes]:
        """Yield the input again from the beginning, so that decryption can be retried with other keys.

        Call this only after pyrage fails to find a matching identity. That happens just after the header is read, so
        only the start of the input is buffered.
        """
        yield from self._replay_buffer or ()
        yield bytes(self._unread)
        yield from self._chunks

    def _read(self, count: int) -> bytes:
        while not self._unread:
            chunk = next(self._chunks, None)
            if chunk is None:
                return b""
            self._unread = memoryview(chunk)
        data = bytes(self._unread[:count])
        self._unread = self._unread[count:]
        if len(self.head) < _HEAD_BYTES:
            self.head += data[:_HEAD_BYTES]
        if self._replay_buffer is not None:
            self._replay_buffer.append(data)
        return data

    def _write_output(self, data: bytes) -> int:
        self._replay_buffer = None
        self._write(data)
        return len(data)

    def _guard(self, function: Callable[[Any], object]) -> Generator[object, Any, None]:
        generator = self._callback_loop(function)
        next(generator)
        return generator

    def _callback_loop(self, function: Callable[[Any], object]) -> Generator[object, Any, None]:
        result: object = None
        try:
            while True:
                argument = yield result
                if argument is not None:
                    result = function(argument)
        except GeneratorExit:
            raise
        except BaseException as error:
            self._failures.append(error)
            raise


def _passphrase_error(subject: str) -> UnsupportedFormat:
    return UnsupportedFormat(
        "the file is encrypted with a passphrase, which etcd-dr does not support",
        subject=subject,
        next_step=hint(
            "Decrypt the file with age first:", ShellCommand("age --decrypt --output NEW-FILE ENCRYPTED-FILE")
        ),
    )


def _is_passphrase_encrypted(head: bytes) -> bool:
    if head.lstrip().startswith(_ARMOR):
        body = b"".join(head.split()[4:6])  # the two lines after "-----BEGIN AGE ENCRYPTED FILE-----"
        try:
            head = base64.b64decode(body[: len(body) // 4 * 4])
        except binascii.Error:
            return False
    return _SCRYPT.match(head) is not None


def damaged_envelope_error(subject: str, name: str, detail: object) -> SnapshotDamaged:
    return SnapshotDamaged(
        f"the {name} data is damaged: {detail}",
        subject=subject,
        next_step=hint("This copy cannot be read. Look for another copy:", ShellCommand("etcd-dr snapshot list")),
    )
