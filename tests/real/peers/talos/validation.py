"""Validates a machine configuration for a Talos release.

`talosctl validate` uses the rules of the installed version. This module also rejects settings that are too new for the
release, checks some documents of Talos 1.14, and adds the Kubernetes version check that only a node performs. The
tables follow pkg/machinery/config/types at the last tag of each minor release.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from real.peers.talos.machine_config import Document, MachineConfig, lookup
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, OPERATOR, READER
from real.peers.talos.settings import Mode, TalosRelease
from real.peers.talos.talosctl_program import TalosctlError, run_talosctl


class InvalidConfig(Exception):
    """Talos would reject the configuration."""


class UndecodableConfig(InvalidConfig):
    """The configuration has a syntax error, an unknown document or an unknown key."""


@dataclass(frozen=True, slots=True)
class _Schema:
    """The dotted paths of a document's fields, and of the v1alpha1 fields that the document replaces."""

    replaces: tuple[str, ...]
    required: tuple[str, ...] = ()
    optional: tuple[str, ...] = ()


NEWER_DOCUMENTS = {
    "UnattendedInstallConfig": _Schema(
        replaces=("machine.install",),
        required=("provisioning.diskSelector.match",),
        optional=("installer.image", "provisioning.wipe", "reboot"),
    ),
    "KubeTalosAPIAccessConfig": _Schema(
        replaces=("machine.features.kubernetesTalosAPIAccess",),
        optional=("allowedRoles", "allowedKubernetesNamespaces"),
    ),
    "KubeEtcdEncryptionConfig": _Schema(
        replaces=("cluster.secretboxEncryptionSecret", "cluster.aescbcEncryptionSecret"), required=("config",)
    ),
    "KubeAPIServerCAConfig": _Schema(replaces=("cluster.ca",), required=("issuingCA.cert", "issuingCA.key")),
    "KubeAggregatorCAConfig": _Schema(replaces=("cluster.aggregatorCA",), required=("issuingCA.cert", "issuingCA.key")),
    "KubeServiceAccountConfig": _Schema(
        replaces=("cluster.serviceAccount",), required=("issuer.privateKey", "issuer.issuerURL")
    ),
}
"""The documents of Talos 1.14 that the simulator accepts, although talosctl does not know them."""

_DOCUMENTS_BY_MINOR = {
    5: ("EventSinkConfig", "KmsgLogConfig", "SideroLinkConfig"),
    6: ("NetworkDefaultActionConfig", "NetworkRuleConfig"),
    7: ("ExtensionServiceConfig", "WatchdogTimerConfig"),
    8: ("KubeSpanEndpointsConfig", "TrustedRootsConfig", "VolumeConfig"),
    10: ("EthernetConfig", "PCIDriverRebindConfig", "UserVolumeConfig"),
    11: ("ExistingVolumeConfig", "RawVolumeConfig", "SwapVolumeConfig", "ZswapConfig"),
    14: tuple(NEWER_DOCUMENTS),
}
_MINOR_OF_OTHER_DOCUMENTS = 12
_FIELDS_BY_MINOR = {
    6: ("machine.nodeTaints",),
    7: ("machine.features.hostDNS", "machine.acceptedCAs", "cluster.acceptedCAs"),
    8: ("machine.nodeAnnotations",),
    9: ("machine.features.imageCache", "machine.network.searchDomains", "cluster.apiServer.authorizationConfig"),
    12: ("machine.install.grubUseUKICmdline", "machine.network.kubespan.filters.excludeAdvertisedNetworks"),
}
_KUBERNETES_COMPONENTS = {
    "kubelet": "machine.kubelet",
    "kube-apiserver": "cluster.apiServer",
    "kube-controller-manager": "cluster.controllerManager",
    "kube-scheduler": "cluster.scheduler",
}


