"""The commands and hints for local etcd processes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from etcd_dr.domain.nodes.advice import PlatformAdvice


class LocalAdvice(PlatformAdvice):
    """The advice for etcd that runs as processes on the local machine, for demos and tests."""

    uses_local_files = True
    timings: ClassVar[Mapping[str, float]] = {
        "place_bytes_per_second": 400e6,
        "fence_seconds": 1,
        "stop_seconds": 1,
        "start_seconds": 1,
        "election_seconds": 2,
    }

    def change_version_hint(self, release: str, *, program: str = "") -> str:
        return f"Stop etcd, then start etcd {release}{f' ({program})' if program else ''} with the same settings."
