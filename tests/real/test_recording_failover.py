"""A real operator records a real etcd while the S3 server of its main store is stopped or hangs."""

from __future__ import annotations

import shutil
import socket
from collections.abc import Callable
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.domain.changes.change_log import RecoveryWindow
from etcd_dr.wiring.stores import layout_of, open_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.context import fake_context
from real.local_nodes import LocalNodes
from real.operator_process import OperatorUnderTest
from real.peers.local_cluster import LocalCluster, to_base64
from real.peers.minio import MinioS3
from real.slow_machine import LONG_ETCD_TIMEOUTS
from real.store_settings import s3_section

pytestmark = pytest.mark.suite("snapshots")

KEY = b"/registry/configmaps/shop/settings"
DEADLINE_SECONDS = 180


def start_operator(nodes: LocalNodes, directory: Path) -> OperatorUnderTest:
    directory.mkdir()
    config = nodes.document | {
        "clusters": [nodes.document["clusters"][0] | {"change_log": {"enabled": True, "interval": "1s"}}],
        "scratch_dir": str(directory),
        "operator": {"listen": "127.0.0.1:0"},
        "status_page": {"enabled": False},
    }
    return OperatorUnderTest(directory, config)


def read_windows(settings: dict[str, Any]) -> tuple[RecoveryWindow, ...]:
    section = StoreSection(**settings)
    context = fake_context(clock=SystemClock())
    with closing(open_store(section, context, None)) as store:
        archive = Archive(store, layout_of(section, "prod"), context)
        return read_change_log(archive).recovery_windows(read_catalog(archive).snapshots)


def record_write(nodes: LocalNodes, operator: OperatorUnderTest, store: dict[str, Any], value: bytes) -> None:
    """Write the key, and wait until one recovery window in the store covers all writes so far."""
    with nodes.cluster.gateway() as gateway:
        revision = gateway.put_with_retries(KEY, value)
    operator.wait_for(
        lambda: [window.last_revision for window in read_windows(store)] == [revision],
        f"revision {revision} in store {store['name']}",
        seconds=DEADLINE_SECONDS,
        every=0.5,
    )


@pytest.mark.parametrize("outage", ["stopped", "hanging"])
def test_copy_alone_restores_a_point_in_time_during_the_outage(
    fresh_cluster: Callable[..., LocalCluster], minio_server: MinioS3, tmp_path: Path, outage: str
) -> None:
    minio_server.start()
    nodes = LocalNodes(fresh_cluster(size=1), tmp_path)
    bucket = s3_section(minio_server, minio_server.make_bucket(outage), tmp_path / "keys")
    main = {"name": "main", "s3": bucket.model_dump(mode="json", exclude_unset=True)}
    offsite = {"name": "offsite", "directory": {"path": str(tmp_path / "offsite")}}
    (tmp_path / "offsite").mkdir()
    nodes.document["stores"] = [main | {"s3": main["s3"] | {"call_timeout": "8s"}}, offsite]
    nodes.document["clusters"][0].update(store="main", copies=[{"store": "offsite"}])
    nodes.document["clusters"][0]["etcd"] |= LONG_ETCD_TIMEOUTS
    nodes.write()
    assert nodes.cli("snapshot", "save").status == 0

    with ExitStack() as stack:
        with start_operator(nodes, tmp_path / "first") as first:
            record_write(nodes, first, main, b"before the outage")
            minio_server.kill()
            if outage == "hanging":
                stack.enter_context(socket.create_server(("127.0.0.1", minio_server.port)))
            record_write(nodes, first, offsite, b"during the outage")
        with start_operator(nodes, tmp_path / "second") as second:
            record_write(nodes, second, offsite, b"after the restart")
            record_write(nodes, second, offsite, b"wanted")
            wanted_at = datetime.now(UTC)
            record_write(nodes, second, offsite, b"mistake")
            while read_windows(offsite)[-1].until <= wanted_at:  # Segment names have a resolution of one second.
                record_write(nodes, second, offsite, b"mistake")
            during_outage = shutil.copytree(tmp_path / "offsite", tmp_path / "during-outage")

            stack.close()
            minio_server.start()
            second.wait_for(lambda: second.of("recording.returned"), "the return", seconds=DEADLINE_SECONDS)
            record_write(nodes, second, main, b"after the outage")
    minio_server.kill()
    nodes.wipe("m1")

    result = nodes.cli("restore", "--yes", "--store", during_outage, "--at", wanted_at.isoformat())

    assert result.status == 0, result.err
    with nodes.cluster.gateway() as gateway:
        [restored] = gateway.call_with_retries("/v3/kv/range", {"key": to_base64(KEY)})["kvs"]
    assert restored["value"] == to_base64(b"wanted")
    assert first.of("recording.gap") == second.of("recording.gap") == []
