"""Deletes the working files of a recovery that has ended, and encrypts the files that it keeps.

A recovery keeps the data of the nodes that it has wiped, and after an abort the database of a surviving member. These
files may be the only copies of that data. Such a file is replaced only after one of the user's private keys has
decrypted the encrypted version. Otherwise, it stays unencrypted, because a lost key would be a loss of the data.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.reporting.report import ENCRYPTED_SUFFIX
from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.errors import EtcdDrError, SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.node_steps import COPIES_DIRECTORY
from etcd_dr.workflows.recovery.steps.source_data import source_file
from etcd_dr.workflows.recovery.toolset import RecoveryToolset


def copy_recipients(tools: RecoveryToolset) -> frozenset[str]:
    """Return the recipients of the recovery's snapshots, or else the public keys of the user's identities."""
    recipients = frozenset[str]()
    with suppress(EtcdDrError):  # A recovery that takes no snapshot needs no recipient.
        recipients = recipients_of(tools.encoder.stages)
    return recipients or tools.available_keys.recipients


def list_copies(execution: RecoveryExecution) -> list[Path]:
    directory = execution.workspace.directory / COPIES_DIRECTORY
    return [directory / name for name in execution.workspace.names(directory)]


def list_survivor_copies(execution: RecoveryExecution) -> list[Path]:
    """Return the copy of the surviving member's database, if an aborted recovery must keep it.

    It may be the only remaining copy if the member's files were deleted while etcd was running.
    """
    is_aborted = execution.recorder.progress.state is RecoveryState.ABORTED
    if not is_aborted or execution.facts_of(steps.FetchSurvivor) is None:
        return []
    plain = source_file(execution)
    versions = (plain, plain.with_name(plain.name + ENCRYPTED_SUFFIX))
    return [path for path in versions if execution.workspace.size_bytes(path) is not None]


def discard_working_files(execution: RecoveryExecution) -> None:
    workspace = execution.workspace
    source = workspace.directory / "source"
    kept = list_survivor_copies(execution)
    unused = [source / name for name in workspace.names(source) if source / name not in kept] if kept else [source]
    partial_copies = [path for path in list_copies(execution) if path.name.startswith(".")]
    for path in (*unused, *partial_copies, workspace.directory / "built", workspace.directory / "verify"):
        workspace.discard(path)


def encrypt_kept_files(execution: RecoveryExecution) -> list[str]:
    """Encrypt the kept files, and return a warning for each reason why a user with a key still has unencrypted ones."""
    kept = (*list_copies(execution), *list_survivor_copies(execution))
    paths = [path for path in kept if path.suffix != ENCRYPTED_SUFFIX]
    if not paths or not (recipients := copy_recipients(execution.ports.tools)):
        return []
    keys = execution.ports.tools.available_keys
    is_only_copy = not _is_data_in_cluster(execution)
    if is_only_copy and not (keys.recipients or keys.opaque_identities):
        return [_describe_failure("it may be the only copy, and no private key was specified", execution)]
    if recipients.isdisjoint(keys.recipients):
        recipients |= keys.recipients
    problems = []
    for path in paths:
        try:
            _encrypt(path, recipients, execution, is_only_copy=is_only_copy)
        except EtcdDrError as error:
            problems.append(error.message)
    return [_describe_failure(problem, execution) for problem in dict.fromkeys(problems)]


def _is_data_in_cluster(execution: RecoveryExecution) -> bool:
    """Return whether the recovery has only replaced members, whose history the cluster still has."""
    plan = execution.plan
    has_foreign_data = any(member.verdict == MemberVerdict.FOREIGN for member in plan.facts.members)
    is_finished = execution.recorder.progress.state is RecoveryState.FINISHED
    return is_finished and plan.expected is None and not has_foreign_data


def _encrypt(path: Path, recipients: frozenset[str], execution: RecoveryExecution, *, is_only_copy: bool) -> None:
    workspace = execution.workspace
    tools = execution.ports.tools
    encrypted = path.with_name(f"{path.name}{'.tar' if path.is_dir() else ''}{ENCRYPTED_SUFFIX}")
    sha256 = hashlib.sha256()
    size_bytes = 0

    def read() -> Iterator[bytes]:
        nonlocal size_bytes
        for block in workspace.read_as_stream(path):
            sha256.update(block)
            size_bytes += len(block)
            yield block

    # An existing file is complete, whereas a killed process may have deleted a part of `path`.
    if workspace.size_bytes(encrypted) is None:
        encoder = tools.encoder_for(recipients)
        with execution.new_file(encrypted) as part:
            encoder.encode(read(), part.write)
            if is_only_copy:
                decrypted = hashlib.sha256()
                chunks = workspace.read_as_stream(part.path)
                tools.decoder.decode(
                    chunks, decrypted.update, stages=encoder.stages, subject=str(encrypted), limit_bytes=size_bytes
                )
                if decrypted.digest() != sha256.digest():
                    raise SnapshotDamaged("the encrypted file differs from the original", subject=str(encrypted))
    workspace.discard(path)


def _describe_failure(problem: str, execution: RecoveryExecution) -> str:
    return hint(
        f"The old data on this machine was not encrypted: {problem}. To encrypt it, run:",
        ShellCommand(f"etcd-dr recover resume {execution.recovery_id} --identity FILE"),
    )
