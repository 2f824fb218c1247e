"""Running etcd's restore tools: error classification, the restored member list and cancellation."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest

from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.programs import ProgramResult, run_program
from etcd_dr.adapters.restorer import EtcdutlRestorer, restore_error
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.database import MEMBER_DATABASE_PATH
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.recovery.planning.new_cluster import expected_ids
from etcd_dr.errors import Cancelled, EtcdDrError, LocalStorageFull, SnapshotDamaged, ToolFailed, ToolMissing
from etcd_dr.ports.programs import EtcdProgram, MemberRestoreRequest
from fakes.etcd_database import EtcdDatabase

REQUEST = MemberRestoreRequest(
    Path("/s/a.db"), Path("/d/m1"), "m1", ("http://a:2380",), {"m1": ("http://a:2380",)}, "t"
)
TOOL = EtcdProgram("etcdutl", Path("/opt/etcdutl"), EtcdVersion(3, 5, 30))


def error_for_output(output: str, *, status: int = 1) -> EtcdDrError:
    return restore_error(ProgramResult(status, output.encode()), request=REQUEST, tool=TOOL, directory="/d")


@pytest.mark.parametrize(
    ("output", "status", "error_type"),
    [
        ("Error: snapshot missing hash but --skip-hash-check=false\n", 1, SnapshotDamaged),
        ("Error: expected sha256 [1 2], got [3 4]\n", 1, SnapshotDamaged),
        ("panic: invalid database\n\ngoroutine 1 [running]:\n", 2, SnapshotDamaged),
        ("unexpected fault address 0x7f\nfatal error: fault\n[signal SIGBUS: bus error]\n", 2, SnapshotDamaged),
        ("", -7, SnapshotDamaged),
        ("Error: write /d/x/db: no space left on device\n", 1, LocalStorageFull),
        ("panic: write: no space left on device\ngo.etcd.io/bbolt.(*DB).Update\n", 2, LocalStorageFull),
        ("Error: missing term information\n", 1, ToolFailed),
        ("", -9, ToolFailed),
    ],
)
def test_classifies_a_failure_by_its_output_and_exit_status(
    output: str, status: int, error_type: type[EtcdDrError]
) -> None:
    """A full disk takes precedence over a database panic. Unknown failures are attributed to the tool."""
    assert type(error_for_output(output, status=status)) is error_type


def test_unknown_failure_includes_the_end_of_the_output() -> None:
    error = error_for_output("x" * 5000 + "\nError: no idea\n")

    assert error.message == "etcdutl snapshot restore exited with status 1: Error: no idea"
    assert len(str(error.context["output"])) <= 2000


ETCDCTL_THAT_KEEPS_OLD_MEMBERS = """#!/bin/sh
[ "$1" = version ] && echo "etcdctl version: 3.4.23" && exit
snap="${4#--data-dir=}/member/snap"
mkdir -p "$snap" && cp "$3" "$snap/db"
"""


def test_restore_with_etcdctl_replaces_the_old_members_and_keeps_the_keys(tmp_path: Path) -> None:
    """Old entries in the database would become members again in etcd 3.6."""
    source = tmp_path / "saved.db"
    program = tmp_path / "etcdctl"
    data_dir = tmp_path / "m1.etcd"
    database = EtcdDatabase.with_keys(100)
    database.members = tuple(Member(n, f"old{n}", (f"https://10.0.0.{n}:2380",), ()) for n in (1, 2, 3))
    source.write_bytes(database.to_bytes())
    program.write_text(ETCDCTL_THAT_KEEPS_OLD_MEMBERS)
    program.chmod(0o755)
    cluster = {"m1": ("https://10.0.0.4:2380",), "m2": ("https://10.0.0.5:2380", "https://10.0.0.5:2381")}
    request = MemberRestoreRequest(source, data_dir, "m1", cluster["m1"], cluster, token="new")

    restorer = EtcdutlRestorer(InstalledPrograms([tmp_path]))
    restorer.restore(request, server=EtcdVersion(3, 4, 23), cancellation=CancellationSwitch())

    restored, before = (boltdb.examine(path, with_hash_kv=True) for path in (data_dir / MEMBER_DATABASE_PATH, source))
    assert restored.is_intact
    assert restored.status is not None
    assert before.status is not None
    _, ids = expected_ids(cluster, "new")
    assert {member.id: (member.name, member.peer_urls) for member in restored.status.members} == {
        ids[name]: (name, urls) for name, urls in cluster.items()
    }
    assert restored.status.hash_kv == before.status.hash_kv


def test_cancelling_kills_a_tool_that_hangs(tmp_path: Path) -> None:
    pid_pipe = tmp_path / "pid"
    blocking_pipe = tmp_path / "blocking"
    os.mkfifo(pid_pipe)
    os.mkfifo(blocking_pipe)
    cancellation = CancellationSwitch()
    pids: list[int] = []

    def cancel_once_started() -> None:
        pids.append(int(pid_pipe.read_text()))
        cancellation.cancel("SIGTERM")

    watcher = threading.Thread(target=cancel_once_started)
    watcher.start()
    with pytest.raises(Cancelled, match="SIGTERM"):
        run_program(["sh", "-c", f"echo $$ > {pid_pipe}; exec cat {blocking_pipe}"], cancellation=cancellation)
    watcher.join()

    with pytest.raises(ProcessLookupError):
        os.kill(pids[0], 0)


def test_missing_program_raises_tool_missing(tmp_path: Path) -> None:
    with pytest.raises(ToolMissing):
        run_program([str(tmp_path / "etcdutl")], cancellation=CancellationSwitch())
