"""Lists the programs that the demo and the tests need, and the sources of each program in order of preference."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from etcd_dr.adapters.etcd_programs import find_runnable_etcds, supports_every_recovery

from . import (
    azurite,
    cert_manager,
    chromium_bundle,
    conda_forge,
    debian_suites,
    envtest,
    fake_gcs_server,
    go_modules,
    image_archive,
    kubeadm,
    kubeadm_releases,
    kubernetes_schemas,
    patroni,
)
from .install_directory import InstallDirectory
from .kubernetes_programs import COREDNS_VERSION
from .upstream_releases import ETCD, ETCD_3_6, HELM, KUBECTL, SEAWEEDFS, Release, download

_RELEASE = "official release"


@dataclass(frozen=True, slots=True)
class Requirement:
    """One or more programs. Each source installs them, or raises ToolError.

    If no source works, `remedy` tells the user what to install, and only the tests that need the programs are skipped.
    If `is_essential` is true, the installation fails instead.
    """

    name: str
    is_met: Callable[[InstallDirectory], bool]
    sources: Mapping[str, Callable[[InstallDirectory], object]]
    remedy: str
    is_essential: bool = False


def catalog() -> dict[str, Requirement]:
    """Return all requirements by the names that tests/suites.toml uses."""
    requirements = (*_etcd_versions(), *_kubernetes(), *_object_stores(), *_other_programs())
    return {requirement.name: requirement for requirement in requirements}


def _etcd_versions() -> list[Requirement]:
    sources = {
        _RELEASE: partial(_fetch_etcd_release, ETCD),
        "Debian sid": partial(debian_suites.fetch_etcd, suite="sid"),
        # Builds the same release after sid has moved to another one.
        "Go": partial(go_modules.fetch_etcd, version=debian_suites.ETCD_VERSIONS["sid"]),
        "Debian trixie": partial(debian_suites.fetch_etcd, suite="trixie"),
    }  # conda-forge has only etcd 3.4.16 and older.
    remedy = (
        "Download etcd 3.5.10 or later from https://github.com/etcd-io/etcd/releases, and add the directory that "
        "contains etcd, etcdctl and etcdutl to PATH. Alternatively, install Go."
    )
    return [
        Requirement("etcd", _has_suitable_etcd, sources, remedy, is_essential=True),
        _debian_etcd("etcd-3.4", suite="bookworm"),
        _debian_etcd("etcd-3.5.16", suite="trixie"),
        _newer_etcd("etcd-3.6", ETCD_3_6.version, release=ETCD_3_6),
        _newer_etcd("etcd-3.7", "3.7.3"),  # test_upgrades.py reproduces a bug that 3.7.4 has fixed.
        _newer_etcd("etcd-3.7.4", "3.7.4"),
    ]


def _kubernetes() -> list[Requirement]:
    helm_sources = {
        _RELEASE: partial(download, HELM),
        "conda-forge": partial(conda_forge.download, [f"kubernetes-helm={HELM.version}"], programs=["helm"]),
        "Go": partial(go_modules.build_helm, version=HELM.version),
    }
    kubectl_sources = {
        _RELEASE: partial(download, KUBECTL),
        "conda-forge": partial(conda_forge.download, [f"kubernetes-client={KUBECTL.version}"], programs=["kubectl"]),
        "Debian trixie": partial(debian_suites.download_program, "kubectl", suite="trixie"),
    }
    return [
        Requirement(
            "nodes",
            lambda _: not kubeadm.missing_requirement(os.environ) and kubeadm.find(os.environ) is not None,
            {"local build": lambda _: kubeadm.build(os.environ)},
            'See "kubeadm nodes" in tests/README.md.',
        ),
        Requirement(
            "image-layers",
            lambda _: image_archive.has_cached_layers(os.environ),
            {"Debian and PyPI": lambda _: image_archive.cached_layers(os.environ)},
            "Run the tests on Debian, and check that pip can reach a package index.",
        ),
        _program("helm", HELM.version, helm_sources),
        _program("kubectl", KUBECTL.version, kubectl_sources),
        _api_server("kube-apiserver", envtest.MINOR),
        _api_server("kube-apiserver-1.20", envtest.OLDEST_MINOR),
        Requirement(
            "kubeadm-versions",
            lambda _: kubeadm_releases.find(os.environ).keys() >= set(kubeadm_releases.CONDA_FORGE_MINORS),
            {"conda-forge": _install_kubeadm_versions},
            "Install micromamba.",
        ),
        Requirement(
            "cert-manager",
            lambda _: cert_manager.find(os.environ) is not None,
            {"Go": lambda _: cert_manager.install(os.environ)},
            "Install Go.",
        ),
        Requirement(
            kubernetes_schemas.NAME,
            _has_stamps(kubernetes_schemas.SOURCE),
            {"PyPI": kubernetes_schemas.fetch},
            "Check that pip can reach a package index.",
        ),
    ]


def _object_stores() -> list[Requirement]:
    seaweedfs_sources = {
        _RELEASE: partial(download, SEAWEEDFS),
        "conda-forge": partial(conda_forge.download, ["seaweedfs=4.18"], programs=["weed"]),
    }
    return [
        _program("weed", SEAWEEDFS.version, seaweedfs_sources),
        _conda_forge_program("rclone", "1.73.3"),
        _conda_forge_program("minio", "2025.01.20.14.49.07", package="minio-server"),
        Requirement("azurite", _has_stamps(azurite.SOURCE), {"npm": azurite.fetch}, "Install npm."),
        Requirement(
            "fake-gcs-server", _has_stamps(fake_gcs_server.SOURCE), {"Go": fake_gcs_server.fetch}, "Install Go."
        ),
    ]


def _other_programs() -> list[Requirement]:
    return [
        _conda_forge_program("talosctl", "1.12.6"),
        _conda_forge_program("coredns", COREDNS_VERSION),
        Requirement(
            "utilities",
            _has_stamps(*(f"debian-{name}" for name in debian_suites.PROGRAMS)),
            {"Debian": debian_suites.fetch_programs},
            "Install age, zstd, BusyBox, ShellCheck, sshd, Prometheus and Alertmanager with your package manager.",
        ),
        Requirement("chromium", _has_chromium, {"Debian": chromium_bundle.fetch}, "Add chromium to PATH."),
        Requirement(
            "patroni", _has_stamps(patroni.NAME), {"conda-forge and PyPI": patroni.fetch}, "Install micromamba."
        ),
    ]


def _has_suitable_etcd(install_dir: InstallDirectory) -> bool:
    environ = {**os.environ, "ETCD_DR_TOOLS_DIR": str(install_dir.root)}
    return any(map(supports_every_recovery, find_runnable_etcds(environ)))


def _has_chromium(install_dir: InstallDirectory) -> bool:
    return bool(shutil.which(chromium_bundle.NAME) or install_dir.installed_from(chromium_bundle.SOURCE))


def _has_stamps(*sources: str) -> Callable[[InstallDirectory], bool]:
    return lambda install_dir: all(map(install_dir.installed_from, sources))


def _fetch_etcd_release(release: Release, install_dir: InstallDirectory) -> None:
    with install_dir.staging_directory() as scratch:
        download(release, scratch)
        install_dir.put_etcd(f"release-{release.version}", scratch)


def _install_kubeadm_versions(_: InstallDirectory) -> None:
    for minor in kubeadm_releases.CONDA_FORGE_MINORS:
        kubeadm_releases.install(os.environ, minor)


def _debian_etcd(name: str, *, suite: str) -> Requirement:
    sources = {f"Debian {suite}": partial(debian_suites.fetch_etcd, suite=suite)}
    return Requirement(name, _has_stamps(f"debian-{suite}"), sources, "Run the tests on Debian.")


def _newer_etcd(name: str, version: str, *, release: Release | None = None) -> Requirement:
    sources = {_RELEASE: partial(_fetch_etcd_release, release)} if release else {}
    sources["Go"] = partial(go_modules.fetch_etcd, version=version)
    return Requirement(name, lambda tools: (tools.root / f"etcd-{version}").exists(), sources, "Install Go.")


def _api_server(name: str, minor: str) -> Requirement:
    return Requirement(
        name,
        lambda _: envtest.find(os.environ, minor) is not None,
        {"conda-forge or Go": lambda _: envtest.install(os.environ, minor)},
        "Install micromamba.",
    )


def _conda_forge_program(name: str, version: str, *, package: str = "") -> Requirement:
    source = partial(conda_forge.download, [f"{package or name}={version}"], programs=[name])
    return _program(name, version, {"conda-forge": source})


def _program(name: str, version: str, sources: Mapping[str, Callable[[Path], None]]) -> Requirement:
    """Return the requirement for one program in bin/. Each source puts the program in the directory that it is given."""
    stamp = f"{name}-{version}"

    def install(put_in_directory: Callable[[Path], None], install_dir: InstallDirectory) -> None:
        with install_dir.staging_directory() as scratch:
            put_in_directory(scratch)
            install_dir.put_program(stamp, scratch / name)

    installers = {source: partial(install, put_in_directory) for source, put_in_directory in sources.items()}
    return Requirement(name, _has_stamps(stamp), installers, f"Install micromamba, or add {name} {version} to PATH.")
