"""Reads the parts of a Kubernetes database that control-plane files are compared with."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.nodes.expectations import ControlPlaneFacts
from etcd_dr.domain.nodes.kms import KMS_PREFIX
from etcd_dr.domain.objects.components import API_SERVER_KEYS, CONTROL_PLANE_ROLE, NODE_KEYS
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.domain.snapshots.reprovision_check import (
    CLUSTER_INFO,
    EXTENSION_AUTHENTICATION,
    ROOT_CA,
    published_authorities,
)
from etcd_dr.ports.context import Context
from etcd_dr.workflows.snapshots.key_files import EncryptedSample, sample_encrypted_values

_SECRETS = b"/secrets/"
_CONFIG_MAPS = (CLUSTER_INFO, EXTENSION_AUTHENTICATION, ROOT_CA)
_CONTROLLER_MANAGER_KEYS = b"/pods/kube-system/kube-controller"
_NO_SIGNING_KEY = encode_field(3, "--cluster-signing-key-file=")  # an entire word of a container's command
_HEAD_BYTES = 64  # enough for the fields of a record that precede its value
_API_SERVER_IMAGE = re.compile(rb"kube-apiserver[\w-]*:v1\.(\d{1,3})\.")
_TALOS_OS_IMAGE = re.compile(rb"Talos \(v1\.(\d{1,3})\.")


@dataclass(slots=True)
class ControlPlaneData:
    config_maps: dict[bytes, bytes] = field(default_factory=dict)
    samples: Sequence[EncryptedSample] = ()
    """The oldest Secrets of each encryption key."""
    uses_kms: bool = False
    has_external_ca: bool = False
    has_api_server_pod: bool = False
    kubernetes_minors: set[int] = field(default_factory=set)
    talos_minors: set[int] = field(default_factory=set)

    @property
    def facts(self) -> ControlPlaneFacts:
        cluster_cas, proxy_cas = published_authorities(self.config_maps)
        first_uses = {sample.encryption_key: sample.revision for sample in reversed(self.samples)}
        return ControlPlaneFacts(
            cluster_cas=cluster_cas,
            proxy_cas=proxy_cas,
            encryption_keys_since=max(first_uses.values(), default=0),
            kubernetes_version=f"1.{min(self.kubernetes_minors)}" if self.kubernetes_minors else "",
            talos_version=f"1.{min(self.talos_minors)}" if self.talos_minors else "",
        )


def read_control_plane_data(database: Path, context: Context, config_maps: Sequence[bytes] = ()) -> ControlPlaneData:
    """`config_maps` has the key suffixes of additional ConfigMaps to read from the `kube-` namespaces."""
    suffixes = (*_CONFIG_MAPS, *config_maps)
    data = ControlPlaneData()
    # Only the start of each key is searched, which is too short for the full names of the ConfigMaps.
    words = [b"/configmaps/kube-", API_SERVER_KEYS, _CONTROLLER_MANAGER_KEYS, _SECRETS, NODE_KEYS]

    def secrets() -> Iterator[tuple[bytes, memoryview]]:
        for key, record in boltdb.records_with(
            database, words, scratch=database.parent, stop=context.raise_if_cancelled
        ):
            if _SECRETS in key:
                data.uses_kms |= KMS_PREFIX in bytes(record[: len(key) + _HEAD_BYTES])
                yield key, record
            elif key.endswith(suffixes):
                data.config_maps[key] = KeyVersion.parse(record).value or b""
                data.uses_kms |= data.config_maps[key].startswith(KMS_PREFIX)
            elif _CONTROLLER_MANAGER_KEYS in key:
                data.has_external_ca |= _NO_SIGNING_KEY in bytes(record)
            elif API_SERVER_KEYS in key:
                data.has_api_server_pod = True
                data.kubernetes_minors.update(map(int, _API_SERVER_IMAGE.findall(bytes(record))))
            elif NODE_KEYS in key and CONTROL_PLANE_ROLE in bytes(record):
                data.talos_minors.update(map(int, _TALOS_OS_IMAGE.findall(bytes(record))))

    data.samples = sample_encrypted_values(secrets(), context)
    return data
