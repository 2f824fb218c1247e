"""A toolset for workflows that contains only the dependencies that a test provides."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.snapshots.keys import NO_KEYS, AvailableKeys
from etcd_dr.domain.snapshots.limits import SnapshotLimits
from etcd_dr.ports.codec import Decoder, Encoder
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.etcd import EtcdConnector, EtcdLogin, MemberProbe
from etcd_dr.ports.files import FileSink, ScratchDirectories, ScratchSpace
from etcd_dr.ports.object_store import ObjectStore
from etcd_dr.ports.programs import LogReplayer, MemberHost, Restorer
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import ControlPlaneFileRequest
from etcd_dr.workflows.snapshots.attempt import MemberGuard
from etcd_dr.workflows.snapshots.key_files import KeyFiles
from fakes.codec import FakeEncoder
from fakes.context import fake_context
from fakes.etcd import FakeCluster
from fakes.member_probe import FakeMemberProbe

_UNSET: Any = None
_LAYOUT = ClusterLayout(prefix="backups", cluster="prod")


@dataclass(frozen=True, kw_only=True, slots=True)
class FakeToolset:
    """Dependencies for any workflow. An omitted dependency is None, so a workflow that uses it fails.

    The default `member_probe` reaches no member.
    """

    context: Context = field(default_factory=fake_context)
    pause: Pause = _UNSET
    store: ObjectStore = _UNSET
    layout: ClusterLayout = _LAYOUT
    encoder: Encoder = _UNSET
    decoder: Decoder = _UNSET
    connector: EtcdConnector = _UNSET
    member_probe: MemberProbe = field(default_factory=lambda: FakeMemberProbe(FakeCluster()))
    etcd: EtcdConnector | None = None
    fleet: Any = _UNSET
    guard: MemberGuard = field(default_factory=MemberGuard)
    limits: SnapshotLimits = field(default_factory=SnapshotLimits)
    scratch: ScratchSpace = _UNSET
    directories: ScratchDirectories = _UNSET
    files: FileSink = _UNSET
    restorer: Restorer = _UNSET
    replayer: LogReplayer = _UNSET
    host: MemberHost = _UNSET
    control_plane_files: ControlPlaneFileRequest | None = None
    key_files: KeyFiles | None = None
    login: EtcdLogin | None = None
    available_keys: AvailableKeys = NO_KEYS
    archive_override: Archive | None = None

    def encoder_for(self, recipients: Collection[str]) -> Encoder:
        return FakeEncoder(compress=False, recipients=tuple(sorted(recipients)))

    def with_archive(self, archive: Archive) -> FakeToolset:
        return replace(self, store=archive.store, layout=archive.layout, archive_override=archive)

    @property
    def archive(self) -> Archive:
        return self.archive_override or Archive(self.store, self.layout, self.context)
