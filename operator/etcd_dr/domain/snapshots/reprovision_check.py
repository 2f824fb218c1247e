"""The problems that prevent reprovisioning, and the checks that all platforms share."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterator, Mapping
from enum import StrEnum

import yaml

from etcd_dr.domain.nodes.expectations import ReprovisionProblem
from etcd_dr.domain.nodes.keys import fingerprint_pem
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import read_object
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.yaml_loader import load_yaml

CLUSTER_INFO = b"/configmaps/kube-public/cluster-info"
EXTENSION_AUTHENTICATION = b"/configmaps/kube-system/extension-apiserver-authentication"
ROOT_CA = b"/configmaps/kube-system/kube-root-ca.crt"
_CONFIG_MAP_DATA = ObjectField(2, "data")


class ReprovisionCode(StrEnum):
    """The codes of `ReprovisionProblem`. They are stable, and are listed in docs/concepts/recovery-readiness.md."""

    IDENTITY_MISSING = "rebuild.identity_missing"
    FILE_MISSING = "rebuild.file_missing"
    FILES_UNREADABLE = "rebuild.files_unreadable"
    CA_MISMATCH = "rebuild.ca_mismatch"
    KEY_MISMATCH = "rebuild.key_mismatch"
    SECRETS_UNREADABLE = "rebuild.secrets_unreadable"
    SETTINGS_UNREADABLE = "rebuild.settings_unreadable"
    VERSION_CONFLICT = "rebuild.version_conflict"
    EXTERNAL_CA = "rebuild.external_ca"
    NO_SNAPSHOT = "rebuild.no_snapshot"
    # These codes always leave the answer unknown.
    CA_NOT_COMPARED = "rebuild.ca_not_compared"
    EXTERNAL_ETCD = "rebuild.external_etcd"
    KMS = "rebuild.kms"
    MANIFESTS_MISSING = "rebuild.manifests_missing"
    NOT_KUBEADM = "rebuild.not_kubeadm"
    KEPT_ELSEWHERE = "rebuild.kept_elsewhere"
    STORE_LOCATION = "rebuild.store_location"
    NOT_CHECKED = "rebuild.not_checked"
    FILES_OUTDATED = "rebuild.files_outdated"
    # This code is a note, which does not change the answer.
    OLDER_FILES = "rebuild.older_files"


def published_authorities(config_maps: Mapping[bytes, bytes]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the key fingerprints of the cluster's CAs and of the front proxy's CAs. Talos has no `cluster-info`."""
    cluster_cas = (
        config_map_entry(config_maps, ROOT_CA, "ca.crt").encode()
        or cluster_info_cas(config_map_entry(config_maps, CLUSTER_INFO, "kubeconfig"))
        or config_map_entry(config_maps, EXTENSION_AUTHENTICATION, "client-ca-file").encode()
    )
    proxy_cas = config_map_entry(config_maps, EXTENSION_AUTHENTICATION, "requestheader-client-ca-file").encode()
    return _key_fingerprints(cluster_cas), _key_fingerprints(proxy_cas)


def _key_fingerprints(pem: bytes) -> tuple[str, ...]:
    return tuple(sorted({block.key for block in fingerprint_pem(pem)}))


def config_map_entry(config_maps: Mapping[bytes, bytes], suffix: bytes, entry: str) -> str:
    # If several clusters share etcd, it is unknown which one the files belong to.
    is_unique = sum(key.endswith(suffix) for key in config_maps) == 1
    return config_map_data(config_maps, suffix).get(entry, "") if is_unique else ""


def config_map_data(config_maps: Mapping[bytes, bytes], suffix: bytes) -> Mapping[str, str]:
    """Return the entries of the last readable ConfigMap whose key ends with `suffix`."""
    matches = [read_object(key, value) for key, value in config_maps.items() if key.endswith(suffix)]
    stored = next(filter(None, reversed(matches)), None)
    try:
        return stored.body.entries(_CONFIG_MAP_DATA) if stored is not None else {}
    except MalformedProtobuf:
        return {}


def cluster_info_cas(kubeconfig: str) -> bytes:
    try:
        clusters = load_yaml(kubeconfig)["clusters"]
        return b"\n".join(b64decode(entry["cluster"]["certificate-authority-data"]) for entry in clusters)
    except (yaml.YAMLError, LookupError, TypeError, ValueError):
        return b""


def check_key_file(path: str, trial: KeyFileTrial) -> Iterator[ReprovisionProblem]:
    if not trial.decrypts_all:
        yield ReprovisionProblem(
            code=ReprovisionCode.SECRETS_UNREADABLE,
            summary=f"the stored {path} decrypts {trial.opened} of {trial.tried} sampled encrypted objects "
            f"({trial.problem})",
            paths=(path,),
        )


def check_kms(*, uses_kms: bool) -> Iterator[ReprovisionProblem]:
    if uses_kms:
        yield ReprovisionProblem(
            code=ReprovisionCode.KMS,
            summary="the snapshot has objects that are encrypted with a key in a KMS, which is not in the backup",
            is_unknown=True,
        )
