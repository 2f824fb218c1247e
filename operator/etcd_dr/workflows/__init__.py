"""The operations of etcd-dr, one per module. Each takes its dependencies as arguments and returns values.

Workflows decide first and act afterward. They do not print, read the system clock or the environment, or catch bare
`Exception`. They can import the ports, the domain, the configuration and the database reader, but not the adapters.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:  # a command loads the parts that it uses, when it uses them
    from etcd_dr.domain.snapshots.stream import SnapshotLimits
    from etcd_dr.ports.context import Context, Pause
    from etcd_dr.ports.control_plane import TalosFleet
    from etcd_dr.ports.etcd import EtcdConnector, EtcdLogin
    from etcd_dr.ports.machine import FileSink, MemberHost, Restorer, ScratchDirectories, ScratchSpace
    from etcd_dr.ports.object_store import Decoder, Encoder, ObjectStore
    from etcd_dr.workflows.archive import Archive
    from etcd_dr.workflows.snapshots.attempt import MemberGuard
    from etcd_dr.workflows.snapshots.companions import CompanionOrder
    from etcd_dr.workflows.snapshots.expectations import KeyFiles


def ensure_configured(*_dependencies: object) -> None:
    """Report configuration errors in the given dependencies before any work starts.

    Dependencies are built on first access, so evaluating the arguments is enough to raise the errors.
    """


class Toolset(Protocol):
    """The parts of one cluster, each made when it is first asked for, and then kept.

    So a workflow takes all of them and pays for those that it uses. Asking for a part raises ConfigError where nothing
    describes it, and FileUnreadable or RecipientInvalid for keys that cannot be used.
    """

    @property
    def context(self) -> Context: ...

    @property
    def pause(self) -> Pause: ...

    @property
    def archive(self) -> Archive:
        """Where the snapshots of the cluster are kept; its context is the toolset's."""

    @property
    def store(self) -> ObjectStore:
        """That of the archive."""

    @property
    def encoder(self) -> Encoder: ...

    @property
    def decoder(self) -> Decoder: ...

    @property
    def connector(self) -> EtcdConnector:
        """Leads to the members that serve snapshots: by etcd's own API, or through Talos."""

    @property
    def etcd(self) -> EtcdConnector | None:
        """Leads to the members by etcd's own API, which alone has hashes of any revision; None: it is not configured."""

    @property
    def fleet(self) -> TalosFleet: ...

    @property
    def guard(self) -> MemberGuard:
        """One for the whole process."""

    @property
    def limits(self) -> SnapshotLimits: ...

    @property
    def scratch(self) -> ScratchSpace: ...

    @property
    def directories(self) -> ScratchDirectories: ...

    @property
    def files(self) -> FileSink: ...

    @property
    def restorer(self) -> Restorer: ...

    @property
    def host(self) -> MemberHost: ...

    @property
    def companions(self) -> CompanionOrder | None:
        """What is gathered with each snapshot, if anything is."""

    @property
    def key_files(self) -> KeyFiles | None:
        """What tries the API server's key files; None: they are not tried."""

    @property
    def login(self) -> EtcdLogin | None:
        """The login to etcd that is configured; None: etcd's own API is not."""
