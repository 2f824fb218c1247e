"""Reads kubeadm's settings and the `ClusterRecords` from the recovered data, or from the API of a running cluster."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.kubeadm.cluster_records import COLLECTIONS, ClusterRecords
from etcd_dr.domain.kubeadm.reprovision_check import SETTINGS_KEYS
from etcd_dr.domain.kubeadm.reprovision_files import ReprovisionFiles
from etcd_dr.domain.kubeadm.settings import KubeadmSettings
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import StoredObject, read_object
from etcd_dr.errors import ConfigError, RecoveryError
from etcd_dr.ports.kubernetes import ClusterObjects
from etcd_dr.workflows.kubeadm.access import call_api, planned_setup, read_live_settings
from etcd_dr.workflows.kubeadm.kms_check import KmsResult
from etcd_dr.workflows.kubeadm.machine_files import USUAL_ENCRYPTION_CONFIG
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution

_CONFIG_MAP_DATA = ObjectField(2, "data")


@dataclass(frozen=True, slots=True)
class ClusterReader:
    execution: RecoveryExecution
    files: ReprovisionFiles
    database: Path
    kms: KmsResult

    def read_cluster(self) -> tuple[KubeadmSettings, ClusterRecords]:
        if self.execution.plan.expected is None:
            return read_live_settings(self.execution), ClusterRecords(self.read_objects(COLLECTIONS))
        config_maps = {}
        objects = []
        prefix = b""
        for key, stored in self._read_database((b"/configmaps/kube-", *COLLECTIONS)):
            name = next((name for name, suffix in SETTINGS_KEYS.items() if key.endswith(suffix)), None)
            if name is not None:
                self._raise_if_encrypted(name, stored)
                config_maps[name] = stored.body.entries(_CONFIG_MAP_DATA)
                prefix = key.rpartition(b"/configmaps/")[0]
            elif any(part in key for part in COLLECTIONS):
                objects.append(stored)
        return KubeadmSettings.parse(config_maps), ClusterRecords(objects, prefix.decode(errors="replace"))

    def read_objects(self, collections: Mapping[bytes, str]) -> list[StoredObject]:
        """Return the objects of a mapping like `COLLECTIONS`. An object that cannot be decrypted is a placeholder."""
        if self.execution.plan.expected is not None:
            return [stored for _, stored in self._read_database(tuple(collections))]

        def list_all(objects: ClusterObjects) -> list[StoredObject]:
            deadline = self.execution.limits.change_deadline
            return [stored for path in collections.values() for stored in objects.list_objects(path, deadline=deadline)]

        return call_api(self.execution, list_all)

    def _read_database(self, words: Sequence[bytes]) -> Iterator[tuple[bytes, StoredObject]]:
        decryptor = None
        if (key_file := self.files.referenced.get(self.files.encryption_config or "")) is not None:
            with suppress(ConfigError):  # The verification of the files reports an invalid file.
                decryptor = self.kms.read_keys(key_file.body, key_file.name)
        stop = self.execution.context.raise_if_cancelled
        for key, record in boltdb.records_with(self.database, words, scratch=self.database.parent, stop=stop):
            value = KeyVersion.parse(record).value or b""
            if stored := read_object(key, decryptor.decrypt(key, value) if decryptor is not None else value):
                yield key, stored

    def _raise_if_encrypted(self, name: str, stored: StoredObject) -> None:
        if not stored.encrypted:
            return
        path = self.files.encryption_config or USUAL_ENCRYPTION_CONFIG
        advice = f"Copy the cluster's EncryptionConfiguration to {path} on {planned_setup(self.execution).first_node}."
        if self.kms.problems:
            advice = f"The recovery cannot continue until this is fixed: {'; '.join(self.kms.problems)}."
        raise RecoveryError(
            f"cannot decrypt kubeadm's settings, which are encrypted with {stored.encrypted}",
            subject=name,
            next_step=advice,
        )
