"""SELinux levels for utility pods that mount the volume of an etcd pod.

A pod without a configured SELinux level is assigned a random level. Unless the PVC is marked `readOnly` in the pod's
`volumes`, the container runtime relabels the entire volume with the pod's level, even if the mount is read-only. All
other pods lose access to the volume as a result (Kubernetes: pkg/kubelet/kubelet_pods.go, makeMounts; KEP-1710).

If the PVC is marked `readOnly`, the volume is not relabeled, but the pod must have the same level as the volume to read
it. Levels have no effect on nodes without SELinux.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass

# Prints the SELinux contexts of the process and of the given mount points. The policy permits `stat` on a mount point
# that has a different level.
READ_CONTEXTS = """\
printf '%s\\n' "$(tr -d '\\000' 2>/dev/null < /proc/self/attr/current)"
stat -c %C -- "$@" 2>/dev/null || true
"""
_CONTEXT = re.compile(r"\w+:\w+:\w+:(s\d+(?::c\d+(?:[,.]c\d+)*)?)")
_CATEGORIES = 1024


@dataclass(frozen=True, slots=True)
class SelinuxLevels:
    """The SELinux levels of a container's process and volumes. A missing or unreadable level is an empty string."""

    process: str
    volume: str

    @classmethod
    def parse(cls, output: bytes) -> SelinuxLevels:
        process, *volumes = map(_parse_level, output.decode(errors="replace").split("\n"))
        return cls(process, max(volumes, key=len, default=""))

    @property
    def required(self) -> str:
        """The SELinux level required to access the volume, or "" if unrestricted."""
        return self.volume if self.process and ":" in self.volume else ""


def stable_level(name: str) -> str:
    """Derive a deterministic SELinux level from `name`.

    The level has two categories, like the levels that container runtimes assign.
    """
    number = int.from_bytes(hashlib.sha256(name.encode()).digest()[:8])
    half = _CATEGORIES // 2
    return f"s0:c{number % half},c{half + number // half % half}"


def _parse_level(context: str) -> str:
    match = _CONTEXT.fullmatch(context.strip())
    return match[1] if match else ""
