"""Uploads an object in a separate process, so that a test can kill it or measure its memory.

Usage: upload_child.py SPEC

SPEC is a JSON object with `store` (as in the configuration), `key`, `megabytes` and optionally `waits_after`. After
`waits_after` MiB, the process prints `waiting` and reads a line. At the end, it prints its memory use as JSON.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

from etcd_dr.adapters.context import CancellationSwitch, NoEvents, SystemClock, SystemTokens
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.wiring.stores import open_store

MIB = 1024 * 1024
_CHUNK = 64 * 1024


def private_bytes() -> int:
    """Return the private memory of this process (Linux only)."""
    lines = Path("/proc/self/smaps_rollup").read_text().splitlines()
    return sum(int(line.split()[1]) * 1024 for line in lines if line.startswith(("Private_Dirty", "Private_Clean")))


class MemorySampler:
    """Samples private memory in a thread until the context exits."""

    def __enter__(self) -> MemorySampler:
        self.before = self.peak = private_bytes()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._sample)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()

    def _sample(self) -> None:
        while not self._stop.wait(0.02):
            self.peak = max(self.peak, private_bytes())


def main() -> None:
    spec = json.loads(sys.argv[1])
    section = StoreSection.model_validate({"name": "child", **spec["store"]})
    dependencies = {"clock": SystemClock(), "tokens": SystemTokens(), "events": NoEvents()}
    context = SimpleNamespace(
        **dependencies, cancellation=CancellationSwitch(), fail_fast=False, keeps_disk_reserve=True
    )
    store = open_store(section, context, None)  # type: ignore[arg-type]
    if spec.get("waits_after") is None:
        store.put("warm/up", b"x", if_absent=True)  # Exclude connections, TLS and the probe from the measurement.
    block = os.urandom(MIB)
    with MemorySampler() as memory:
        upload = store.begin_upload(spec["key"])
        for number in range(spec["megabytes"]):
            for start in range(0, MIB, _CHUNK):
                upload.write(memoryview(block)[start : start + _CHUNK])
            if number + 1 == spec.get("waits_after"):
                print("waiting", flush=True)
                sys.stdin.readline()
        upload.commit()
    print(json.dumps({"before": memory.before, "growth": memory.peak - memory.before, "peak": memory.peak}), flush=True)


if __name__ == "__main__":
    main()
