"""What snapshots are taken, verified, imported and rehearsed with, as one cluster's configuration has it.

Adapters and workflows are imported where they are made: a command that needs none of them loads none.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Self

from etcd_dr.adapters.context import CancellablePause, steady_allocator
from etcd_dr.config import Target
from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.model import CompressionSection, EncryptionSection, ToolsSection
from etcd_dr.domain.snapshots.companions import KUBEADM_FILES
from etcd_dr.domain.snapshots.stream import SnapshotLimits
from etcd_dr.errors import ConfigError, FileUnreadable
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.etcd import EtcdAdmin, EtcdConnector, EtcdLogin, EtcdMember
from etcd_dr.ports.kubernetes import ValueKeys
from etcd_dr.ports.machine import (
    CompanionSource,
    EtcdPrograms,
    FileSink,
    MemberHost,
    Restorer,
    ScratchDirectories,
    ScratchSpace,
)
from etcd_dr.ports.object_store import Decoder, Encoder, ObjectStore
from etcd_dr.wiring.members import (
    connect_etcd,
    connect_members,
    make_scratch,
    open_control_plane,
    patience,
    talos_nodes,
)
from etcd_dr.workflows import ensure_configured
from etcd_dr.workflows.archive import Archive

if TYPE_CHECKING:
    from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder
    from etcd_dr.ports.control_plane import TalosFleet
    from etcd_dr.workflows.snapshots.attempt import MemberGuard
    from etcd_dr.workflows.snapshots.companions import CompanionOrder
    from etcd_dr.workflows.snapshots.expectations import KeyFiles
    from etcd_dr.workflows.upgrades.rehearse import RehearsalPorts
    from etcd_dr.workflows.watched.look import WatchOrder

_MOST_TOKEN_BYTES = 4096


class ConfiguredToolset:
    """Implements workflows.Toolset. Keys and recipients in files are read once: a long process makes one for each run.

    The store of `archive` is open, and its owner closes it. `guard` None: nothing else of this process works on the
    members.
    """

    def __init__(
        self,
        target: Target,
        context: Context,
        archive: Archive | None = None,
        *,
        guard: MemberGuard | None = None,
        environ: Mapping[str, str] = os.environ,
    ) -> None:
        self.context = context
        self._target = target
        self._archive = archive
        self._guard = guard
        self._environ = environ

    def with_identities(self) -> Self:
        """Return it once the identities are read: a file that was named and cannot be used is said before any work."""
        ensure_configured(self.decoder)
        return self

    @property
    def pause(self) -> Pause:

        return CancellablePause(self.context.cancellation)

    @cached_property
    def archive(self) -> Archive:
        if self._archive is None:
            raise AssertionError("the workflow requires a store, but none was provided")
        return self._archive.with_context(self.context)

    @property
    def store(self) -> ObjectStore:
        return self.archive.store

    @cached_property
    def encoder(self) -> Encoder:
        return make_encoder(self._target.need_recipients(), self._target.compression, tools=self._target.tools)

    @cached_property
    def decoder(self) -> Decoder:
        return make_decoder(self._target.encryption, tools=self._target.tools)

    @cached_property
    def connector(self) -> EtcdConnector:
        return connect_members(self._target, self.context, for_snapshots=True)

    @cached_property
    def etcd(self) -> EtcdConnector | None:
        return connect_etcd(self._target.etcd, self.context) if self._target.etcd is not None else None

    @cached_property
    def fleet(self) -> TalosFleet:
        return talos_nodes(self._target.need_talos(), self.context)

    @cached_property
    def guard(self) -> MemberGuard:
        from etcd_dr.workflows.snapshots.attempt import MemberGuard

        return self._guard or MemberGuard()

    @cached_property
    def limits(self) -> SnapshotLimits:
        return snapshot_limits(self._target)

    @cached_property
    def scratch(self) -> ScratchSpace:

        steady_allocator()  # whole databases pass through here
        return make_scratch(self._target)

    @cached_property
    def directories(self) -> ScratchDirectories:
        from etcd_dr.adapters.local_files import LocalScratchDirectories

        return LocalScratchDirectories(self._target.scratch_dir or Path(tempfile.gettempdir()))

    @cached_property
    def files(self) -> FileSink:
        from etcd_dr.adapters.local_files import PartFiles

        return PartFiles()

    @cached_property
    def restorer(self) -> Restorer:
        from etcd_dr.adapters.etcd_programs import EtcdutlRestorer

        return EtcdutlRestorer(self._programs)

    @cached_property
    def host(self) -> MemberHost:
        return make_member_host(self._programs, self.context)

    @cached_property
    def companions(self) -> CompanionOrder | None:
        return _companion_order(self._target, self.context)

    @cached_property
    def key_files(self) -> KeyFiles | None:
        return _key_files(self._target)

    @cached_property
    def login(self) -> EtcdLogin | None:
        if self._target.etcd is None:
            return None
        from etcd_dr.adapters.etcd.client import ConfiguredLogin

        return ConfiguredLogin(self._target.etcd)

    @cached_property
    def _programs(self) -> EtcdPrograms:
        return etcd_programs(self._target, self._environ)


def make_encoder(
    encryption: EncryptionSection, compression: CompressionSection, *, tools: ToolsSection | None = None
) -> EnvelopeEncoder:
    """Return the encoder for new snapshots. Raises FileUnreadable, RecipientInvalid.

    With `tools` it is about to be used here: the programs that its recipients need are tried out, which raises
    ToolMissing and ToolFailed.
    """
    from etcd_dr.adapters.codec import EnvelopeEncoder, parse_recipients, read_recipients_files

    recipients = (
        (*parse_recipients(encryption.recipients), *read_recipients_files(encryption.recipients_files))
        if encryption.enabled
        else ()
    )
    level = compression.level if compression.algorithm == "zstd" else None
    directories = tools.directories if tools is not None else ()
    encoder = EnvelopeEncoder(zstd_level=level, threads=compression.threads, recipients=recipients, tools=directories)
    if tools is not None:
        encoder.try_out()
    return encoder


def make_decoder(encryption: EncryptionSection, *, tools: ToolsSection) -> EnvelopeDecoder:
    """Return the decoder with the identities at hand, some of which need a program. Raises FileUnreadable, RecipientInvalid."""
    from etcd_dr.adapters.codec import EnvelopeDecoder, read_identity_files

    return EnvelopeDecoder(read_identity_files(encryption.identity_files), tools=tools.directories)


def _companion_order(target: Target, context: Context) -> CompanionOrder | None:
    """Return what is gathered with each snapshot, None where nothing is. Raises ConfigError where files of nodes are
    asked for and nothing describes the nodes."""
    from etcd_dr.adapters.companions import LocalFiles, NodeFiles
    from etcd_dr.workflows.snapshots.companions import CompanionOrder

    said = target.companions
    keeps_machine_configs = target.talos is not None and target.talos.machine_configs
    if not said.is_asked_for and not keeps_machine_configs:
        return None
    sources: list[CompanionSource] = [LocalFiles(said.files)] if said.files else []
    if said.node_files or said.kubeadm:
        if target.control_plane is None:
            raise ConfigError(
                "cannot collect companion files from the nodes because no nodes are configured",
                subject="companions",
                next_step="Describe the nodes in the control_plane section, or remove companions.node_files and "
                "companions.kubeadm.",
            )
        optional = KUBEADM_FILES if said.kubeadm else ()
        open_plane = partial(open_control_plane, target, context)
        sources.append(NodeFiles(open_plane, paths=said.node_files, optional=optional))
    if keeps_machine_configs:
        from etcd_dr.adapters.talos.members import MachineConfigs

        sources.append(MachineConfigs(talos_nodes(target.need_talos(), context)))
    return CompanionOrder(sources, said)


def _key_files(target: Target) -> KeyFiles:
    """Return what tries the API server's key files: those among the companions, and the one that the configuration names."""
    from etcd_dr.adapters.companions import LocalFiles
    from etcd_dr.workflows.snapshots.expectations import KeyFiles

    def read(body: bytes, subject: str) -> ValueKeys:
        from etcd_dr.adapters.kubernetes.encryption import read_keys

        return read_keys(body, subject)

    named = target.companions.encryption_config
    return KeyFiles(read, LocalFiles([str(named.absolute())]) if named is not None else None)


