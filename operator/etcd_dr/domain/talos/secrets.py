"""Reads the cluster's secrets from a Talos machine configuration, in the forms that the rules for all platforms use.

Talos derives the API server's files and flags from the configuration (internal/app/machined/pkg/controllers/k8s in the
Talos source). A secret is named after its `v1alpha1` setting, even if a separate document holds it.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator, Sequence

from etcd_dr.domain.nodes.expectations import ControlPlaneFacts
from etcd_dr.domain.nodes.keys import KeyFile, NodeFingerprints, fingerprint_pem
from etcd_dr.domain.talos.config_documents import (
    Document,
    find_kind,
    get,
    get_from_kind,
    is_secrets_bundle,
    load_all,
    split_documents,
    strings,
    unwrap_resource,
)
from etcd_dr.domain.talos.node_state import items_or_empty, mapping_or_empty

TALOS_CA = "machine.ca"
KUBERNETES_CA = "cluster.ca"
AGGREGATOR_CA = "cluster.aggregatorCA"
ETCD_CA = "cluster.etcd.ca"
_SERVICE_ACCOUNT = "cluster.serviceAccount"
_SERVICE_ACCOUNT_KIND = "KubeServiceAccountConfig"
_AUTHORITY_KINDS = {
    KUBERNETES_CA: "KubeAPIServerCAConfig",
    AGGREGATOR_CA: "KubeAggregatorCAConfig",
    ETCD_CA: "EtcdCAConfig",
}
_ACCEPTED_AUTHORITIES = {TALOS_CA: "machine.acceptedCAs", KUBERNETES_CA: "cluster.acceptedCAs"}
_ENCRYPTION_KEYS = (("secretbox", "key2", "secretboxEncryptionSecret"), ("aescbc", "key1", "aescbcEncryptionSecret"))
"""The provider, the name that Talos gives the key, and the setting. The first key encrypts new values."""


def read_authority(body: bytes) -> tuple[str, str]:
    """Return the certificate and the private key of the Talos CA as PEM. Raises ValueError if they are unreadable."""
    main, _ = split_documents(load_all(body))
    return _decode_pem(main, f"{TALOS_CA}.crt"), _decode_pem(main, f"{TALOS_CA}.key")


def ca_id_of(key_fingerprint: str) -> int:
    """Return the ID of a Talos CA, which is the first eight bytes of its fingerprint."""
    return int(key_fingerprint[:16], 16)


def read_encryption_config(body: bytes) -> Document:
    """Return the EncryptionConfiguration for a machine configuration or a secrets bundle. Raises ValueError."""
    documents = load_all(unwrap_resource(body))
    if custom := get_from_kind(documents, "KubeEtcdEncryptionConfig", "config"):
        return mapping_or_empty(custom)
    bundle = next(filter(is_secrets_bundle, documents), None)
    main = bundle or split_documents(documents)[0]
    providers = []
    for provider, name, setting in _ENCRYPTION_KEYS:
        if secret := get(main, f"secrets.{setting.lower()}" if bundle else f"cluster.{setting}"):
            providers.append({provider: {"keys": [{"name": name, "secret": secret}]}})
    return {"resources": [{"resources": ["secrets"], "providers": providers}]}


def fingerprint_machine_config(node: str, body: bytes) -> NodeFingerprints:
    """Return the public parts of a configuration's secrets. Raises ValueError if the configuration is invalid."""
    main, others = split_documents(load_all(body))
    signing_key = _decode_pem(main, f"{_SERVICE_ACCOUNT}.key") or str(
        get_from_kind(others, _SERVICE_ACCOUNT_KIND, "issuer.privateKey") or ""
    )
    token_keys = [KeyFile(path=_SERVICE_ACCOUNT, keys=_fingerprints([signing_key]), is_private=True)]
    if accepted := strings(get_from_kind(others, _SERVICE_ACCOUNT_KIND, "accepted.publicKeys")):
        token_keys.append(KeyFile(path=_SERVICE_ACCOUNT_KIND, keys=_fingerprints([signing_key, *accepted])))
    authorities = [
        KeyFile(path=setting, keys=_fingerprints(list(_trusted_certificates(main, others, setting))))
        for setting in (TALOS_CA, KUBERNETES_CA, AGGREGATOR_CA, ETCD_CA)
    ]
    return NodeFingerprints(
        node=node,
        token_keys=tuple(file for file in token_keys if file.keys),
        authorities=tuple(file for file in authorities if file.keys),
    )


def can_rotate_etcd_ca(body: bytes) -> bool:
    """Return whether the configuration has the document that `talosctl rotate-ca --etcd` requires."""
    return find_kind(load_all(body), _AUTHORITY_KINDS[ETCD_CA]) is not None


def published_key_files(facts: ControlPlaneFacts) -> list[KeyFile]:
    """Return the CAs that a database shows, under the names of their settings."""
    published = {KUBERNETES_CA: facts.cluster_cas, AGGREGATOR_CA: facts.proxy_cas}
    return [KeyFile(path=setting, keys=keys) for setting, keys in published.items() if keys]


def _trusted_certificates(main: Document, others: Sequence[Document], setting: str) -> Iterator[str]:
    """Yield the CA that issues certificates, followed by the CAs that are also accepted during a rotation."""
    yield _decode_pem(main, f"{setting}.crt")
    if setting in _ACCEPTED_AUTHORITIES:
        yield from (_decode_pem(entry, "crt") for entry in items_or_empty(get(main, _ACCEPTED_AUTHORITIES[setting])))
    if kind := _AUTHORITY_KINDS.get(setting):
        yield str(get_from_kind(others, kind, "issuingCA.cert") or "")
        yield from strings(get_from_kind(others, kind, "acceptedCAs"))


def _fingerprints(pem_blocks: Sequence[str]) -> tuple[str, ...]:
    blocks = fingerprint_pem("\n".join(pem_blocks).encode(errors="replace"), validate=False)
    return tuple(dict.fromkeys(block.key for block in blocks))


def _decode_pem(document: object, path: str) -> str:
    try:
        return base64.b64decode(str(get(document, path) or "")).decode("ascii")
    except ValueError:
        raise ValueError(f"{path} is not base64-encoded PEM") from None
