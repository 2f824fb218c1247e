"""Table cells and messages that several commands use to describe snapshots."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from etcd_dr.cli.output import STYLE_OF, Page, Table, Word, hint_block, table
from etcd_dr.cli.run import Run
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.key_files import closed_secrets
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, Manifest
from etcd_dr.domain.snapshots.proof import Proof, ProofResult
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.text import size

_MOST_OF_A_NAME = 24
_DATA_WORDS = {DataPresence.MISSING: "DATA MISSING", DataPresence.SIZE_DIFFERS: "SIZE DIFFERS"}
_STANDING_WORDS: dict[Standing, Word] = {
    Standing.UNSIGNED: ("unsigned", "doubtful"),
    Standing.UNTRUSTED: ("NOT TRUSTED", "bad"),
    Standing.BROKEN: ("INVALID", "bad"),
}


def signer_word(snapshot: Snapshot) -> Word:
    """Return a table cell with the signer's shortened name, or with the status if the signature is not trusted."""
    name = snapshot.vouching.signer
    short_name = name if len(name) <= _MOST_OF_A_NAME else f"{name[: _MOST_OF_A_NAME - 3]}..."
    return _STANDING_WORDS.get(snapshot.vouching.standing, (short_name, ""))


def closed_page(invocation: Run, key_files: Sequence[KeyFileTrial]) -> Page:
    """Yield a warning and a hint if an API server key file cannot decrypt the snapshot's encrypted objects."""
    if (problem := closed_secrets(key_files)) is not None:
        yield f"warning: {problem.summary}"
        yield hint_block(invocation.paste.completed(problem.next_step))


def size_words(manifest: Manifest) -> str:
    """Format the database size and the stored size of a snapshot."""
    return f"{size(manifest.database.size_bytes)} ({size(manifest.stored_size_bytes)} stored)"


def proven_word(snapshot: Snapshot) -> Word:
    """Return a table cell with the snapshot's verification level, or with its problem if it is unusable."""
    if snapshot.data is not DataPresence.PRESENT:
        return _DATA_WORDS[snapshot.data], "bad"
    if snapshot.is_damaged:
        return "DAMAGED", "bad"
    if snapshot.level is None:
        return "no", "doubtful"
    return snapshot.level.value, "good" if snapshot.is_proven else "doubtful"


def proof_table(verifications: Iterable[Proof]) -> Table:
    """Return a table of verification results, ordered from the lowest level to the highest."""
    ordered = sorted(verifications, key=lambda verification: verification.level.rank)
    rows = (
        (verification.level.value, result_word(verification.result), verification.detail) for verification in ordered
    )
    return table(("LEVEL", "RESULT", "DETAIL"), rows)


def result_word(result: ProofResult) -> Word:
    return result.value, STYLE_OF[result]
