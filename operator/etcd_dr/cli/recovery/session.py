"""Opens the session of one `etcd-dr recover` command (wiring/session.py), for as long as it runs."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from enum import Enum, auto
from pathlib import Path

from etcd_dr.cli.process import home_directory, stopped_by_signals, whoami
from etcd_dr.cli.run import Run, meant_cluster, open_meant_store
from etcd_dr.config import Target
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.text import plain
from etcd_dr.errors import (
    ConfigError,
    EtcdDrError,
    NodeError,
    NothingPossible,
    RecoveryError,
    StoreError,
    UsageError,
)
from etcd_dr.hints import hint
from etcd_dr.paste import Paste
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring import layout_of
from etcd_dr.wiring.members import open_control_plane
from etcd_dr.wiring.session import Session, need_checked_members
from etcd_dr.workflows.archive import Archive


class NodeSearch(Enum):
    """What a command does if no `control_plane` is configured."""

    NONE = auto()
    """Uses only this host, and does not prompt."""
    OPTIONAL = auto()
    """Finds the nodes, and continues without them if that fails."""
    REQUIRED = auto()
    """Finds the nodes, and fails without them."""
    CHECKED = auto()
    """Like REQUIRED, but records a failure in `Session.node_error` so that the other checks can run."""


@contextmanager
def open_session(
    run: Run,
    *,
    state_dir: Path | None = None,
    without_store: bool = False,
    changes_cluster: bool = False,
    nodes: NodeSearch = NodeSearch.NONE,
    said: Sequence[str] = (),
) -> Iterator[Session]:
    """Open what the configuration names. `said` are options that a next step must repeat to go on with the same recovery.

    A signal cancels the session's context. Answers and pages say what happened, so events are not logged beside. Raises
    UsageError for what `changes_cluster` where nobody checks who the members are.
    """
    target = run.target() if nodes is NodeSearch.NONE else run.configured_target()
    if changes_cluster:
        need_checked_members(target)
    with ExitStack() as opened:
        place = [f"--state-dir {shlex.quote(str(state_dir))}"] if state_dir is not None else []
        opened.enter_context(_repeating(place, [*said, *(["--without-store"] if without_store else [])]))
        context = run.context(opened.enter_context(stopped_by_signals()), with_events=False)
        store: ObjectStore | None = None
        if target.store is not None:
            target, store = opened.enter_context(open_meant_store(target, context))
        cluster = _name(target, store, context, needs_store=nodes in (NodeSearch.REQUIRED, NodeSearch.CHECKED))
        layout = layout_of(target.store, cluster) if target.store is not None else ClusterLayout("", cluster)
        node_error = None
        if _searches_nodes(run, target, nodes):
            archive = Archive(store, layout, context) if store is not None else None
            target, node_error = _with_nodes(run, target, archive, context, nodes)
            if changes_cluster:
                need_checked_members(target)
        plane = None
        if target.control_plane is not None:
            plane = opened.enter_context(closing(open_control_plane(target, context)))
        yield Session(
            target=target,
            store=store,
            layout=layout,
            control_plane=plane,
            context=context,
            state_dir=state_dir or target.state_dir or usual_state_dir(run.environment),
            without_store=without_store or store is None,
            by=whoami(),
            completed=run.paste.completed,
            note=run.note,
            node_error=node_error,
        )


def _searches_nodes(run: Run, target: Target, search: NodeSearch) -> bool:
    if search is NodeSearch.NONE or target.control_plane is not None or target.talos is not None:
        return False
    if search is not NodeSearch.OPTIONAL:
        return True
    if target.server is not None:
        return False
    has_only_helm_values = target.chart_secrets is not None and target.watch is None
    is_requested = target.ssh is not None or has_only_helm_values
    return is_requested or not target.describes_cluster or run.can_detect(target, needs_nodes=True)


def _with_nodes(
    run: Run, target: Target, archive: Archive | None, context: Context, search: NodeSearch
) -> tuple[Target, EtcdDrError | None]:
    """Return the target with its nodes, or the target without them and the reason."""
    from etcd_dr.cli.recovery.nodes import find_nodes

    try:
        detected = find_nodes(run, target, archive, context, is_required=search is not NodeSearch.OPTIONAL)
    except (NodeError, ConfigError, NothingPossible, UsageError) as error:
        has_nothing_else = archive is None and not target.has_members
        if search is NodeSearch.REQUIRED or has_nothing_else:
            raise
        if search is NodeSearch.OPTIONAL:
            run.note(
                hint(f"note: continuing without node access: {plain(str(error))}", run.paste.completed(error.next_step))
            )
        if target.chart_secrets is not None and target.lacks_client_certificate:
            target = target.replace(etcd=None, etcd_error=target.chart_secrets.missing_client_certificate())
        return target, error
    return target.replace(etcd=detected.etcd, control_plane=detected.control_plane), None


@contextmanager
def _repeating(place: Sequence[str], said: Sequence[str]) -> Iterator[None]:
    """Complete the commands of an error: without what was said to come so far, each would end with the refusal before it."""
    try:
        yield
    except EtcdDrError as error:
        goes_on = [*place, *said]
        own = {"recover resume": goes_on, "recover abort": goes_on, "recover status": place}
        error.next_step = Paste(own=own).completed(error.next_step)
        raise


def usual_state_dir(environment: Mapping[str, str]) -> Path:
    """Return where programs keep what must outlive them (XDG base directory specification, $XDG_STATE_HOME).

    Raises ConfigError where that is below a home directory and none is known.
    """
    said = environment.get("XDG_STATE_HOME", "")
    if os.path.isabs(said):  # noqa: PTH117 - it is text
        return Path(said) / "etcd-dr"
    return home_directory(instead="Specify a persistent directory with --state-dir DIR") / ".local/state/etcd-dr"


def _name(target: Target, store: ObjectStore | None, context: Context, *, needs_store: bool) -> str:
    if store is None:
        return target.shown_name
    try:
        return meant_cluster(target, store, context)
    except StoreError as error:
        if needs_store:
            raise
        raise RecoveryError(
            f"cannot read the cluster's name from the store: {error.message}",
            subject=store.url(),
            next_step=hint(error.next_step, "To continue without reading the store, add --cluster NAME."),
        ) from error
