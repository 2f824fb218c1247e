"""Option handling shared by the `objects` commands.

If neither `--from` nor `--at` is specified, the commands read the newest verified snapshot, or take a new snapshot if
no store is configured. The order in which data sources are searched is defined in workflows/objects/sources.py.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import configure_allocator
from etcd_dr.cli.cluster_access import open_cluster
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.process import home_directory
from etcd_dr.cli.snapshots.selection import default_selector, parse_choice, read_trusted_catalog, resolve_restore_point
from etcd_dr.cli.snapshots.status import detect_plain_database
from etcd_dr.commands import (
    ApiCredentialOptions,
    KubernetesStorageOptions,
    ObjectSelectionOptions,
    ObjectSourceOptions,
    RestorePointOptions,
)
from etcd_dr.config.target import Target
from etcd_dr.domain.backup_names import parse_backup_name
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.objects.selector import ObjectSelector, parse_names
from etcd_dr.domain.objects.stored import ObjectIdentity, StoredObject
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import ConfigError, EtcdDrError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.ports.kubernetes import ObjectServer
from etcd_dr.wiring import load_value_decryptor, open_object_server
from etcd_dr.wiring.members import connect_etcd, make_scratch
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.objects.find import ClusterChoice, ObjectHistory, ObjectRevision
from etcd_dr.workflows.objects.sources import (
    HistoryWindow,
    ObjectSources,
    OpenDatabase,
    member_windows,
    open_examined,
    open_file,
    open_live_snapshot,
    open_stored,
    stored_windows,
)

if TYPE_CHECKING:
    from etcd_dr.workflows.objects.logged import LoggedObjects  # Loads numpy.

_ADMIN_KUBECONFIG = Path("/etc/kubernetes/admin.conf")


def is_data_directory(path: str) -> bool:
    """Return whether `path` is an etcd data directory.

    If the path is inaccessible, return True, so that the caller tries to open it and reports the underlying error.
    """
    try:
        return any(Path(path, part).is_dir() for part in ("member", "snap", "wal"))
    except OSError:
        return True


def _open_member_data(
    invocation: Invocation, path: Path, context: Context
) -> AbstractContextManager[OpenDatabase] | None:
    """Return a context manager that opens an etcd member's database, or None if `path` has no member data.

    As in etcd, the `ETCD_WAL_DIR` environment variable can specify a separate WAL directory.
    """
    with suppress(OSError):
        if path.name != "db" and path.is_file():
            return None
    from etcd_dr.workflows.objects.data_directory import find_data_directory, open_data_directory  # Loads numpy.

    wal = invocation.environment.get("ETCD_WAL_DIR")
    data_dir = find_data_directory(path, wal=Path(wal) if wal else None)
    if data_dir is None:
        return None

    return open_data_directory(
        data_dir,
        scratch=make_scratch(Target()),
        warn=lambda text: invocation.note(escape_unprintable(text)),
        context=context,
    )


class SourceResolver:
    """Selects the data sources from which a command reads Kubernetes objects.

    If the user specifies a source with `--from` or `--at`, only that source is used. If neither option is given, all
    configured sources are searched, and the following arguments select the data to read from the change log:

    - `deleted` selects the state just before the matching objects were last deleted.
    - `revision` selects the state at that revision.
    - `versions` selects every version of an object. Snapshots from periods that the change log covers are skipped.
    """

    def __init__(
        self,
        invocation: Invocation,
        context: Context,
        origin: ObjectSourceOptions,
        *,
        deleted: ObjectSelector | None = None,
        revision: int | None = None,
        versions: bool = False,
    ) -> None:
        self._invocation = invocation
        self._context = context
        self._deleted = deleted
        self._revision = revision
        self._versions = versions
        self._trusted = origin.trust_unsigned
        self._at = origin.at
        self._from = origin.from_ or default_selector(origin.trust_unsigned, at=origin.at)
        self._cached_listings: tuple[Catalog, ChangeLog] | None = None

    @property
    def is_explicit(self) -> bool:
        return self._from is not None or self._at is not None

    def format_flags(self, *, etcd_prefix: str | None = None, namespaces: Sequence[str] = ()) -> str:
        """Return the flags that select the same source in a follow-up command, each preceded by a space."""
        prefix_flag = KubernetesStorageOptions(etcd_prefix=etcd_prefix).format_args()
        source_flags = ObjectSourceOptions(from_=self._from, at=self._at, trust_unsigned=self._trusted).format_args()
        return "".join(f" -n {shlex.quote(namespace)}" for namespace in namespaces) + prefix_flag + source_flags

    def search_sources(self) -> ObjectSources:
        return ObjectSources(
            self.open_database, self._history_windows, self._has_sources, self._logged_versions, self._deletions
        )

    def _has_sources(self) -> bool:
        target = self._invocation.target()
        return target.etcd is not None or target.talos is not None or target.store is not None

    @contextmanager
    def open_database(self) -> Iterator[OpenDatabase]:
        invocation = self._invocation
        source = self._from
        if source is not None and self._at is not None:
            raise UsageError(
                "these options cannot be used together",
                subject="--from and --at",
                next_step="Specify only one of the two options.",
            )
        with ExitStack() as stack:
            is_id = source is not None and os.sep not in source and "." not in source  # Snapshot IDs contain no dots.
            if source is not None and (not is_id or Path(source).is_file() or is_data_directory(source)):
                yield stack.enter_context(self._open_file(Path(source)))
                return

            if source == "now" or (not self.is_explicit and invocation.target().store is None):
                yield stack.enter_context(open_live_snapshot(ConfiguredToolset(invocation.target(), self._context)))
                return
            selector = parse_choice(RestorePointOptions(snapshot=source, at=self._at), default="latest-verified")
            access = stack.enter_context(open_cluster(invocation, self._context, all_stores=True))
            restore_point = resolve_restore_point(
                invocation, access, read_trusted_catalog(access, self._trusted), selector
            )
            tools = ConfiguredToolset(access.target, self._context, access.archive)
            if not restore_point.segments:
                yield stack.enter_context(open_stored(restore_point.snapshot, dependencies=tools))
                return
            from etcd_dr.workflows.objects.logged import open_logged  # Loads numpy.

            yield stack.enter_context(open_logged(restore_point, dependencies=tools))

    def _open_file(self, path: Path) -> AbstractContextManager[OpenDatabase]:
        if (opened := _open_member_data(self._invocation, path, self._context)) is not None:
            return opened
        if detect_plain_database(path) is not None:
            taken_at = parse_backup_name(path.name).taken_at or datetime.fromtimestamp(path.stat().st_mtime, UTC)
            return open_examined(path, name=str(path), taken_at=taken_at, context=self._context)

        tools = ConfiguredToolset(Target(encryption=self._invocation.encryption()), self._context)
        return open_file(path, dependencies=tools.with_identities())

    @contextmanager
    def open_log(self, *, query_members: bool = True) -> Iterator[LoggedObjects]:
        from etcd_dr.workflows.objects.logged import LoggedObjects  # Loads numpy.

        configure_allocator()  # Worker threads may read a week of changes in chunks of several megabytes.
        with open_cluster(self._invocation, self._context, all_stores=True) as access:
            if self._cached_listings is None:
                self._cached_listings = read_trusted_catalog(access, self._trusted), read_change_log(access.archive)
            catalog, log = self._cached_listings
            tools = ConfiguredToolset(access.target, self._context, access.archive)
            etcd = access.target.etcd if query_members else None
            members = connect_etcd(etcd, self._context) if etcd is not None else None
            yield LoggedObjects(log, catalog, tools, members, warn=self._print_note)

    def _print_note(self, text: str) -> None:
        self._invocation.note(escape_unprintable(text))

    def _logged_versions(self, selection: ObjectSelector, objects: ObjectHistory) -> Iterator[ObjectRevision]:
        if not self.is_explicit and self._invocation.target().store is not None:
            with self.open_log() as logged:
                yield from logged.versions(selection, objects)

    def _deletions(self) -> Iterator[HistoryWindow]:
        if self._deleted is not None and not self.is_explicit and self._invocation.target().store is not None:
            with self.open_log() as logged:
                yield from logged.deletions(self._deleted)

    def _history_windows(self, limit: int) -> Iterator[HistoryWindow]:
        """Yield the key history from each data source, reading at most `limit` snapshots.

        If a source cannot be read, it is reported and skipped.
        """
        if self.is_explicit:
            with self.open_database() as database:
                yield HistoryWindow.of(database, from_argument=self._from or database.name)
            return

        target = self._invocation.target()
        members_responded = False
        if target.etcd is not None or target.talos is not None:
            members = connect_etcd(target.etcd, self._context) if target.etcd is not None else None
            for window in member_windows(
                members, dependencies=ConfiguredToolset(target, self._context), warn=self._print_note
            ):
                members_responded = True
                yield window
        if target.store is None or not limit:
            return
        with self.open_log(query_members=members_responded) as logged:
            if self._deleted is not None:
                yield from logged.deletions(self._deleted)
            elif self._revision is not None:
                yield from logged.at_revision(self._revision)
            snapshots = [
                snapshot for snapshot in logged.catalog.snapshots if not (self._versions and logged.covers(snapshot))
            ]
            for window in stored_windows(snapshots, dependencies=logged.dependencies, limit=limit):
                yield logged.with_later_changes(window) if self._deleted is not None else window


def parse_selection(options: ObjectSelectionOptions) -> ObjectSelector:
    try:
        names = parse_names(_qualify_names(options.names))
    except ValueError as error:
        raise UsageError(
            "invalid object name, expected KIND/NAME",
            subject=str(error),
            next_step="Specify an object such as deployment/web. To select all objects of a kind, use --kind "
            "deployments. To select all objects in a namespace, use -n NAMESPACE.",
        ) from error
    labels = []
    for word in ",".join(options.selector).split(","):
        key, separator, value = word.partition("=")
        if word and (not separator or not key or key.endswith("!")):
            raise UsageError(
                "invalid label selector, expected KEY=VALUE",
                subject=f"--selector {word}",
                next_step="Specify labels such as -l app=web,tier=front.",
            )
        if word:
            labels.append((key, value.removeprefix("=")))
    namespaces = () if options.everywhere else _split_commas(options.namespace)
    return ObjectSelector(namespaces=namespaces, kinds=_split_commas(options.kind), names=names, labels=tuple(labels))


def _split_commas(words: Sequence[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(part.strip() for word in words for part in word.split(",") if part.strip()))


def _qualify_names(words: Sequence[str]) -> Sequence[str]:
    """Convert kubectl's `KIND NAME...` syntax to `KIND/NAME` arguments."""
    if len(words) > 1 and not any("/" in word for word in words):
        return [f"{words[0]}/{name}" for name in words[1:]]
    return words


