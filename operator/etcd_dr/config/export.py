"""Exports a cluster's settings and lists referenced files. The settings contain no secrets."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from pydantic import BaseModel

from etcd_dr.config.model import Config
from etcd_dr.config.stores.bucket import BucketSection
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.config.target import ClusterStore, Target
from etcd_dr.domain.signatures import Signer
from etcd_dr.domain.yaml_text import dump_yaml
from etcd_dr.errors import ConfigError

_CLUSTER_SECTIONS = (
    "etcd",
    "talos",
    "control_plane",
    "schedule",
    "snapshot",
    "retention",
    "health",
    "objectives",
    "mass_deletion",
    "drill",
    "control_plane_files",
    "external_backups",
)
_DEFAULT_CREDENTIALS = {
    "s3": "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, an AWS profile or an IAM role",
    "azure": "AZURE_STORAGE_CONNECTION_STRING, a managed identity or `az login`",
    "gcs": "GOOGLE_APPLICATION_CREDENTIALS, an attached service account or `gcloud auth application-default login`",
}
_CREATED_ON_DEMAND = (".scratch_dir", ".state_dir")
_NOT_REQUIRED_BY_KIT = (
    "scratch_dir",
    "state_dir",
    "store.directory.path",
    "tools.directories",
    "etcd.pods.kubeconfig",
)


def export_cluster_yaml(target: Target, *, cluster: str, signers: Sequence[Signer] = ()) -> str:
    """Return the contents of the `etcd-dr.yaml` file to include in this cluster's break-glass kit.

    The file lists the public keys of `signers` and omits the private signing key.
    """
    store = target.require_store()
    copies = [copy.section for copy in target.copies]
    sections = {name: getattr(target, name) for name in _CLUSTER_SECTIONS}
    cluster_entry: dict[str, object] = {"name": cluster, "store": store.name}
    if target.copies:
        cluster_entry["copies"] = [_export_copy(copy, target) for copy in target.copies]
    cluster_entry |= {name: settings for name, section in sections.items() if (settings := _dump_non_defaults(section))}
    if target.etcd is None and "talos" not in cluster_entry and target.server is None:
        raise ConfigError(
            "cannot create a break-glass kit because no connection to the cluster is configured",
            next_step="Specify the endpoints with --endpoints, or the cluster's configuration file with --config FILE.",
        )
    stores = [section for section in (store, *copies, target.watched_store) if section is not None]
    document: dict[str, object] = {
        "clusters": [cluster_entry],
        "stores": [{"name": section.name, **_dump_non_defaults(section)} for section in stores],
    }
    document |= {
        name: settings
        for name in ("encryption", "compression", "tools")
        if (settings := _dump_non_defaults(getattr(target, name)))
    }
    if signers:
        document["trust"] = {"signers": [signer.line for signer in signers]}
    return dump_yaml(document)


def _export_copy(copy: ClusterStore, target: Target) -> dict[str, object]:
    if copy.retention == target.retention:
        return {"store": copy.name}
    return {"store": copy.name, "retention": _dump_non_defaults(copy.retention)}


def list_store_files(section: StoreSection) -> tuple[tuple[str, Path], ...]:
    """Return the configuration key and path of each file that is needed to access a store."""
    return () if section.directory is not None else tuple(_walk_paths(section, f"stores.{section.name}"))


def describe_store_credentials(section: StoreSection) -> str:
    """Describe the credentials that a store requires, without reading them."""
    settings = section.settings
    if not isinstance(settings, BucketSection):
        return "access to the directory"
    if settings.credential_paths:
        return f"the credentials in {' and '.join(map(str, settings.credential_paths))}"
    if section.s3 is not None and section.s3.profile:
        return f"the AWS profile {section.s3.profile}"
    return _DEFAULT_CREDENTIALS[section.kind]


def list_kit_prerequisites(target: Target) -> tuple[tuple[str, Path], ...]:
    """Return the configuration key and path of each file that the user of a break-glass kit must provide.

    If the cluster has copies, the stores' files are omitted, because a recovery needs only one of the stores.
    """
    sections = {
        name: getattr(target, name)
        for name in ("store", "etcd", "talos", "control_plane", "encryption", "control_plane_files", "external_backups")
    }
    if target.copies:
        del sections["store"]
    files: list[tuple[str, Path]] = []
    for name, section in sections.items():
        files.extend(_walk_paths(section, name))
    return tuple((key, path) for key, path in files if key not in _NOT_REQUIRED_BY_KIT)


def list_required_paths(config: Config) -> Iterator[tuple[str, Path]]:
    for key, path in _walk_paths(config, ""):
        if key not in _CREATED_ON_DEMAND:
            yield key.removeprefix("."), path


def _dump_non_defaults(section: BaseModel | None) -> dict[str, object]:
    return section.model_dump(mode="json", exclude_defaults=True) if section is not None else {}


def _walk_paths(value: object, key: str) -> Iterator[tuple[str, Path]]:
    match value:
        case Path():
            yield key, value
        case BaseModel():
            for name in type(value).model_fields:
                yield from _walk_paths(getattr(value, name), f"{key}.{name}")
        case tuple() | list():
            for item in value:
                name = getattr(item, "name", "") if isinstance(item, BaseModel) else ""
                yield from _walk_paths(item, f"{key}.{name}" if name else key)
