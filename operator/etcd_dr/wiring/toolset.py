"""Builds the dependencies of the snapshot workflows from a cluster's configuration.

Adapters and workflows are imported on demand, so that a command loads only the modules that it uses.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Collection, Mapping
from contextlib import AbstractContextManager
from copy import copy
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Self

from etcd_dr.adapters.context import CancellablePause, configure_allocator
from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.model import CompressionSection, EncryptionSection, ToolsSection
from etcd_dr.config.target import Target
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.errors import FileUnreadable
from etcd_dr.ports.codec import Decoder, Encoder
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.etcd import EtcdAdmin, EtcdConnector, EtcdLogin, EtcdMember, MemberProbe
from etcd_dr.ports.files import FileSink, ScratchDirectories, ScratchSpace
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.wiring.members import connect_etcd, connect_members, make_scratch, member_timeout_seconds
from etcd_dr.wiring.platforms import platform_wiring
from etcd_dr.wiring.snapshot_files import make_files_request
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.dependencies import ensure_configured

if TYPE_CHECKING:
    from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
    from etcd_dr.domain.snapshots.keys import AvailableKeys
    from etcd_dr.ports.encryption_at_rest import ConfiguredKeys
    from etcd_dr.ports.keys import KeyClient
    from etcd_dr.ports.programs import EtcdPrograms, LogReplayer, MemberHost, Restorer
    from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
    from etcd_dr.workflows.external_backups.scan import BackupScanRequest
    from etcd_dr.workflows.snapshots.attempt import MemberGuard
    from etcd_dr.workflows.snapshots.key_files import KeyFiles

_MAX_TOKEN_BYTES = 4096


class ConfiguredToolset:
    """Provides the dependencies that workflows declare in protocols such as `DrillDependencies`.

    Dependencies are built lazily and cached. Access raises ConfigError if the dependency is not configured, and
    FileUnreadable or RecipientInvalid if a required key is unusable. Key files are read only once, so a long-running
    process should create a new instance for each run.

    The caller must open and close the store that `archive` uses. All threads that operate on the etcd members must
    share the same `guard`.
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

    def with_archive(self, archive: Archive) -> Self:
        """Return a toolset for another store. It shares the dependencies that have already been built."""
        toolset = copy(self)
        toolset.archive = archive.with_context(self.context)
        return toolset

    def with_identities(self) -> Self:
        """Load the private keys eagerly, to fail fast on an unusable key file. Returns self."""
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
        return make_encoder(self._target.require_recipients(), self._target.compression, tools=self._target.tools)

    def encoder_for(self, recipients: Collection[str]) -> Encoder:
        encryption = EncryptionSection(recipients=tuple(sorted(recipients)))
        return make_encoder(encryption, CompressionSection(algorithm="none"), tools=self._target.tools)

    @cached_property
    def decoder(self) -> Decoder:
        return make_decoder(self._target.encryption, tools=self._target.tools)

    @cached_property
    def connector(self) -> EtcdConnector:
        return connect_members(self._target, self.context, for_snapshots=True)

    @cached_property
    def member_probe(self) -> MemberProbe:
        return platform_wiring(self._target.platform).make_probe(self._target, self.context)

    @cached_property
    def etcd(self) -> EtcdConnector | None:
        """The etcd API connector, or None if the etcd API is not configured.

        Unlike a platform's API, it can request a member's database hash at any revision.
        """
        return connect_etcd(self._target.etcd, self.context) if self._target.etcd is not None else None

    def open_key_client(self) -> AbstractContextManager[KeyClient]:
        """Return a client that connects on first use. Raises ConfigError if the etcd API is not configured."""
        target = self._target
        section = platform_wiring(target.platform).require_etcd_api(target)
        timeout_seconds = member_timeout_seconds(target, section, "request_timeout")
        return connect_etcd(section, self.context).open_key_client(self.context, timeout_seconds=timeout_seconds)

    @cached_property
    def guard(self) -> MemberGuard:
        from etcd_dr.workflows.snapshots.attempt import MemberGuard

        return self._guard or MemberGuard()

    @cached_property
    def limits(self) -> SnapshotLimits:
        return snapshot_limits(self._target)

    @cached_property
    def scratch(self) -> ScratchSpace:
        configure_allocator()  # limits memory growth while entire databases are streamed
        return make_scratch(self._target, keeps_reserve=self.context.keeps_disk_reserve)

    @cached_property
    def directories(self) -> ScratchDirectories:
        from etcd_dr.adapters.scratch import LocalScratchDirectories

        return LocalScratchDirectories(
            self._target.scratch_dir or Path(tempfile.gettempdir()), keeps_reserve=self.context.keeps_disk_reserve
        )

    @cached_property
    def files(self) -> FileSink:
        from etcd_dr.adapters.local_files import AtomicFileSink

        return AtomicFileSink(keeps_reserve=self.context.keeps_disk_reserve)

    @cached_property
    def restorer(self) -> Restorer:
        from etcd_dr.adapters.restorer import EtcdutlRestorer

        return EtcdutlRestorer(self.programs)

    @cached_property
    def replayer(self) -> LogReplayer:
        from etcd_dr.adapters.log_replayer import EtcdLogReplayer

        return EtcdLogReplayer(self.programs, self.restorer)

    @cached_property
    def host(self) -> MemberHost:
        return make_member_host(self.programs, self.context)

    @cached_property
    def control_plane_files(self) -> ControlPlaneFileRequest | None:
        return make_files_request(self._target, self.context)

    @cached_property
    def key_files(self) -> KeyFiles | None:
        return _key_files(self._target)

    @cached_property
    def login(self) -> EtcdLogin | None:
        if self._target.etcd is None:
            return None
        from etcd_dr.adapters.etcd.login import ConfiguredLogin

        return ConfiguredLogin(self._target.etcd)

    @cached_property
    def available_keys(self) -> AvailableKeys:
        from etcd_dr.adapters.identity_files import known_keys

        return known_keys(self._target.encryption)

    @cached_property
    def programs(self) -> EtcdPrograms:
        return etcd_programs(self._target, self._environ)


