"""A real operator process that copies snapshots of a real etcd to a second store."""

from __future__ import annotations

import shutil
import signal
import socket
import sys
from pathlib import Path
from urllib.error import HTTPError

import pytest

from builders.command_line import CommandLine
from real import killed_copier
from real.operator_process import DEADLINE_SECONDS, OperatorUnderTest, operator_settings
from real.peers.local_cluster import LocalCluster
from real.slow_machine import LONG_ETCD_TIMEOUTS, LONG_HEALTH_TIMEOUTS

pytestmark = pytest.mark.suite("monitoring")

MEMBERS = 1
KILL_POINTS = ("during data", "before verification result", "before manifest.json", "after manifest.json")


def is_ready(operator: OperatorUnderTest) -> bool:
    """Return whether the first store check has passed. It runs concurrently with the first snapshot."""
    try:
        operator.get("/readyz")
    except HTTPError as error:
        error.close()
        return False
    return True


def test_copy_is_completed_after_sigkill_at_any_point(shared_cluster: LocalCluster, tmp_path: Path) -> None:
    config = operator_settings(shared_cluster, tmp_path)
    config["clusters"][0]["etcd"] |= LONG_ETCD_TIMEOUTS
    with OperatorUnderTest(tmp_path, config) as operator:
        operator.wait_for_event("snapshot.committed")
    offsite = tmp_path / "offsite"
    config["stores"].append({"name": "offsite", "directory": {"path": str(offsite)}})
    config["clusters"][0]["copies"] = [{"store": "offsite"}]
    cli = CommandLine(tmp_path)
    only_offsite = ("--config", str(operator.config_file), "--store", "offsite", "-o", "json")

    offsite.mkdir()
    for point in KILL_POINTS:
        with OperatorUnderTest(tmp_path, config, through=(sys.executable, killed_copier.__file__, point)) as operator:
            assert operator.process.wait(timeout=DEADLINE_SECONDS) == -signal.SIGKILL, point
        visible = cli("snapshot", "list", *only_offsite).document["snapshots"]
        assert len(visible) == (1 if point == "after manifest.json" else 0), point

        operator.log_file.unlink()
        with OperatorUnderTest(tmp_path, config) as operator:
            operator.wait_for_metrics(
                'restorable_points{cluster="prod",store="main"} 1.0',
                'copy_lag_seconds{cluster="prod",store="offsite"} 0.0',
            )
        assert cli("snapshot", "verify", "latest", *only_offsite).status == 0, point
        shutil.rmtree(offsite / "v1")


@pytest.mark.suite("integration")
def test_hanging_and_misconfigured_copies_do_not_block_the_operator(
    shared_cluster: LocalCluster, tmp_path: Path
) -> None:
    copies = [{"store": name} for name in ("hanging", "misconfigured", "offsite")]
    config = operator_settings(shared_cluster, tmp_path, copies=copies, change_log={"enabled": True})
    config["clusters"][0]["etcd"] |= LONG_ETCD_TIMEOUTS
    config["clusters"][0]["health"] |= LONG_HEALTH_TIMEOUTS
    (tmp_path / "offsite").mkdir()
    (tmp_path / "hanging").write_text("test-credential")
    config["stores"].append({"name": "offsite", "directory": {"path": str(tmp_path / "offsite")}})
    with socket.create_server(("127.0.0.1", 0)) as unresponsive:
        endpoint = f"http://127.0.0.1:{unresponsive.getsockname()[1]}"
        for name in ("hanging", "misconfigured"):
            files = dict.fromkeys(("access_key_file", "secret_key_file"), str(tmp_path / name))
            config["stores"].append({"name": name, "s3": {"bucket": name, "endpoint": endpoint, **files}})

        with OperatorUnderTest(tmp_path, config) as operator:
            operator.wait_for_event("snapshot.copied")
            operator.wait_for_event("recording.begun")
            operator.wait_for_metrics('copy_failing{cluster="prod",store="misconfigured"} 1.0', "quorum_verdict{")
            operator.wait_for(lambda: is_ready(operator), "readiness")

            assert operator.get("/readyz") == "prod: checked\n"
            assert operator.stop() == 0
