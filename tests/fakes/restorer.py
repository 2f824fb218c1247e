"""A restorer that records its requests and copies the snapshot instead of running etcdutl.

A restored data directory contains the copy in `member/snap/db`, and a summary of the request in `request.txt`.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence

from etcd_dr.domain.etcd_version import EtcdVersion, choose_version
from etcd_dr.errors import Cancelled, EtcdDrError, FileUnreadable, SnapshotDamaged, ToolMissing, UsageError
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.programs import MemberRestoreRequest

DAMAGED = b"damaged"


class FakeRestorer:
    """Implements ports.programs.Restorer. Each restore consumes one item of `failures`, where None means success."""

    def __init__(self, versions: Sequence[str] = ("3.5.30",)) -> None:
        self.versions = [version for version in map(EtcdVersion.parse, versions) if version]
        self.requests: list[MemberRestoreRequest] = []
        self.failures: list[EtcdDrError | None] = []

    def version_for(self, server: EtcdVersion | None, *, must_bump: bool = False) -> EtcdVersion:
        chosen = choose_version(self.versions, server, must_bump=must_bump)
        if chosen is None:
            raise ToolMissing(
                "cannot find etcdutl for this etcd version", subject="etcdutl", next_step="Install etcdutl."
            )
        return chosen

    def restore(self, request: MemberRestoreRequest, *, server: EtcdVersion | None, cancellation: Cancellation) -> None:
        self.version_for(server, must_bump=request.bump_revision > 0)
        if not request.source.is_file():
            raise FileUnreadable("cannot read the snapshot file", subject=str(request.source))
        if request.data_dir.is_dir() and any(request.data_dir.iterdir()):
            raise UsageError("the data directory already exists", subject=str(request.data_dir))
        if cancellation.is_cancelled:
            raise Cancelled(f"the operation was canceled ({cancellation.reason})")
        failure = self.failures.pop(0) if self.failures else None
        if failure is not None:
            raise failure
        if request.source.read_bytes() == DAMAGED:
            raise SnapshotDamaged("the database is unreadable", subject=str(request.source))
        self._create_data_directory(request)

    def _create_data_directory(self, request: MemberRestoreRequest) -> None:
        self.requests.append(request)
        snap = request.data_dir / "member" / "snap"
        snap.mkdir(parents=True)
        request.data_dir.chmod(0o700)
        shutil.copyfile(request.database or request.source, snap / "db")
        (request.data_dir / "request.txt").write_text(f"{request.name} {request.token} {request.bump_revision}\n")
