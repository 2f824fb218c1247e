"""What real kubeadm nodes are made of, built once for all clones: `python -m tools.kubeadm` is `make kubeadm`.

    ~/.cache/etcd-dr/kubeadm/kubernetes-<version>/    kubelet, kubeadm, kube-apiserver ..., crictl, coredns, pause
    ~/.cache/etcd-dr/kubeadm/node-<version>/          the disk that every node begins with (tools/node_disk.py)

- It needs root, Go, a Go module proxy and a Debian archive. Afterwards nothing is fetched any more.
- Where the tests that want nodes find nothing here, they are skipped and name this command.
- Standard library only, as the other places.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from . import kubernetes_programs, node_disk
from .go_modules import is_installed
from .place import NotServed, Place, say, shared_cache


@dataclass(frozen=True, slots=True)
class Kit:
    """Kubernetes' programs, and a directory with the parts of a node's disk: `disk`, `usr`, `containerd`."""

    programs: Path
    node: Path

    @property
    def version(self) -> str:
        """Return Kubernetes' version as kubeadm writes it, such as `v1.34.4`."""
        return f"v{self.programs.name.removeprefix('kubernetes-')}"


def find(environ: Mapping[str, str]) -> Kit | None:
    """Return what an earlier `make kubeadm` built, None where that is missing."""
    cache = _cache(environ)
    programs = cache.given_by(f"kubernetes-{kubernetes_programs.MINOR}")
    node = cache.given_by(_disk_of(programs)) if programs else None
    return Kit(programs, node) if programs and node else None


def build(environ: Mapping[str, str]) -> Kit:
    """Build what is missing; one process at a time, and what is there counts as whole."""
    cache = _cache(environ)
    with cache.held():
        programs = cache.given_by(f"kubernetes-{kubernetes_programs.MINOR}")
        if programs is None:
            if not is_installed():
                raise NotServed("Go is not installed")
            say("installing the Kubernetes binaries (the result is cached for all clones)")
            programs = kubernetes_programs.build(cache)
        node = cache.given_by(_disk_of(programs))
        if node is None:
            say("building the node disk (1 to 4 minutes)")
            began = time.monotonic()
            with cache.partial() as scratch:
                whole = scratch / _disk_of(programs)
                whole.mkdir()
                for name, part in node_disk.build(scratch, programs=programs).items():
                    part.rename(whole / name)
                node = cache.put_directory(_disk_of(programs), whole)
            say(f"node disk: {node} ({time.monotonic() - began:.0f} s)")
    return Kit(programs, node)


def _cache(environ: Mapping[str, str]) -> Place:
    return Place(shared_cache(environ) / "kubeadm")


def _disk_of(programs: Path) -> str:
    return programs.name.replace("kubernetes-", "node-")


def main() -> int:
    try:
        kit = build(os.environ)
    except NotServed as reason:
        say(f"kubeadm nodes: {reason}")
        return 1
    say(f"kubeadm nodes: Kubernetes {kit.version} in {kit.programs.parent}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
