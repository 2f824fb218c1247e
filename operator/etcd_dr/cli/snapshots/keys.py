"""The `etcd-dr keygen` command, which generates encryption and signing keys.

The keys have the same formats as the output of `age-keygen` and `ssh-keygen`. An existing file is never overwritten,
because it may contain the only key for older snapshots.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from etcd_dr.adapters.context import SystemClock
from etcd_dr.cli.output import Cell, Page, draw, table
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Place, Run, confirm, open_place
from etcd_dr.cli.snapshots.formatting import signer_word
from etcd_dr.cli.snapshots.selection import choose
from etcd_dr.cli.snapshots.verify import skipped_verification_documents
from etcd_dr.commands import Keygen, SnapshotSign
from etcd_dr.documents.keys import (
    EncryptionKeyDocument,
    PublicKeyDocument,
    SigningKeyDocument,
    SigningResultDocument,
    SnapshotSignDocument,
)
from etcd_dr.documents.records import VerificationDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import Standing, Vouching
from etcd_dr.domain.snapshots.catalogue import RemovedSnapshot
from etcd_dr.domain.snapshots.selection import parse_selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, for_count, table_age
from etcd_dr.domain.timestamps import time_document
from etcd_dr.errors import FileUnreadable, ProofFailed, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.removal import write_line
from etcd_dr.workflows.snapshots.sign import Examined, check_signer, examine, find_removed, find_unsigned, vouch_for

_HOW_TO_ENCRYPT = """\
Wrote the private key to {file}. Keep a copy of it outside this cluster.

Add the public key to the configuration wherever snapshots are taken, or specify it with --recipient:

encryption:
  recipients:
    - {public}"""
_HOW_TO_SIGN = """\
Wrote the private key to {file} and the public key to {public_file}.

Add the private key to the configuration wherever snapshots are taken:

trust:
  signing_key: {path}

Sign your existing snapshots with `etcd-dr snapshot sign`. Then add the public key wherever snapshots are restored:

