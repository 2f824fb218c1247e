"""Secrets bundles from `talosctl gen secrets`.

Generating a bundle's RSA key takes seconds, so a process reuses the bundles of simulators that have stopped.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import yaml
from cryptography.hazmat.primitives.asymmetric import ec

from real.peers.talos.pki import Authority, CertificateAndKey
from real.peers.talos.talosctl_program import run_talosctl

_unused_bundles: list[str] = []


@dataclass(frozen=True, slots=True)
class SecretsBundle:
    """A secrets.yaml file, with its Talos CA (`authority`), its etcd CA and its base64-encoded secretbox key."""

    path: Path
    authority: Authority
    etcd_authority: Authority
    secretbox_key: str
    is_from_talosctl: bool = False


@contextmanager
def lease_secrets(talosctl: Path, path: Path) -> Iterator[SecretsBundle]:
    """Write a bundle to `path`. No other caller receives the same bundle until the context exits."""
    text = _unused_bundles.pop() if _unused_bundles else run_talosctl(talosctl, "gen", "secrets", "--output-file=-")
    document = yaml.safe_load(text)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(mode=0o600)
    path.write_text(text)
    try:
        yield SecretsBundle(
            path,
            authority=Authority(CertificateAndKey.decode(document["certs"]["os"])),
            etcd_authority=Authority(CertificateAndKey.decode(document["certs"]["etcd"])),
            secretbox_key=document["secrets"]["secretboxencryptionsecret"],
            is_from_talosctl=True,
        )
    finally:
        _unused_bundles.append(text)


def with_p384_authorities(bundle: SecretsBundle) -> SecretsBundle:
    """Replace the CAs in a bundle's file with those of Talos 1.15 (pkg/machinery/config/generate/secrets/ca.go)."""
    organizations = {"os": "talos", "etcd": "etcd", "k8s": "kubernetes", "k8saggregator": "front-proxy"}
    authorities = {key: Authority.generate(name, curve=ec.SECP384R1()) for key, name in organizations.items()}
    document = yaml.safe_load(bundle.path.read_text())
    for key, authority in authorities.items():
        pair = {"crt": authority.certificate, "key": authority.talos_key_pem}
        document["certs"][key] = {field: base64.b64encode(pem).decode() for field, pem in pair.items()}
    bundle.path.write_text(yaml.safe_dump(document, sort_keys=False))
    return replace(bundle, authority=authorities["os"], etcd_authority=authorities["etcd"])
