"""Verifies a snapshot's control-plane files against its database, for a rebuild on blank machines.

The check runs when a snapshot is taken, because the operator has no key to decrypt the files later. Verifications and
drills repeat it with the stored files. The rules are in `domain/kubeadm/reprovision_check.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from etcd_dr.domain.kubeadm.reprovision_check import (
    check_authorities,
    check_completeness,
    check_encryption,
    check_key_pairs,
    check_stored_settings,
)
from etcd_dr.domain.kubeadm.reprovision_files import select_rebuild_files
from etcd_dr.domain.nodes.expectations import Expectations, RebuildProblem
from etcd_dr.domain.snapshots.companions import CompanionFile
from etcd_dr.domain.snapshots.file_coverage import FileCoverage, machine_config_host
from etcd_dr.domain.snapshots.file_sources import find_files_snapshot
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.rebuild_check import RebuildCode, check_kms
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, ObjectMissing, SnapshotDamaged
from etcd_dr.ports.encryption_at_rest import ReadKeys
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.companions import read_companions
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.control_plane_data import ControlPlaneData, read_control_plane_data
from etcd_dr.workflows.snapshots.key_files import (
    KeyFileDependencies,
    try_key_file,
)


def with_rebuild_check(
    expects: Expectations,
    database: Path,
    files: Sequence[CompanionFile],
    *,
    is_talos: bool,
    etcd_version: str,
    trials: Sequence[KeyFileTrial],
    dependencies: KeyFileDependencies,
) -> Expectations:
    """Return `expects` with the result of the check, if the database belongs to a Kubernetes cluster.

    `trials` adds the results for encrypted objects other than Secrets. Errors other than Cancelled are only logged.
    """
    if not expects.is_kubernetes or dependencies.key_files is None:
        return expects
    try:
        data = read_control_plane_data(database, dependencies.context)
        if is_talos:
            problems = _check_machine_configs(data, files, dependencies.key_files.read, etcd_version=etcd_version)
            return expects.replace(rebuild=tuple(problems), control_plane=data.facts)
        # A hosted control plane can have kubeadm's ConfigMap, but its API server is not a pod of the same cluster.
        if data.has_kubeadm_config and (data.has_api_server_pod or select_rebuild_files(files).kubeadm_manifests):
            problems = _check(
                data,
                files,
                dependencies.key_files.read,
                trials=trials,
                etcd_version=etcd_version,
                kubernetes_versions=expects.kubernetes_versions or (),
            )
            return expects.replace(rebuild=tuple(problems), control_plane=data.facts)
    except Cancelled:
        raise
    except Exception as error:  # noqa: BLE001 - a failure of this check must not fail the snapshot
        code = error.code if isinstance(error, EtcdDrError) else type(error).__name__
        dependencies.context.events.emit("rebuild.not_checked", level="warning", error_code=code)
        return expects
    summary = "kubeadm does not manage this control plane, so the files that a rebuild needs are unknown"
    return expects.replace(rebuild=(RebuildProblem(code=RebuildCode.NOT_KUBEADM, summary=summary, is_unknown=True),))


def with_stored_rebuild_check(
    expects: Expectations,
    database: Path,
    snapshot: Snapshot,
    *,
    trials: Sequence[KeyFileTrial],
    dependencies: KeyFileDependencies,
) -> Expectations:
    """Like `with_rebuild_check`, but read the control-plane files that a rebuild would use from the store."""
    if not expects.is_kubernetes:
        return expects
    files: Sequence[CompanionFile] = ()
    try:
        holder = _find_files(snapshot, dependencies.archive)
        if holder is not snapshot:
            expects = expects.replace(rebuild=None)  # An earlier result may refer to other files.
        expects = expects.replace(rebuild_files_from=None if holder is snapshot else holder.summary.id)
        if (companions := holder.manifest.companions) is not None:
            files = read_companions(dependencies.archive, holder.id, companions, decoder=dependencies.decoder)
    except Cancelled:
        raise
    except EtcdDrError as error:
        problem = RebuildProblem(
            code=RebuildCode.FILES_UNREADABLE,
            summary=f"cannot read the snapshot's control-plane files: {error.message}",
            is_unknown=not isinstance(error, SnapshotDamaged | ObjectMissing),
        )
        earlier = [other for other in expects.rebuild or () if other.code != problem.code]
        return expects.replace(rebuild=(problem, *earlier))
    return with_rebuild_check(
        expects,
        database,
        files,
        is_talos=snapshot.summary.source_kind == "talos",
        etcd_version=snapshot.summary.etcd_version or "",
        trials=trials,
        dependencies=dependencies,
    )


def _find_files(snapshot: Snapshot, archive: Archive) -> Snapshot:
    if snapshot.summary.file_coverage == FileCoverage.COMPLETE or snapshot.summary.source_kind == "import":
        return snapshot
    return find_files_snapshot(snapshot, read_catalog(archive, with_hidden=False).around(snapshot.summary.id).snapshots)


def _check_machine_configs(
    data: ControlPlaneData, files: Sequence[CompanionFile], read_keys: ReadKeys, *, etcd_version: str
) -> Iterator[RebuildProblem]:
    """Yield the first problem of each kind. Readiness reports missing configurations from the manifest."""
    # Imported here so that a snapshot on another platform does not load the Talos models.
    from etcd_dr.domain.talos.reprovision_check import check_machine_config  # noqa: PLC0415

    problems: dict[str, RebuildProblem] = {}
    for file in files:
        if machine_config_host(file.name):
            trial = try_key_file(file, data.samples, read_keys, is_in_use=True)
            for problem in check_machine_config(file, data.facts, trial, etcd_version=etcd_version):
                problems.setdefault(problem.code, problem)
    yield from problems.values()
    yield from check_kms(uses_kms=data.uses_kms)


def _check(
    data: ControlPlaneData,
    files: Sequence[CompanionFile],
    read_keys: ReadKeys,
    *,
    trials: Sequence[KeyFileTrial],
    etcd_version: str,
    kubernetes_versions: Sequence[str] = (),
) -> Iterator[RebuildProblem]:
    selection = select_rebuild_files(files)
    if data.has_external_ca and not selection.external_keys:  # The controller manager's manifest is not stored.
        selection = replace(selection, external_keys=(f"{selection.certificates_directory}/ca.key",))
    key_file = selection.referenced.get(selection.encryption_config or "")
    config_maps = data.config_maps
    trial = None
    if key_file is not None:
        secrets_trial = try_key_file(key_file, data.samples, read_keys, is_in_use=True)
        trial = next(
            (other for other in trials if other.name == key_file.name and not other.decrypts_all), secrets_trial
        )
        with suppress(ConfigError):  # The trial reports an invalid file.
            keys = read_keys(key_file.body, key_file.name)
            config_maps = {key: keys.decrypt(key, value) for key, value in config_maps.items()}
    yield from check_completeness(selection)
    yield from check_stored_settings(
        config_maps,
        selection,
        etcd_version=etcd_version,
        kubernetes_versions=kubernetes_versions,
    )
    yield from check_key_pairs(selection)
    yield from check_authorities(selection, config_maps)
    yield from check_encryption(selection, trial, has_encrypted_values=bool(data.samples), uses_kms=data.uses_kms)