def make_encoder(
    encryption: EncryptionSection, compression: CompressionSection, *, tools: ToolsSection | None = None
) -> EnvelopeEncoder:
    """Return the encoder that compresses and encrypts new snapshots.

    If `tools` is given, also check the external programs required by the configured encryption recipients.
    """
    from etcd_dr.adapters.codec.age import parse_recipients, read_recipients_files
    from etcd_dr.adapters.codec.envelope import EnvelopeEncoder

    recipients = (
        (*parse_recipients(encryption.recipients), *read_recipients_files(encryption.recipients_files))
        if encryption.enabled
        else ()
    )
    level = compression.level if compression.algorithm == "zstd" else None
    directories = tools.directories if tools is not None else ()
    encoder = EnvelopeEncoder(zstd_level=level, threads=compression.threads, recipients=recipients, tools=directories)
    if tools is not None:
        encoder.check_tools()
    return encoder


def make_decoder(encryption: EncryptionSection, *, tools: ToolsSection) -> EnvelopeDecoder:
    from etcd_dr.adapters.codec.age import read_identity_files
    from etcd_dr.adapters.codec.envelope import EnvelopeDecoder

    return EnvelopeDecoder(read_identity_files(encryption.identity_files), tools=tools.directories)


def _key_files(target: Target) -> KeyFiles:
    from etcd_dr.workflows.snapshots.key_files import KeyFiles

    def read(body: bytes, subject: str) -> ConfiguredKeys:
        from etcd_dr.adapters.kubernetes.encryption import read_keys

        return read_keys(body, subject)

    path = target.control_plane_files.encryption_config
    if path is None:
        return KeyFiles(read, None)
    from etcd_dr.adapters.control_plane_files import LocalControlPlaneFileSource

    return KeyFiles(read, LocalControlPlaneFileSource([str(path.absolute())]))


def snapshot_limits(target: Target) -> SnapshotLimits:
    section = target.snapshot
    total_timeout = target.snapshot.total_timeout
    limits = SnapshotLimits(
        call_deadline=member_timeout_seconds(target, target.etcd, "request_timeout") if target.etcd else 5.0,
        stall_deadline=section.stall_timeout.total_seconds(),
        total_deadline=total_timeout.total_seconds() if total_timeout is not None else None,
        attempts=section.attempts,
        hash_live_members=section.hash_live_members,
        hash_max_bytes=section.hash_max_bytes,
        names_in_clear=section.plaintext_names,
    )
    return platform_wiring(target.platform).adjust_limits(target, limits)


def etcd_programs(target: Target, environ: Mapping[str, str] = os.environ) -> EtcdPrograms:
    from etcd_dr.adapters.etcd_programs import InstalledPrograms, tool_directories_from_environment

    directories = [*target.tools.directories, *tool_directories_from_environment(environ)]
    return InstalledPrograms([path.absolute() for path in directories], search_path=environ.get("PATH", ""))


def make_member_host(programs: EtcdPrograms, context: Context) -> MemberHost:
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
    from etcd_dr.adapters.local_cluster.certificates import TlsFiles
    from etcd_dr.adapters.local_cluster.single_member import TemporaryMemberHost

    def connect(endpoint: str, tls: TlsFiles) -> tuple[EtcdMember, EtcdAdmin]:
        section = EtcdSection(endpoints=(endpoint,), cacert=tls.ca, cert=tls.certificate, key=tls.key)
        connector = GrpcEtcdConnector(section, clock=context.clock)
        return connector.connect(endpoint), connector.connect_admin(endpoint)

    return TemporaryMemberHost(programs, connect=connect, clock=context.clock)


def make_scan_request(
    target: Target, *, taken_by: str, newest: int, at_once: int, token_file: Path | None = None
) -> BackupScanRequest:
    from etcd_dr.workflows.external_backups.scan import BackupScanRequest

    section = target.external_backups
    path = token_file or (section.token_file if section is not None else None)
    return BackupScanRequest(
        taken_by=taken_by,
        newest=newest,
        batch_size=at_once,
        server_token=_read_token(path) if path is not None else None,
        labels=dict(target.labels),
    )


def _read_token(file: Path) -> str:
    try:
        with file.open("rb") as stream:
            return stream.read(_MAX_TOKEN_BYTES).decode()
    except (OSError, UnicodeDecodeError) as error:
        raise FileUnreadable(
            f"cannot read the token file: {getattr(error, 'strerror', None) or 'not a text file'}",
            subject=str(file),
            next_step="Specify the file that contains the server token. On a k3s server, it is "
            "/var/lib/rancher/k3s/server/token.",
        ) from error
