"""Secrets bundles from `talosctl gen secrets`.

Generating a bundle's RSA key takes seconds, so a process reuses the bundles of simulators that have stopped.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml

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
        )
    finally:
        _unused_bundles.append(text)
