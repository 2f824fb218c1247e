"""Validates a machine configuration for a Talos release.

`talosctl validate` uses the rules of the installed version. This module also rejects settings that are too new for the
release, checks the documents in document_schemas.py, and adds the Kubernetes version check that only a node performs. The
tables follow pkg/machinery/config/types at the last tag of each minor release.
"""

from __future__ import annotations

import re
from ipaddress import ip_address, ip_network
from pathlib import Path

import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from real.peers.talos.document_schemas import NEWER_DOCUMENTS
from real.peers.talos.machine_config import Document, MachineConfig, dump, lookup
from real.peers.talos.roles import ADMIN, ETCD_BACKUP, OPERATOR, READER
from real.peers.talos.settings import Mode, TalosRelease
from real.peers.talos.talosctl_program import TalosctlError, run_talosctl


class InvalidConfig(Exception):
    """Talos would reject the configuration."""


class UndecodableConfig(InvalidConfig):
    """The configuration has a syntax error, an unknown document or an unknown key."""


_DOCUMENTS_BY_MINOR = {
    5: ("EventSinkConfig", "KmsgLogConfig", "SideroLinkConfig"),
    6: ("NetworkDefaultActionConfig", "NetworkRuleConfig"),
    7: ("ExtensionServiceConfig", "WatchdogTimerConfig"),
    8: ("KubeSpanEndpointsConfig", "TrustedRootsConfig", "VolumeConfig"),
    10: ("EthernetConfig", "PCIDriverRebindConfig", "UserVolumeConfig"),
    11: ("ExistingVolumeConfig", "RawVolumeConfig", "SwapVolumeConfig", "ZswapConfig"),
    **{minor: tuple(kind for kind, schema in NEWER_DOCUMENTS.items() if schema.minor == minor) for minor in (14, 15)},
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
    "kubelet": ("machine.kubelet", "KubeletConfig"),
    "kube-apiserver": ("cluster.apiServer", "KubeAPIServerConfig"),
    "kube-controller-manager": ("cluster.controllerManager", "KubeControllerManagerConfig"),
    "kube-scheduler": ("cluster.scheduler", "KubeSchedulerConfig"),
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
    if config.find("EtcdMemberConfig") and not config.find("EtcdCAConfig"):
        raise InvalidConfig("EtcdMemberConfig requires the EtcdCAConfig document to be present")
    # In cloud mode, talosctl does not require machine.install.
    flag = "--mode=cloud" if config.find("UnattendedInstallConfig") else f"--mode={mode}"
    try:
        run_talosctl(talosctl, "validate", flag, "--config=/dev/stdin", stdin=_text_for_talosctl(config))
    except TalosctlError as error:
        error_type = InvalidConfig if re.search(r"\d+ errors? occurred", str(error)) else UndecodableConfig
        raise error_type(str(error)) from error
    if not config.main:
        raise InvalidConfig("the configuration has no v1alpha1 document")
    if release.validates_kubernetes_version:
        _validate_kubernetes_version(config, release)
    return config


def _text_for_talosctl(config: MachineConfig) -> str:
    """Return the documents that talosctl knows. It requires the endpoint in the v1alpha1 document."""
    endpoint = config.find("KubeClusterConfig").get("endpoint")
    if not endpoint or not config.main:
        return config.text_without(NEWER_DOCUMENTS)
    cluster = {**(config.main.get("cluster") or {}), "controlPlane": {"endpoint": endpoint}}
    return "---\n".join([dump({**config.main, "cluster": cluster}), *config.other_texts(without=NEWER_DOCUMENTS)])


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
    if not schema.allows_workers and config.machine_type == "worker":
        raise InvalidConfig(f"{kind} requires a control-plane node")
    if not set(document.get("allowedRoles", ())) <= {ADMIN, OPERATOR, READER, ETCD_BACKUP}:
        raise InvalidConfig(f"{kind}: invalid role")
    if kind == "StaticEndpointsConfig" and not (document.get("addresses") or document.get("hostnames")):
        raise InvalidConfig(f"{kind}: at least one address or hostname is required")
    _validate_values(document)


def _validate_values(document: Document) -> None:
    try:
        for address in document.get("addresses", ()):
            ip_address(address)
        for subnet in (*document.get("advertisedSubnets", ()), *document.get("listenSubnets", ())):
            ip_network(subnet.removeprefix("!"), strict=False)
        if certificate := lookup(document, "issuingCA.cert"):
            x509.load_pem_x509_certificate(certificate.encode())
        if key := lookup(document, "issuingCA.key") or lookup(document, "issuer.privateKey"):
            load_pem_private_key(key.encode(), password=None)
    except ValueError as error:
        raise InvalidConfig(f"{document['kind']}: invalid address, subnet or PEM data") from error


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
    for name, (path, kind) in _KUBERNETES_COMPONENTS.items():
        if image := lookup(config.main, f"{path}.image") or config.find(kind).get("image"):
            match = re.search(r":v1\.(\d+)\.", image)
            if match is None or int(match[1]) not in release.kubernetes_minors:
                raise InvalidConfig(f"{name} image is not valid: Talos {release.tag} does not support {image}")