def snapshot_limits(target: Target) -> SnapshotLimits:
    """Return the limits of one run. Where only Talos leads to the members, their hashes are computed from copies."""
    said = target.snapshot
    total = target.snapshot.total_timeout
    talos = target.talos
    reached = talos or target.etcd
    limits = SnapshotLimits(
        call_deadline=patience(target, reached, "request_timeout") if reached else 5.0,
        stall_deadline=said.stall_timeout.total_seconds(),
        total_deadline=total.total_seconds() if total is not None else None,
        attempts=said.attempts,
        hash_live_members=said.hash_live_members,
        hash_max_bytes=said.hash_max_bytes,
        names_in_clear=said.names_in_clear,
    )
    return limits if talos is None or target.etcd is not None else limits.by_copies(is_wanted=talos.compare_copies)


def etcd_programs(target: Target, environ: Mapping[str, str] = os.environ) -> EtcdPrograms:
    """Return what finds etcd's programs: the configured directories, those of the environment, then PATH."""
    from etcd_dr.adapters.etcd_programs import InstalledPrograms, named_directories

    directories = [*target.tools.directories, *named_directories(environ)]
    return InstalledPrograms([path.absolute() for path in directories], search_path=environ.get("PATH", ""))


def make_member_host(programs: EtcdPrograms, context: Context) -> MemberHost:
    """Return what starts a throw-away etcd on this machine."""
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
    from etcd_dr.adapters.local_cluster import TlsFiles
    from etcd_dr.adapters.local_cluster.single_member import ThrowawayMembers

    def connect(endpoint: str, tls: TlsFiles) -> tuple[EtcdMember, EtcdAdmin]:
        section = EtcdSection(endpoints=(endpoint,), cacert=tls.ca, cert=tls.certificate, key=tls.key)
        connector = GrpcEtcdConnector(section, clock=context.clock)
        return connector.connect(endpoint), connector.administer(endpoint)

    return ThrowawayMembers(programs, connect=connect, clock=context.clock)


