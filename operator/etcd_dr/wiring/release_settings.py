"""Converts an installed release's configuration into settings that are valid on a control-plane node.

The result is built from a list of accepted settings, so a new setting has no effect here until it is added. It contains
no path on this machine, no program and no address of a member or node. Each file is a copy in memory of the Secret or
ConfigMap that the pod mounts.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_dr.adapters.kubernetes.releases import CONFIG_PATH, PodValue, Release
from etcd_dr.adapters.memory_files import create_memory_file
from etcd_dr.config.cluster import ClusterSection, HealthSection
from etcd_dr.config.helm_values import CREDENTIAL_ASSIGNMENTS, add_pod_defaults
from etcd_dr.config.load import parse_config
from etcd_dr.config.model import SIGNING_SECRET_VARIABLE, Config, EncryptionSection, TrustSection
from etcd_dr.config.store_keys import default_signing_key
from etcd_dr.config.stores.bucket import BucketSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.members.urls import is_loopback, url_host_port
from etcd_dr.errors import ConfigError

_CLUSTER_SETTINGS = ("name", "store", "schedule", "objectives", "retention", "change_log", "drill", "mass_deletion")
_VARIABLE_PREFIXES = ("ETCD_DR_", "AWS_", "AZURE_STORAGE_", "GOOGLE_APPLICATION_CREDENTIALS", SIGNING_SECRET_VARIABLE)
_CREDENTIAL_VARIABLES = {
    "s3": ("access_key_file", "secret_key_file", "session_token_file"),
    "azure": ("connection_string_file", "account_key_file", "sas_token_file"),
}
"""The settings for which a variable can contain the secret itself."""
_GOOGLE_KEY_TYPES = ("service_account", "authorized_user")
"""The other types of credentials refer to files, URLs and programs in the pod."""


@dataclass(frozen=True, slots=True)
class ReleaseSettings:
    """The settings of one cluster of a release."""

    release: str
    config: Config
    default_signing_key: Path | None
    origins: Mapping[str, str]
    """The Secret or ConfigMap of each file in `config`, by path."""
    omitted_copies: tuple[str, ...]
    has_ready_pod: bool

    @property
    def cluster(self) -> ClusterSection:
        return self.config.clusters[0]


class ReleaseReader:
    """Reads a trusted release. All methods raise ConfigError or KubernetesError."""

    def __init__(self, release: Release) -> None:
        self.release = release
        self._origins: dict[str, str] = {}
        self._variables = release.read_variables(_VARIABLE_PREFIXES)
        for value in self._variables.values():
            _reject_config_map(value)
            if value.kind == "Deployment" and b"$(" in value.content:
                raise ConfigError(f"its variable {value.key} refers to another variable, and is valid only in a pod")
        self._environment = {name: value.content.decode(errors="replace") for name, value in self._variables.items()}
        self.pod_config = parse_config(
            release.read_configuration(), self._environment, subject="", directory=Path(CONFIG_PATH).parent
        )

    def settings_of(self, cluster: ClusterSection) -> ReleaseSettings:
        config = self.pod_config
        stores = [self._adopt_store(config.store(cluster.store))]
        for copy in cluster.copies:
            with suppress(ConfigError):  # The operator checks such a copy, and it is not faulty just because of this.
                stores.append(self._adopt_store(config.store(copy.store)))
        names = {store.name for store in stores}

        settings = {name: getattr(cluster, name) for name in _CLUSTER_SETTINGS if name in cluster.model_fields_set}
        if copies := tuple(copy for copy in cluster.copies if copy.store in names):
            settings["copies"] = copies
        if cluster.health.thresholds:
            settings["health"] = HealthSection(thresholds=cluster.health.thresholds)
        adopted = Config.model_validate({}, context={SIGNING_SECRET_VARIABLE: config.signing_secret}).model_copy(
            update={
                "clusters": (ClusterSection.model_construct(**settings),),
                "stores": tuple(stores),
                "encryption": self._adopt_encryption(config.encryption),
                **({"trust": self._adopt_trust(config.trust)} if config.trust is not None else {}),
            }
        )
        return ReleaseSettings(
            release=self.release.name,
            config=adopted,
            default_signing_key=self._copy_optional(default_signing_key(config)),
            origins=self._origins,
            omitted_copies=tuple(copy.store for copy in cluster.copies if copy.store not in names),
            has_ready_pod=self.release.has_ready_pod,
        )

    def with_pod_defaults(self, store: StoreSection) -> StoreSection:
        """Return the store with the endpoint, region or account that the pod's variables specify."""
        if not isinstance(store.settings, BucketSection):
            return store
        values = store.settings.model_dump(exclude_unset=True, exclude_none=True)
        specified = set(values)
        add_pod_defaults(store.kind, values, self._environment, {})
        defaults = {name: value for name, value in values.items() if name not in specified}
        return store.model_copy(update={store.kind: store.settings.model_copy(update=defaults)})

    def _adopt_store(self, store: StoreSection) -> StoreSection:
        store = self.with_pod_defaults(store)
        bucket = store.settings
        if not isinstance(bucket, BucketSection):
            raise ConfigError(f"its store {store.name} is a directory in the operator's pod")
        endpoint = dict(bucket)["endpoint"] or ""
        is_sidecar = is_loopback(endpoint) and not self.release.uses_host_network
        if is_sidecar or self.release.is_service(url_host_port(endpoint)[0]):
            raise ConfigError(f"the endpoint of its store {store.name}, {endpoint}, is valid only in a pod")
        files = {name: self._copy(path, is_public=name == "ca_file") for name, path in bucket if isinstance(path, Path)}
        if not bucket.credential_paths:
            files |= self._credentials_from_variables(store.kind)
        bucket = bucket.model_copy(update=files)
        if not bucket.credential_paths or (store.gcs is not None and not _is_google_key(bucket.credential_paths[0])):
            raise ConfigError(f"its store {store.name} uses the cloud identity of the operator's pod")
        return store.model_copy(update={store.kind: bucket})

    def _credentials_from_variables(self, kind: str) -> dict[str, Path]:
        if kind == "gcs":
            path = self._environment.get("GOOGLE_APPLICATION_CREDENTIALS")
            return {"credentials_file": self._copy(Path(path))} if path else {}
        files = {}
        for setting in _CREDENTIAL_VARIABLES[kind]:
            if value := self._variables.get(CREDENTIAL_ASSIGNMENTS[kind][setting].partition("=")[0]):
                files[setting] = self._keep(value)
        if kind == "azure":
            return dict(list(files.items())[:1])  # They are alternatives.
        return files if files.keys() >= {"access_key_file", "secret_key_file"} else {}

    def _adopt_encryption(self, section: EncryptionSection) -> EncryptionSection:
        """Return the recipients. A key that decrypts is never taken from the cluster."""
        settings: dict[str, Any] = section.model_dump(include={"enabled", "recipients"}, exclude_unset=True)
        if section.recipients_files:
            settings["recipients_files"] = tuple(map(self._copy, section.recipients_files))
        return EncryptionSection.model_construct(**settings)

    def _adopt_trust(self, section: TrustSection) -> TrustSection:
        settings: dict[str, Any] = section.model_dump(include={"signers"}, exclude_unset=True)
        if section.signers_files:
            settings["signers_files"] = tuple(map(self._copy, section.signers_files))
        if (key := self._copy_optional(section.signing_key)) is not None:  # A key for each node is not available.
            settings["signing_key"] = key
        return TrustSection.model_construct(**settings)

    def _copy(self, path: Path, *, is_public: bool = False) -> Path:
        value = self.release.read_file(str(path))
        if value is None:
            raise ConfigError(f"its file {path} is not in a Secret that the operator's pod mounts")
        if not is_public:
            _reject_config_map(value)
        return self._keep(value)

    def _copy_optional(self, path: Path | None) -> Path | None:
        value = self.release.read_file(str(path)) if path is not None else None
        return self._keep(value) if value is not None and value.kind == "Secret" else None

    def _keep(self, value: PodValue) -> Path:
        path = create_memory_file(value.content)
        self._origins[str(path)] = value.origin
        return path


def _reject_config_map(value: PodValue) -> None:
    if value.kind == "ConfigMap":
        raise ConfigError(f"it depends on {value.origin}, which the Deployment's checksum does not cover")


def _is_google_key(path: Path) -> bool:
    try:
        return json.loads(path.read_bytes())["type"] in _GOOGLE_KEY_TYPES
    except (ValueError, TypeError, LookupError):
        return False
