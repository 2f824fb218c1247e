"""Option handling shared by the `objects` commands."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.cli.aliases import PLAIN_KEYS_HINT
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.resolver import DatabaseResolver
from etcd_dr.cli.kubeconfig import find_kubeconfig
from etcd_dr.cli.objects.parameters import (
    ApiCredentialOptions,
    KubernetesStorageOptions,
    ObjectSelectionOptions,
    ObjectSourceOptions,
)
from etcd_dr.config.target import Target
from etcd_dr.domain.objects.selector import ObjectSelector, parse_names
from etcd_dr.domain.objects.stored import ObjectIdentity, StoredObject
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import ConfigError, EtcdDrError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.ports.etcd import HistoryConnector
from etcd_dr.ports.kubernetes import ObjectServer
from etcd_dr.wiring.clients import load_value_decryptor, open_object_server
from etcd_dr.wiring.members import connect_etcd
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.history.sources import DatabaseSource, open_member_or_snapshot
from etcd_dr.workflows.objects.find import ClusterChoice
from etcd_dr.workflows.objects.search import ObjectSearch, ObjectSource

if TYPE_CHECKING:
    from etcd_dr.workflows.objects.logged import LoggedDeletions  # Loads numpy.


class SourceResolver(DatabaseResolver):
    """Implements `ObjectSources`. If the user specifies a source with `--from` or `--at`, only that source is used."""

    def __init__(self, invocation: Invocation, context: Context, origin: ObjectSourceOptions) -> None:
        # Unlike the `keys` commands, the `objects` commands accept an empty --from as the default source.
        super().__init__(invocation, context, from_=origin.from_ or None, at=origin.at, trusted=origin.trust_unsigned)

    def format_flags(self, *, etcd_prefix: str | None = None, namespaces: Sequence[str] = ()) -> str:
        """Return the flags that select the same source in a follow-up command, each preceded by a space."""
        prefix_flag = KubernetesStorageOptions(etcd_prefix=etcd_prefix).format_args()
        source_flags = ObjectSourceOptions(from_=self._from, at=self._at, trust_unsigned=self._trusted).format_args()
        return "".join(f" -n {shlex.quote(namespace)}" for namespace in namespaces) + prefix_flag + source_flags

    @contextmanager
    def open_search(self, choice: ClusterChoice) -> Iterator[ObjectSearch]:
        open_primary: Callable[[], AbstractContextManager[ObjectSource]] | None = None
        members = None
        if self.is_explicit:
            open_primary = self._open_selected
        elif self._has_members():
            target = self._invocation.target()
            members = self._connect(target)
            tools = ConfiguredToolset(target, self._context)
            open_primary = partial(open_member_or_snapshot, members, dependencies=tools, warn=self._warn)
        uses_store = not self.is_explicit and self._invocation.target().store is not None
        with self._open_history(open_primary, is_explicit=self.is_explicit, uses_store=uses_store) as history:
            yield ObjectSearch(history, choice, members)

    @contextmanager
    def open_logged_deletions(self) -> Iterator[LoggedDeletions]:
        from etcd_dr.workflows.objects.logged import LoggedDeletions  # Loads numpy.

        with self._open_store() as store:
            yield LoggedDeletions(store, self._connect(self._invocation.target(queries_members=False)), self._warn)

    @contextmanager
    def _open_selected(self) -> Iterator[DatabaseSource]:
        with self.open_database() as database:
            yield DatabaseSource.of(database, from_argument=self._from or database.name)

    def _connect(self, target: Target) -> HistoryConnector | None:
        return connect_etcd(target.etcd, self._context) if target.etcd is not None else None


def parse_selection(options: ObjectSelectionOptions) -> ObjectSelector:
    for flag, words in (("--namespace", options.namespace), ("--kind", options.kind), ("--selector", options.selector)):
        if words and not _split_commas(words):  # Without the option, the command would select all objects.
            raise UsageError("the value is empty", subject=flag, next_step="Specify a value, or remove the option.")
    try:
        names = parse_names(_qualify_names(options.names))
    except ValueError as error:
        raise UsageError(
            "invalid object name, expected KIND/NAME",
            subject=str(error),
            next_step=_invalid_name_hint(str(error)),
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


def _invalid_name_hint(argument: str) -> str:
    if argument.startswith("/"):
        return PLAIN_KEYS_HINT
    return "Specify an object such as deployment/web."


def _split_commas(words: Sequence[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(part.strip() for word in words for part in word.split(",") if part.strip()))


def _qualify_names(words: Sequence[str]) -> Sequence[str]:
    """Convert kubectl's `KIND NAME...` syntax to `KIND/NAME` arguments."""
    if len(words) > 1 and not any("/" in word for word in words):
        return [f"{words[0]}/{name}" for name in words[1:]]
    return words


def parse_name(words: Sequence[str], namespaces: Sequence[str]) -> tuple[str, ObjectSelector]:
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
    if invocation.options.talos_context and not (invocation.options.talosconfig or invocation.options.talos_nodes):
        # The user probably means kubectl's --context. Ignoring the flag could send writes to the wrong cluster.
        raise UsageError(
            "--context is an alias for --talos-context, which selects a talosconfig context, not a kubeconfig context",
            subject=f"--context {invocation.options.talos_context}",
            next_step="To select a kubeconfig context, use --kube-context NAME.",
        )
    file = find_kubeconfig(invocation, credentials.kubeconfig)
    try:
        server = open_object_server(
            kubeconfig=file,
            context=credentials.kube_context,
            impersonated_user=credentials.acts_as,
            groups=credentials.acts_as_group,
            cancellation=cancellation,
        )
    except ConfigError as error:
        error.next_step = hint("Specify the cluster's kubeconfig with --kubeconfig FILE.", PLAIN_KEYS_HINT)
        if os.access(file, os.R_OK):
            error.next_step = hint(
                "Check whether kubectl can use the kubeconfig:",
                ShellCommand(f"kubectl --kubeconfig {shlex.quote(str(file))} config get-contexts"),
            )
        raise
    try:
        yield server
    finally:
        server.close()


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
            invocation.warn(hint(escape_unprintable(str(error)), error.next_step))

    return ClusterChoice(storage.etcd_prefix, load_value_decryptor(encryption_config, on_closed=on_error), server_uid)
