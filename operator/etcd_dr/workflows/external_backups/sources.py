"""The types that the search for a backup works with: a location that holds files, and a file that was taken from it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from etcd_dr.domain.backup_names import ParsedBackupName
from etcd_dr.domain.external_backups.file_kind import BackupContent
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.errors import EtcdDrError, FileUnreadable

if TYPE_CHECKING:
    from etcd_dr.workflows.wal_replay.local_files import LocalMember
    from etcd_dr.workflows.wal_replay.member_log import MemberLog

MAX_FILES = 100_000
"""The limit for a directory, a prefix in a bucket, and an archive together with the archives in it."""


@dataclass(frozen=True, slots=True)
class Wrapping:
    """The compression, encryption and archive layers that were removed from a file, outermost first.

    Attributes:
        stages: The layers in manifest format.
        is_streamable: Whether all layers can be decoded in one pass.
        changed_at: The earliest modification time of the file and its layers. None means that of the file itself.
        name: The facts in the names of the file and its layers. None means those of the source's name.
    """

    layers: tuple[str, ...] = ()
    stages: tuple[StageFacts, ...] = ()
    is_streamable: bool = True
    changed_at: datetime | None = None
    name: ParsedBackupName | None = None


@dataclass(frozen=True, slots=True)
class MemberData:
    """The other files of a member. `changed_at` is the modification time that dates the data in its WAL.

    `wal_name` is the path or URL of its WAL, if that is in the same location. `local` is set if the member is in a directory on
    this machine. `warnings` names any other WAL that may matter. `may_have_leftover_wal` is set if the only known WAL is
    `member/wal`, which etcd leaves behind after a move to --wal-dir.
    """

    log: MemberLog
    has_database: bool
    changed_at: datetime
    wal_name: str = ""
    local: LocalMember | None = None
    warnings: tuple[str, ...] = ()
    may_have_leftover_wal: bool = False


@dataclass(frozen=True, slots=True)
class BackupSource:
    """A file on this machine that is or contains a backup. `name` is the path or URL with which the user selects it.

    For a member, `path` is its database, which may have any content. `location` is the directory, bucket or archive
    that has the file under the name `file_name`, unless the user specified the file.
    """

    path: Path
    name: str
    wrapping: Wrapping = field(default_factory=Wrapping)
    member: MemberData | None = None
    location: BackupLocation | None = None
    file_name: str = ""


@dataclass(frozen=True, slots=True)
class ListingGap:
    """A part of a location that cannot be listed or read, such as a directory without permissions.

    `modified_at` is None if it is unknown how recent the missing files are.
    """

    name: str
    error: EtcdDrError
    content: BackupContent = BackupContent.UNREADABLE
    modified_at: datetime | None = None
    is_link: bool = False


@dataclass(frozen=True, slots=True)
class Listing:
    """The files of a location, with names that are relative to it."""

    files: Sequence[ListedBackupFile]
    gaps: Sequence[ListingGap] = ()


class BackupLocation(Protocol):
    """A directory, a prefix in a bucket, or an archive. A location is only read.

    If one file cannot be read, `read` and `open` raise FileUnreadable, SnapshotDamaged or UnsupportedFormat.
    """

    @property
    def name(self) -> str: ...

    @property
    def is_remote(self) -> bool: ...

    @property
    def listing(self) -> Listing: ...

    def name_of(self, name: str) -> str:
        """Return the path or URL with which the user can select a file or a folder."""

    def read(self, name: str) -> AbstractContextManager[Iterator[bytes]]: ...

    def open(self, name: str) -> AbstractContextManager[BackupSource]:
        """Provide a file on this machine."""


def too_many_files(location: str, limit: int) -> FileUnreadable:
    return FileUnreadable(
        f"the location contains more than {limit} files",
        subject=location,
        next_step="Specify the backup file, or the subdirectory that contains the backups. Extract it first if it is "
        "in an archive.",
    )
