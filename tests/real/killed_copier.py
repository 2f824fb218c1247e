"""Runs etcd-dr, and kills it with SIGKILL at one point of a snapshot's upload to a directory store.

Usage: killed_copier.py POINT PROGRAM [ARGUMENT...]
"""

from __future__ import annotations

import os
import runpy
import signal
import sys

from etcd_dr.adapters.stores.directory import DirectoryObjectStore
from etcd_dr.ports.object_store import StoreEntry, Upload


def kill_at(point: str) -> None:
    begin_upload = DirectoryObjectStore.begin_upload
    put = DirectoryObjectStore.put

    def reach(current: str) -> None:
        if current == point:
            os.kill(os.getpid(), signal.SIGKILL)

    def begin_interrupted_upload(store: DirectoryObjectStore, key: str) -> Upload:
        upload = begin_upload(store, key)
        write = upload.write

        def write_in_halves(chunk: bytes) -> None:
            write(chunk[: len(chunk) // 2])
            reach(f"during {key.rpartition('/')[2]}")
            write(chunk[len(chunk) // 2 :])

        upload.write = write_in_halves
        return upload

    def interrupted_put(store: DirectoryObjectStore, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        name = "verification result" if "/proofs/" in key else key.rpartition("/")[2]
        reach(f"before {name}")
        entry = put(store, key, body, if_absent=if_absent)
        reach(f"after {name}")
        return entry

    DirectoryObjectStore.begin_upload = begin_interrupted_upload
    DirectoryObjectStore.put = interrupted_put


if __name__ == "__main__":
    kill_at(sys.argv[1])
    sys.argv = sys.argv[2:]
    runpy.run_path(sys.argv[0], run_name="__main__")
