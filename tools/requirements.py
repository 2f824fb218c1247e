"""Lists the programs that the demo and the tests need, and the sources of each program in order of preference."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from etcd_dr.adapters.etcd_programs import find_runnable_etcds, supports_every_recovery

from . import azurite, chromium_bundle, conda_forge, debian_suites, fake_gcs_server, go_modules, kubernetes_schemas
from .install_directory import InstallDirectory
from .upstream_releases import ETCD, HELM, KUBECTL, download

_RELEASE = "official release"
_TALOSCTL_VERSION = "1.12.6"
# The package of each program that CI requires only if micromamba is installed.
CONDA_FORGE_ONLY = {"minio": "minio-server", "coredns": "coredns"}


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


def for_demo() -> list[Requirement]:
    sources = {
        _RELEASE: _fetch_etcd_release,
        # sid has the more recent release, but may stop providing a suitable one at any time.
        "Debian sid": partial(debian_suites.fetch_etcd, suite="sid"),
        "Debian trixie": partial(debian_suites.fetch_etcd, suite="trixie"),
        "Go": partial(go_modules.fetch_etcd, version=ETCD.version),
    }  # conda-forge has only etcd 3.4.16 and older.
    remedy = (
        "Download etcd 3.5.10 or later from https://github.com/etcd-io/etcd/releases, and add the directory that "
        "contains etcd, etcdctl and etcdutl to PATH. Alternatively, install Go."
    )
    return [Requirement("etcd", _has_suitable_etcd, sources, remedy, is_essential=True)]


def for_quick_tests() -> list[Requirement]:
    helm = _program(
        "helm",
        HELM.version,
        {
            _RELEASE: partial(download, HELM),
            "conda-forge": partial(conda_forge.download, [f"kubernetes-helm={HELM.version}"], programs=["helm"]),
            "Go": partial(go_modules.build_helm, version=HELM.version),
        },
        remedy="Add helm to PATH, or install micromamba or Go.",
    )
    kubectl = _program(
        "kubectl",
        KUBECTL.version,
        {
            _RELEASE: partial(download, KUBECTL),
            "conda-forge": partial(
                conda_forge.download, [f"kubernetes-client={KUBECTL.version}"], programs=["kubectl"]
            ),
            "Debian trixie": partial(debian_suites.download_program, "kubectl", suite="trixie"),
        },
        remedy="Add kubectl to PATH, or install micromamba.",
    )
    talosctl = _program(
        "talosctl",
        _TALOSCTL_VERSION,
        {"conda-forge": partial(conda_forge.download, [f"talosctl={_TALOSCTL_VERSION}"], programs=["talosctl"])},
        remedy=f"Add talosctl {_TALOSCTL_VERSION} to PATH, or install micromamba.",
    )
    debian_programs = Requirement(
        "age, zstd, BusyBox, ShellCheck, sshd, Prometheus and Alertmanager",
        _has_stamps(*(f"debian-{name}" for name in debian_suites.PROGRAMS)),
        {"Debian": debian_suites.fetch_programs},
        remedy="Install them with your package manager.",
    )
    return [*for_demo(), helm, kubectl, talosctl, debian_programs]


def for_all_tests() -> list[Requirement]:
    on_debian = "Run the tests on Debian."
    requirements = for_quick_tests()
    for suite, version in ((debian_suites.PROGRAM_SUITE, "3.4"), ("trixie", "3.5.16")):
        fetch = partial(debian_suites.fetch_etcd, suite=suite)
        requirements.append(
            Requirement(f"etcd {version}", _has_stamps(f"debian-{suite}"), {"Debian": fetch}, on_debian)
        )
    requirements += [
        Requirement("etcd 3.6 and 3.7", _has_stamps("go-3.6", "go-3.7"), {"Go": _build_newer_etcds}, "Install Go."),
        Requirement("Azurite", _has_stamps(azurite.SOURCE), {"npm": azurite.fetch}, "Install npm."),
        Requirement(
            "fake-gcs-server", _has_stamps(fake_gcs_server.SOURCE), {"Go": fake_gcs_server.fetch}, "Install Go."
        ),
        Requirement(
            kubernetes_schemas.NAME,
            _has_stamps(kubernetes_schemas.SOURCE),
            {"PyPI": kubernetes_schemas.fetch},
            "Check that pip can reach a package index.",
        ),
    ]
    if shutil.which(chromium_bundle.NAME) is None:
        is_met = _has_stamps(chromium_bundle.SOURCE)
        requirements.append(Requirement("Chromium", is_met, {"Debian": chromium_bundle.fetch}, "Add chromium to PATH."))
    if conda_forge.is_micromamba_installed():
        for name, package in CONDA_FORGE_ONLY.items():
            sources = {"conda-forge": partial(conda_forge.download, [package], programs=[name])}
            requirements.append(_program(name, "conda", sources, remedy=f"Add {name} to PATH."))
    return requirements


def _has_suitable_etcd(install_dir: InstallDirectory) -> bool:
    environ = {**os.environ, "ETCD_DR_TOOLS_DIR": str(install_dir.root)}
    return any(map(supports_every_recovery, find_runnable_etcds(environ)))


def _fetch_etcd_release(install_dir: InstallDirectory) -> None:
    with install_dir.staging_directory() as scratch:
        download(ETCD, scratch)
        install_dir.put_etcd(f"release-{ETCD.version}", scratch)


def _build_newer_etcds(install_dir: InstallDirectory) -> None:
    for minor in ("3.6", "3.7"):
        go_modules.fetch_latest_etcd(install_dir, minor)


def _has_stamps(*sources: str) -> Callable[[InstallDirectory], bool]:
    return lambda install_dir: all(map(install_dir.installed_from, sources))


def _program(name: str, version: str, sources: Mapping[str, Callable[[Path], None]], *, remedy: str) -> Requirement:
    """Return the requirement for one program in bin/. Each source puts the program in the directory that it is given."""
    stamp = f"{name}-{version}"

    def install(put_in_directory: Callable[[Path], None], install_dir: InstallDirectory) -> None:
        with install_dir.staging_directory() as scratch:
            put_in_directory(scratch)
            install_dir.put_program(stamp, scratch / name)

    installers = {source: partial(install, put_in_directory) for source, put_in_directory in sources.items()}
    return Requirement(name, _has_stamps(stamp), installers, remedy)
