"""Check whether the file systems of a Talos node have enough space for a restore."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.nodes.disk_space import restored_size_bytes, uploaded_size_bytes
from etcd_dr.domain.talos.node_state import DATA_DIRECTORY, TalosReport

_IMAGE_BYTES = 2 << 30
"""The space for the container images that a wiped Talos node pulls onto /var during a restore.

This covers the etcd, kubelet, control-plane and network images, both compressed and unpacked.
"""


@dataclass(frozen=True, slots=True)
class DiskShortage:
    """A file system with insufficient space for a restore. `free_bytes` is the projected free space."""

    mounted_on: str
    free_bytes: int
    needed_bytes: int


def required_free_bytes(source_bytes: int) -> int:
    """Return the free space needed for both the uploaded snapshot and the restored data directory."""
    return uploaded_size_bytes(source_bytes) + restored_size_bytes(source_bytes)


def find_disk_shortages(talos: TalosReport, *, source_bytes: int, is_wiped: bool) -> list[DiskShortage]:
    """Return the file systems of a Talos node that have too little space for a restore.

    The snapshot is uploaded to /var/lib/etcd.snapshot. The restored data is also on /var, unless /var/lib/etcd is a
    separate partition. If `is_wiped` is true, the space that the planned wipe frees counts as available. File systems
    of unknown size are assumed to be large enough.
    """
    upload = uploaded_size_bytes(source_bytes)
    restored = restored_size_bytes(source_bytes)
    requirements = {"/var": upload, DATA_DIRECTORY: restored} if talos.has_etcd_volume else {"/var": upload + restored}
    wiped_mount = DATA_DIRECTORY if talos.has_etcd_volume else "/var"
    image_bytes = 0 if talos.has_etcd_volume else _IMAGE_BYTES
    result = []
    for mount_point, needed in requirements.items():
        if (mount := talos.mount(mount_point)) is not None:
            free = mount.available_bytes
            if is_wiped and mount_point == wiped_mount:
                # A wipe never reduces the free space, even if the partition is smaller than the image estimate.
                free = max(free, mount.size_bytes - image_bytes)
            if free < needed:
                result.append(DiskShortage(mount.mounted_on, free, needed))
    return result
