"""Decides which old files can be deleted, and how the user can make the others deletable. Nothing is changed."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from etcd_dr.domain.nodes.old_files import OldFiles, OldKind
from etcd_dr.domain.recovery.cleanup import CleanupEntry, DataSample, EndedRecovery
from etcd_dr.errors import Cancelled, EtcdDrError, SnapshotDamaged, UnsupportedFormat
from etcd_dr.hints import ShellCommand, hint, problem_summary
from etcd_dr.workflows.recovery.cleanup.other_copies import OtherCopies, OtherCopy


@dataclass(frozen=True, slots=True)
class CleanupRules:
    """`lacks_identity` is set if the user has specified no private key."""

    recoveries: Mapping[str, EndedRecovery]
    others: OtherCopies
    read_sample: Callable[[OldFiles], DataSample]
    has_store: bool
    lacks_identity: bool

    def decide(self, items: Sequence[OldFiles], *, allows_data_loss: bool) -> list[CleanupEntry]:
        """Decide about each item. The items on the nodes must precede their local copies."""
        entries: list[CleanupEntry] = []
        for files in items:
            entry = self._decide(files, entries, items)
            if allows_data_loss and entry.is_only_copy:
                entry = replace(entry, is_deletable=True, remedy="")
            entries.append(entry)
        return entries

    def _decide(self, files: OldFiles, earlier: Sequence[CleanupEntry], items: Sequence[OldFiles]) -> CleanupEntry:
        recovery = self.recoveries.get(files.recovery_id)
        if files.obstacle:
            advice = "etcd-dr deletes only its own unused files. Resolve this, then run the command again."
            return CleanupEntry(files, is_deletable=False, reason=files.obstacle, remedy=advice)
        if recovery is None:
            advice = "Specify the store or the --state-dir that has the recovery's journal."
            return _keep(files, "the journal of its recovery was not found, so it may be unfinished", advice)
        if not recovery.progress.state.is_terminal:
            return _keep(files, "its recovery was never finished, although a later one was")
        if reason := _describe_lack_of_data(files, recovery):
            return _delete(files, reason)
        if files.kind is OldKind.FILE:
            return _keep(files, "it differs from the current file", "If you need the file, move it to another path.")
        if recovery.has_dropped_v2_keys(files):
            return _keep(files, "it has keys in the v2 API, which no snapshot contains")
        if recovery.has_kept(files) and (copy := self.others.find_descendant(recovery)):
            return _delete_because_of(files, copy)
        for entry in earlier:  # An encrypted copy needs no key if the directory from which it was made has been read.
            is_proven = entry.is_deletable and not entry.is_only_copy and not entry.files.is_blank
            if is_proven and self._is_copy(files, of=entry.files):
                return replace(entry, files=files)
        return self._decide_by_content(files, recovery, items)

    def _decide_by_content(self, files: OldFiles, recovery: EndedRecovery, items: Sequence[OldFiles]) -> CleanupEntry:
        try:
            sample = self.read_sample(files)
        except Cancelled:
            raise
        except EtcdDrError as error:
            if self.lacks_identity and files.is_encrypted:
                return _keep(files, "it is encrypted, and no private key was specified", _IDENTITY_HINT)
            if isinstance(error, SnapshotDamaged | UnsupportedFormat) and recovery.has_found_unused(files):
                return _delete(files, "it has no keys")
            return _keep(files, f"it cannot be read completely: {problem_summary(error.message)}")
        if not sample.records:
            return _delete(files, "it has no keys")
        copy = self.others.find_descendant(recovery) if recovery.was_built_from(sample) else None
        if copy := copy or self.others.find_records(sample):
            return _delete_because_of(files, copy)

        places = "the cluster or in a verified snapshot" if self.has_store else "the cluster, and there is no store"
        reason = f"its last write (revision {sample.revision}) was not found in {places}"
        advice = self._import_hint(files, items)
        if (failure := self.others.failure) is not None:
            reason += f". A snapshot could not be read: {problem_summary(failure.message)}"
            advice = hint(_IDENTITY_HINT if self.lacks_identity else "", advice)
        return _keep(files, reason, advice)

    def _import_hint(self, files: OldFiles, items: Sequence[OldFiles]) -> str:
        source = next((other for other in items if self._is_copy(other, of=files)), files)
        flags = "" if self.has_store else " --store URL"
        flags += " --identity KEYFILE" if self.lacks_identity and source.is_encrypted else ""
        command = f"etcd-dr snapshot import {shlex.quote(source.paths[0])}{flags}"
        if len(source.paths) > 1:
            command = f"ETCD_WAL_DIR={shlex.quote(source.paths[1])} {command}"
        place = f" where you can read the files of {source.node}" if source.node else ""
        afterward = "" if self.has_store else "Then specify the same store for `recover clean`."
        return hint(f"To keep the data in a store, run this command{place}:", ShellCommand(command), afterward)

    def _is_copy(self, files: OldFiles, *, of: OldFiles) -> bool:
        """Return whether the files are the local copy that their recovery has made of a directory on a node."""
        recovery = self.recoveries.get(files.recovery_id)
        if recovery is None or files.node or not of.node or files.recovery_id != of.recovery_id:
            return False
        member = recovery.member_of(files)
        return member is not None and member is recovery.member_of(of)


_IDENTITY_HINT = hint(
    "To let etcd-dr read the encrypted files, run:", ShellCommand("etcd-dr recover clean --identity KEYFILE")
)


def _describe_lack_of_data(files: OldFiles, recovery: EndedRecovery) -> str:
    """Return why the files have no content of their own, or an empty string if they may have some."""
    if files.kind is OldKind.WORKING_COPY:
        return "it is a working copy"
    if files.is_blank:
        return "it equals the current file" if files.kind is OldKind.FILE else "it has no data"
    return "the recovery has changed only the settings for joining" if recovery.is_join_backup(files) else ""


def _delete(files: OldFiles, reason: str) -> CleanupEntry:
    return CleanupEntry(files, is_deletable=True, reason=reason)


def _delete_because_of(files: OldFiles, copy: OtherCopy) -> CleanupEntry:
    return CleanupEntry(files, is_deletable=True, reason=f"{copy} has its data", snapshot_id=copy.snapshot_id)


def _keep(files: OldFiles, reason: str, remedy: str = "") -> CleanupEntry:
    return CleanupEntry(files, is_deletable=False, reason=reason, remedy=remedy, is_only_copy=True)
