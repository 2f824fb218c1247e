"""The state of one command invocation: its options, configuration, target cluster and output streams.

The configuration, adapters and workflows are imported on first use. This is necessary because every command imports
this module, and some commands, such as `snapshot status FILE`, must not load pydantic.
"""

from __future__ import annotations

import getpass
import os
import shlex
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TextIO, TypeVar

import click

from etcd_dr.cli.command import ProgramCall
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.hint_completion import HintCompleter, SpecifiedBackup, has_configuration
from etcd_dr.cli.installed_release import (
    InstalledRelease,
    find_installed_release,
    is_node_kubeconfig,
    is_recovery_command,
    may_use_release,
    specified_cluster,
    specified_store,
)
from etcd_dr.cli.output import (
    Document,
    LongDocument,
    OutputFormat,
    PageElement,
    Screen,
    document_chunks,
    document_fields,
    document_text,
    draw,
    hint_block,
)
from etcd_dr.cli.process import STOP_WORDS, Process, read_user_input
from etcd_dr.cli.progress import NoProgress, StoreFallbackPrinter, StoreRetryPrinter, create_progress
from etcd_dr.config.variables import RESERVED_VARIABLES
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, UsageError
from etcd_dr.hints import ShellCommand, format_flags, hint

if TYPE_CHECKING:
    from etcd_dr.config.model import Config, EncryptionSection
    from etcd_dr.config.target import Target
    from etcd_dr.ports.context import Cancellation, Context, EventSink
    from etcd_dr.workflows.archive import StoreAvailability


P = ParamSpec("P")
R = TypeVar("R")

CONFIG_VARIABLE = "ETCD_DR_CONFIG"
_PLANNING_COMMANDS = ("restore", "recover assess", "recover plan", "recover run")
_VERBATIM_RESULTS = ("keys ", "objects ", "recover plan", "config show", "operator request")
"""The commands whose JSON result has the user's data, a plan with a digest, or commands for another machine."""


@dataclass(slots=True)
class _InvocationCache:
    """A per-command cache that avoids repeated loading, detection and user prompts."""

    is_config_loaded: bool = False
    config: Config | None = None
    release: InstalledRelease | None = None
    release_error: ConfigError | None = None
    lacks_release: bool = False
    hides_store: bool = False
    target: Target | None = None
    target_with_endpoints: Target | None = None
    has_run_detection: bool = False
    printed_notes: set[str] = field(default_factory=set)
    selection_warnings: list[str] = field(default_factory=list)
    damaged_sources: dict[str, Document] = field(default_factory=dict)
    new_node_flags: Sequence[str] = ()
    state_dir_flags: Sequence[str] = ()
    lacks_identity: bool = False
    backup: SpecifiedBackup | None = None


