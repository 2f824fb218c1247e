"""`etcd-dr keygen` and `etcd-dr snapshot sign`: the keys that encrypt and sign snapshots, and a signature for older ones.

- Keys are as `age-keygen` and `ssh-keygen` make them. A file that is there is never written over: it may be the only key to
  older snapshots.
- A person vouches for snapshots that were taken before there was a key to sign with, after a look at each.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from pathlib import Path

from etcd_dr.cli.output import Cell, Page, draw, table
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Place, Run, confirm, open_place
from etcd_dr.cli.snapshots.show import choose, signer_word
from etcd_dr.commands import Keygen, SnapshotSign
from etcd_dr.domain.documents import as_document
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


def keygen(run: Run, options: Keygen) -> None:
    if options.public_of is not None:
        public = _public_half(options.public_of)
        run.answer({"file": str(options.public_of), "public_key": public}, (public, "whole"))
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
        run.note(f"Public key: {public}")
        run.screen.write(private)
        return
    if options.signing:
        beside = file.with_name(f"{file.name}.pub")
        _write_new({file: (private, 0o600), beside: (f"{public}\n", 0o644)})
        document = {"file": str(file), "public_key_file": str(beside), "signer": public}
        what_next = _HOW_TO_SIGN.format(file=file, public_file=beside, path=file.absolute(), public=public)
    else:
        _write_new({file: (private, 0o600)})
        document = {"file": str(file), "recipient": public}
        what_next = _HOW_TO_ENCRYPT.format(file=file, public=public)

    def tell() -> None:
        run.screen.write(f"{public}\n")  # alone on standard output, for $(...)
        for line in what_next.split("\n"):  # one by one, because a hint has no empty lines
            run.note(line)

    run.answer(document, tell)


def _public_half(file: Path) -> str:
    """Return the recipient of an age identity, or the signer of an SSH key. Raises FileUnreadable for what is neither."""
    from etcd_dr.adapters.signatures import named_signer
    from etcd_dr.adapters.signing_key import parse_signing_key

    try:
        text = file.read_bytes()  # once: it may be a pipe
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the file: {error.strerror}", subject=str(file), next_step="Specify a private key file."
        ) from error
    if found := re.search(rb"AGE-SECRET-KEY-1[A-Z0-9]+", text):
        from pyrage import IdentityError, x25519

        with suppress(IdentityError):
            return str(x25519.Identity.from_str(found[0].decode()).to_public())
    return named_signer(parse_signing_key(text, subject=str(file)).public, file).line


def _encryption_pair(*, post_quantum: bool) -> tuple[str, str]:
    """Return a recipient, and the file of its private key as `age-keygen` writes it."""
    from etcd_dr.adapters.context import SystemClock

    if post_quantum:
        from etcd_dr.adapters.codec.age import AgeProgram

        public, identity = AgeProgram().make_post_quantum_pair()
    else:
        from pyrage import x25519

        made = x25519.Identity.generate()
        public = str(made.to_public())
        identity = str(made)
    now = time_document(SystemClock().now())  # no context of the run: the configuration may not be there yet
    return public, f"# created: {now}\n# public key: {public}\n{identity}\n"


def _signing_pair() -> tuple[str, str]:
    """Return a signer, named after who makes it, and the file of its private key."""
    from etcd_dr.adapters.signing_key import make_pair

    public, private = make_pair()
    return f"{public} {whoami()}", private


def _write_new(bodies: Mapping[Path, tuple[str, int]]) -> None:
    """Write all of these files, each with its mode, or none. Raises UsageError where one is there already."""
    made: list[Path] = []
    try:
        for path, (text, mode) in bodies.items():
            with os.fdopen(_opened(path, mode), "w", encoding="utf-8") as written:
                made.append(path)
                written.write(text)
                written.flush()
                os.fsync(written.fileno())
    except BaseException:
        for path in made:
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


def sign(run: Run, options: SnapshotSign) -> int:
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
        stopped_by_signals() as switch,
        open_place(run, run.context(switch, said_in_answer=("snapshot.verified", "snapshot.vouched"))) as place,
    ):
        vouching = None if options.dry_run else check_signer(place.store.signatures)
        ports = place.ports.with_identities()
        now = place.context.clock.now()
        by = whoami()
        chosen, signed_before, removed = _choose(run, place, options.snapshots or (), by=by)
        examined: list[Examined] = []
        for each in chosen:
            examined.append(examine(each, ports=ports))
            if options.yes and not options.dry_run and not examined[-1].problem:
                vouch_for(examined[-1], by=by, archive=place.archive)
        sound = [each for each in examined if not each.problem]
        if run.output.value == "table" and (examined or removed):
            draw(run.screen, _show(examined, removed, now=now))
        if (sound or removed) and not options.dry_run:
            confirm(run, _question(len(sound), len(removed)), cluster=place.cluster, yes=options.yes)
            for looked_at in () if options.yes else sound:
                vouch_for(looked_at, by=by, archive=place.archive)
            for line in removed:
                write_line(place.archive, line)
    document = {
        "cluster": place.cluster,
        "dry_run": options.dry_run,
        "snapshots": [_document(each, None if each.problem or options.dry_run else vouching) for each in examined],
        "signed_before": [str(each.id) for each in signed_before],
        "removed": [line.id for line in removed],
    }

    def page() -> Page:
        for each in signed_before:
            yield (f"{each.id} is already signed" + (f" by {each.vouching.signer}" if each.vouching.signer else ""))
        yield _summary(len(sound), len(examined) - len(sound), len(removed), dry_run=options.dry_run)

    run.answer(as_document(document), page)
    return ProofFailed.exit_status if len(sound) < len(examined) else 0


def _question(sound: int, removed: int) -> str:
    """Return what the person says with a yes."""
    said = []
    if sound:
        said.append(f"{count(sound, 'snapshot')} will be signed and then trusted for recovery")
    if removed:
        said.append(f"{count(removed, 'missing snapshot')} will be recorded as intentionally removed")
    return ". ".join(said)


def _choose(
    run: Run, place: Place, ids: Sequence[str], *, by: str
) -> tuple[Sequence[Snapshot], Sequence[Snapshot], Sequence[RemovedSnapshot]]:
    """Return what is to be looked at, what somebody vouches for already, and what was removed without a signature."""
    archive = place.archive
    catalogue = read_catalogue(archive)
    if not ids:
        return find_unsigned(archive, catalogue), (), find_removed(archive, catalogue, by=by)
    named = {s.id: s for s in (choose(run, catalogue, parse_selector(text), uses_content=False) for text in ids)}
    unsigned, signed = (
        [s for s in named.values() if (s.vouching.standing is Standing.SIGNED) is is_signed]
        for is_signed in (False, True)
    )
    return unsigned, signed, ()


def _document(examined: Examined, vouching: Vouching | None) -> dict[str, object]:
    """Return one snapshot as it is now; `vouching` None: it was not signed."""
    outcome = examined.outcome
    return {
        "snapshot": replace(examined.snapshot, vouching=vouching or examined.snapshot.vouching),
        "is_signed": vouching is not None,
        "problem": examined.problem or None,
        "proofs": outcome.proofs if outcome is not None else (),
        "not_made": outcome.not_made if outcome is not None else (),
    }


def _show(examined: Sequence[Examined], removed: Sequence[RemovedSnapshot], *, now: datetime) -> Page:
    """Yield what a person vouches for. Why content was not looked at is the same for hundreds, and is said once."""
    rows = [_row(each, table_age(each.snapshot.taken_at, now=now)) for each in examined]
    rows += [(line.id, table_age(line.taken_at, now=now), "", "", "", "", "missing") for line in removed]
    headings = ("ID", "AGE", "REVISION", "KEYS", "TAKEN BY", "SIGNED BY", "RESULT")
    yield table(headings, rows, right=headings[1:4])
    for reason in dict.fromkeys(filter(None, map(_why_closed, examined))):
        yield f"snapshot content was not verified: {reason}"


def _why_closed(examined: Examined) -> str:
    """Return why only the stored bytes were looked at; empty: all was."""
    outcome = examined.outcome
    return outcome.not_made[0].reason if outcome is not None and outcome.not_made else ""


def _row(examined: Examined, age: str) -> tuple[Cell, ...]:
    manifest = examined.snapshot.manifest
    found = ("checksum only", "doubtful") if _why_closed(examined) else ("intact", "good")
    if examined.problem:
        found = (f"DAMAGED: {examined.problem}", "bad")
    signer = signer_word(examined.snapshot)
    return manifest.id, age, manifest.database.revision, manifest.database.live_keys, manifest.taken_by, signer, found


def _summary(sound: int, damaged: int, removed: int, *, dry_run: bool) -> str:
    if not sound and not damaged and not removed:
        return "nothing to sign"

    def done(number: int) -> str:
        return "would be" if dry_run else for_count(number, "was", "were")

    told = [f"{count(sound, 'snapshot')} {done(sound)} signed"]
    if damaged:
        told.append(f"{damaged} not signed because verification failed")
    if removed:
        told.append(f"{count(removed, 'missing snapshot')} {done(removed)} recorded as removed")
    return ", ".join(told)
