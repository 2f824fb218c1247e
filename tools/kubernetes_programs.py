"""Provides the programs that a kubeadm node runs: Kubernetes, crictl, CoreDNS and a pause program.

Kubernetes and CoreDNS come from conda-forge, and crictl is the official release. If Kubernetes or crictl cannot be
downloaded, it is built with Go.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from . import conda_forge
from .go_modules import build_crictl, build_kubernetes, build_static, init_kubernetes_module
from .install_directory import InstallDirectory
from .process import ToolError, log, run
from .upstream_releases import CRICTL, download

MINOR = "1.34"
PREVIOUS_MINOR = "1.33"
COREDNS_VERSION = "1.8.4"
CONTROL_PLANE = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
NODE_PROGRAMS = ("kubelet", "kubeadm", "kubectl", "kube-proxy", "crictl")

_KUBERNETES = (*CONTROL_PLANE, "kubelet", "kubeadm", "kubectl", "kube-proxy")
_CONDA_PACKAGES = {"kubectl": "kubernetes-client"} | dict.fromkeys(CONTROL_PLANE, "kubernetes-server")
_PINNED_VERSIONS = {
    version.rpartition(".")[0]: version
    for version in ("1.20.3", "1.25.3", "1.29.4", "1.30.3", "1.31.4", "1.32.3", "1.33.4", "1.34.3")
}
_PAUSE = """\
package main

import (
	"os"
	"os/signal"
	"syscall"
)

func main() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGCHLD)
	for received := range signals {
		if received != syscall.SIGCHLD {
			return
		}
		for pid := 1; pid > 0; {
			pid, _ = syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
		}
	}
}
"""


def build(cache: InstallDirectory, minor: str) -> Path:
    with cache.staging_directory() as scratch:
        directory = fetch_kubernetes(scratch, _KUBERNETES, minor=minor)
        conda_forge.download([f"coredns={COREDNS_VERSION}"], directory, programs=["coredns"])
        _fetch_crictl(_make_directory(scratch / "crictl"), directory / "crictl")
        _build_pause(_make_directory(scratch / "pause"), directory / "pause")
        return cache.put_directory(f"kubernetes-{minor}", directory)


def fetch_kubernetes(scratch: Path, programs: Sequence[str], *, minor: str = MINOR) -> Path:
    """Return a new directory in `scratch` with these programs, from conda-forge or else built with Go."""
    return _install_kubernetes(scratch, programs, minor) or _build_kubernetes(scratch, programs, minor)


def fetch_previous(scratch: Path, minor: str) -> Path | None:
    """Return the release from which the tests upgrade to `minor`, or None if they do not."""
    if minor != MINOR:
        return None
    return fetch_kubernetes(scratch, _KUBERNETES, minor=PREVIOUS_MINOR)


def _install_kubernetes(scratch: Path, programs: Sequence[str], minor: str) -> Path | None:
    directory = _make_directory(scratch / "conda-forge")
    constraint = _PINNED_VERSIONS.get(minor, minor)
    packages = {f"{_CONDA_PACKAGES.get(program, 'kubernetes-node')}={constraint}" for program in programs}
    try:
        conda_forge.download(sorted(packages), directory, programs=programs)
    except ToolError as error:
        log(f"cannot install Kubernetes from conda-forge ({error}); building it takes about 15 minutes")
        return None
    arguments = ["version", "--output=short"] if programs[0] == "kubeadm" else ["--version"]
    version = run(directory / programs[0], *arguments).split()[-1]
    return directory.rename(scratch / f"kubernetes-{version.removeprefix('v')}")


def _build_kubernetes(scratch: Path, programs: Sequence[str], minor: str) -> Path:
    module = _make_directory(scratch / "module")
    version = init_kubernetes_module(module, minor)
    directory = _make_directory(scratch / f"kubernetes-{version.removeprefix('v')}")
    for program in programs:
        log(f"building {program}")
        build_kubernetes(module, program, version=version).rename(directory / program)
    return directory


def _fetch_crictl(scratch: Path, target: Path) -> None:
    try:
        download(CRICTL, scratch)
    except ToolError as error:
        log(f"cannot install the official release of crictl: {error}")
        build_crictl(scratch, version=CRICTL.version)
    (scratch / "crictl").rename(target).chmod(0o755)


def _build_pause(scratch: Path, target: Path) -> None:
    run("go", "mod", "init", "tools.invalid/pause", cwd=scratch)
    (scratch / "main.go").write_text(_PAUSE)
    build_static(scratch, ".", to=target)


def _make_directory(directory: Path) -> Path:
    directory.mkdir()
    return directory
