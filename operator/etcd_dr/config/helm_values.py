"""Reads the `config:` section of the Helm chart's values.

The chart mounts Secrets as credential files in the operator's pod. Because these files do not exist outside the pod,
this module removes references to them from the configuration. If a command needs the credentials, the error message
refers to the Secret instead of a missing file.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from etcd_dr.errors import ConfigError
from etcd_dr.hints import hint

CHART_SECRETS = "chart_secrets"
"""The key under which the `ChartSecrets` object is stored in pydantic's validation context."""
CREDENTIAL_ASSIGNMENTS = {
    "s3": {
        "credentials_file": "AWS_ACCESS_KEY_ID=... AWS_SECRET_ACCESS_KEY=...",
        "access_key_file": "AWS_ACCESS_KEY_ID=...",
        "secret_key_file": "AWS_SECRET_ACCESS_KEY=...",
        "session_token_file": "AWS_SESSION_TOKEN=...",
    },
    "azure": {
        "account_key_file": "AZURE_STORAGE_KEY=...",
        # The quotes are needed because these values contain & or ;.
        "sas_token_file": "AZURE_STORAGE_SAS_TOKEN='...'",
        "connection_string_file": "AZURE_STORAGE_CONNECTION_STRING='...'",
    },
    "gcs": {"credentials_file": "GOOGLE_APPLICATION_CREDENTIALS=FILE"},
}
"""The credential settings of each store type, with the shell assignments that replace them outside the pod."""
DEFAULT_SECRET_KEYS = {
    "s3": {"access_key_file": "access-key", "secret_key_file": "secret-key"},
    "azure": {"account_key_file": "account-key"},
    "gcs": {"credentials_file": "service-account.json"},
}
"""The settings that the chart adds to a store that has a Secret but no credential settings, with the Secret's keys."""
_CHART_NAME = "etcd-dr"
_MOUNTED_DIRECTORY = "/etc/etcd-dr/"
_SHARED_MOUNT_DIRECTORY = "/etc/etcd-dr/store/"
_TLS_KEYS = ("cacert", "cert", "key")
_STORE_VARIABLES: dict[str, dict[str, tuple[str, ...]]] = {
    "s3": {"endpoint": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"), "region": ("AWS_REGION", "AWS_DEFAULT_REGION")},
    "azure": {"account": ("AZURE_STORAGE_ACCOUNT",)},
}


@dataclass(frozen=True, slots=True)
class StoreSecret:
    """The Kubernetes Secret that contains one store's credentials."""

    name: str
    """Empty if the store gets its credentials in another way, such as from a cloud identity."""
    kind: str
    """The type of the store, such as `s3`."""
    settings: tuple[str, ...]
    """The store's settings that refer to the Secret's files in the pod."""
    ca_source: str = ""
    """A description of the Secret or ConfigMap that contains the store's CA bundle, if there is one."""


@dataclass(frozen=True, slots=True)
class ChartSecrets:
    """The credential sources for the operator's pod.

    A field is empty if it is not set in the Helm values.
    """

    file: str
    etcd_source: str = ""
    stores: Mapping[str, StoreSecret] = field(default_factory=dict, hash=False)
    """The Secret of each store other than directories, by store name."""

    def missing_client_certificate(self) -> ConfigError:
        return ConfigError(
            f"this file does not contain the etcd client certificate, which is stored in {self.etcd_source}",
            subject=self.file,
            next_step=hint(
                "Run the command as root on a control-plane node, which has a client certificate.",
                "To read the certificate from a node over ssh, add --ssh-node ADDRESS.",
                "To use a copy of the certificate, add --cacert FILE --cert FILE --key FILE.",
            ),
        )


def find_chart_values(document: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return the values of the etcd-dr Helm chart, or None if the document is a plain configuration file.

    The values may be at the top level of the document or nested in the values of a parent chart.
    """
    if "clusters" in document or "stores" in document:
        return None
    for values in (document, document.get(_CHART_NAME)):
        if isinstance(values, Mapping) and isinstance(values.get("config"), dict):
            return values
    # A parent chart can give its dependency any alias. With several candidates, the intended one is unknown.
    candidates = [values for values in document.values() if _has_chart_config(values)]
    return candidates[0] if len(candidates) == 1 else None


def _has_chart_config(values: object) -> bool:
    return _mapping(_mapping(values).get("config")).keys() >= {"clusters", "stores"}


def read_chart_values(
    values: Mapping[str, Any], environment: Mapping[str, str], *, file: str
) -> tuple[dict[str, Any], ChartSecrets]:
    config: dict[str, Any] = values["config"]
    pod_environment = dict(_pod_variables(values))
    for etcd in _sections(config.get("clusters"), "etcd"):
        _drop_mounted_files(etcd, _TLS_KEYS)
    store_secrets = {}
    for store_name, kind, settings in _bucket_stores(config):
        store_secrets[store_name] = _find_store_secret(values, store_name, kind, settings)
        add_pod_defaults(kind, settings, pod_environment, environment)
        _drop_mounted_files(settings, CREDENTIAL_ASSIGNMENTS[kind])
        if _store_entry(values, store_name):
            _drop_mounted_files(settings, ("ca_file",))
    if isinstance(trust := config.get("trust"), dict):
        _drop_mounted_files(trust, ("signing_key",))

    certificates = _mapping(values.get("etcdCertificates"))
    etcd_source = ""
    if secret := _secret_name(certificates):
        etcd_source = f"the Secret {secret}"
    elif host_path := certificates.get("hostPath"):
        etcd_source = f"{host_path} on the control-plane nodes"
    if values.get("kubeadm") is True:
        _enable_kubeadm(config.get("clusters"))
        etcd_source = etcd_source or "/etc/kubernetes/pki/etcd on the control-plane nodes"
    return config, ChartSecrets(file, etcd_source, store_secrets)


def _enable_kubeadm(clusters: object) -> None:
    """Apply the chart's `kubeadm` value to the first cluster. The rules match `etcd-dr.config` in the chart."""
    cluster = next(iter(clusters), None) if isinstance(clusters, list) else clusters
    if not isinstance(cluster, dict):
        return
    for name in ("etcd", "control_plane_files"):
        if cluster.get(name) is None:
            cluster[name] = {}
        if isinstance(cluster[name], dict):
            cluster[name].setdefault("kubeadm", True)


def _bucket_stores(config: Mapping[str, Any]) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the name, type and settings of each store that needs credentials."""
    stores = config.get("stores")
    for store in stores if isinstance(stores, list) else [stores]:
        for kind in CREDENTIAL_ASSIGNMENTS:
            for settings in _sections(store, kind):
                yield str(_mapping(store).get("name")), kind, settings


def add_pod_defaults(
    kind: str, settings: dict[str, Any], pod_environment: Mapping[str, str], environment: Mapping[str, str]
) -> None:
    """Add the settings that a store takes from the pod's variables, unless this machine sets those variables."""
    if kind == "azure" and _specifies_azure_account(settings):
        return
    for key, names in _STORE_VARIABLES.get(kind, {}).items():
        value = next((pod_environment[name] for name in names if name in pod_environment), None)
        if value is not None and not any(name in environment for name in names):
            settings.setdefault(key, value)


def _specifies_azure_account(settings: Mapping[str, Any]) -> bool:
    return bool(settings.get("connection_string_file")) or ".blob." in str(settings.get("endpoint"))


def _store_entry(values: Mapping[str, Any], store_name: str) -> Mapping[str, Any]:
    entries = _mapping(_mapping(values.get("storeCredentials")).get("stores"))
    return _mapping(entries.get(store_name))


def _find_store_secret(
    values: Mapping[str, Any], store_name: str, kind: str, settings: Mapping[str, Any]
) -> StoreSecret:
    """Return the Secret that a store uses in the pod. The rules match `etcd-dr.storeSecret` in the chart."""
    credentials = _mapping(values.get("storeCredentials"))
    entry = _store_entry(values, store_name)
    paths = {key: str(settings[key]) for key in CREDENTIAL_ASSIGNMENTS[kind] if settings.get(key)}
    name = _secret_name(entry)
    if any(path.startswith(_SHARED_MOUNT_DIRECTORY) for path in paths.values()) or (kind == "s3" and not name):
        name = _secret_name(credentials)

    ca = _mapping(entry.get("ca"))
    ca_source = ""
    if ca_secret := _secret_name(ca):
        ca_source = f"the Secret {ca_secret}"
    elif config_map := ca.get("configMapName"):
        ca_source = f"the ConfigMap {config_map}"
    return StoreSecret(name, kind, tuple(paths or DEFAULT_SECRET_KEYS[kind]), ca_source)


def _sections(entries: object, key: str) -> Iterator[dict[str, Any]]:
    """Yield the `key` section of each entry. `entries` can be a list or a single entry."""
    for entry in entries if isinstance(entries, list) else [entries]:
        if isinstance(entry, dict) and isinstance(entry.get(key), dict):
            yield entry[key]


def _drop_mounted_files(section: dict[str, Any], keys: Iterable[str]) -> None:
    for key in keys:
        path = section.get(key)
        if isinstance(path, str) and path.startswith(_MOUNTED_DIRECTORY) and not _exists(path):
            del section[key]


def _exists(path: str) -> bool:
    try:
        return Path(path).exists()
    except (OSError, ValueError):
        return False


def _pod_variables(values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each environment variable that the Helm values set to a literal string.

    The chart accepts the variables as either a list or a mapping.
    """
    for variables in (values.get("env"), values.get("extraEnv")):
        if isinstance(variables, list):
            pairs = [(_mapping(entry).get("name"), _mapping(entry).get("value")) for entry in variables]
        else:
            pairs = list(_mapping(variables).items())
        yield from ((name, value) for name, value in pairs if isinstance(name, str) and isinstance(value, str))


def _secret_name(section: Mapping[str, Any]) -> str:
    return str(section.get("secretName") or section.get("existingSecret") or "")


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}
