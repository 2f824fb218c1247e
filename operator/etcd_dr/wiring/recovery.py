"""Builds the parts of a recovery that other commands also use: the journal, the environment comparison and the kit.

Adapters and workflows are imported lazily, so each command loads only the modules it needs.
"""

from __future__ import annotations

import tempfile
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.environment import EnvironmentDifference
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import ConfigError
from etcd_dr.ports.encryption_at_rest import EncryptionKey
from etcd_dr.ports.files import JournalStore
from etcd_dr.wiring.health import node_access
from etcd_dr.wiring.nodes import open_control_plane
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.sealing import find_sealing_keys, make_unsealer
from etcd_dr.wiring.toolset import ConfiguredToolset, etcd_programs, make_decoder, make_member_host
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.readiness.settings import readiness_settings, schedule_interval
from etcd_dr.workflows.snapshots.catalog import read_catalog

if TYPE_CHECKING:
    from etcd_dr.workflows.journal.replicated import ReplicatedJournal
    from etcd_dr.workflows.journal.store import UnverifiedJournal
    from etcd_dr.workflows.nodes.compare import RestoreEnvironment
    from etcd_dr.workflows.readiness.kit import KitPorts
    from etcd_dr.workflows.recovery.inspection.past_recoveries import JournalSource


def kit_ports(target: Target, archive: Archive, environ: Mapping[str, str]) -> KitPorts:
    from etcd_dr.adapters.identity_files import known_keys
    from etcd_dr.adapters.release_archive import extract_and_start
    from etcd_dr.adapters.restorer import EtcdutlRestorer
    from etcd_dr.adapters.scratch import LocalScratchDirectories
    from etcd_dr.workflows.readiness.kit import KitPorts
    from etcd_dr.workflows.readiness.ownership import identify_running_cluster

    scratch = LocalScratchDirectories(target.scratch_dir or Path(tempfile.gettempdir()))
    programs = etcd_programs(target, environ)
    context = archive.context
    now = archive.context.clock.now()
    return KitPorts(
        archive=archive,
        decoder=lambda: make_decoder(target.encryption, tools=target.tools),
        restorer=EtcdutlRestorer(programs),
        host=make_member_host(programs, context),
        start_program=partial(extract_and_start, scratch=scratch),
        check_nodes=partial(node_access, target, context, starts_pods=True),
        interval=schedule_interval(target, now=now),
        settings=readiness_settings(target, now=now),
        find_differences=partial(find_differences, target=target, archive=archive),
        identify_cluster=partial(identify_running_cluster, dependencies=ConfiguredToolset(target, context, archive)),
        available_keys=known_keys(target.encryption),
        policy=target.retention.policy,
    )


def find_differences(snapshot: Snapshot, target: Target, archive: Archive) -> tuple[EnvironmentDifference, ...]:
    """Connect to the target's nodes, and compare them and the etcd credentials with the snapshot's environment."""
    from etcd_dr.workflows.nodes.compare import compare_environment

    with ExitStack() as stack:
        control_plane = None
        if target.control_plane is not None:
            with suppress(ConfigError):  # Operations that require the nodes report this error themselves.
                control_plane = stack.enter_context(closing(open_control_plane(target, archive.context)))
        environment = replace(
            restore_environment(snapshot, target, archive),
            control_plane=control_plane,
            platform_comparison=platform_wiring(target.platform).api_files_comparison(target, archive.context),
        )
        return compare_environment(snapshot, environment)


def restore_environment(snapshot: Snapshot, target: Target, archive: Archive) -> RestoreEnvironment:
    """Return the environment to compare a snapshot with. The caller adds the nodes."""
    from etcd_dr.workflows.nodes.compare import RestoreEnvironment

    def list_keys(body: bytes, *, subject: str) -> Sequence[EncryptionKey]:
        from etcd_dr.adapters.kubernetes.encryption import parse_encryption_config

        return parse_encryption_config(body, subject=subject)

    login = ConfiguredToolset(target, archive.context).login
    return RestoreEnvironment(
        target=target,
        archive=archive,
        decoder=lambda: make_decoder(target.encryption, tools=target.tools),
        read_snapshots=lambda: read_catalog(archive, with_hidden=False).around(snapshot.summary.id).snapshots,
        list_keys=list_keys,
        login=login.in_use if login is not None else None,
        unsealer=make_unsealer(target),
    )


def recovery_journal(
    archive: Archive | None,
    cluster: str,
    *,
    state_dir: Path,
    read_only: bool = True,
    trust_unsigned: Collection[str] = (),
    target: Target | None = None,
) -> JournalStore:
    """Return the cluster's recovery journal, which is stored locally and mirrored to `archive` if there is one.

    `state_dir` is shared by all clusters. If `read_only` is set, the two copies are not synchronized. `trust_unsigned`
    lists the IDs of recoveries to accept without a trusted signature. The keys of `target` encrypt and decrypt the names
    in the store's records.
    """
    from etcd_dr.adapters.journal import DirectoryJournal
    from etcd_dr.workflows.journal.store import MirroredJournal

    local = DirectoryJournal(recoveries_dir(state_dir, cluster))
    if archive is None:
        return _unsealed(local, target, is_for_run=not read_only)
    remote = _stored_journal(archive, local, trust_unsigned=trust_unsigned, target=target)
    both = MirroredJournal(local, remote, archive.context, read_only=read_only, require_trusted=remote.require_trusted)
    return _unsealed(both, target, is_for_run=not read_only)


def journal_sources(
    archive: Archive | None,
    cluster: str,
    *,
    state_dir: Path,
    trust_unsigned: Collection[str] = (),
    target: Target | None = None,
) -> list[JournalSource]:
    """Return the local journal and the journal in the store, for reading earlier recoveries."""
    from etcd_dr.adapters.journal import DirectoryJournal
    from etcd_dr.workflows.recovery.inspection.past_recoveries import JournalSource

    local = DirectoryJournal(recoveries_dir(state_dir, cluster))
    if archive is None:
        return [JournalSource(_unsealed(local, target))]
    remote = _stored_journal(archive, local, trust_unsigned=trust_unsigned)
    return [JournalSource(_unsealed(local, target)), JournalSource(_unsealed(remote, target), remote.require_trusted)]


def _unsealed(journal: JournalStore, target: Target | None, *, is_for_run: bool = False) -> JournalStore:
    from etcd_dr.workflows.journal.sealing import UnsealedJournal

    return journal if target is None else UnsealedJournal(journal, make_unsealer(target), is_for_run=is_for_run)


def _stored_journal(
    archive: Archive, local: JournalStore, *, trust_unsigned: Collection[str], target: Target | None = None
) -> ReplicatedJournal | UnverifiedJournal:
    from etcd_dr.workflows.journal.replicated import ReplicatedJournal
    from etcd_dr.workflows.journal.sealing import PLAINTEXT_NAMES, JournalSealer
    from etcd_dr.workflows.journal.store import UnverifiedJournal

    sealer = PLAINTEXT_NAMES if target is None else JournalSealer(partial(find_sealing_keys, target, archive))
    if archive.copies:
        return ReplicatedJournal(archive, local, trust_unsigned=trust_unsigned, sealer=sealer)
    return UnverifiedJournal(archive, trust_unsigned=trust_unsigned, sealer=sealer)


def recoveries_dir(state_dir: Path, cluster: str) -> Path:
    return state_dir.absolute() / cluster / "recoveries"
