"""The `etcd-dr config keygen` command, which generates encryption and signing keys.

The keys have the same formats as the output of `age-keygen` and `ssh-keygen`. An existing file is never overwritten,
because it may contain the only key that can decrypt older snapshots.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import click

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.key_files import derive_signing_key, format_operator_key, format_signer_comments
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.parameters import READABLE_PATH
from etcd_dr.cli.process import whoami
from etcd_dr.documents.keys import (
    EncryptionKeyDocument,
    PublicKeyDocument,
    SigningKeyDocument,
)
from etcd_dr.domain.key_text import decode_key_file, find_identity_entries
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import FileUnreadable, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.input_files import read_input_file

_HOW_TO_ENCRYPT = """\
Wrote the private key to {file}. Keep a copy of it outside this cluster.

Add the public key to the configuration wherever snapshots are taken, or specify it with --recipient:

encryption:
  recipients:
    - {public}"""
_HOW_TO_USE_OPERATOR_KEY = """

Wrote the operator's signing key to {operator_key}. The operator needs it, because {file} rejects unsigned snapshots."""
_HOW_TO_SIGN = """\
Wrote the private key to {file} and the public key to {public_file}.

Add the private key to the configuration wherever snapshots are taken:

trust:
  signing_key: {path}

Sign your existing snapshots with `etcd-dr snapshot sign`. Then add the public key wherever snapshots are restored:

trust:
  signers:
    - {public}"""

_NO_KEY_HINT = "No key was generated. Run the same command again."


@click.command("config keygen", cls=Command, when_stopped=_NO_KEY_HINT)
@click.option(
    "--to",
    "file",
    type=READABLE_PATH,
    metavar="FILE",
    show_default="standard output",
    help="Write the private key to this file.",
)
@click.option(
    "--operator-key",
    type=READABLE_PATH,
    metavar="FILE",
    help="Also write the operator's signing key to this file. The private key then rejects unsigned snapshots.",
)
@click.option(
    "--signing",
    is_flag=True,
    help="Generate a separate key pair for signing snapshots, instead of a key for encryption.",
)
@click.option(
    "--show-public-key",
    "-y",
    "public_of",
    type=READABLE_PATH,
    metavar="FILE",
    help="Print the public key of this private key and exit.",
)
@click.option(
    "--post-quantum", is_flag=True, help="Generate a post-quantum key pair. Requires age-keygen 1.3 or later."
)
@pass_invocation
def keygen(
    invocation: Invocation,
    *,
    file: Path | None,
    operator_key: Path | None,
    signing: bool,
    public_of: Path | None,
    post_quantum: bool,
) -> None:
    """Generate a key pair for encrypting or signing snapshots.

    Snapshots are encrypted to the public key (the age recipient), which is not secret. Only the private key (the age
    identity) can decrypt them. Keep two copies of the private key outside the cluster. If you lose the private key, the
    snapshots cannot be decrypted. With --to, the private key is written to a file and the public key is printed. An
    existing file is never overwritten.

    With --operator-key, the same private key also protects against forged snapshots. The command derives a key from it
    with which the operator can sign but not decrypt. You do not need to keep a copy of the operator's key.

    With --signing, the command generates a separate signing key pair. Keep the private key on the machine that saves snapshots.
    Give the public key (FILE.pub) to everyone who restores snapshots. Keys from ssh-keygen also work.

    Examples:
      # Generate the key for a cluster, and the operator's signing key
      etcd-dr config keygen --to etcd-dr.key --operator-key signing.key

      # Generate a separate signing key
      etcd-dr config keygen --signing --to signing.key

      # Print the public key of an existing private key
      etcd-dr config keygen --show-public-key etcd-dr.key
    """
    if public_of is not None:
        public = _read_public_key(public_of)
        invocation.print_result(PublicKeyDocument(file=str(public_of), public_key=public), (public, "whole"))
        return
    if signing and post_quantum:
        raise UsageError(
            "a post-quantum key is for encryption and cannot be combined with --signing",
            subject="--post-quantum",
            next_step="Specify only one of these options.",
        )
    if operator_key is not None and (signing or file is None):
        raise UsageError(
            "this option requires --to, and cannot be combined with --signing",
            subject="--operator-key",
            next_step=hint("Run:", ShellCommand("etcd-dr config keygen --to etcd-dr.key --operator-key signing.key")),
        )
    public, private = _generate_signing_pair() if signing else _generate_encryption_pair(post_quantum=post_quantum)
    if file is None:
        invocation.note(f"Public key: {public}")
        invocation.screen.write(private)
        return

    document: SigningKeyDocument | EncryptionKeyDocument
    if signing:
        public_file = file.with_name(f"{file.name}.pub")
        _write_new_files({file: (private, 0o600), public_file: (f"{public}\n", 0o644)})
        document = SigningKeyDocument(file=str(file), public_key_file=str(public_file), signer=public)
        instructions = _HOW_TO_SIGN.format(file=file, public_file=public_file, path=file.absolute(), public=public)
    else:
        files = {file: (private, 0o600)}
        instructions = _HOW_TO_ENCRYPT.format(file=file, public=public)
        if operator_key is not None:
            files = _with_operator_key(file, private, operator_key)
            instructions += _HOW_TO_USE_OPERATOR_KEY.format(file=file, operator_key=operator_key)
        _write_new_files(files)
        document = EncryptionKeyDocument(file=str(file), recipient=public)

    def print_key() -> None:
        invocation.screen.write(f"{public}\n")  # Only the key goes to standard output, for use in $(...).
        for line in instructions.split("\n"):  # A single note cannot contain blank lines.
            invocation.note(line)

    invocation.print_result(document, print_key)