def validate_config(text: str, *, talosctl: Path, release: TalosRelease, mode: Mode = "metal") -> MachineConfig:
    """Return the parsed configuration. Raises InvalidConfig."""
    try:
        config = MachineConfig(text)
    except yaml.YAMLError as error:
        raise UndecodableConfig(f"decode error: {error}") from error
    raise_if_too_new(config, release)
    for document in config.find_all(*NEWER_DOCUMENTS):
        _validate_newer_document(document, config)
    # In cloud mode, talosctl does not require machine.install.
    flag = "--mode=cloud" if config.find("UnattendedInstallConfig") else f"--mode={mode}"
    try:
        run_talosctl(talosctl, "validate", flag, "--config=/dev/stdin", stdin=config.text_without(NEWER_DOCUMENTS))
    except TalosctlError as error:
        error_type = InvalidConfig if re.search(r"\d+ errors? occurred", str(error)) else UndecodableConfig
        raise error_type(str(error)) from error
    if not config.main:
        raise InvalidConfig("the configuration has no v1alpha1 document")
    if release.validates_kubernetes_version:
        _validate_kubernetes_version(config, release)
    return config


def raise_if_too_new(config: MachineConfig, release: TalosRelease) -> None:
    """Raise UndecodableConfig if the configuration has a document or a field from a later release."""
    for kind in (document["kind"] for document in config.documents if "kind" in document):
        minors = (minor for minor, kinds in _DOCUMENTS_BY_MINOR.items() if kind in kinds)
        if not release.has_features_of(next(minors, _MINOR_OF_OTHER_DOCUMENTS)):
            raise UndecodableConfig(f'"{kind}" "v1alpha1": not registered')
    for minor, paths in _FIELDS_BY_MINOR.items():
        if not release.has_features_of(minor):
            reject_keys(config.main, *paths)


def reject_keys(document: Document, *paths: str) -> None:
    """Raise UndecodableConfig if one of these keys is set. Like Talos, quote the key with its value."""
    for path in paths:
        if (excerpt := lookup(document, path)) is not None:
            for key in reversed(path.split(".")):
                excerpt = {key: excerpt}
            raise UndecodableConfig(f"unknown keys found during decoding:\n{yaml.safe_dump(excerpt)}")


def _validate_newer_document(document: Document, config: MachineConfig) -> None:
    kind = document["kind"]
    schema = NEWER_DOCUMENTS[kind]
    if document.get("apiVersion") != "v1alpha1" or len(config.find_all(kind)) > 1:
        raise UndecodableConfig(f"{kind} must appear once, with apiVersion v1alpha1")
    reject_keys(document, *_unknown_paths(document, {"apiVersion", "kind", *schema.required, *schema.optional}))
    for path in schema.required:
        if not lookup(document, path):
            raise InvalidConfig(f"{kind}: {path} is required")
    for path in schema.replaces:
        if lookup(config.main, path) is not None:
            raise InvalidConfig(f"{kind}: .{path} is already set in v1alpha1 config")
    if kind.startswith("Kube") and config.machine_type == "worker":
        raise InvalidConfig(f"{kind} requires a control-plane node")
    if not set(document.get("allowedRoles", ())) <= {ADMIN, OPERATOR, READER, ETCD_BACKUP}:
        raise InvalidConfig(f"{kind}: invalid role")
    try:
        if certificate := lookup(document, "issuingCA.cert"):
            x509.load_pem_x509_certificate(certificate.encode())
        if key := lookup(document, "issuingCA.key") or lookup(document, "issuer.privateKey"):
            load_pem_private_key(key.encode(), password=None)
    except ValueError as error:
        raise InvalidConfig(f"{kind}: invalid PEM data") from error


def _unknown_paths(mapping: Document, known_paths: set[str], prefix: str = "") -> list[str]:
    unknown = []
    for key, value in mapping.items():
        path = f"{prefix}{key}"
        if isinstance(value, dict) and any(known.startswith(f"{path}.") for known in known_paths):
            unknown += _unknown_paths(value, known_paths, f"{path}.")
        elif path not in known_paths:
            unknown.append(path)
    return unknown


def _validate_kubernetes_version(config: MachineConfig, release: TalosRelease) -> None:
    for name, path in _KUBERNETES_COMPONENTS.items():
        if image := lookup(config.main, f"{path}.image"):
            match = re.search(r":v1\.(\d+)\.", image)
            if match is None or int(match[1]) not in release.kubernetes_minors:
                raise InvalidConfig(f"{name} image is not valid: Talos {release.tag} does not support {image}")