@dataclass(frozen=True, slots=True)
class Invocation:
    """The global options and process resources that are passed to every command handler."""

    options: GlobalOptions
    process: Process
    cleanup: ExitStack = field(default_factory=ExitStack, repr=False, compare=False)
    """The resources to close when the command returns."""
    store_availability: dict[tuple[str, str], StoreAvailability] = field(
        default_factory=dict, repr=False, compare=False
    )
    """The state of each store by cluster and store name, because a command can open its stores more than once."""
    command_name: str = ""
    parameters: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
    """The command's own arguments and options."""
    _cache: _InvocationCache = field(default_factory=_InvocationCache, repr=False, compare=False)

    def with_cluster(self, name: str) -> Invocation:
        loaded = self._cache
        cache = _InvocationCache(loaded.is_config_loaded, loaded.config, loaded.release, loaded.release_error)
        return replace(self, options=replace(self.options, cluster=name), _cache=cache)

    @property
    def environment(self) -> Mapping[str, str]:
        return self.process.environment

    @property
    def wal_directory(self) -> Path | None:
        """The separate WAL directory that etcd's own environment variable specifies, if any."""
        directory = self.environment.get("ETCD_WAL_DIR")
        return Path(directory) if directory else None

    @property
    def stdin(self) -> TextIO:
        return self.process.stdin

    @property
    def stderr(self) -> TextIO:
        return self.process.stderr

    @property
    def screen(self) -> Screen:
        return Screen(self.process.stdout)

    @property
    def hints(self) -> HintCompleter:
        options = self.options.specified()
        if (release := self._cache.release) is not None:
            options = release.hint_options(options)
        if self._cache.hides_store:
            options = {name: value for name, value in options.items() if name != "store"}
        return HintCompleter(
            options,
            etcdctl_flags=self._etcdctl_flags(),
            has_endpoints_variable="ETCDCTL_ENDPOINTS" in self.environment,
            flags_by_command=dict.fromkeys(_PLANNING_COMMANDS, self._cache.new_node_flags)
            | dict.fromkeys(("recover clean", "recover undo"), self._cache.state_dir_flags),
            has_configuration=has_configuration(self.process),
            lacks_identity=self._cache.lacks_identity,
            backup=self._cache.backup,
        )

    def remove_store_from_hints(self) -> None:
        self.options.store = None
        self._cache.hides_store = True

    def add_backup_to_hints(self, argument: str, *, snapshot_id: str) -> None:
        self._cache.backup = SpecifiedBackup(shlex.quote(argument), snapshot_id)

    def add_identity_to_hints(self) -> None:
        """Record that the backups are encrypted, so that the commands that read them get a key or a placeholder."""
        self._cache.lacks_identity = not self.configured_target(queries_members=False).encryption.identity_files

    def add_to_hints(self, ssh_nodes: Sequence[str]) -> None:
        self.options.ssh_node = list(ssh_nodes)

    def add_state_dir_to_hints(self, flags: Sequence[str]) -> None:
        """Record the --state-dir option for the commands that use the files of a recovery that has ended."""
        self._cache.state_dir_flags = flags

    def add_new_nodes_to_hints(self, values: Sequence[str]) -> None:
        self._cache.new_node_flags = [f"--new-node {shlex.quote(value)}" for value in values]

    def _etcdctl_flags(self) -> str:
        """Return the flags that etcdctl needs to connect to the members.

        A flag is omitted if its ETCDCTL_* variable is set, because etcdctl rejects a setting that is specified twice.
        """
        target = self._cache.target
        etcd = target.etcd if target is not None else None
        if etcd is None:
            return ""
        flags = {"cacert": etcd.cacert, "cert": etcd.cert, "key": etcd.key, "user": etcd.username}
        if target is not None and target.ssh_nodes and target.local_setup is None:
            flags = {"user": etcd.username}  # The certificate was read over SSH and exists only in memory.
        missing = {name: value for name, value in flags.items() if f"ETCDCTL_{name.upper()}" not in self.environment}
        return " ".join(f"--{name}={shlex.quote(str(value))}" for name, value in missing.items() if value is not None)

    @property
    def output(self) -> OutputFormat:
        return OutputFormat(self.options.output or OutputFormat.TABLE)

    def print_result(
        self,
        document: Document | LongDocument | Callable[[], Document | LongDocument],
        page: PageElement | Callable[[], None],
    ) -> None:
        """Print the command's result: `document` as JSON or YAML, or `page` as text.

        Derive both arguments from one value. If the document contains everything that the page shows, render the page
        from the document. A `Page` is a generator, so it runs only if text is printed.

        Pass a function as `document` if it is slow to import or build. Pass a function as `page` if it writes the
        output itself, for example to a pager. A function is called only if its format is selected.
        """
        if self.output is not OutputFormat.TABLE:
            self._print_document(document() if callable(document) else document)
        elif callable(page):
            page()
        else:
            draw(self.screen, page)

    def print_text(self, *parts: PageElement) -> None:
        """Print text that precedes the result, such as a plan. Nothing is printed if the output is JSON or YAML."""
        if self.output is OutputFormat.TABLE:
            draw(self.screen, *parts)

    def _print_document(self, result: Document | LongDocument) -> None:
        screen = self.screen
        if not isinstance(result, LongDocument):
            screen.write(document_text(self.output, self._result_fields(result), ascii_only=screen.ascii_only))
            return
        document = self._result_fields(result.document)
        items = map(document_fields, result.items)
        for chunk in document_chunks(
            self.output, document, result.key, items, ascii_only=screen.ascii_only, batch_size=result.batch_size
        ):
            screen.write(chunk)

    def add_selection_warnings(self, warnings: Iterable[str]) -> None:
        """Add warnings that the user has already seen to a JSON or YAML result."""
        self._cache.selection_warnings.extend(warnings)

    def add_damaged_source(self, name: str, document: Document) -> None:
        """Add the description of a damaged source to a JSON or YAML result."""
        self._cache.damaged_sources[name] = document

    def _result_fields(self, document: Document) -> Document:
        fields = document_fields(document)
        if not self.command_name.startswith(_VERBATIM_RESULTS):
            fields = self.hints.complete_document(fields)
        if damaged := self._cache.damaged_sources:
            fields = {**fields, "damaged_sources": [document_fields(source) for source in damaged.values()]}
        warnings = self._cache.selection_warnings
        return {**fields, "selection_warnings": warnings} if warnings else fields

    def note(self, text: str) -> None:
        """Print progress or advice to standard error, unless --quiet is set.

        If the result differs from what the user requested, use `warn` instead.
        """
        if not self.options.quiet:
            draw(Screen(self.stderr), hint_block(text, label="") if text else "")

    def warn(self, text: str) -> None:
        """Print a warning to standard error, even with --quiet."""
        draw(Screen(self.stderr), hint_block(text, label="warning: "))

    def warn_about_selection(self, text: str) -> None:
        """Warn once that the selected data is not the requested data, and add the warning to a JSON or YAML result."""
        if text not in self._cache.selection_warnings:
            self._cache.selection_warnings.append(text)
            self.warn(text)

    def config(self) -> Config | None:
        if not self._cache.is_config_loaded:
            config = self._load_config()
            self._find_release(config)
            self._cache.config = self._cache.release.config if self._cache.release is not None else config
            self._cache.is_config_loaded = True
        return self._cache.config

    @property
    def release(self) -> InstalledRelease | None:
        """The installed release from which `config` comes, if any."""
        self.config()
        return self._cache.release

    @property
    def release_error(self) -> ConfigError | None:
        """The reason why the command could not use an installed release, if it has looked for one."""
        self.config()
        return self._cache.release_error

    @property
    def lacks_release(self) -> bool:
        """Whether the command has looked for an installed release, and runs without one."""
        self.config()
        return self._cache.lacks_release

    def installed_cluster_name(self) -> str | None:
        """Return the name that `status` would take from the installed release, for a command that needs no store."""
        kubeconfig = self._release_kubeconfig()
        if kubeconfig is None or not may_use_release("status", self.options, self.environment, None):
            return None
        try:
            release = find_installed_release(kubeconfig, "status", self.options, self.environment, None)
        except ConfigError:
            return None
        return release.settings.cluster.name if release is not None else None

    def _release_kubeconfig(self) -> Path | None:
        kubeconfig = self.process.admin_kubeconfig
        if kubeconfig is None or _has_file_argument(self.parameters) or self.config_file:
            return None
        return kubeconfig if is_node_kubeconfig(kubeconfig) else None

    def _find_release(self, overrides: Config | None) -> None:
        kubeconfig = self._release_kubeconfig()
        if kubeconfig is None or not may_use_release(self.command_name, self.options, self.environment, overrides):
            return
        release = None
        try:
            release = find_installed_release(kubeconfig, self.command_name, self.options, self.environment, overrides)
        except ConfigError as error:
            self._cache.release_error = error
        if is_recovery_command(self.command_name):
            release = self._match_local_journal(release, overrides)
        self._cache.release = release
        self._cache.lacks_release = release is None
        if release is not None:
            self.note(escape_unprintable(release.note))

    def _match_local_journal(
        self, release: InstalledRelease | None, overrides: Config | None
    ) -> InstalledRelease | None:
        """Return the release, unless the command is about a recovery that this machine has run without it."""
        from etcd_dr.cli.local_recoveries import cluster_of_local_recovery, default_state_dir
        from etcd_dr.domain.layout import DEFAULT_CLUSTER_NAME

        if specified_cluster(self.options, self.environment) or specified_store(self.options, self.environment):
            return release
        specified_dir = self.parameters.get("state_dir")
        try:
            state_dir = specified_dir or (overrides and overrides.state_dir) or default_state_dir(self.environment)
        except ConfigError:  # The command reports it.
            return release
        id_prefix = self.parameters.get("recovery_id") or ""
        cluster = cluster_of_local_recovery(state_dir, self.command_name, id_prefix)
        if release is None:
            self.options.cluster = None if cluster == DEFAULT_CLUSTER_NAME else cluster
            return None
        name = release.settings.cluster.name
        if cluster != DEFAULT_CLUSTER_NAME or cluster == name:
            return release
        flags = format_flags({"--cluster": name, "--state-dir": specified_dir})
        self.note(
            hint(
                escape_unprintable(
                    f"not using the store of the release {release.settings.release} ({release.store_url}), because "
                    "this machine has run the recovery without it. To use that store and its recoveries instead, run:"
                ),
                ShellCommand(f"etcd-dr {self.command_name}{flags}"),
            )
        )
        return None

    @property
    def config_file(self) -> Path | None:
        variable = self.environment.get(CONFIG_VARIABLE)
        if variable and not Path(variable).exists():
            from etcd_dr.config.fields import STRAY_CHARACTERS

            variable = variable.strip(STRAY_CHARACTERS)
        specified = self.options.config or (Path(variable) if variable else None)
        return specified or self.process.find_default_config()

    def _load_config(self) -> Config | None:
        path = self.config_file
        variables = {name for name in self.environment if name.startswith("ETCD_DR_")}
        if path is None and not variables:
            return None

        if path is None and not variables - RESERVED_VARIABLES:
            return None
        from etcd_dr.config.load import load_config, parse_config

        if path is not None:
            return load_config(path, self.environment)
        from_environment = parse_config("", self.environment, subject="the environment")
        return from_environment if from_environment.model_fields_set else None

    def target(self, *, queries_members: bool = True, needs_nodes: bool = False) -> Target:
        """Return the settings of the cluster that the command operates on.

        If `queries_members` is set and no cluster is configured, this method tries to detect a cluster on this machine
        or on the nodes specified with --ssh-node. Set `needs_nodes` to also run detection when etcd endpoints are
        configured but nodes are not. Raises UsageError, ConfigError or NodeError.
        """
        target = self.configured_target(queries_members=queries_members)
        if not queries_members:
            return target
        if not self._cache.has_run_detection and self.can_detect(target, needs_nodes=needs_nodes):
            from etcd_dr.cli.detection import detect_cluster

            self._cache.has_run_detection = True
            target = detect_cluster(self, target) or target
            self._cache.target = target
        if target.chart_secrets is not None and target.lacks_client_certificate:
            error = target.chart_secrets.missing_client_certificate()
            if target.store_doubt is not None:
                store_error = target.store_doubt
                error.next_step = hint(error.next_step, f"In addition, {store_error.message}.", store_error.next_step)
            return target.replace(etcd=None, etcd_error=error)
        return target

    def reload_target(self) -> Target:
        """Resolve the target again after a change to `options`, and return it."""
        self._cache.target = None
        return self.configured_target()

    def target_for_files(self) -> Target:
        """Return the cluster settings to use when verifying backup files.

        Unlike `target`, this method does not fall back to the cluster on this host, because the files may come from a
        different cluster.
        """
        target = self.configured_target()
        return self.target() if target.describes_cluster or target.ssh_nodes else target

    def can_detect(self, target: Target, *, needs_nodes: bool) -> bool:
        if target.has_node_access or target.external_backups is not None or target.server is not None:
            return False
        if target.ssh_nodes:
            return True
        if target.describes_cluster and not (needs_nodes or target.lacks_client_certificate):
            return False
        return self.may_be_on_node

    @property
    def may_be_on_node(self) -> bool:
        """Whether to look for an etcd member on this machine.

        This requires running as root, because only root can read a node's manifests and private keys.
        """
        from etcd_dr.adapters.local_server import may_run_etcd

        return self.process.detects_local_etcd and os.geteuid() == 0 and may_run_etcd()

    def target_at(self, endpoints: Sequence[str]) -> Target:
        """Return the settings for connecting to the given etcd endpoints.

        The ETCDCTL_* environment variables and flags such as --cert are applied to the result.
        """
        if self._cache.target_with_endpoints is None:
            environment = {**self.environment, "ETCDCTL_ENDPOINTS": ",".join(endpoints)}
            self._cache.target_with_endpoints = self._resolve_target(self.options.specified(), environment)
        return self._cache.target_with_endpoints

    def configured_target(self, *, queries_members: bool = True) -> Target:
        """Return the cluster settings that the user configured, without running cluster detection.

        If an etcd password is missing and the command runs in a terminal, the user is prompted for the password. Raises
        UsageError or ConfigError.
        """
        if self._cache.target is None:
            self.config()  # Loading can select the cluster of a local recovery.
            self._cache.target = self._resolve_target(self.options.specified(), self.environment)
        target = self._cache.target
        if queries_members and target.discovery is not None:
            from etcd_dr.adapters.etcd.discovery import discover_endpoints

            # Certificates are checked against each member's hostname, as in etcdctl 3.6. etcdctl 3.4 required the
            # discovery domain in the certificate if insecure discovery was disabled.
            members = ",".join(discover_endpoints(target.discovery))
            options = {**self.options.specified(), "endpoints": members}
            target = self._resolve_target(options, self.environment)
            self._cache.target = target

        printed = self._cache.printed_notes
        for note in (*target.notes, *(target.etcd_notes if queries_members else ())):
            if note not in printed:
                printed.add(note)
                self.note(f"note: {escape_unprintable(note)}")
        return target

    def _resolve_target(self, options: Mapping[str, Any], environment: Mapping[str, str]) -> Target:
        from etcd_dr.config.layers import resolve_target

        release = self.release
        if release is not None and release.selected_store is not None:
            options = {**options, "store": release.selected_store}
        target = resolve_target(self.config(), options, environment).replace(store_error=self.release_error)
        if release is not None:
            target = release.complete_target(target, signers=self.options.signer)
        if not target.describes_cluster and not target.ssh_nodes:
            target = _with_local_server(target)
        etcd = target.etcd
        password = target.password
        if etcd is None or etcd.username is None or etcd.password_file is not None:
            return target
        if password is None and self.stdin.isatty():
            password = getpass.getpass(f"Password for etcd user {etcd.username}: ")
        if password is None:
            return target
        from etcd_dr.adapters.memory_files import create_memory_file

        password_file = create_memory_file(password.encode())  # The adapters read passwords only from files.
        return replace(target, etcd=etcd.model_copy(update={"password_file": password_file}), password=None)

    def encryption(self) -> EncryptionSection:
        """Return the encryption settings needed to read a local file, without selecting a cluster."""
        from etcd_dr.config.layers import resolve_encryption

        return resolve_encryption(self.config(), self.options.specified())

    def context(
        self,
        cancellation: Cancellation | None = None,
        *,
        with_events: bool = True,
        suppressed_events: Collection[str] = (),
        fail_fast: bool = True,
    ) -> Context:
        """Create the context in which this command's workflows run.

        If `cancellation` is omitted, a workflow can be stopped only by a KeyboardInterrupt.

        To keep log events from repeating the command's output, pass `with_events=False` to suppress all events, or list
        individual events in `suppressed_events`. Both arguments are ignored if the user specified --log-level.

        By default, requests fail quickly if the store is unreachable from the start. Commands that save a snapshot pass
        `fail_fast=False` to keep retrying, so that a brief outage does not cause the snapshot to be lost.
        """
        from etcd_dr.adapters.context import (
            CancellationSwitch,
            EventLog,
            FilteredEventSink,
            NoEvents,
            SystemClock,
            SystemTokens,
        )
        from etcd_dr.ports.context import Context

        clock = SystemClock()
        config = self.config()
        log_settings = config.log.model_dump(exclude_unset=True) if config is not None else {}
        level = self.options.log_level or log_settings.get("level", "warning")
        log_format = log_settings.get("format", "text")
        has_log_level = self.options.log_level is not None
        events: EventSink = NoEvents()
        if with_events or has_log_level:
            events = EventLog(self.stderr, level=level, format=log_format, clock=clock)
        if suppressed_events and not has_log_level:
            events = FilteredEventSink(events, suppressed_events=frozenset(suppressed_events))
        if self.stderr.isatty() and not (has_log_level or self.options.quiet):
            events = StoreRetryPrinter(events, Screen(self.stderr), shows_reason=with_events)
        if log_format == "text" or not with_events:
            events = StoreFallbackPrinter(events, lambda text: self.warn(self.hints.complete(text)))
        return Context(
            clock=clock,
            tokens=SystemTokens(),
            events=events,
            progress=create_progress(Screen(self.stderr), is_quiet=self.options.quiet),
            cancellation=cancellation or CancellationSwitch(),
            fail_fast=fail_fast,
        )

    @property
    def prefers_text_logs(self) -> bool:
        config = self.config()
        return self.stderr.isatty() and (config is None or "format" not in config.log.model_fields_set)

    def service_context(self, cancellation: Cancellation) -> Context:
        from etcd_dr.adapters.context import EventLog, ServiceClock
        from etcd_dr.config.model import LogSection

        config = self.config()
        log = config.log if config is not None else LogSection()
        context = self.context(cancellation, fail_fast=False)
        level = self.options.log_level or log.level
        log_format = "text" if self.prefers_text_logs else log.format
        events = EventLog(self.stderr, level=level, format=log_format, clock=context.clock)
        return replace(context, clock=ServiceClock(), events=events, progress=NoProgress())