def parse_name(words: Sequence[str], namespaces: list[str]) -> tuple[str, ObjectSelector]:
    """Parse the arguments that name one object, and return its `KIND/NAME` string and a selector for it.

    Raises UsageError if several objects are specified.
    """
    pairs = _qualify_names(words)
    if len(pairs) > 1:
        raise UsageError(
            "this command accepts only one object",
            subject=" ".join(words),
            next_step="Run the command once for each object.",
        )
    return pairs[0], parse_selection(ObjectSelectionOptions(names=[pairs[0]], namespace=namespaces)).without_contents()


@contextmanager
def open_server(
    invocation: Invocation, credentials: ApiCredentialOptions, *, cancellation: Cancellation
) -> Iterator[ObjectServer]:
    """Connect to the Kubernetes API server that is specified in the user's kubeconfig.

    `cancellation` can stop a request even while it is waiting to be retried.
    """
    if credentials.acts_as_group and not credentials.acts_as:
        raise UsageError(
            "impersonating a group requires a user",
            subject="--as-group",
            next_step="Specify both --as USER and --as-group GROUP.",
        )
    if invocation.options.context and not (invocation.options.talosconfig or invocation.options.nodes):
        # The user probably means kubectl's --context. Ignoring the flag could send writes to the wrong cluster.
        raise UsageError(
            "--context selects a talosconfig context, not a kubeconfig context",
            subject=f"--context {invocation.options.context}",
            next_step="To select a kubeconfig context, use --kube-context NAME. To select a Talos context, also "
            "specify --talosconfig FILE.",
        )
    file = _kubeconfig(invocation, credentials)
    try:
        server = open_object_server(
            kubeconfig=file,
            context=credentials.kube_context,
            impersonated_user=credentials.acts_as,
            groups=credentials.acts_as_group,
            cancellation=cancellation,
        )
    except ConfigError as error:
        error.next_step = hint(
            "Check whether kubectl can use the kubeconfig:",
            ShellCommand(f"kubectl --kubeconfig {shlex.quote(str(file))} config get-contexts"),
            "To use another file, specify --kubeconfig FILE (on kubeadm, /etc/kubernetes/admin.conf).",
        )
        raise
    try:
        yield server
    finally:
        server.close()


