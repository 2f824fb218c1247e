"""Creates the `RecoverySession` for a `recover` or `restore` command from its options and configuration."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from pathlib import Path

from etcd_dr.cli.cluster_access import open_selected_store, resolve_cluster_name
from etcd_dr.cli.foreign_backups import describe_foreign_backups
from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.local_recoveries import default_state_dir
from etcd_dr.cli.nearby_clusters import find_snapshots_nearby, suggest_clusters
from etcd_dr.cli.output import Screen
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.progress import create_progress
from etcd_dr.cli.recovery.backup_source import open_backup_source
from etcd_dr.cli.recovery.lost_release import continues_without_release, open_store_if_readable
from etcd_dr.cli.recovery.planned_nodes import complete_report_command
from etcd_dr.config.node_flags import parse_nodes, with_new_nodes
from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import (
    ConfigError,
    EtcdDrError,
    NodeError,
    NothingPossible,
    RecoveryError,
    SnapshotNotFound,
    StoreError,
    UsageError,
)
from etcd_dr.hints import hint
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.api_servers import with_api_servers
from etcd_dr.wiring.copies import open_archives, with_copies
from etcd_dr.wiring.nodes import open_control_plane
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.recovery_session import ConfiguredRecoverySession
from etcd_dr.wiring.stores import layout_of
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.clusters import find_clusters
from etcd_dr.workflows.nodes.absent_machines import AbsentMachines
from etcd_dr.workflows.recovery.planning.encryption import lacks_recipients
from etcd_dr.workflows.recovery.session import RecoverySession, require_tls_verification


class NodeSearch(Enum):
    """The node discovery mode, which applies if no `control_plane` is configured."""

    NONE = auto()
    """Use only this host, and do not prompt."""
    OPTIONAL = auto()
    """Try to discover the nodes, and continue without node access on failure."""
    PREFERRED = auto()
    """Always try to discover the nodes. Record a failure in `RecoverySession.node_error`, and continue."""
    REQUIRED = auto()
    """Discover the nodes, and raise an error on failure."""
    CHECKED = auto()
    """Like REQUIRED, but record a failure in `RecoverySession.node_error` so that other checks can still run."""


@contextmanager
def open_session(
    invocation: Invocation,
    *,
    state_dir: Path | None = None,
    no_store_writes: bool = False,
    changes_cluster: bool = False,
    nodes: NodeSearch = NodeSearch.NONE,
    verbose: bool = True,
    resume_flags: Sequence[str] = (),
    new_nodes: Sequence[str] = (),
    lost: Collection[str] = (),
    is_unattended: bool = False,
    backup: str | None = None,
    is_store_optional: bool = False,
    find_plan: Callable[[RecoverySession], Plan | None] = lambda _: None,
) -> Iterator[RecoverySession]:
    """Open the configured store and control plane, and yield a recovery session.

    If an error suggests running `recover resume` or `recover abort`, `resume_flags` are added to the suggested command.
    If the process receives a termination signal, the session is canceled. Event logging is disabled because the
    recovery commands print their own progress. Unless `verbose` is set, a finished transfer prints no summary.

    `new_nodes` are the values of `--new-node`. If the command runs an existing plan, `find_plan` returns it, so that
    the plan's new machines and its access to the store are used instead. If there are new machines, discovery waits
    only briefly for the nodes in `lost`. If `is_unattended` is set, discovery skips its optional prompt, and a
    `backup` that may be damaged is rejected.
    `backup` is the path or URL of a backup to restore. Such a restore continues without an unusable store, and so does
    any command with `is_store_optional`.

    Raises UsageError if `changes_cluster` is true and TLS certificate verification is disabled.
    """
    target = invocation.target() if nodes is NodeSearch.NONE else invocation.configured_target()
    if changes_cluster:
        require_tls_verification(target)
    target = with_new_nodes(target, parse_nodes(new_nodes, flag="--new-node"))
    invocation.add_new_nodes_to_hints(new_nodes)

    with ExitStack() as stack:
        state_dir_flags = [f"--state-dir {shlex.quote(str(state_dir))}"] if state_dir is not None else []
        invocation.add_state_dir_to_hints(state_dir_flags)
        flags = [*resume_flags, "--no-store-writes"] if no_store_writes else resume_flags
        stack.enter_context(_add_flags_to_hints(state_dir_flags, flags))
        context = invocation.context(stack.enter_context(cancel_on_signals()), with_events=False)
        progress = create_progress(
            Screen(invocation.stderr), is_quiet=invocation.options.quiet, prints_summaries=verbose
        )
        context = replace(context, progress=progress, keeps_disk_reserve=False)
        is_store_optional |= backup is not None
        target, store = _open_store(invocation, target, context, stack, is_optional=is_store_optional)
        cluster = _resolve_cluster_name(target, store, context, nodes)
        archive = None
        unselected: tuple[Archive, ...] = ()
        if store is not None:
            section = target.require_store()
            unselected = stack.enter_context(
                open_archives(target.unselected_stores, context, cluster=cluster, keys=target.store_keys)
            )
            selected = Archive(store, layout_of(section, cluster), context, name=section.name if unselected else "")
            archive = stack.enter_context(with_copies(selected, target))
            if nodes is not NodeSearch.NONE and not is_store_optional:
                stack.enter_context(_suggest_other_backups(invocation, target, archive))
        session: RecoverySession = ConfiguredRecoverySession(
            target=target,
            cluster=cluster,
            stores=archive,
            control_plane=None,
            context=context,
            state_dir=state_dir or target.state_dir or default_state_dir(invocation.environment),
            no_store_writes=no_store_writes or store is None,
            author=whoami(),
            complete_commands=invocation.hints.complete,
            complete_report_command=partial(complete_report_command, invocation, state_dir_flags=state_dir_flags),
            warn=invocation.warn,
            unselected_stores=unselected,
        )
        plan = find_plan(session)
        session = session.with_store_access_of(plan)
        if changes_cluster:
            source = open_backup_source(invocation, session, argument=backup, plan=plan, is_unattended=is_unattended)
            session = stack.enter_context(source)
        target, archive = session.target, session.stores
        if plan is not None and plan.new_machines:
            target = platform_cli(plan.platform).with_planned_nodes(invocation, session, plan)
            lost = plan.lost_nodes

        node_error = None
        if nodes is not NodeSearch.NONE:
            target = platform_wiring(target.platform).connect_for_recovery(
                target, archive, context, warn=invocation.warn
            )
        if _should_discover_nodes(invocation, target, nodes):
            target, node_error = _discover_nodes(
                invocation,
                target,
                archive,
                context,
                nodes,
                lost=lost,
                plan=plan,
                is_unattended=is_unattended,
            )
            if changes_cluster:
                require_tls_verification(target)
        if plan is not None:
            target = with_api_servers(target, plan.api_servers)

        plane = None
        if target.control_plane is not None and target.talos is None:
            plane = stack.enter_context(closing(open_control_plane(target, context)))
        yield replace(
            session,
            target=target,
            control_plane=plane,
            node_error=node_error,
            absent=AbsentMachines.among(target.discovered_nodes),
            complete_commands=invocation.hints.complete,  # Discovery can add the nodes to the suggested commands.
        )


def _should_discover_nodes(invocation: Invocation, target: Target, search: NodeSearch) -> bool:
    if search is NodeSearch.NONE or target.has_node_access:
        return False
    if search is not NodeSearch.OPTIONAL or target.new_nodes:
        return True
    if target.server is not None:
        return False
    has_only_helm_values = target.chart_secrets is not None and target.external_backups is None
    is_requested = target.ssh is not None or has_only_helm_values
    return is_requested or not target.describes_cluster or invocation.can_detect(target, needs_nodes=True)


def _discover_nodes(
    invocation: Invocation,
    target: Target,
    archive: Archive | None,
    context: Context,
    search: NodeSearch,
    *,
    lost: Collection[str],
    plan: Plan | None,
    is_unattended: bool,
) -> tuple[Target, EtcdDrError | None]:
    from etcd_dr.cli.recovery.nodes import find_nodes  # Loads cryptography, ssl and yaml.

    is_required = search in (NodeSearch.REQUIRED, NodeSearch.CHECKED)
    try:
        return find_nodes(
            invocation,
            target,
            archive,
            context,
            is_required=is_required,
            lost=lost,
            plan=plan,
            is_unattended=is_unattended,
        )
    except (NodeError, ConfigError, NothingPossible, UsageError) as error:
        has_nothing_else = archive is None and not target.has_members
        needs_nodes = search is NodeSearch.REQUIRED or (not is_required and target.new_nodes)
        if needs_nodes or has_nothing_else:
            raise
        if search is NodeSearch.OPTIONAL:
            invocation.warn(
                hint(
                    f"continuing without node access: {escape_unprintable(str(error))}",
                    invocation.hints.complete(error.next_step),
                )
            )
        if target.chart_secrets is not None and target.lacks_client_certificate:
            target = target.replace(etcd=None, etcd_error=target.chart_secrets.missing_client_certificate())
        return target, error


def _open_store(
    invocation: Invocation, target: Target, context: Context, stack: ExitStack, *, is_optional: bool
) -> tuple[Target, ObjectStore | None]:
    if continues_without_release(invocation, target):
        return stack.enter_context(open_store_if_readable(invocation, target, context))
    if target.store is None:
        if (error := invocation.release_error) is not None:
            invocation.note(f"note: {error.message}")
        return target, None
    if is_optional:
        return _open_optional_store(invocation, target, context, stack)
    return stack.enter_context(open_selected_store(target, context))


def _open_optional_store(
    invocation: Invocation, target: Target, context: Context, stack: ExitStack
) -> tuple[Target, ObjectStore | None]:
    """A restore from a path does not need the store, so it continues without one that it cannot or must not write to."""
    try:
        opened, store = stack.enter_context(open_selected_store(target, context))
        if target.copies or find_clusters(store, prefix=opened.require_store().prefix):
            return opened, store
        if describe_foreign_backups(opened, store, context, command="{}"):
            reason = "it has the backups of another tool"
        elif lacks_recipients(target.encryption):
            reason = "it is empty, and no recipient is configured for new snapshots"
        else:
            return opened, store
    except (StoreError, ConfigError) as error:
        reason = f"it cannot be read: {escape_unprintable(str(error))}"
    invocation.warn(f"continuing without the store, because {reason}")
    invocation.remove_store_from_hints()
    return target.replace(store=None, copies=(), unselected_stores=(), external_backups=None, watched_store=None), None


@contextmanager
def _suggest_other_backups(invocation: Invocation, target: Target, archive: Archive) -> Iterator[None]:
    """Name the backups near a store that has no snapshots.

    The warning comes first, because another method may be offered. If none is possible, it is also the next step.
    """
    nearby = suggest_clusters(list(find_snapshots_nearby(invocation, target, archive)), command="restore")
    foreign = describe_foreign_backups(target, archive.store, archive.context, command="etcd-dr restore {}")
    if advice := hint(*nearby, foreign):
        invocation.warn(invocation.hints.without_store().complete(advice))
    try:
        yield
    except (NothingPossible, SnapshotNotFound) as error:
        if advice:
            invocation.remove_store_from_hints()
            error.next_step = advice
        raise


@contextmanager
def _add_flags_to_hints(state_dir_flags: Sequence[str], resume_flags: Sequence[str]) -> Iterator[None]:
    """Re-raise errors with the user's flags added to any suggested commands.

    Without these flags, the commands would fail a check that the user has already overridden.
    """
    try:
        yield
    except EtcdDrError as error:
        all_flags = [*state_dir_flags, *resume_flags]
        flags_by_command = {"recover resume": all_flags, "recover abort": all_flags, "recover status": state_dir_flags}
        flags_by_command["recover run"] = [*state_dir_flags, *({"--no-store-writes"} & set(resume_flags))]
        flags_by_command["recover undo"] = flags_by_command["recover run"]
        error.next_step = HintCompleter(flags_by_command=flags_by_command).complete(error.next_step)
        raise


def _resolve_cluster_name(target: Target, store: ObjectStore | None, context: Context, search: NodeSearch) -> str:
    if store is None:
        return target.effective_name
    try:
        return resolve_cluster_name(target, store, context)
    except StoreError as error:
        if search in (NodeSearch.REQUIRED, NodeSearch.CHECKED):
            raise
        error.next_step = hint(error.next_step, "To continue without reading the store, add --cluster NAME.")
        if search is NodeSearch.PREFERRED:
            raise
        raise RecoveryError(
            f"cannot read the cluster's name from the store: {error.message}",
            subject=store.url(),
            next_step=error.next_step,
        ) from error
