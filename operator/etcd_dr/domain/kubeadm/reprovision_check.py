"""The rules for reprovisioning kubeadm machines that need only a snapshot and its control-plane files.

Readiness and the restore both apply these rules, so readiness cannot promise a result that the restore rejects. A rule
belongs in domain/kubeadm/machine_requirements.py only if it needs a machine or an option of the recovery.

Public keys are compared instead of certificates, because a renewed CA certificate still verifies the old credentials.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.kubeadm.reprovision_files import API_SERVER_MANIFEST, ReprovisionFiles
from etcd_dr.domain.kubeadm.settings import SETTINGS_CONFIG_MAPS, KubeadmSettings
from etcd_dr.domain.kubernetes_version import minor_release, sorted_versions
from etcd_dr.domain.nodes.bundled_etcd import KUBEADM_RELEASES
from etcd_dr.domain.nodes.expectations import ReprovisionProblem
from etcd_dr.domain.nodes.keys import fingerprint_pem
from etcd_dr.domain.nodes.kms import KMS_PREFIX
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile
from etcd_dr.domain.snapshots.key_files import ENCRYPTED_PREFIXES
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.reprovision_check import (
    CLUSTER_INFO,
    EXTENSION_AUTHENTICATION,
    ReprovisionCode,
    check_key_file,
    check_kms,
    cluster_info_cas,
    config_map_data,
    config_map_entry,
)
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import RecoveryError

SETTINGS_KEYS = {name: f"/configmaps/{name}".encode() for name in SETTINGS_CONFIG_MAPS}
"""The end of the etcd key of each ConfigMap with kubeadm's settings."""
_KUBERNETES_MINOR = re.compile(r"v?1\.(\d+)")
_KEY_PAIRS = {
    "ca.key": "ca.crt",
    "front-proxy-ca.key": "front-proxy-ca.crt",
    "etcd/ca.key": "etcd/ca.crt",
    "sa.key": "sa.pub",
}
_MAX_LISTED_PATHS = 4


def check_stored_settings(
    config_maps: Mapping[bytes, bytes],
    files: ReprovisionFiles,
    *,
    etcd_version: str,
    kubernetes_versions: Sequence[str] = (),
) -> Iterator[ReprovisionProblem]:
    """Check kubeadm's settings in a snapshot. `config_maps` holds the decrypted values of `SETTINGS_KEYS`."""
    if _needs_kms(config_maps, *SETTINGS_KEYS.values()):
        return
    suffixes = tuple(SETTINGS_KEYS.values())
    if any(key.endswith(suffixes) and value.startswith(ENCRYPTED_PREFIXES) for key, value in config_maps.items()):
        summary = "kubeadm's settings are encrypted at rest, and no stored EncryptionConfiguration decrypts them"
        yield ReprovisionProblem(code=ReprovisionCode.SECRETS_UNREADABLE, summary=summary)
        return
    try:
        settings = KubeadmSettings.parse(
            {name: config_map_data(config_maps, suffix) for name, suffix in SETTINGS_KEYS.items()}
        )
    except RecoveryError as error:
        yield ReprovisionProblem(code=ReprovisionCode.SETTINGS_UNREADABLE, summary=f"{error.message} ({error.subject})")
    else:
        problems = list(check_settings(settings, files, etcd_version=etcd_version))
        yield from problems
        if all(problem.code != ReprovisionCode.VERSION_CONFLICT for problem in problems):
            yield from _check_kubernetes_versions(settings, kubernetes_versions)


def _needs_kms(config_maps: Mapping[bytes, bytes], *suffixes: bytes) -> bool:
    """Return whether a ConfigMap can be checked only on new machines, with their plugin. `check_kms` reports that."""
    return any(key.endswith(suffixes) and value.startswith(KMS_PREFIX) for key, value in config_maps.items())


