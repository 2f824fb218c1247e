"""Checks whether kubeadm can set up blank machines from a snapshot and its control-plane files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from etcd_dr.domain.kubeadm.reprovision_check import (
    SETTINGS_KEYS,
    check_authorities,
    check_completeness,
    check_encryption,
    check_key_pairs,
    check_stored_settings,
)
from etcd_dr.domain.kubeadm.reprovision_files import select_reprovision_files
from etcd_dr.domain.kubeadm.settings import KUBEADM_CONFIG
from etcd_dr.domain.nodes.expectations import Expectations, ReprovisionProblem
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.errors import ConfigError
from etcd_dr.ports.context import Context
from etcd_dr.ports.encryption_at_rest import ReadKeys
from etcd_dr.workflows.snapshots.control_plane_data import ControlPlaneData, read_control_plane_data
from etcd_dr.workflows.snapshots.key_files import try_key_file
from etcd_dr.workflows.snapshots.reprovision_check import BackupContents

_CONFIG_MAPS = tuple(SETTINGS_KEYS.values())
_NOT_KUBEADM = ReprovisionProblem(
    code=ReprovisionCode.NOT_KUBEADM,
    summary="kubeadm does not manage this control plane, so the files that reprovisioning needs are unknown",
    is_unknown=True,
)


def check_kubeadm_files(expects: Expectations, backup: BackupContents) -> Expectations:
    data = backup.read_data(_CONFIG_MAPS)
    if not _is_managed_by_kubeadm(data, backup.files):
        return expects.replace(reprovision=(_NOT_KUBEADM,))
    problems = _check(data, backup, kubernetes_versions=expects.kubernetes_versions or ())
    return expects.replace(reprovision=tuple(problems), control_plane=data.facts)


def check_reprovision_files(
    database: Path, files: Sequence[ControlPlaneFile], *, read_keys: ReadKeys, context: Context, etcd_version: str = ""
) -> tuple[ReprovisionProblem, ...]:
    """Return the problems that would keep a reprovisioned kubeadm control plane from being the same cluster.

    `database` is the snapshot's intact, unencrypted file, and `files` are all of its control-plane files. An empty
    result means that every check ran and passed. A check that cannot be completed yields a problem with `is_unknown`
    set. `etcd_version` is the version that wrote the database, if it is known.
    """
    backup = BackupContents(partial(read_control_plane_data, database, context), files, read_keys, etcd_version)
    return tuple(_check(backup.read_data(_CONFIG_MAPS), backup))


def _is_managed_by_kubeadm(data: ControlPlaneData, files: Sequence[ControlPlaneFile]) -> bool:
    if not any(key.endswith(SETTINGS_KEYS[KUBEADM_CONFIG]) for key in data.config_maps):
        return False
    # A hosted control plane can have kubeadm's ConfigMap, but its API server is not a pod of the same cluster.
    return data.has_api_server_pod or bool(select_reprovision_files(files).kubeadm_manifests)


def _check(
    data: ControlPlaneData, backup: BackupContents, *, kubernetes_versions: Sequence[str] = ()
) -> Iterator[ReprovisionProblem]:
    selection = select_reprovision_files(backup.files)
    if data.has_external_ca and not selection.external_keys:  # The controller manager's manifest is not stored.
        selection = replace(selection, external_keys=(f"{selection.certificates_directory}/ca.key",))
    key_file = selection.referenced.get(selection.encryption_config or "")
    config_maps = data.config_maps
    trial = None
    if key_file is not None:
        secrets_trial = try_key_file(key_file, data.samples, backup.read_keys, is_in_use=True)
        trial = next(
            (other for other in backup.trials if other.name == key_file.name and not other.decrypts_all), secrets_trial
        )
        with suppress(ConfigError):  # The trial reports an invalid file.
            keys = backup.read_keys(key_file.body, key_file.name)
            config_maps = {key: keys.decrypt(key, value) for key, value in config_maps.items()}
    yield from check_completeness(selection)
    yield from check_stored_settings(
        config_maps,
        selection,
        etcd_version=backup.etcd_version,
        kubernetes_versions=kubernetes_versions,
    )
    yield from check_key_pairs(selection)
    yield from check_authorities(selection, config_maps)
    yield from check_encryption(selection, trial, has_encrypted_values=bool(data.samples), uses_kms=data.uses_kms)