def watch_order(
    target: Target, *, taken_by: str, newest: int, at_once: int, token_file: Path | None = None
) -> WatchOrder:
    """Return the order for one round over a target that is watched. Raises FileUnreadable for a token that cannot be read."""
    from etcd_dr.workflows.watched.look import WatchOrder

    section = target.watch
    named = token_file or (section.token_file if section is not None else None)
    return WatchOrder(
        taken_by=taken_by,
        newest=newest,
        at_once=at_once,
        server_token=_read_token(named) if named is not None else None,
        labels=dict(target.labels),
    )


def _read_token(file: Path) -> str:
    try:
        with file.open("rb") as opened:
            return opened.read(_MOST_TOKEN_BYTES).decode()
    except (OSError, UnicodeDecodeError) as error:
        raise FileUnreadable(
            f"cannot read the token file: {getattr(error, 'strerror', None) or 'not a text file'}",
            subject=str(file),
            next_step="Specify the file that contains the server token. On a k3s server, it is "
            "/var/lib/rancher/k3s/server/token.",
        ) from error


def rehearsal_ports(target: Target, context: Context, *, environ: Mapping[str, str]) -> RehearsalPorts:
    """Return what a rehearsal works with on this machine."""
    from etcd_dr.adapters.local_cluster.single_member import IsolatedEtcds
    from etcd_dr.workflows.upgrades.rehearse import RehearsalPorts

    return RehearsalPorts(
        context,
        CancellablePause(context.cancellation),
        etcd_programs(target, environ),
        IsolatedEtcds(context.clock),
        ConfiguredToolset(target, context).directories,
    )
