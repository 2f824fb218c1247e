"""Translates the source options of the `keys` commands into a search of etcd, the store or a file."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import replace
from datetime import datetime
from functools import cache, partial

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.parameters import KeySourceOptions
from etcd_dr.cli.keys.resolver import DatabaseResolver, reject_combination
from etcd_dr.cli.snapshots.parameters import RestorePointOptions
from etcd_dr.domain.keys.history import DeletedKeys, KeyHistoryResult
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import make_scratch
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.history.sources import ClusterSource, DatabaseSource, RangeSource, open_live_source
from etcd_dr.workflows.keys.past import PastRange
from etcd_dr.workflows.keys.search import RangeSearch

_SourceOpener = Callable[[], AbstractContextManager[RangeSource]]


class KeySources(DatabaseResolver):
    """Finds past states, deletions and versions of keys, and prints warnings about the sources."""

    def __init__(self, invocation: Invocation, context: Context, options: KeySourceOptions) -> None:
        super().__init__(invocation, context, from_=options.from_, at=options.at, trusted=options.trust_unsigned)
        self._revision = options.revision
        self._before_deletion = options.before_deletion
        reject_combination({"--from": options.from_, "--at": options.at})
        if options.before_deletion:
            reject_combination({"--before-deletion": True, "--at": options.at})
            reject_combination({"--before-deletion": True, "--at-revision": options.revision})

    @contextmanager
    def open_past(self, key_range: KeyRange, *, ignored_revisions: Sequence[range] = ()) -> Iterator[PastRange]:
        """Open the selected state of a range. `--before-deletion` skips the deletions in `ignored_revisions`."""
        is_search = self._before_deletion or self._revision is not None
        with self._open_search(key_range, is_explicit=self.is_explicit or not is_search) as search:
            if self._before_deletion:
                yield search.before_deletion(ignored_revisions)
            elif self._revision is not None:
                yield search.at_revision(self._revision)
            else:
                past = search.final_state()
                yield replace(past, taken_at=self.current_at or past.taken_at)

    def deleted(self, key_range: KeyRange, since: datetime | None = None, *, with_values: bool = False) -> DeletedKeys:
        reject_combination({"--deleted": True, "--at-revision": self._revision})
        if since is not None:
            reject_combination({"--since": since, "--from": self._from})
            reject_combination({"--since": since, "--at": self._at})
            self._require_times("--since", key_range, alternative="Omit --since")
        with self._open_search(key_range, is_explicit=self.is_explicit) as search:
            return search.deleted(since, with_values=with_values)

    def history(self, key: bytes, limit: int | None = None) -> KeyHistoryResult:
        """Return a key's newest `limit` versions and deletions, up to the selected time or revision."""
        with self._open_search(KeyRange(key, is_single_key=True), is_explicit=self.is_explicit) as search:
            return search.history(limit=limit, until=self._revision)

    @contextmanager
    def _open_search(self, key_range: KeyRange, *, is_explicit: bool) -> Iterator[RangeSearch]:
        if self._at is not None:
            self._require_times("--at", key_range, alternative="Use --before-deletion or --at-revision N instead")
        is_file = self._path is not None
        target = self._invocation.target(queries_members=not is_file)
        uses_store = target.store is not None and not is_file and self._from != "now"
        with ExitStack() as stack:
            if is_explicit and not self._selects_cluster:
                open_primary: _SourceOpener | None = self._open_selected
            else:
                open_primary = self._cluster_opener(key_range, stack)
            history = stack.enter_context(
                self._open_history(open_primary, is_explicit=is_explicit, uses_store=uses_store)
            )
            yield RangeSearch(
                key_range, history, stack, make_scratch(target), self._context, searches_store=self._from is None
            )

    def _cluster_opener(self, key_range: KeyRange, stack: ExitStack) -> _SourceOpener | None:
        if not self._has_members():
            return None
        target = self._invocation.target()
        tools = ConfiguredToolset(target, self._context)
        if target.etcd is None:  # The Talos API provides snapshots, but cannot read keys.
            return partial(open_live_source, tools)
        connect = cache(lambda: stack.enter_context(tools.open_key_client()))
        return lambda: nullcontext(ClusterSource.of(connect(), key_range, now=self._context.clock.now()))

    @contextmanager
    def _open_selected(self) -> Iterator[DatabaseSource]:
        if self._at is None:
            opening = self.open_database()
        else:
            opening = self._open_stored(RestorePointOptions(at=self._at, revision=self._revision))
        with opening as database:
            if database.snapshot is not None:
                name = f"snapshot {database.name}"
                yield DatabaseSource.of(database, name=name, from_argument=str(database.snapshot.id))
            else:
                yield DatabaseSource.of(database, from_argument=str(self._path.absolute()) if self._path else None)

    def _require_times(self, flag: str, key_range: KeyRange, *, alternative: str) -> None:
        if self._invocation.target().store is not None:
            return
        if key_range.is_single_key:
            command = f"etcd-dr keys history {key_range.format_args()}"
        else:
            command = f"etcd-dr keys list --deleted {key_range.format_args()}"
        raise UsageError(
            "etcd does not record when keys change, and no store with snapshots or a change log is configured",
            subject=flag,
            next_step=hint(
                f"{alternative}. List the revisions in etcd's own history:",
                ShellCommand(command),
            ),
        )
