"""Calculate the disk space that a restore needs on a node."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.nodes.talos import DATA_DIRECTORY, TalosReport

WAL_BYTES = 64 << 20
"""What a WAL file takes: etcd allocates all of it at once (server/storage/wal, SegmentSizeBytes)."""
_SLACK = 1.05
"""The snapshot file of raft, directories, and what the file system takes for itself."""
_IMAGE_BYTES = 2 << 30
"""What a wiped Talos node pulls onto /var again while it restores: the images of etcd, the kubelet, the control
plane and the network, packed and unpacked."""


def built_bytes(source_bytes: int) -> int:
    """Return the size of a data directory that is built from a source of this size."""
    return int((source_bytes + WAL_BYTES) * _SLACK)


@dataclass(frozen=True, slots=True)
class Shortage:
    """A file system of the bootstrapped node that is too small; `free_bytes` is what will be free there."""

    mounted_on: str
    free_bytes: int
    needed_bytes: int


def bytes_on_target(source_bytes: int) -> int:
    """Return what must be free there in all: the uploaded file, and what is restored from it beside it."""
    return int(source_bytes * _SLACK) + built_bytes(source_bytes)


def shortages(talos: TalosReport, *, source_bytes: int, is_wiped: bool) -> list[Shortage]:
    """Return where a restore on a Talos node would run out of room; a file system that was not seen counts as large enough.

    The upload (/var/lib/etcd.snapshot) is on /var. What is restored from it is beside it, unless /var/lib/etcd is a
    partition of its own. Room is counted as it will be when the snapshot arrives: a node that the plan wipes
    (`is_wiped`) has its whole partition by then.
    """
    upload = int(source_bytes * _SLACK)
    restored = built_bytes(source_bytes)
    needs = [(talos.mount("/var"), upload + restored, _IMAGE_BYTES)]
    if talos.has_etcd_volume:
        needs = [(talos.mount("/var"), upload, _IMAGE_BYTES), (talos.mount(DATA_DIRECTORY), restored, 0)]
    found = []
    for mount, needed, pulled_again in needs:
        if mount is not None:
            # A wipe takes nothing away: what is free now is free then, however small the partition is.
            free = max(mount.available_bytes, mount.size_bytes - pulled_again if is_wiped else 0)
            if free < needed:
                found.append(Shortage(mount.mounted_on, free, needed))
    return found
