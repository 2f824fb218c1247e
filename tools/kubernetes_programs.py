"""Provides the programs that a kubeadm node runs: Kubernetes, crictl, CoreDNS and a pause program.

Kubernetes comes from conda-forge if micromamba is installed. Everything else is built from Go modules.
"""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from . import conda_forge
from .go_modules import build_kubernetes, build_static, fetch_source, init_kubernetes_module, newest_release
from .install_directory import InstallDirectory
from .process import ToolError, log, run

MINOR = "1.34"
PREVIOUS_MINOR = "1.33"
CONTROL_PLANE = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
NODE_PROGRAMS = ("kubelet", "kubeadm", "kubectl", "kube-proxy", "crictl")

_KUBERNETES = (*CONTROL_PLANE, "kubelet", "kubeadm", "kubectl", "kube-proxy")
_CONDA_PACKAGES = {"kubectl": "kubernetes-client"} | dict.fromkeys(CONTROL_PLANE, "kubernetes-server")
_CRICTL = "sigs.k8s.io/cri-tools"
_COREDNS = "github.com/coredns/coredns"
_COREDNS_MINOR = "1.14"
# Only the plugins in kubeadm's Corefile are built. The other plugins would add three cloud SDKs.
_COREDNS_PLUGINS = (
    *("errors", "health", "ready", "kubernetes", "metrics", "forward"),
    *("cache", "loop", "reload", "loadbalance", "log"),
)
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
        _build_and_log("crictl", lambda: _build_crictl(_make_directory(scratch / "crictl"), directory / "crictl"))
        _build_and_log("coredns", lambda: _build_coredns(_make_directory(scratch / "coredns"), directory / "coredns"))
        _build_and_log("pause", lambda: _build_pause(_make_directory(scratch / "pause"), directory / "pause"))
        return cache.put_directory(f"kubernetes-{minor}", directory)


def fetch_kubernetes(scratch: Path, programs: Sequence[str], *, minor: str = MINOR) -> Path:
    """Return a new directory in `scratch` with these programs, from conda-forge or else built with Go."""
    return _install_kubernetes(scratch, programs, minor) or _build_kubernetes(scratch, programs, minor)


def fetch_previous(scratch: Path, minor: str) -> Path | None:
    """Return the release from which the tests upgrade to `minor`, or None if it would have to be built."""
    if minor != MINOR or not conda_forge.is_micromamba_installed():
        return None
    return fetch_kubernetes(scratch, _KUBERNETES, minor=PREVIOUS_MINOR)


def _install_kubernetes(scratch: Path, programs: Sequence[str], minor: str) -> Path | None:
    directory = _make_directory(scratch / "conda-forge")
    packages = {f"{_CONDA_PACKAGES.get(program, 'kubernetes-node')}={minor}" for program in programs}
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
        build_program = partial(build_kubernetes, module, program, version=version)
        _build_and_log(program, build_program).rename(directory / program)
    return directory


def _build_and_log(program: str, build_program: Callable[[], Path]) -> Path:
    started_at = time.monotonic()
    binary = build_program()
    log(f"{program}: {binary.stat().st_size >> 20} MB ({time.monotonic() - started_at:.0f} s)")
    return binary


def _build_crictl(scratch: Path, target: Path) -> Path:
    source, version = _copy_source(scratch, _CRICTL, MINOR)
    ldflags = f"-s -w -X {_CRICTL}/pkg/version.Version={version.removeprefix('v')}"
    build_static(source, "./cmd/crictl", to=target, ldflags=ldflags)
    return target


def _build_coredns(scratch: Path, target: Path) -> Path:
    source, _ = _copy_source(scratch, _COREDNS, _COREDNS_MINOR)
    plugins = source / "core" / "plugin" / "zplugin.go"
    all_plugins = re.findall(rf'"({_COREDNS}/plugin/([a-z]+))"', plugins.read_text())
    imports = [f'import _ "{package}"' for package, name in all_plugins if name in _COREDNS_PLUGINS]
    plugins.write_text("\n".join(["package plugin", *imports, ""]))
    build_static(source, ".", to=target)
    return target


def _build_pause(scratch: Path, target: Path) -> Path:
    run("go", "mod", "init", "tools.invalid/pause", cwd=scratch)
    (scratch / "main.go").write_text(_PAUSE)
    build_static(scratch, ".", to=target)
    return target


def _copy_source(scratch: Path, module: str, minor: str) -> tuple[Path, str]:
    run("go", "mod", "init", "tools.invalid/scratch", cwd=scratch)
    version = newest_release(module, minor, cwd=scratch)
    source = scratch / "source"
    shutil.copytree(fetch_source(scratch, module, version), source, copy_function=shutil.copyfile)
    run("chmod", "-R", "u+w", source)
    return source, version


def _make_directory(directory: Path) -> Path:
    directory.mkdir()
    return directory
