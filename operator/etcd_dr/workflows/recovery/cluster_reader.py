"""Reads kubeadm's settings and the `ClusterRecords` from the recovered data, or from the API of a running cluster."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.nodes.kubeadm import SETTINGS_CONFIG_MAPS, KubeadmSettings
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import StoredObject, read_object
from etcd_dr.domain.recovery.cluster_records import COLLECTIONS, ClusterRecords
from etcd_dr.domain.snapshots.rebuild_files import RebuildFiles
from etcd_dr.errors import ConfigError
from etcd_dr.ports.encryption_at_rest import ReadKeys
from etcd_dr.ports.kubernetes import ClusterObjects
from etcd_dr.workflows.recovery.execution import RecoveryExecution
from etcd_dr.workflows.recovery.kubeadm_access import call_api, read_live_settings

_CONFIG_MAP_DATA = ObjectField(2, "data")


def read_cluster(
    execution: RecoveryExecution, files: RebuildFiles, database: Path
) -> tuple[KubeadmSettings, ClusterRecords]:
    if execution.plan.expected is not None:
        return _read_database(execution, files, database)

    def list_all(objects: ClusterObjects) -> list[StoredObject]:
        deadline = execution.limits.change_deadline
        return [stored for path in COLLECTIONS.values() for stored in objects.list_objects(path, deadline=deadline)]

    return read_live_settings(execution), ClusterRecords(call_api(execution, list_all))


def _read_database(
    execution: RecoveryExecution, files: RebuildFiles, database: Path
) -> tuple[KubeadmSettings, ClusterRecords]:
    decryptor = None
    if (key_file := files.referenced.get(files.encryption_config or "")) is not None:
        with suppress(ConfigError):  # The verification of the files reports an invalid file.
            decryptor = key_reader(execution)(key_file.body, key_file.name)
    config_maps = {}
    objects = []
    prefix = b""
    words = (b"/configmaps/kube-", *COLLECTIONS)
    stop = execution.context.raise_if_cancelled
    for key, record in boltdb.records_with(database, words, scratch=database.parent, stop=stop):
        name = next((name for name in SETTINGS_CONFIG_MAPS if key.endswith(f"/configmaps/{name}".encode())), None)
        if name is None and not any(part in key for part in COLLECTIONS):
            continue
        value = KeyVersion.parse(record).value or b""
        stored = read_object(key, decryptor.decrypt(key, value) if decryptor is not None else value)
        if stored is not None and name is not None:
            config_maps[name] = stored.body.entries(_CONFIG_MAP_DATA)
            prefix = key.rpartition(b"/configmaps/")[0]
        elif stored is not None:
            objects.append(stored)
    return KubeadmSettings.parse(config_maps), ClusterRecords(objects, prefix.decode(errors="replace"))


def key_reader(execution: RecoveryExecution) -> ReadKeys:
    key_files = execution.ports.tools.key_files
    if key_files is None:
        raise AssertionError("the recovery's dependencies cannot parse an EncryptionConfiguration")
    return key_files.read