trust:
  signers:
    - {public}"""


def keygen(invocation: Run, options: Keygen) -> None:
    if options.public_of is not None:
        public = _public_half(options.public_of)
        invocation.answer(PublicKeyDocument(file=str(options.public_of), public_key=public), (public, "whole"))
        return
    if options.signing and options.post_quantum:
        raise UsageError(
            "a post-quantum key is for encryption and cannot be combined with --signing",
            subject="--post-quantum",
            next_step="Specify only one of these options.",
        )
    file = options.file
    public, private = _signing_pair() if options.signing else _encryption_pair(post_quantum=options.post_quantum)
    if file is None:
        invocation.note(f"Public key: {public}")
        invocation.screen.write(private)
        return

    document: SigningKeyDocument | EncryptionKeyDocument
    if options.signing:
        public_file = file.with_name(f"{file.name}.pub")
        _write_new({file: (private, 0o600), public_file: (f"{public}\n", 0o644)})
        document = SigningKeyDocument(file=str(file), public_key_file=str(public_file), signer=public)
        instructions = _HOW_TO_SIGN.format(file=file, public_file=public_file, path=file.absolute(), public=public)
    else:
        _write_new({file: (private, 0o600)})
        document = EncryptionKeyDocument(file=str(file), recipient=public)
        instructions = _HOW_TO_ENCRYPT.format(file=file, public=public)

    def print_key() -> None:
        invocation.screen.write(f"{public}\n")  # Only the key goes to standard output, for use in $(...).
        for line in instructions.split("\n"):  # A single note cannot contain blank lines.
            invocation.note(line)

    invocation.answer(document, print_key)


def _public_half(file: Path) -> str:
    """Return the public key of an age identity or an SSH private key. Raises FileUnreadable for any other file."""
    # cryptography and pyrage are slow to import, so they are loaded on demand.
    from etcd_dr.adapters.signatures import named_signer
    from etcd_dr.adapters.signing_key import parse_signing_key

    try:
        text = file.read_bytes()  # Read only once, because the file may be a pipe.
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the file: {error.strerror}", subject=str(file), next_step="Specify a private key file."
        ) from error
    if match := re.search(rb"AGE-SECRET-KEY-1[A-Z0-9]+", text):
        from pyrage import IdentityError, x25519

        with suppress(IdentityError):
            return str(x25519.Identity.from_str(match[0].decode()).to_public())
    return named_signer(parse_signing_key(text, subject=str(file)).public, file).line


def _encryption_pair(*, post_quantum: bool) -> tuple[str, str]:
    """Generate an age key pair, and return the recipient and the content of the identity file."""
    # pyrage is imported here, because signing keys do not need it.
    if post_quantum:
        from etcd_dr.adapters.codec.age import AgeProgram

        public, identity = AgeProgram().make_post_quantum_pair()
    else:
        from pyrage import x25519

        key = x25519.Identity.generate()
        public = str(key.to_public())
        identity = str(key)
    now = time_document(SystemClock().now())  # Avoid `invocation.context()`: the configuration may not exist yet.
    return public, f"# created: {now}\n# public key: {public}\n{identity}\n"


def _signing_pair() -> tuple[str, str]:
    """Generate a signing key pair, and return the public key and the content of the private key file.

    The public key's comment is the current user.
    """
    from etcd_dr.adapters.signing_key import make_pair  # Loads cryptography.

    public, private = make_pair()
    return f"{public} {whoami()}", private


def _write_new(files: Mapping[Path, tuple[str, int]]) -> None:
    """Create files from a mapping of paths to (content, mode), and remove them again if any write fails.

    Raises UsageError if a file already exists.
    """
    created: list[Path] = []
    try:
        for path, (text, mode) in files.items():
            with os.fdopen(_opened(path, mode), "w", encoding="utf-8") as file:
                created.append(path)
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
    except BaseException:
        for path in created:
            path.unlink()
        raise


def _opened(path: Path, mode: int) -> int:
    try:
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    except FileExistsError as error:
        raise UsageError(
            "refusing to overwrite the existing file: it may contain a key that is needed for existing snapshots",
            subject=str(path),
            next_step=hint("Specify a different file:", ShellCommand("etcd-dr keygen --to NEW-FILE")),
        ) from error
    except OSError as error:
        raise UsageError(
            f"cannot write the file: {error.strerror}",
            subject=str(path),
            next_step=hint("Specify a different file:", ShellCommand("etcd-dr keygen --to NEW-FILE")),
        ) from error


def sign(invocation: Run, options: SnapshotSign) -> int:
    if bool(options.snapshots) == options.everything:
        raise UsageError(
            "no snapshots were specified" if not options.everything else "snapshot IDs cannot be combined with --all",
            subject="snapshot sign",
            next_step=hint(
                "Specify either snapshot IDs or --all. List the snapshots and their signers:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )
    with (
        stopped_by_signals() as cancellation,
        open_place(
            invocation, invocation.context(cancellation, said_in_answer=("snapshot.verified", "snapshot.vouched"))
        ) as access,
    ):
        signature = None if options.dry_run else check_signer(access.store.signatures)
        ports = access.ports.with_identities()
        now = access.context.clock.now()
        by = whoami()
        snapshots, signed_before, removed = _choose(invocation, access, options.snapshots or (), by=by)
        examined: list[Examined] = []
        for snapshot in snapshots:
            examined.append(examine(snapshot, ports=ports))
            if options.yes and not options.dry_run and not examined[-1].problem:
                vouch_for(examined[-1], by=by, archive=access.archive)
        intact = [result for result in examined if not result.problem]
        if invocation.output.value == "table" and (examined or removed):
            draw(invocation.screen, _show(examined, removed, now=now))
        if (intact or removed) and not options.dry_run:
            confirm(invocation, _question(len(intact), len(removed)), cluster=access.cluster, yes=options.yes)
            if not options.yes:  # With --yes, each snapshot was signed right after it was examined.
                for result in intact:
                    vouch_for(result, by=by, archive=access.archive)
            for record in removed:
                write_line(access.archive, record)

    document = SnapshotSignDocument(
        cluster=access.cluster,
        dry_run=options.dry_run,
        snapshots=tuple(
            _document(result, None if result.problem or options.dry_run else signature) for result in examined
        ),
        signed_before=tuple(str(snapshot.id) for snapshot in signed_before),
        removed=tuple(record.id for record in removed),
    )

    def page() -> Page:
        for snapshot in signed_before:
            yield (
                f"{snapshot.id} is already signed"
                + (f" by {snapshot.vouching.signer}" if snapshot.vouching.signer else "")
            )
        yield _summary(len(intact), len(examined) - len(intact), len(removed), dry_run=options.dry_run)

    invocation.answer(document, page)
    return ProofFailed.exit_status if len(intact) < len(examined) else 0


def _question(intact: int, removed: int) -> str:
    sentences = []
    if intact:
        sentences.append(f"{count(intact, 'snapshot')} will be signed and then trusted for recovery")
    if removed:
        sentences.append(f"{count(removed, 'missing snapshot')} will be recorded as intentionally removed")
    return ". ".join(sentences)


def _choose(
    invocation: Run, access: Place, ids: Sequence[str], *, by: str
) -> tuple[Sequence[Snapshot], Sequence[Snapshot], Sequence[RemovedSnapshot]]:
    """Return the snapshots to examine, the already signed snapshots, and the removal records to write."""
    archive = access.archive
    catalogue = read_catalogue(archive)
    if not ids:
        return find_unsigned(archive, catalogue), (), find_removed(archive, catalogue, by=by)

    selected: dict[SnapshotId, Snapshot] = {}
    for text in ids:
        snapshot = choose(invocation, catalogue, parse_selector(text), uses_content=False)
        selected[snapshot.id] = snapshot
    unsigned = [snapshot for snapshot in selected.values() if snapshot.vouching.standing is not Standing.SIGNED]
    signed = [snapshot for snapshot in selected.values() if snapshot.vouching.standing is Standing.SIGNED]
    return unsigned, signed, ()


def _document(examined: Examined, signature: Vouching | None) -> SigningResultDocument:
    """Return the JSON result for one snapshot. `signature` is None if the command did not sign the snapshot."""
    outcome = examined.outcome
    return SigningResultDocument(
        snapshot=SnapshotDocument.of(replace(examined.snapshot, vouching=signature or examined.snapshot.vouching)),
        is_signed=signature is not None,
        problem=examined.problem or None,
        proofs=tuple(map(VerificationDocument.of, outcome.proofs)) if outcome is not None else (),
        not_made=skipped_verification_documents(outcome) if outcome is not None else (),
    )


def _show(examined: Sequence[Examined], removed: Sequence[RemovedSnapshot], *, now: datetime) -> Page:
    """Yield the snapshots for the user to review. Each reason for a skipped verification is printed only once."""
    rows = [_row(result, table_age(result.snapshot.taken_at, now=now)) for result in examined]
    rows += [(record.id, table_age(record.taken_at, now=now), "", "", "", "", "missing") for record in removed]
    headings = ("ID", "AGE", "REVISION", "KEYS", "TAKEN BY", "SIGNED BY", "RESULT")
    yield table(headings, rows, right=headings[1:4])
    for reason in dict.fromkeys(filter(None, map(_why_closed, examined))):
        yield f"snapshot content was not verified: {reason}"


def _why_closed(examined: Examined) -> str:
    """Return why the snapshot's content was not verified, or an empty string if no check was skipped."""
    outcome = examined.outcome
    return outcome.not_made[0].reason if outcome is not None and outcome.not_made else ""


def _row(examined: Examined, age: str) -> tuple[Cell, ...]:
    manifest = examined.snapshot.manifest
    result = ("checksum only", "doubtful") if _why_closed(examined) else ("intact", "good")
    if examined.problem:
        result = (f"DAMAGED: {examined.problem}", "bad")
    signer = signer_word(examined.snapshot)
    return manifest.id, age, manifest.database.revision, manifest.database.live_keys, manifest.taken_by, signer, result


def _summary(intact: int, damaged: int, removed: int, *, dry_run: bool) -> str:
    if not intact and not damaged and not removed:
        return "nothing to sign"

    def verb(number: int) -> str:
        return "would be" if dry_run else for_count(number, "was", "were")

    parts = [f"{count(intact, 'snapshot')} {verb(intact)} signed"]
    if damaged:
        parts.append(f"{damaged} not signed because verification failed")
    if removed:
        parts.append(f"{count(removed, 'missing snapshot')} {verb(removed)} recorded as removed")
    return ", ".join(parts)