def _check_kubernetes_versions(settings: KubeadmSettings, running: Sequence[str]) -> Iterator[ReprovisionProblem]:
    """Report mixed versions. In a disaster, a restore still tries such a snapshot if the version skew allows it."""
    if len(set(map(minor_release, sorted_versions((settings.kubernetes_version, *running))))) > 1:
        yield ReprovisionProblem(
            code=ReprovisionCode.VERSION_CONFLICT,
            summary=f"the API servers run Kubernetes {' and '.join(running)}, but kubeadm would install "
            f"{settings.kubernetes_version} on all new machines",
        )


def check_settings(
    settings: KubeadmSettings, files: ReprovisionFiles, *, etcd_version: str
) -> Iterator[ReprovisionProblem]:
    """Yield the reasons why kubeadm cannot set up any machine for data that `etcd_version` wrote."""
    if settings.external_etcd:
        yield from _check_etcd_service(files)
        return
    data_version = EtcdVersion.parse(etcd_version)
    installable = _installable_etcd_versions(settings)
    if data_version and installable and not any(can_use_data(version, data_version) for version in installable):
        yield ReprovisionProblem(
            code=ReprovisionCode.VERSION_CONFLICT,
            summary=f"with the cluster's settings for Kubernetes {settings.kubernetes_version}, kubeadm would install "
            f"etcd {installable[-1].major}.{installable[-1].minor}, which cannot use the data of etcd {data_version}",
        )


def _check_etcd_service(files: ReprovisionFiles) -> Iterator[ReprovisionProblem]:
    if files.etcd_service is None:
        yield ReprovisionProblem(
            code=ReprovisionCode.EXTERNAL_ETCD,
            summary=f"etcd-dr cannot set up the cluster's external etcd on blank machines: {files.etcd_obstacle}",
            is_unknown=True,  # The user may have another way to set up the machines.
        )
        return
    for paths in {(pair.authority_key, pair.authority) for pair in files.etcd_service.key_pairs}:
        yield from _check_key_pair(files.optional, *paths)


def can_use_data(version: EtcdVersion, data_version: EtcdVersion) -> bool:
    """Return whether an etcd release has the minor version that wrote the data, or the next one."""
    return version.major == data_version.major and 0 <= version.minor - data_version.minor <= 1


def _installable_etcd_versions(settings: KubeadmSettings) -> list[EtcdVersion]:
    """Return the etcd versions that a kubeadm of the cluster's minor version may install, if they are known."""
    tags = [settings.etcd_image_tag]
    if not settings.etcd_image_tag and (minor := _KUBERNETES_MINOR.match(settings.kubernetes_version)):
        tags = [tag for _, tag in KUBEADM_RELEASES.get(int(minor[1]), ())]
    return [version for tag in tags if (version := EtcdVersion.parse(tag))]


def check_completeness(files: ReprovisionFiles) -> Iterator[ReprovisionProblem]:
    external = tuple(path for path in files.missing_identity if path in files.external_keys)
    missing = tuple(path for path in files.missing_identity if path not in external)
    if missing:
        subject = _describe_missing(missing) if files.identity else "the CA keys and the service account key are"
        yield ReprovisionProblem(
            code=ReprovisionCode.IDENTITY_MISSING,
            summary=f"{subject} not stored with the snapshot, so a reprovisioned cluster would reject existing credentials, "
            "such as tokens, kubeconfigs and the certificates of workers",
            paths=missing,
        )
    if external:
        yield ReprovisionProblem(
            code=ReprovisionCode.EXTERNAL_CA,
            summary=f"the cluster uses an external CA, so {_describe_missing(external)} not stored, and etcd-dr "
            "cannot issue certificates for new machines",
            paths=external,
        )
    if files.missing_referenced:
        yield ReprovisionProblem(
            code=ReprovisionCode.FILE_MISSING,
            summary=f"{_describe_missing(files.missing_referenced)} needed by a static pod, but not stored with the "
            "snapshot",
            paths=files.missing_referenced,
        )
    if files.identity and API_SERVER_MANIFEST not in files.kubeadm_manifests:
        yield ReprovisionProblem(
            code=ReprovisionCode.MANIFESTS_MISSING,
            summary="the API server's manifest is not stored, so the files that it needs are unknown",
            paths=(API_SERVER_MANIFEST,),
            is_unknown=True,
        )


