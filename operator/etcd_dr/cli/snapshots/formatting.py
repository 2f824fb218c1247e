"""Table cells and messages that several commands use to describe snapshots."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import STATUS_STYLES, Page, StyledText, Table, hint_block, table
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.key_files import find_key_file_problem
from etcd_dr.domain.snapshots.manifest import KeyFileTrial, Manifest
from etcd_dr.domain.snapshots.snapshot import DataPresence, Snapshot
from etcd_dr.domain.snapshots.verification import Verification, VerificationResult
from etcd_dr.domain.text import format_size

_MAX_SIGNER_LENGTH = 24
_DATA_PROBLEM_LABELS = {DataPresence.MISSING: "DATA MISSING", DataPresence.SIZE_DIFFERS: "SIZE DIFFERS"}
_SIGNATURE_PROBLEM_CELLS: dict[SignatureStatus, StyledText] = {
    SignatureStatus.UNSIGNED: ("unsigned", "doubtful"),
    SignatureStatus.UNTRUSTED: ("NOT TRUSTED", "bad"),
    SignatureStatus.BROKEN: ("INVALID", "bad"),
}


def signer_cell(snapshot: Snapshot) -> StyledText:
    name = snapshot.signature.signer
    short_name = name if len(name) <= _MAX_SIGNER_LENGTH else f"{name[: _MAX_SIGNER_LENGTH - 3]}..."
    return _SIGNATURE_PROBLEM_CELLS.get(snapshot.signature.status, (short_name, ""))


def key_file_warning_page(
    invocation: Invocation, key_files: Sequence[KeyFileTrial], *, others: Iterable[Manifest] = ()
) -> Page:
    if (problem := find_key_file_problem(key_files, others=others)) is not None:
        yield f"warning: {problem.summary}"
        yield hint_block(invocation.hints.complete(problem.next_step))


def format_snapshot_size(manifest: Manifest) -> str:
    return f"{format_size(manifest.database.size_bytes)} ({format_size(manifest.stored_size_bytes)} stored)"


def verification_cell(snapshot: Snapshot) -> StyledText:
    if snapshot.data is not DataPresence.PRESENT:
        return _DATA_PROBLEM_LABELS[snapshot.data], "bad"
    if snapshot.is_damaged:
        return "DAMAGED", "bad"
    if snapshot.level is None:
        return "no", "doubtful"
    return snapshot.level.value, "good" if snapshot.is_verified else "doubtful"


def verification_table(verifications: Iterable[Verification]) -> Table:
    ordered = sorted(verifications, key=lambda verification: verification.level.rank)
    rows = (
        (verification.level.value, result_cell(verification.result), verification.detail) for verification in ordered
    )
    return table(("LEVEL", "RESULT", "DETAIL"), rows)


def result_cell(result: VerificationResult) -> StyledText:
    return result.value, STATUS_STYLES[result]