def _kubeconfig(invocation: Invocation, credentials: ApiCredentialOptions) -> Path:
    if specified := credentials.kubeconfig or invocation.environment.get("KUBECONFIG"):
        return Path(specified)
    default = home_directory(next_step="Specify a kubeconfig file with --kubeconfig FILE.") / ".kube" / "config"
    is_admin_readable = invocation.may_be_on_node and os.access(_ADMIN_KUBECONFIG, os.R_OK)
    return _ADMIN_KUBECONFIG if is_admin_readable and not os.access(default, os.F_OK) else default


def _encryption_config(invocation: Invocation, storage: KubernetesStorageOptions) -> Path | None:
    if storage.encryption_config is not None:
        return storage.encryption_config
    if not invocation.may_be_on_node:
        return None
    setup = invocation.target().local_setup
    return Path(setup.encryption_config) if setup is not None and setup.encryption_config else None


def select_cluster(
    invocation: Invocation,
    storage: KubernetesStorageOptions,
    decryption_errors: dict[ObjectIdentity, EtcdDrError] | None = None,
    *,
    server_uid: Callable[[], str] = lambda: "",
) -> ClusterChoice:
    """Return the settings needed to find a Kubernetes cluster in etcd and decrypt its data.

    If no EncryptionConfiguration is provided, encrypted values are not decrypted. Decryption errors are added to
    `decryption_errors`. If that argument is None, one error is printed for each encryption key instead.
    """
    encryption_config = _encryption_config(invocation, storage)
    if encryption_config is None:
        return ClusterChoice(storage.etcd_prefix, server_uid=server_uid)

    reported_keys = set()

    def on_error(stored: StoredObject, error: EtcdDrError) -> None:
        if decryption_errors is not None:
            decryption_errors[stored.identity] = error
        elif stored.encrypted not in reported_keys:
            reported_keys.add(stored.encrypted)
            invocation.note(hint(escape_unprintable(str(error)), error.next_step))

    return ClusterChoice(storage.etcd_prefix, load_value_decryptor(encryption_config, on_closed=on_error), server_uid)