def _describe_missing(paths: tuple[str, ...]) -> str:
    more = f" and {len(paths) - _MAX_LISTED_PATHS} more" if len(paths) > _MAX_LISTED_PATHS else ""
    return f"{', '.join(paths[:_MAX_LISTED_PATHS])}{more} {singular_or_plural(len(paths), 'is', 'are')}"


def check_key_pairs(files: ReprovisionFiles) -> Iterator[ReprovisionProblem]:
    directory = files.certificates_directory
    for private_name, public_name in _KEY_PAIRS.items():
        yield from _check_key_pair(files.identity, f"{directory}/{private_name}", f"{directory}/{public_name}")


def _check_key_pair(
    files: Mapping[str, ControlPlaneFile], private_path: str, public_path: str
) -> Iterator[ReprovisionProblem]:
    if private_path not in files or public_path not in files:
        return
    private_keys = [block.key for block in fingerprint_pem(files[private_path].body) if block.is_private]
    public_keys = [block.key for block in fingerprint_pem(files[public_path].body)]
    # The API server accepts every key in sa.pub, but kubeadm signs with the first certificate of a CA bundle.
    accepted = public_keys if public_path.endswith("/sa.pub") else public_keys[:1]
    if not private_keys or private_keys[0] not in accepted:
        yield ReprovisionProblem(
            code=ReprovisionCode.KEY_MISMATCH,
            summary=f"the stored {private_path} is not the private key of {public_path}",
            paths=(private_path, public_path),
        )


def check_authorities(files: ReprovisionFiles, config_maps: Mapping[bytes, bytes]) -> Iterator[ReprovisionProblem]:
    """Compare the stored CAs with the CAs that the cluster publishes.

    `config_maps` holds the decrypted values of `CLUSTER_INFO` and `EXTENSION_AUTHENTICATION`, by etcd key.
    """
    cluster_cas = cluster_info_cas(config_map_entry(config_maps, CLUSTER_INFO, "kubeconfig"))
    proxy_cas = config_map_entry(config_maps, EXTENSION_AUTHENTICATION, "requestheader-client-ca-file").encode()
    comparisons = (
        ("ca.crt", cluster_cas, "kube-public/cluster-info"),
        ("front-proxy-ca.crt", proxy_cas, "kube-system/extension-apiserver-authentication"),
    )
    for name, published, config_map in comparisons:
        file = files.identity_file(name)
        if file is None:
            continue
        path = f"{files.certificates_directory}/{name}"
        published_keys = {block.key for block in fingerprint_pem(published)}
        stored_keys = {block.key for block in fingerprint_pem(file.body) if block.certificate}
        if published_keys and published_keys.isdisjoint(stored_keys):
            yield ReprovisionProblem(
                code=ReprovisionCode.CA_MISMATCH,
                summary=f"the stored {path} is not the CA in the snapshot's ConfigMap {config_map}",
                paths=(path,),
            )
        elif not published_keys and not _needs_kms(config_maps, f"/configmaps/{config_map}".encode()):
            yield ReprovisionProblem(
                code=ReprovisionCode.CA_NOT_COMPARED,
                summary=f"cannot compare the stored {path} with the snapshot, which has no readable CA in the "
                f"ConfigMap {config_map}",
                paths=(path,),
                is_unknown=True,
            )


def check_encryption(
    files: ReprovisionFiles, trial: KeyFileTrial | None, *, has_encrypted_values: bool, uses_kms: bool
) -> Iterator[ReprovisionProblem]:
    """Evaluate encryption at rest. `trial` is the result for the stored EncryptionConfiguration, if it was tested."""
    path = files.encryption_config
    if path is None and (has_encrypted_values or uses_kms):
        yield ReprovisionProblem(
            code=ReprovisionCode.SECRETS_UNREADABLE,
            summary="the snapshot's Secrets are encrypted at rest, but the API server's EncryptionConfiguration is "
            "not stored",
        )
    elif path is not None and trial is not None:
        yield from check_key_file(path, trial)
    yield from check_kms(uses_kms=uses_kms)