def _read_public_key(file: Path) -> str:
    # cryptography and pyrage are slow to import, so they are loaded on demand.
    from etcd_dr.adapters.signatures import signer_for_key
    from etcd_dr.adapters.signing_key import parse_signing_key

    try:
        text = read_input_file(file)
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the file: {error.strerror}", subject=str(file), next_step="Specify a private key file."
        ) from error
    for entry in find_identity_entries(decode_key_file(text)):
        from pyrage import IdentityError, x25519

        with suppress(IdentityError):
            return str(x25519.Identity.from_str(entry.text).to_public())
    return signer_for_key(parse_signing_key(text, subject=str(file)).public_key, file).line


def _generate_encryption_pair(*, post_quantum: bool) -> tuple[str, str]:
    """Generate an age key pair, and return the public key and the contents of the private key file."""
    # pyrage is imported here, because signing keys do not need it.
    if post_quantum:
        from etcd_dr.adapters.codec.age import AgeProgram

        public, identity = AgeProgram().make_post_quantum_pair()
    else:
        from pyrage import x25519

        key = x25519.Identity.generate()
        public = str(key.to_public())
        identity = str(key)
    now = format_rfc3339(SystemClock().now())  # Avoid `invocation.context()`: the configuration may not exist yet.
    return public, f"# created: {now}\n# public key: {public}\n{identity}\n"


def _with_operator_key(file: Path, private: str, operator_key: Path) -> dict[Path, tuple[str, int]]:
    """Return the identity file with its signer comment, and the operator's key file."""
    if file == operator_key:
        raise UsageError("the two keys need separate files", subject=f"--operator-key {operator_key}")
    [identity] = find_identity_entries(private)
    key = derive_signing_key(identity.text)
    return {
        file: (format_signer_comments([key.public_key]) + private, 0o600),
        operator_key: (format_operator_key(key, {key.public_key: identity.recipient}), 0o600),
    }


def _generate_signing_pair() -> tuple[str, str]:
    """Return a new public key and the content of its private key file."""
    from etcd_dr.adapters.signing_key import generate_key_pair  # Loads cryptography.

    public, private = generate_key_pair()
    return f"{public} {whoami()}", private


def _write_new_files(files: Mapping[Path, tuple[str, int]]) -> None:
    """Create the given files. `files` maps each path to the file's content and permission mode.

    If any write fails, the newly created files are removed. Raises UsageError if a file already exists.
    """
    created: list[Path] = []
    try:
        for path, (text, mode) in files.items():
            with os.fdopen(_create_exclusively(path, mode), "w", encoding="utf-8") as file:
                created.append(path)
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
    except BaseException:
        for path in created:
            path.unlink()
        raise


def _create_exclusively(path: Path, mode: int) -> int:
    try:
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    except FileExistsError as error:
        raise UsageError(
            "refusing to overwrite the existing file: it may contain a key that is needed for existing snapshots",
            subject=str(path),
            next_step=hint("Specify a different file:", ShellCommand("etcd-dr config keygen --to NEW-FILE")),
        ) from error
    except OSError as error:
        raise UsageError(
            f"cannot write the file: {error.strerror}",
            subject=str(path),
            next_step=hint("Specify a different file:", ShellCommand("etcd-dr config keygen --to NEW-FILE")),
        ) from error
