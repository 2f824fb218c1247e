"""age (age-encryption.org/v1): recipients and identities as people keep them, and streams through the
library or the stock program.

- Identities come from files only, never from an argument of a command: other users can read those.
- An error names the file and the line, never what stands there: it may be a secret in the wrong place.
- The library has X25519 (`age1…`, `AGE-SECRET-KEY-1…`) and SSH keys (ed25519, RSA) without a passphrase. What opens
  with one of those never waits for somebody to touch a hardware key. Passphrases are refused by name.
- What a callback raises comes through. pyrage calls back into Python to read and to write, and three things go wrong:
  encryption turns the exception into an `EncryptError` with the text only, the header of a decryption does the same,
  and what the very last write raises is dropped silently (its `BufWriter` is flushed by a destructor). A full disk
  would look like a finished upload. So every callback remembers its first exception, and it is raised again afterwards.

Keys of plug-ins (`age1yubikey1…`) and post-quantum ones (`age1pq1…`) are for the stock program, which
then encrypts to all recipients:
- An end counts only with status 0 and after everything was read: else it raises, and nobody takes the
  part for the whole.
- Identities are handed over in memory that has no name, never by an argument or a file: other users could read those.
- Whether it knows a key, has the plug-in, and takes these recipients together, it says itself (`try_out`).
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

from etcd_dr.adapters.local_files import in_memory, read_named
from etcd_dr.adapters.programs import DeadlinePassed, InputLeft, talk_through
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
from etcd_dr.ports.object_store import Write

_SILENCE_SECONDS = 300.0
"""Long enough to look for a hardware key and touch it."""
_NO_PLUGIN = re.compile(r"([\w.+-]+) plugin: couldn't start plugin|age-plugin-([\w.+-]+)\W.*not found")
_IDENTITY_OF_A_PLUGIN = re.compile(r"AGE-PLUGIN-(.+)-1", re.IGNORECASE)
_POST_QUANTUM_PAIR = re.compile(r"^# public key: (age1pq1\S+)\s+(AGE-SECRET-KEY-PQ-1\S+)", re.MULTILINE)
_NO_MATCH = re.compile(r"no identity matched|no matching keys", re.IGNORECASE)
_BROKEN = re.compile(r"failed to read header|payload chunk|unexpected EOF|trailing data|bad header MAC", re.IGNORECASE)
_OLD_PROGRAM = re.compile(r"unknown (identity|recipient) type|malformed (secret key|recipient)", re.IGNORECASE)
_WITHIN_AGE = frozenset({"pq", "tag", "tagpq"})
"""Kinds that were plug-ins first, and that age knows by itself since 1.3."""
_LOOK = hint(
    "For more details, run age manually:",
    ShellCommand("age --encrypt --recipient RECIPIENT --output /dev/null /dev/null"),
)
_MAX_KEY_FILE_BYTES = 1 << 20
_CONFIG_NEXT_STEP = (
    "Specify an age public key (age1…) as printed by `etcd-dr keygen` or `age-keygen`, or an ssh-ed25519 or ssh-rsa "
    "public key."
)
_IDENTITY_NEXT_STEP = hint(
    "Do not modify or overwrite this file. It may contain the only key to your snapshots.",
    "An identity file must contain an SSH private key or an age key (AGE-SECRET-KEY-1…) from `etcd-dr keygen` or "
    "`age-keygen`.",
    "A new key cannot decrypt existing snapshots. Restore the original key from a backup.",
)
_POST_QUANTUM = re.compile(r"AGE-SECRET-KEY-PQ-1[AC-HJ-NP-Z02-9]{58}", re.IGNORECASE)
_NAMED = re.compile(r"\b(age1[a-z0-9+._-]+)\s*$")
_ARMOR = b"-----BEGIN AGE ENCRYPTED FILE-----"
_SCRYPT = re.compile(rb"age-encryption\.org/v1\r?\n-> scrypt ")
_NO_KEY_MATCHES = "No matching keys found"  # pinned by tests/contract/test_codec.py
_HEAD_BYTES = 256


@dataclass(frozen=True, slots=True)
class KeyOfProgram:
    """A recipient or an identity that only the program knows; `text` may be a secret."""

    text: str = field(repr=False)


class NothingMatches(Exception):
    """No identity at hand opens it."""


@dataclass(frozen=True, slots=True)
class AgeProgram:
    """`directories` are looked at before PATH, for age and for its plug-ins."""

    directories: tuple[Path, ...] = ()

    def try_out(self, recipients: Sequence[str]) -> None:
        """Encrypt nothing to these recipients. Raises ToolMissing, ToolFailed."""
        self.encrypt(iter(()), lambda _data: None, recipients=recipients)

    def make_post_quantum_pair(self) -> tuple[str, str]:
        """Return a new recipient and its identity, as the stock age-keygen makes them. Raises ToolMissing."""
        program = shutil.which("age-keygen", path=self._search_path)
        if program is None:
            raise _missing("age-keygen")
        made = subprocess.run([program, "-pq"], capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
        found = _POST_QUANTUM_PAIR.search(made.stdout)
        if made.returncode != 0 or found is None:  # before 1.3 it does not know the option
            raise _missing("age-plugin-pq")
        return found[1], found[2]

    @property
    def _search_path(self) -> str:
        return os.pathsep.join([*map(str, self.directories), os.environ.get("PATH", os.defpath)])

    def encrypt(self, chunks: Iterator[bytes], write: Write, *, recipients: Sequence[str]) -> None:
        """Push the encrypted form of all chunks to `write`. Raises as `try_out`, and what either raises."""
        named = [word for recipient in recipients for word in ("--recipient", recipient)]
        plugins = {plugin_of(recipient) for recipient in recipients}
        status, told = self._run(["--encrypt", *named], chunks, write, plugins=plugins)
        if status != 0:
            raise _failed(told, status, "encrypt")

    def decrypt(self, chunks: Iterator[bytes], write: Write, *, identities: Sequence[str], subject: str) -> None:
        """Push the plain form of all chunks to `write`.

        Raises NothingMatches, SnapshotDamaged, UnsupportedFormat (a passphrase), ToolMissing,
        ToolFailed, and what either raises.
        """
        plugins = {found[1].lower() for identity in identities if (found := _IDENTITY_OF_A_PLUGIN.match(identity))}
        with in_memory("".join(f"{identity}\n" for identity in identities).encode()) as keys:
            arguments = ["--decrypt", "--identity", f"/dev/fd/{keys}"]
            status, told = self._run(arguments, chunks, write, plugins=plugins, shared=(keys,))
        if status == 0:
            return
        if _NO_MATCH.search(told):
            raise NothingMatches(told)
        if "passphrase" in told:
            raise _needs_passphrase(subject)
        if _BROKEN.search(told):
            raise broken_envelope(subject, "age", _reason(told))
        raise _failed(told, status, "decrypt")

    def _run(
        self,
        arguments: Sequence[str],
        chunks: Iterator[bytes],
        write: Write,
        *,
        plugins: Collection[str],
        shared: tuple[int, ...] = (),
    ) -> tuple[int, str]:
        """Return the status and the end of standard error. `plugins` are those that age will ask for."""
        program = shutil.which("age", path=self._search_path)
        if program is None:
            raise _missing("age", *(f"age-plugin-{name}" for name in sorted({*plugins} - _WITHIN_AGE - {""})))
        try:
            return talk_through(
                [program, *arguments],
                stdin=chunks,
                write=write,
                shows=lambda said: "error: " not in said,  # errors are told by us
                patience_seconds=_SILENCE_SECONDS,
                shared=shared,
                environ={**os.environ, "PATH": self._search_path},
            )
        except DeadlinePassed as error:
            raise ToolFailed(
                f"age timed out after {_SILENCE_SECONDS:.0f} s of inactivity", subject="age", next_step=_LOOK
            ) from error
        except InputLeft as error:
            raise ToolFailed("age exited before it read all of its input", subject=program, next_step=_LOOK) from error


def _reason(told: str) -> str:
    lines = [line.strip() for line in told.splitlines() if line.strip() and "age/report" not in line]
    return lines[-1].removeprefix("age: ").removeprefix("error: ")[:300] if lines else "no error output"


def _failed(told: str, status: int, what: str) -> EtcdDrError:
    if found := _NO_PLUGIN.search(told):
        return _missing(f"age-plugin-{found[1] or found[2]}")
    if _OLD_PROGRAM.search(told):
        return _missing("age-plugin-pq")
    how = f"age was killed by signal {-status}" if status < 0 else f"failed to {what}"
    return ToolFailed(f"{how}: {_reason(told)}", subject="age", next_step=_LOOK)


def _missing(name: str, *beside: str) -> ToolMissing:
    """Return the error for a program that lacks; `beside` are those that it needs."""
    is_within = name.removeprefix("age-plugin-") in _WITHIN_AGE
    wanted = ["age 1.3 or later", *([name] if name.startswith("age-plugin-") and not is_within else beside)]
    or_else = f" To use your current version of age, install {name} instead." if is_within else ""
    return ToolMissing(
        (
            "the installed version of age is too old: this key type requires age 1.3 or later"
            if is_within
            else f"this key type requires {name}, which is not installed"
        ),
        subject="age" if is_within else name,
        next_step=f"Install {' and '.join(wanted)} in a directory that is listed in PATH or "
        f"tools.directories.{or_else}",
    )


@dataclass(frozen=True, slots=True)
class AgeRecipient:
    """A public key to encrypt to. `text` is public; `handle` is the library's object, or a KeyOfProgram."""

    text: str
    handle: object = field(repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class AgeIdentity:
    """A private key. `recipient` is its public side, or where that is not known the file it came
    from; never the key."""

    recipient: str
    handle: object = field(repr=False, compare=False)


def parse_recipients(texts: Iterable[str]) -> tuple[AgeRecipient, ...]:
    """Return the recipients that `texts` spell, each once, in order. Raises RecipientInvalid."""
    found = {
        recipient.text: recipient
        for number, text in enumerate(texts, start=1)
        for recipient in [_recipient(text.strip(), place=f"encryption.recipients, entry {number}")]
    }
    return tuple(found.values())


def read_recipients_files(paths: Sequence[Path]) -> tuple[AgeRecipient, ...]:
    """Return the recipients of files with one a line, as `age --recipients-file` reads them.

    Raises FileUnreadable, RecipientInvalid (also for a file without any).
    """
    found: dict[str, AgeRecipient] = {}
    for path in paths:
        of_file = [_recipient(line, place=f"{path}, line {number}") for number, line in _lines(_text(path))]
        if not of_file:
            raise _invalid("the recipients file contains no recipients (public keys)", place=str(path))
        found |= {recipient.text: recipient for recipient in of_file}
    return tuple(found.values())


def read_identity_files(paths: Sequence[Path]) -> tuple[AgeIdentity, ...]:
    """Return all identities of all files: age's own (several a file, comments allowed) or one SSH private key each.

    Raises FileUnreadable, RecipientInvalid (also for a file without any).
    """
    return tuple(identity for path in paths for identity in _identities(path))


def _recipient(text: str, *, place: str) -> AgeRecipient:
    import pyrage  # noqa: PLC0415 - heavy, see the package

    if text.upper().startswith(("AGE-SECRET-KEY-", "AGE-PLUGIN-")):
        raise RecipientInvalid(
            "expected a recipient (public key), but found an age identity (private key)",
            subject=place,
            next_step=hint(
                "Remove the private key from the configuration and specify its public key instead. To print the "
                "public key, run:",
                ShellCommand("age-keygen -y IDENTITY-FILE"),
            ),
        )
    try:
        if text.startswith("ssh-"):
            text = " ".join(text.split()[:2])  # the comment behind an SSH key is no part of it
            return AgeRecipient(text, pyrage.ssh.Recipient.from_str(text))
        if plugin_of(text):
            checked = str(pyrage.plugin.Recipient.from_str(text.lower()))
            return AgeRecipient(checked, KeyOfProgram(checked))
        recipient = pyrage.x25519.Recipient.from_str(text)
    except pyrage.RecipientError as error:
        raise _invalid("invalid or unsupported recipient (public key)", place=place) from _without_text(error)
    return AgeRecipient(str(recipient), recipient)


def _identities(path: Path) -> Iterator[AgeIdentity]:
    text = _text(path)
    if "-----BEGIN" in text and "PRIVATE KEY-----" in text:
        yield _ssh_identity(text, path)
        return
    if text.startswith(("age-encryption.org/", "-----BEGIN AGE ENCRYPTED FILE-----")):
        raise RecipientInvalid(
            "the identity file is encrypted, which is not supported",
            subject=str(path),
            next_step=hint(
                "Decrypt the identity file into a private directory:",
                ShellCommand(f"age --decrypt --output FILE {shlex.quote(str(path))}"),
            ),
        )
    found = 0
    for number, line in _lines(text):
        found += 1
        yield _age_identity(line, place=f"{path}, line {number}", public=_public_side(text, number))
    if not found:
        raise _invalid(
            "the identity file contains no age identities (private keys)",
            place=str(path),
            next_step=_IDENTITY_NEXT_STEP,
        )


def _public_side(text: str, number: int) -> str:
    """Return the recipient that the comments right above a line name, as all programs write them; empty: none does."""
    for line in reversed(text.splitlines()[: number - 1]):
        if not line.lstrip().startswith("#"):
            break
        if named := _NAMED.search(line):
            return named[1]
    return ""


def _age_identity(line: str, *, place: str, public: str) -> AgeIdentity:
    import pyrage  # noqa: PLC0415 - heavy, see the package

    try:
        if line.upper().startswith("AGE-PLUGIN-"):
            name = pyrage.plugin.Identity.from_str(line.upper()).plugin()
            return AgeIdentity(public or f"the age-plugin-{name} key in {place}", KeyOfProgram(line.upper()))
        if _POST_QUANTUM.fullmatch(line):
            return AgeIdentity(public or f"the post-quantum key in {place}", KeyOfProgram(line.upper()))
        identity = pyrage.x25519.Identity.from_str(line)
    except pyrage.IdentityError as error:
        raise _invalid(
            "invalid or unsupported age identity (private key)", place=place, next_step=_IDENTITY_NEXT_STEP
        ) from _without_text(error)
    return AgeIdentity(str(identity.to_public()), identity)


def _ssh_identity(text: str, path: Path) -> AgeIdentity:
    import pyrage  # noqa: PLC0415 - heavy, see the package

    try:
        return AgeIdentity(f"the SSH key {path}", pyrage.ssh.Identity.from_buffer(text.encode()))
    except pyrage.IdentityError as error:
        raise _invalid(
            "cannot use the SSH private key: only ed25519 and RSA keys without a passphrase are supported",
            place=str(path),
            next_step=hint(
                "Copy the key to a private directory and remove the passphrase from the copy:",
                ShellCommand("ssh-keygen -p -N '' -f COPY"),
            ),
        ) from _without_text(error)


def _text(path: Path) -> str:
    check = hint("Check the path and its permissions:", ShellCommand(f"ls -l {shlex.quote(str(path))}"))
    body = read_named(path, limit_bytes=_MAX_KEY_FILE_BYTES + 1, next_step=check)
    if len(body) > _MAX_KEY_FILE_BYTES:
        raise _invalid("the file is too large to be a key file", place=str(path))
    return as_utf8(body).decode("utf-8", errors="replace")


def _lines(text: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(text.splitlines(), start=1):
        if line.strip() and not line.lstrip().startswith("#"):
            yield number, line.strip()


def _invalid(what: str, *, place: str, next_step: str = _CONFIG_NEXT_STEP) -> RecipientInvalid:
    return RecipientInvalid(what, subject=place, next_step=next_step)


def _without_text(error: Exception) -> Exception:
    """Return the cause for the chain without its words: a library may quote what it could not parse."""
    return type(error)("the original error message is redacted because it may contain a secret")


def encrypt(chunks: Iterator[bytes], write: Write, *, recipients: Sequence[AgeRecipient], program: AgeProgram) -> None:
    """Push the encrypted form of all chunks to `write`, in pieces of 64 KiB. What either raises passes through.

    Raises ToolMissing, ToolFailed where a recipient is for `program`.
    """
    if needs_program(recipients):
        program.encrypt(chunks, write, recipients=[recipient.text for recipient in recipients])
        return
    failure = _Calls(chunks, write).run("encrypt_io", recipients)
    if failure is not None:
        raise EtcdDrError(f"age encryption failed: {failure}") from failure


def needs_program(keys: Iterable[AgeRecipient | AgeIdentity]) -> bool:
    """Tell whether any of these keys is for the stock program."""
    return any(isinstance(key.handle, KeyOfProgram) for key in keys)


def decrypt(
    chunks: Iterator[bytes],
    write: Write,
    *,
    identities: Sequence[AgeIdentity],
    program: AgeProgram,
    encrypted_to: Sequence[str],
    subject: str,
) -> None:
    """Push the plain form of all chunks to `write`, in pieces of 8 KiB; armored input is recognised.

    `encrypted_to` are the recipients as far as they are known, for errors. Raises DecryptionFailed, SnapshotDamaged,
    UnsupportedFormat (encrypted with a passphrase), and ToolMissing or ToolFailed where only an identity for `program`
    is left. What `chunks` or `write` raise passes through.
    """
    of_program = [identity.handle.text for identity in identities if isinstance(identity.handle, KeyOfProgram)]
    of_library = [identity for identity in identities if not isinstance(identity.handle, KeyOfProgram)]
    failure: Exception | None = None
    if of_library:
        calls = _Calls(chunks, write, may_begin_again=bool(of_program))
        failure = calls.run("decrypt_io", of_library)
        if failure is None:
            return
        if _NO_KEY_MATCHES not in str(failure):
            raise broken_envelope(subject, "age", failure) from failure
        if _is_for_a_passphrase(calls.head):
            raise _needs_passphrase(subject) from failure
        chunks = calls.from_the_beginning()
    if of_program:
        try:
            program.decrypt(chunks, write, identities=of_program, subject=subject)
        except NothingMatches as error:
            failure = error
        else:
            return
    target = recipients_text(encrypted_to)
    at_hand = ", ".join(dict.fromkeys(identity.recipient for identity in identities))
    raise DecryptionFailed(
        f"no age identity matches: the file is encrypted to {target} (available keys: {at_hand})",
        subject=subject,
        next_step=hint(
            "Use --identity FILE or encryption.identity_files to specify the identity file for one of the file's "
            "recipients.",
            "If the identity file is correct, the age header may be damaged. Verify the snapshot's checksum:",
            ShellCommand("etcd-dr snapshot verify SNAPSHOT"),
            "If the key is lost, see `etcd-dr docs recover-from-a-lost-key`.",
        ),
        context={"encrypted_to": target, "identities_of": at_hand},
    ) from failure


def recipients_text(recipients: Sequence[str]) -> str:
    """Return whom an object is encrypted to, for errors."""
    return ", ".join(recipients) or "unknown recipients"


class _Calls:
    """The reader and the writer as pyrage wants them, with the first exception that one of them raised.

    The callbacks are generators for one reason: a signal handler runs at the first instruction of whatever Python
    code comes next. In a function that is before any `try`, and pyrage would swallow the handler's exception (seen
    each time of 400). A generator goes on in the middle of its `try`.
    """

    def __init__(self, chunks: Iterator[bytes], write: Write, *, may_begin_again: bool = False) -> None:
        self.head = b""
        self._beginning: list[bytes] | None = [] if may_begin_again else None
        self._chunks = chunks
        self._rest = memoryview(b"")
        self._failures: list[BaseException] = []
        self._write = write
        read_calls = self._guard(self._read)
        write_calls = self._guard(self._pass_on)
        self.reader = SimpleNamespace(read=read_calls.send)
        # `flush()` is a call without an argument, which the guard does not pass on.
        self.writer = SimpleNamespace(write=write_calls.send, flush=write_calls.__next__)

    def run(self, function: str, keys: Sequence[AgeRecipient | AgeIdentity]) -> Exception | None:
        """Call a function of pyrage and return its own failure. Raises the first exception of a callback, the same
        object, if there was one."""
        import pyrage  # noqa: PLC0415 - heavy, see the package

        failure: Exception | None = None
        try:
            getattr(pyrage, function)(self.reader, self.writer, [key.handle for key in keys])
        except (pyrage.EncryptError, pyrage.DecryptError, OSError) as error:
            failure = error
        if self._failures:
            raise self._failures[0]
        return failure

    def from_the_beginning(self) -> Iterator[bytes]:
        """Yield all chunks once more, after a run that opened nothing: it has read little more than the header."""
        yield from self._beginning or ()
        yield bytes(self._rest)
        yield from self._chunks

    def _read(self, count: int) -> bytes:
        while not self._rest:
            chunk = next(self._chunks, None)
            if chunk is None:
                return b""
            self._rest = memoryview(chunk)
        taken = bytes(self._rest[:count])
        self._rest = self._rest[count:]
        if len(self.head) < _HEAD_BYTES:
            self.head += taken[:_HEAD_BYTES]
        if self._beginning is not None:
            self._beginning.append(taken)
        return taken

    def _pass_on(self, data: bytes) -> int:
        self._beginning = None
        self._write(data)
        return len(data)

    def _guard(self, function: Callable[[Any], object]) -> Generator[object, Any, None]:
        calls = self._run(function)
        next(calls)
        return calls

    def _run(self, function: Callable[[Any], object]) -> Generator[object, Any, None]:
        answer: object = None
        try:
            while True:
                argument = yield answer
                if argument is not None:
                    answer = function(argument)
        except GeneratorExit:
            raise
        except BaseException as error:
            self._failures.append(error)
            raise


def _needs_passphrase(subject: str) -> UnsupportedFormat:
    return UnsupportedFormat(
        "the file is encrypted with a passphrase, which etcd-dr does not support",
        subject=subject,
        next_step=hint("Decrypt the file with age first:", ShellCommand("age --decrypt --output FILE ENCRYPTED-FILE")),
    )


def _is_for_a_passphrase(head: bytes) -> bool:
    if head.lstrip().startswith(_ARMOR):
        body = b"".join(head.split()[4:6])  # the two lines after "-----BEGIN AGE ENCRYPTED FILE-----"
        try:
            head = base64.b64decode(body[: len(body) // 4 * 4])
        except binascii.Error:
            return False
    return _SCRYPT.match(head) is not None


def broken_envelope(subject: str, name: str, detail: object) -> SnapshotDamaged:
    return SnapshotDamaged(
        f"the {name} data is damaged: {detail}",
        subject=subject,
        next_step=hint("This copy cannot be read. Look for another copy:", ShellCommand("etcd-dr snapshot list")),
    )
