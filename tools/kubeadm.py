"""Build the files for the kubeadm test nodes and cache them for all clones.

    ~/.cache/etcd-dr/kubeadm/kubernetes-<version>/    kubelet, kubeadm, kube-apiserver ..., crictl, coredns, pause
    ~/.cache/etcd-dr/kubeadm/node-<version>-<n>/      the initial disk of every node (see tools/node_disk.py)

The build requires root, micromamba, Go and a Debian mirror. The nodes download nothing.

`ETCD_DR_TEST_KUBERNETES=1.29` selects another minor version, for both the build and the tests.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from . import kubernetes_programs, node_disk
from .install_directory import InstallDirectory, shared_cache
from .process import ToolError, log, run

CGROUP_ROOT = Path("/sys/fs/cgroup")
# The kubelet uses these controllers, and also hugetlb if it is available (pkg/kubelet/cm in Kubernetes).
CGROUP_V2_CONTROLLERS = ("cpu", "cpuset", "memory", "pids")

_HOST_PROGRAMS = ("unshare", "nsenter", "ip", "ssh", "ssh-keygen", "openssl")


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

    @property
    def previous(self) -> KubeadmAssets | None:
        """The previous minor version of Kubernetes, if the nodes have its programs and images."""
        programs = next((self.node / "usr/lib").glob("kubernetes-*"), None)
        return KubeadmAssets(programs, self.node) if programs else None


def find(environ: Mapping[str, str]) -> KubeadmAssets | None:
    cache = _cache(environ)
    programs = cache.installed_from(f"kubernetes-{selected_minor(environ)}")
    node = cache.installed_from(_disk_name(programs)) if programs else None
    return KubeadmAssets(programs, node) if programs and node else None


def selected_minor(environ: Mapping[str, str]) -> str:
    """Return the Kubernetes version of the nodes, such as `1.34`."""
    return environ.get("ETCD_DR_TEST_KUBERNETES") or kubernetes_programs.MINOR


def missing_requirement(environ: Mapping[str, str]) -> str:
    """Return the reason why this machine cannot build or run nodes, or an empty string if it can."""
    if os.geteuid() != 0:
        return "kubeadm nodes require root"
    if missing := [name for name in _HOST_PROGRAMS if shutil.which(name) is None]:
        return f"kubeadm nodes require {', '.join(missing)}. Install util-linux, iproute2, openssh-client and openssl"
    if reason := missing_cgroup_requirement(CGROUP_ROOT):
        return reason
    # The nodes' disks are temporary directories, and containerd cannot store the layers of an overlay on overlayfs.
    if _file_system_type(tempfile.gettempdir()) == "overlayfs":
        return "kubeadm nodes require a temporary directory that is not on overlayfs. Mount a volume at /tmp"
    try:
        run("unshare", "--mount", "--net", "--pid", "--fork", "true")
    except ToolError as error:
        return f"kubeadm nodes require permission to create namespaces: {error}"
    if find(environ) is None and not all(map(shutil.which, ("micromamba", "go", "apt-get"))):
        return "building the kubeadm node image requires micromamba, Go and apt-get"
    return ""


def missing_cgroup_requirement(root: Path) -> str:
    """Return the reason why nodes cannot use the cgroups that are mounted at `root`, or an empty string if they can."""
    if not os.access(root if is_cgroup_v2(root) else root / "memory", os.W_OK):
        return f"kubeadm nodes require writable cgroups in {root}. In a container, use --privileged"
    if is_cgroup_v2(root):
        available = (root / "cgroup.controllers").read_text().split()
        if missing := [name for name in CGROUP_V2_CONTROLLERS if name not in available]:
            return f"kubeadm nodes require cgroup controllers that are unavailable in {root}: {', '.join(missing)}"
    return ""


def is_cgroup_v2(root: Path) -> bool:
    """Return whether the host uses only cgroup v2. On a hybrid host, the controllers belong to v1."""
    return (root / "cgroup.controllers").exists()


def build(environ: Mapping[str, str]) -> KubeadmAssets:
    """Build any missing test node assets under the cache lock. Cached assets are assumed to be complete."""
    if reason := missing_requirement(environ):
        raise ToolError(reason)
    cache = _cache(environ)
    with cache.lock():
        programs = cache.installed_from(f"kubernetes-{selected_minor(environ)}")
        if programs is None:
            log("installing the Kubernetes binaries (the result is cached for all clones)")
            programs = kubernetes_programs.build(cache, selected_minor(environ))
        node = cache.installed_from(_disk_name(programs))
        if node is None:
            log("building the node disk (1 to 4 minutes)")
            started_at = time.monotonic()
            with cache.staging_directory() as scratch:
                directory = scratch / _disk_name(programs)
                directory.mkdir()
                previous = kubernetes_programs.fetch_previous(scratch, selected_minor(environ))
                for name, part in node_disk.build(scratch, programs=programs, previous=previous).items():
                    part.rename(directory / name)
                node = cache.put_directory(_disk_name(programs), directory)
            log(f"node disk: {node} ({time.monotonic() - started_at:.0f} s)")
    return KubeadmAssets(programs, node)


def _file_system_type(path: str) -> str:
    return run("stat", "--file-system", "--format=%T", path).strip()


def _cache(environ: Mapping[str, str]) -> InstallDirectory:
    # Each version has its own directory and lock, so that a long build does not block the default version.
    minor = selected_minor(environ)
    name = "kubeadm" if minor == kubernetes_programs.MINOR else f"kubeadm-{minor}"
    return InstallDirectory(shared_cache(environ) / name)


def _disk_name(programs: Path) -> str:
    return f"node-{programs.name.removeprefix('kubernetes-')}-{node_disk.REVISION}"
