"""Generates and patches machine configurations with the real talosctl, and builds the patches that tests often need."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import yaml

from real.peers.talos.conversion import convert_to_documents
from real.peers.talos.document_schemas import NEWER_DOCUMENTS
from real.peers.talos.machine_config import LINK_NAME, Document, MachineConfig, document, dump
from real.peers.talos.settings import MachineType, Patch, TalosRelease, TalosSettings
from real.peers.talos.talosctl_program import run_talosctl

CLUSTER_NAME = "talos-simulator"
INSTALL_DISK = "/dev/vda"
DELETE = {"$patch": "delete"}
"""As a value in a patch, removes the key."""


def generate_config(
    settings: TalosSettings, secrets: Path, *, endpoint: str, machine_type: MachineType, hostname: str | None
) -> str:
    """Return a configuration for `settings.release`. Its etcd image has the version that the simulator runs."""
    release = settings.release
    patches = [_hostname_patch(hostname, release)] if hostname else []
    if machine_type != "worker":
        etcd = {"image": f"registry.k8s.io/etcd:v{settings.binaries.version}"}
        patches.append({"machine": {"type": machine_type}, "cluster": {"etcd": etcd}})
    text = _run_gen_config(
        settings.talosctl,
        secrets,
        endpoint,
        f"--output-types={'worker' if machine_type == 'worker' else 'controlplane'}",
        f"--talos-version={release.config_contract}",
        f"--kubernetes-version=1.{release.kubernetes_minors[-1]}.0",
        f"--install-disk={INSTALL_DISK}",
        f"--install-image={installer_image(release.tag)}",
        *(f"--config-patch={yaml.safe_dump(patch)}" for patch in patches),
    )
    return convert_to_documents(text, release) if settings.generates_documents else text


def generate_talosconfig(talosctl: Path, secrets: Path, path: Path, *, endpoints: Sequence[str]) -> Path:
    path.touch(mode=0o600)
    path.write_text(_run_gen_config(talosctl, secrets, "127.0.0.1", "--output-types=talosconfig"))
    if endpoints:
        run_talosctl(talosctl, "--talosconfig", path, "config", "endpoint", *endpoints)
    return path


def apply_patches(talosctl: Path, text: str, patches: Sequence[Patch]) -> str:
    """Return the patched configuration. Documents that talosctl does not know are merged here."""
    if not patches:
        return text
    config = MachineConfig(text)
    newer_documents = {document["kind"]: document for document in config.find_all(*NEWER_DOCUMENTS)}
    flags = []
    for patch in patches:
        parsed = MachineConfig(patch if isinstance(patch, str) else dump(patch))
        for change in parsed.find_all(*NEWER_DOCUMENTS):
            if DELETE.items() <= change.items():
                del newer_documents[change["kind"]]
            else:
                newer_documents[change["kind"]] = _merge(newer_documents.get(change["kind"], {}), change)
        if known_documents := parsed.text_without(NEWER_DOCUMENTS):
            flags.append(f"--patch={known_documents}")
    stdin = config.text_without(NEWER_DOCUMENTS)
    patched = run_talosctl(talosctl, "machineconfig", "patch", "/dev/stdin", *flags, stdin=stdin)
    return "---\n".join([patched, *map(dump, newer_documents.values())])


def _merge(base: Document, change: Document) -> Document:
    """Merge mappings and append to lists, as a strategic merge patch does."""
    merged = dict(base)
    for key, value in change.items():
        if value == DELETE:
            del merged[key]
        elif isinstance(value, dict) and isinstance(base.get(key), dict):
            merged[key] = _merge(base[key], value)
        elif isinstance(value, list):
            merged[key] = [*base.get(key, ()), *value]
        else:
            merged[key] = value
    return merged


def with_user_volume(text: str, name: str, kind: str, *, release: TalosRelease) -> str:
    """Return the configuration with a UserVolumeConfig. Raises ValueError if the release lacks this kind of volume."""
    if not (release.has_user_directory_volumes if kind == "directory" else release.has_directory_volumes):
        raise ValueError(f"Talos {release.tag} has no user volumes of the type {kind}")
    if kind == "directory":
        volume = document("UserVolumeConfig", name=name, volumeType=kind)
    else:
        provisioning = {"diskSelector": {"match": "!system_disk"}, "minSize": "1GiB"}
        volume = document("UserVolumeConfig", name=name, provisioning=provisioning)
    return f"{text}---\n{yaml.safe_dump(volume)}"


def installer_image(release: str) -> str:
    return f"ghcr.io/siderolabs/installer:{TalosRelease.parse(release).tag}"


def static_address(address: str, *, mac_address: str | None = None) -> Patch:
    """Return a patch for machine.network.interfaces that selects the link by its name or by `mac_address`."""
    link = {"deviceSelector": {"hardwareAddr": mac_address}} if mac_address else {"interface": LINK_NAME}
    return {"machine": {"network": {"interfaces": [{**link, "addresses": [f"{address}/24"]}]}}}


def unattended_install(disk: str = INSTALL_DISK, *, release: str = "1.14.0") -> Patch:
    """Return a patch that replaces machine.install with the document of Talos 1.14."""
    install = document(
        "UnattendedInstallConfig",
        installer={"image": installer_image(release)},
        provisioning={"diskSelector": {"match": f'disk.dev_path == "{disk}"'}, "wipe": False},
    )
    return yaml.safe_dump_all([{"machine": {"install": DELETE}}, install])


def _hostname_patch(hostname: str, release: TalosRelease) -> Document:
    if release.has_hostname_document:
        return document("HostnameConfig", auto="off", hostname=hostname)
    return {"machine": {"network": {"hostname": hostname}}}


def _run_gen_config(talosctl: Path, secrets: Path, endpoint: str, *flags: str) -> str:
    url = f"https://{endpoint}:6443"
    return run_talosctl(talosctl, "gen", "config", CLUSTER_NAME, url, "--with-secrets", secrets, "--output=-", *flags)