def _with_local_server(target: Target) -> Target:
    """Add the local etcd connection to the target if this machine is a k3s, RKE2 or k0s server."""
    from etcd_dr.adapters.local_server import find_server

    server = find_server()
    if server is None:
        return target
    from etcd_dr.config.connections import EtcdSection

    ca_certificate, certificate, key = map(Path, server.tls_files)
    etcd = EtcdSection(endpoints=(server.endpoint,), cacert=ca_certificate, cert=certificate, key=key)
    note = f"detected a {server.distribution.name} server; connecting to its etcd with the certificate {certificate}"
    return target.replace(etcd=etcd, etcd_notes=(*target.etcd_notes, note))


def confirm(
    invocation: Invocation,
    description: str,
    *,
    cluster: str,
    yes: bool,
    other_name: str | None = None,
    preview_hint: str = "To preview the changes, use --dry-run.",
) -> None:
    """Prompt the user to confirm an action by typing the cluster name, unless `yes` is set.

    `other_name` is another name of the same cluster, which is accepted too.

    Raises Cancelled if the user quits, and UsageError if standard input is not a terminal.
    """
    if yes:
        return
    if not invocation.stdin.isatty():
        raise UsageError(
            f"confirmation is required, but standard input is not a terminal: {description}",
            subject=cluster,
            next_step=hint(preview_hint, "Then add --yes to confirm without a prompt."),
        )
    screen = Screen(invocation.stderr)
    screen.write(f"{escape_unprintable(description)}.\nType the cluster name ({cluster}) to continue: ")
    while (response := read_user_input(invocation.stdin)).strip() not in (cluster, other_name):
        if not response or response.strip().lower() in STOP_WORDS:
            raise Cancelled(
                "the operation was not confirmed, so nothing was changed",
                subject=cluster,
                next_step=hint(f"To confirm, run the command again and type {cluster}.", preview_hint),
            )
        screen.write(f"That does not match the cluster name. Type {cluster} to continue, or q to quit: ")


def _has_file_argument(parameters: Mapping[str, Any]) -> bool:
    """A snapshot ID, unlike a path or a URL, contains no slash or dot."""
    return parameters.get("file") is not None or not {"/", "."}.isdisjoint(str(parameters.get("snapshot") or ""))


def pass_invocation(handler: Callable[Concatenate[Invocation, P], R]) -> Callable[P, R]:
    """Decorate a command's function, so that it receives an `Invocation` as its first argument."""

    @wraps(handler)
    def call_with_invocation(*args: P.args, **values: P.kwargs) -> R:
        call: ProgramCall = click.get_current_context().obj
        invocation = Invocation(
            call.options,
            call.process,
            command_name=call.command.name if call.command else "",
            parameters=click.get_current_context().params,
        )
        with invocation.cleanup:
            try:
                return handler(invocation, *args, **values)
            except EtcdDrError as error:
                invocation.hints.complete_error(error)
                raise

    return call_with_invocation
