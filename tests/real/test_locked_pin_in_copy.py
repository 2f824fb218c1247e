"""Pins in a copy that is a real bucket with Object Lock."""

from pathlib import Path

import pytest

from real.peers.s3_server import S3Server
from real.store_settings import s3_section
from scenarios.copied_cluster import running_cluster

pytestmark = pytest.mark.suite("stores")


def test_locked_pin_can_be_removed_and_added_again(s3_server: S3Server, s3_bucket: str, tmp_path: Path) -> None:
    bucket = s3_server.make_bucket(f"pins-{s3_bucket}", object_lock=True)
    section = s3_section(s3_server, bucket, tmp_path / "keys", object_lock_mode="COMPLIANCE", object_lock_for="3d")
    settings = section.model_dump(mode="json", exclude_unset=True) | {"object_lock_for": "3d"}
    with running_cluster(tmp_path) as cluster:
        cluster.config["stores"][1] = {"name": "offsite", "s3": settings}
        snapshot = cluster.save()
        assert cluster.snapshot("pin", snapshot).status == 0

        unpinned = cluster.snapshot("unpin", snapshot, "--yes")
        cluster.save()

        assert unpinned.status == 0, unpinned.err
        assert cluster.snapshot("show", snapshot, "-o", "json").document["pin"] is None
        assert cluster.snapshot("pin", snapshot, "--reason", "audit").status == 0
        shown = cluster.snapshot("show", snapshot, "--store", "offsite", "-o", "json")
        assert shown.document["pin"]["reason"] == "audit"
