"""Build the files for the kubeadm test nodes and cache them for all clones (`make kubeadm`).

    ~/.cache/etcd-dr/kubeadm/kubernetes-<version>/    kubelet, kubeadm, kube-apiserver ..., crictl, coredns, pause
    ~/.cache/etcd-dr/kubeadm/node-<version>/          the initial disk of every node (see tools/node_disk.py)

The build requires root, Go, a Go module proxy and a Debian mirror, but no third-party Python packages. The tests
download nothing, and are skipped if these files are missing.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from . import kubernetes_programs, node_disk
from .go_modules import is_go_installed
from .install_directory import InstallDirectory, shared_cache
from .process import ToolError, log


@dataclass(frozen=True, slots=True)
class KubeadmAssets:
    """The files from which kubeadm test nodes are created.

    `programs` contains the Kubernetes binaries. `node` contains the `disk`, `usr` and `containerd` directories.
    """

    programs: Path
    node: Path

    @property
    def version(self) -> str:
        return f"v{self.programs.name.removeprefix('kubernetes-')}"


def find(environ: Mapping[str, str]) -> KubeadmAssets | None:
    cache = _cache(environ)
    programs = cache.installed_from(f"kubernetes-{kubernetes_programs.MINOR}")
    node = cache.installed_from(_disk_name(programs)) if programs else None
    return KubeadmAssets(programs, node) if programs and node else None


def build(environ: Mapping[str, str]) -> KubeadmAssets:
    """Build any missing test node assets under the cache lock. Cached assets are assumed to be complete."""
    cache = _cache(environ)
    with cache.lock():
        programs = cache.installed_from(f"kubernetes-{kubernetes_programs.MINOR}")
        if programs is None:
            if not is_go_installed():
                raise ToolError("Go is not installed")
            log("installing the Kubernetes binaries (the result is cached for all clones)")
            programs = kubernetes_programs.build(cache)
        node = cache.installed_from(_disk_name(programs))
        if node is None:
            log("building the node disk (1 to 4 minutes)")
            started_at = time.monotonic()
            with cache.staging_directory() as scratch:
                directory = scratch / _disk_name(programs)
                directory.mkdir()
                for name, part in node_disk.build(scratch, programs=programs).items():
                    part.rename(directory / name)
                node = cache.put_directory(_disk_name(programs), directory)
            log(f"node disk: {node} ({time.monotonic() - started_at:.0f} s)")
    return KubeadmAssets(programs, node)


def _cache(environ: Mapping[str, str]) -> InstallDirectory:
    return InstallDirectory(shared_cache(environ) / "kubeadm")


def _disk_name(programs: Path) -> str:
    return programs.name.replace("kubernetes-", "node-")


def main() -> int:
    try:
        assets = build(os.environ)
    except ToolError as error:
        log(f"kubeadm nodes: {error}")
        return 1
    log(f"kubeadm nodes: Kubernetes {assets.version} in {assets.programs.parent}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
