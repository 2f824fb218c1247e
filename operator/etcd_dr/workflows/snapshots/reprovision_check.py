"""Verifies a snapshot's control-plane files against its database, for reprovisioning.

The check runs when a snapshot is taken, because the operator has no key to decrypt the files later. Verifications and
drills repeat it with the stored files. A platform implements it in `workflows/<platform>/reprovision_check.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from etcd_dr.domain.nodes.expectations import Expectations, ReprovisionProblem
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.file_coverage import FileCoverage
from etcd_dr.domain.snapshots.file_sources import find_files_snapshot
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Cancelled, EtcdDrError, IdentityMissing, ObjectMissing, SnapshotDamaged
from etcd_dr.ports.encryption_at_rest import ReadKeys
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.control_plane_files import read_control_plane_files
from etcd_dr.workflows.platforms import reprovision_check
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.control_plane_data import ControlPlaneData, read_control_plane_data
from etcd_dr.workflows.snapshots.key_files import (
    KeyFileDependencies,
)


@dataclass(frozen=True, slots=True)
class BackupContents:
    """A snapshot's data and the control-plane files to compare with it."""

    read_data: Callable[[Sequence[bytes]], ControlPlaneData]
    """Reads the database, including the ConfigMaps whose keys have the given suffixes."""
    files: Sequence[ControlPlaneFile]
    read_keys: ReadKeys
    etcd_version: str
    """The version that wrote the database, or an empty string if it is unknown."""
    trials: Sequence[KeyFileTrial] = ()
    """The results of decrypting objects other than Secrets."""


ReprovisionCheck = Callable[[Expectations, BackupContents], Expectations]
"""Returns the expectations with the problems that would keep blank machines from being set up from the backup."""


def with_reprovision_check(
    expects: Expectations,
    database: Path,
    files: Sequence[ControlPlaneFile],
    *,
    source: str,
    etcd_version: str,
    trials: Sequence[KeyFileTrial],
    dependencies: KeyFileDependencies,
) -> Expectations:
    """Return `expects` with the result of the check, if the database belongs to a Kubernetes cluster.

    `source` is the API through which the snapshot was taken. Errors other than Cancelled are only logged.
    """
    if not expects.is_kubernetes or dependencies.key_files is None:
        return expects
    try:
        read_data = partial(read_control_plane_data, database, dependencies.context)
        backup = BackupContents(read_data, files, dependencies.key_files.read, etcd_version, trials)
        return reprovision_check(source)(expects, backup)
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - a failure of this check must not fail the snapshot
        code = error.code if isinstance(error, EtcdDrError) else type(error).__name__
        dependencies.context.events.emit("rebuild.not_checked", level="warning", error_code=code)
        return expects


def with_stored_reprovision_check(
    expects: Expectations,
    database: Path,
    snapshot: Snapshot,
    *,
    trials: Sequence[KeyFileTrial],
    dependencies: KeyFileDependencies,
) -> Expectations:
    """Like `with_reprovision_check`, but read the control-plane files that reprovisioning would use from the store."""
    if not expects.is_kubernetes:
        return expects
    files: Sequence[ControlPlaneFile] = ()
    try:
        holder = _find_files(snapshot, dependencies.archive)
        if holder is not snapshot:
            expects = expects.replace(reprovision=None)  # An earlier result may refer to other files.
        expects = expects.replace(reprovision_files_from=None if holder is snapshot else holder.summary.id)
        if (control_plane_files := holder.manifest.control_plane_files) is not None:
            files = read_control_plane_files(
                dependencies.archive, holder.id, control_plane_files, decoder=dependencies.decoder
            )
    except Cancelled:
        raise
    except IdentityMissing:  # The operator drills its own copy without the key. That is no fault of the stored files.
        return expects
    except EtcdDrError as error:
        problem = ReprovisionProblem(
            code=ReprovisionCode.FILES_UNREADABLE,
            summary=f"cannot read the snapshot's control-plane files: {error.message}",
            is_unknown=not isinstance(error, SnapshotDamaged | ObjectMissing),
        )
        earlier = [other for other in expects.reprovision or () if other.code != problem.code]
        return expects.replace(reprovision=(problem, *earlier))
    return with_reprovision_check(
        expects,
        database,
        files,
        source=snapshot.summary.source_kind,
        etcd_version=snapshot.summary.etcd_version or "",
        trials=trials,
        dependencies=dependencies,
    )


def _find_files(snapshot: Snapshot, archive: Archive) -> Snapshot:
    if snapshot.summary.file_coverage == FileCoverage.COMPLETE or snapshot.summary.source_kind == "import":
        return snapshot
    return find_files_snapshot(snapshot, read_catalog(archive, with_hidden=False).around(snapshot.summary.id).snapshots)
