"""Gives `keys restore` and `keys undo` access to the undo records, and reports problems with the store.

A plan that overwrites or deletes keys cannot run without an undo record. A plan that only creates keys loses nothing,
so an unusable store does not stop it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Protocol

from etcd_dr.config.model import EncryptionSection
from etcd_dr.domain.keys.history import PastQuery
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.undo import describe_request
from etcd_dr.domain.keys.undo_jobs import UndoJob, UndoJobStatus, find_unfinished_job
from etcd_dr.domain.snapshots.keys import AvailableKeys
from etcd_dr.domain.snapshots.manifest import recipients_of
from etcd_dr.domain.snapshots.recipients import format_recipients
from etcd_dr.domain.text import format_count
from etcd_dr.errors import (
    Cancelled,
    ConfigError,
    DecryptionFailed,
    EtcdDrError,
    SnapshotDamaged,
    StoreError,
    UnsupportedFormat,
    UsageError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder, Encoder
from etcd_dr.ports.context import Context
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.undo import distribute_undo_job
from etcd_dr.workflows.keys.apply import KeyApplyResult
from etcd_dr.workflows.keys.past import PastRange, open_key_table
from etcd_dr.workflows.keys.plan import KeyRestorePlan
from etcd_dr.workflows.keys.undo_deletions import find_own_deletions
from etcd_dr.workflows.keys.undo_plan import open_revert_plan
from etcd_dr.workflows.keys.undo_read import UndoCatalog, decode_key_range, read_undo_catalog
from etcd_dr.workflows.keys.undo_save import SavedUndo, UndoOrigin, check_undo_store, save_outcome, save_undo
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.encryption import apply_choice, derive_recipients


@dataclass(frozen=True, slots=True)
class UndoPlan:
    """A plan that reverts `job`. `past` has the old values of the keys that the job wrote, and no other keys."""

    plan: KeyRestorePlan
    job: UndoJob
    past: PastRange
    request: str
    resumes: UndoJob | None


class UndoTools(Protocol):
    @property
    def encoder(self) -> Encoder: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def scratch(self) -> ScratchSpace: ...


class UndoDependencies(Protocol):
    """The store and the keys. `archive`, `encryption` and `keys` raise an error if the store cannot be opened."""

    @property
    def has_store(self) -> bool: ...

    @property
    def context(self) -> Context: ...

    @property
    def uncancellable_context(self) -> Context: ...

    @property
    def archive(self) -> Archive: ...

    @property
    def encryption(self) -> EncryptionSection: ...

    @property
    def keys(self) -> AvailableKeys: ...

    def make_tools(self, encryption: EncryptionSection) -> UndoTools: ...


class UndoStore:
    """A cluster's undo records. `user` is recorded as the author of new records."""

    def __init__(
        self,
        dependencies: UndoDependencies,
        client: KeyClient | None,
        *,
        user: str,
        warn: Callable[[str], object],
        note: Callable[[str], object],
    ) -> None:
        self._dependencies = dependencies
        self._optional_client = client
        self._user = user
        self._warn = warn
        self._note = note
        self._can_save = True
        self._incomplete_stores: set[str] = set()

    @property
    def cluster_name(self) -> str | None:
        """The cluster's name in the store, or None if no store can be used."""
        if self._dependencies.has_store and self._can_save:
            with suppress(StoreError, ConfigError, UsageError):
                return self._archive.cluster
        return None

    def list_jobs(self) -> tuple[UndoJob, ...]:
        """Return the jobs, newest first, and warn about unreadable records."""
        for undo_id, error in self._catalog.unreadable.items():
            self._warn(f"cannot read undo record {undo_id}: {error.message}")
        return self._catalog.jobs

    def key_range_of(self, job: UndoJob) -> KeyRange | None:
        """Return the range that a job wrote to, or None if it cannot be decrypted."""
        record = job.runs[0].record
        recipients = recipients_of(record.stages)
        # An identity that uses a plugin or a passphrase could prompt once for each job.
        if not recipients or recipients & self._dependencies.keys.recipients:
            with suppress(SnapshotDamaged, UnsupportedFormat, DecryptionFailed):
                return decode_key_range(record, self._tools.decoder)
        return None

    def find_resumable(self, request: str, key_range: KeyRange) -> UndoJob | None:
        """Return the interrupted job that this request continues, if there is one."""
        if not self._readable_jobs:
            return None
        status = self._client.status(key_range)
        now = self._dependencies.context.clock.now()
        job = find_unfinished_job(
            self._readable_jobs, request, cluster_id=status.cluster_id, revision=status.revision, now=now
        )
        if job is not None and not job.is_trusted:
            self._warn(
                f"the same command was interrupted earlier, but its undo record {job.id} has no trusted signature. "
                "This run selects its source again, and must be undone separately."
            )
            return None
        return job

    def ignored_revisions(self, key_range: KeyRange, *, from_: str | None = None) -> tuple[range, ...]:
        """Return the revisions of etcd-dr's own deletions. A file or snapshot in `from_` may have another history."""
        if from_ not in (None, "now") or not self._readable_jobs:
            return ()
        return find_own_deletions(self._archive, self._readable_jobs, self._client, key_range)

    @contextmanager
    def open_plan(self, undo_id: str, *, overwrite: bool, trust_unsigned: Collection[str] = ()) -> Iterator[UndoPlan]:
        job = self._catalog.select(undo_id, trust_unsigned=trust_unsigned)
        self._warn_of_unknown_runs(job)
        scratch = self._tools.scratch
        with open_revert_plan(
            self._archive, job, self._client, overwrite=overwrite, decoder=self._tools.decoder, scratch=scratch
        ) as revert:
            plan = revert.plan
            if revert.uncertain_count:
                self._warn(
                    f"cannot confirm that the restore wrote {format_count(revert.uncertain_count, 'key')} in this "
                    "plan, because it was interrupted and etcd's history has since been compacted. Review the plan "
                    "for changes that another client made."
                )
            request = describe_request("undo", job.id, overwrite)
            with open_key_table((entry.wanted for entry in plan if entry.wanted), scratch=scratch) as old_values:
                past = PastRange(
                    plan.destination,
                    old_values,
                    f"undo record {job.id}",
                    job.runs[0].record.revision,
                    taken_at=job.started_at,
                    cluster_id=plan.cluster_id,
                    is_complete=False,
                )
                yield UndoPlan(plan, job, past, request, self.find_resumable(request, plan.destination))

    def _warn_of_unknown_runs(self, job: UndoJob) -> None:
        unreadable = [f"undo record {undo_id}" for undo_id in self._catalog.unreadable]
        unreadable += [f"store {name}" for name in self._catalog.skipped_stores]
        if unreadable and job.status is UndoJobStatus.UNFINISHED:
            self._warn(
                f"cannot read {', '.join(unreadable)}. If the restore was resumed, this plan may revert only its "
                "first part."
            )

    def check(self, plan: KeyRestorePlan) -> None:
        """Check that the plan's undo record can be saved, and report what undoing it will require."""
        if not plan.write_count:
            return
        with self._require_record_if_destructive(plan):
            self._require_store()
            recipients = recipients_of(self._encoder.stages)
            check_undo_store(self._archive, plan.cluster_id)
            if recipients and not recipients & self._dependencies.keys.recipients:
                self._note(
                    "note: the undo record is encrypted. To undo this change, you will need the age identity "
                    f"(private key) for {' or '.join(sorted(recipients))}."
                )
            if not self._signs_trusted_records:
                self._warn(
                    "this machine has no trusted signing key, so undoing this change will require --trust-unsigned. "
                    "To sign the undo record, specify --signing-key FILE."
                )

    def save(
        self,
        plan: KeyRestorePlan,
        *,
        request: str,
        pinned: PastQuery | None = None,
        resumes: UndoJob | None = None,
        undoes: UndoJob | None = None,
    ) -> SavedUndo | None:
        """Save the plan's undo record. Returns None if the plan needs no record and none was saved."""
        closes_job = resumes is not None or (undoes is not None and undoes.undone_by is None)
        if not plan.is_destructive and not (self._can_save and (plan.write_count or closes_job)):
            return None
        saved = None
        with self._require_record_if_destructive(plan):
            self._require_store()
            archive = self._archive
            origin = UndoOrigin(request, self._user, pinned, resumes, undoes)
            saved = save_undo(archive, plan, origin, encoder=self._encoder)
            self._copy_to_all_stores(saved, self._dependencies.context)
        return saved

    def _copy_to_all_stores(self, saved: SavedUndo, context: Context) -> None:
        """Copy the job's records. A store that fails causes one warning, because any one store is sufficient."""
        archive = self._archive.with_context(context)
        if not archive.copies:
            return
        try:
            errors = distribute_undo_job(archive, (*saved.record.resumes, saved.id))
        except StoreError as error:
            errors = {store.name: error for store in archive.per_store if store.name != saved.archive.name}
        for store in sorted(errors.keys() - self._incomplete_stores):
            self._incomplete_stores.add(store)
            problem = f"cannot copy undo record {saved.id} to {store}: {errors[store].message}."
            command = ShellCommand(f"etcd-dr snapshot copy --to {store}")
            self._warn(hint(f"{problem} After you fix the store, run:", command))

    def command(self, saved: SavedUndo) -> ShellCommand:
        """Return the command that reverts the job."""
        command = f"etcd-dr keys undo {saved.id}"
        if recipients_of(saved.record.stages) and not self._dependencies.encryption.identity_files:
            command += " --identity FILE"
        if not self._signs_trusted_records:
            command += f" --trust-unsigned {saved.id}"
        return ShellCommand(command)

    def finish(self, saved: SavedUndo | None, plan: KeyRestorePlan, result: KeyApplyResult) -> None:
        """Record the result, also after an interruption. A failure causes only a warning."""
        if saved is None:
            return
        try:
            save_outcome(self._archive, saved, plan, result, self._client)
        except EtcdDrError as error:
            problem = (
                f"cannot add the result to undo record {saved.id}: {error.message}. The change can still be undone, "
                "but it is listed as unfinished."
            )
            self._warn(hint(problem, error.next_step))
        else:
            self._copy_to_all_stores(saved, self._dependencies.uncancellable_context)

    @contextmanager
    def _require_record_if_destructive(self, plan: KeyRestorePlan) -> Iterator[None]:
        try:
            yield
        except Cancelled:
            raise
        except EtcdDrError as error:
            if plan.is_destructive:
                error.message = f"cannot save the values that would be overwritten or deleted: {error.message}"
                error.next_step = hint("No key was changed.", error.next_step)
                raise
            self._can_save = False
            message = f"no undo record is saved, so `keys undo` cannot revert this run: {error.message}."
            if self._dependencies.has_store:
                self._warn(hint(message, "No existing key is changed."))
            else:
                self._note(f"note: {message}")

    def _require_store(self) -> None:
        if not self._dependencies.has_store:
            raise ConfigError(
                "no store is configured",
                next_step="Specify the cluster's store, or an empty directory with --store DIRECTORY. Also specify "
                "--recipient PUBLIC-KEY to encrypt the saved values, or --no-encryption.",
            )

    @property
    def _client(self) -> KeyClient:
        if self._optional_client is None:
            raise AssertionError("this operation requires a connection to etcd")
        return self._optional_client

    @property
    def _archive(self) -> Archive:
        return self._dependencies.archive

    @property
    def _signs_trusted_records(self) -> bool:
        signatures = self._archive.store.signatures
        return not signatures.are_required or signatures.trusts(signatures.public_key) is not None

    @cached_property
    def _tools(self) -> UndoTools:
        return self._dependencies.make_tools(self._dependencies.encryption)

    @cached_property
    def _encoder(self) -> Encoder:
        return self._dependencies.make_tools(self._choose_encryption()).encoder

    def _choose_encryption(self) -> EncryptionSection:
        encryption = self._dependencies.encryption
        if not encryption.enabled or encryption.recipients or encryption.recipients_files:
            return encryption
        catalog = read_catalog(self._archive, with_verifications=False, with_hidden=False)
        choice = derive_recipients(
            encryption, self._dependencies.keys, catalog, make_codec=self._dependencies.make_tools
        )
        if choice.is_unencrypted:
            self._warn("the stored snapshots are unencrypted, so the undo record is also unencrypted.")
        elif choice.options and not choice.recipients:
            advice = (f"To use {option.source}, add:{option.flags}" for option in choice.options)
            raise ConfigError(choice.problem, subject="encryption.recipients", next_step=hint(*advice))
        elif choice.options:
            recipients = format_recipients(choice.recipients)
            self._warn(f"the undo record is encrypted only to {recipients}: {choice.reason}.")
        return apply_choice(encryption, choice)

    @cached_property
    def _catalog(self) -> UndoCatalog:
        return read_undo_catalog(self._archive)

    @cached_property
    def _readable_jobs(self) -> tuple[UndoJob, ...]:
        """The jobs, or an empty tuple if no store can be read."""
        try:
            return self._catalog.jobs if self._dependencies.has_store else ()
        except Cancelled:
            raise
        except EtcdDrError as error:
            self._warn(f"cannot read the undo records, so earlier restores are not taken into account: {error.message}")
            return ()
