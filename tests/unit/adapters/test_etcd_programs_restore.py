"""What becomes of a run of etcd's tools: their complaints, their member list, their end."""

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
from etcd_dr.domain.recovery.new_cluster import expected_ids
from etcd_dr.errors import Cancelled, EtcdDrError, LocalStorageFull, SnapshotDamaged, ToolFailed, ToolMissing
from etcd_dr.ports.programs import EtcdProgram, MemberRestoreRequest
from fakes.etcd_database import EtcdDatabase

ORDER = MemberRestoreRequest(Path("/s/a.db"), Path("/d/m1"), "m1", ("http://a:2380",), {"m1": ("http://a:2380",)}, "t")
TOOL = EtcdProgram("etcdutl", Path("/opt/etcdutl"), EtcdVersion(3, 5, 30))


def explained(output: str, *, status: int = 1) -> EtcdDrError:
    return restore_error(ProgramResult(status, output.encode()), request=ORDER, tool=TOOL, directory="/d")


@pytest.mark.parametrize(
    ("output", "status", "kind"),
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
def test_complaint_becomes_the_error_of_who_is_at_fault(output: str, status: int, kind: type[EtcdDrError]) -> None:
    """A full disk explains a panic of the database; what is unknown is the tool's own."""
    assert type(explained(output, status=status)) is kind


def test_unknown_failure_shows_the_tools_last_words() -> None:
    """The end of a long output is kept, not its beginning."""
    error = explained("x" * 5000 + "\nError: no idea\n")

    assert error.message == "etcdutl snapshot restore exited with status 1: Error: no idea"
    assert len(str(error.context["output"])) <= 2000


LEAVES_THE_LIST = """#!/bin/sh
[ "$1" = version ] && echo "etcdctl version: 3.4.23" && exit
snap="${4#--data-dir=}/member/snap"
mkdir -p "$snap" && cp "$3" "$snap/db"
"""


def test_members_of_before_do_not_stay_behind_etcdctl(tmp_path: Path) -> None:
    """They would be members again with etcd 3.6. Everything else in the database stays as it is."""
    source, program, data_dir = tmp_path / "saved.db", tmp_path / "etcdctl", tmp_path / "m1.etcd"
    database = EtcdDatabase.of_keys(100)
    database.members = tuple(Member(n, f"old{n}", (f"https://10.0.0.{n}:2380",), ()) for n in (1, 2, 3))
    source.write_bytes(database.to_bytes())
    program.write_text(LEAVES_THE_LIST)
    program.chmod(0o755)
    cluster = {"m1": ("https://10.0.0.4:2380",), "m2": ("https://10.0.0.5:2380", "https://10.0.0.5:2381")}
    order = MemberRestoreRequest(source, data_dir, "m1", cluster["m1"], cluster, token="new")

    restorer = EtcdutlRestorer(InstalledPrograms([tmp_path]))
    restorer.restore(order, server=EtcdVersion(3, 4, 23), cancellation=CancellationSwitch())

    found, before = (boltdb.examine(path, with_hash_kv=True) for path in (data_dir / MEMBER_DATABASE_PATH, source))
    assert found.is_intact
    assert found.status is not None
    assert before.status is not None
    _, ids = expected_ids(cluster, "new")
    assert {member.id: (member.name, member.peer_urls) for member in found.status.members} == {
        ids[name]: (name, urls) for name, urls in cluster.items()
    }
    assert found.status.hash_kv == before.status.hash_kv


def test_cancelling_kills_a_tool_that_hangs(tmp_path: Path) -> None:
    """The call returns when the program is gone, not when it would have finished."""
    said, never = tmp_path / "said", tmp_path / "never"
    os.mkfifo(said)
    os.mkfifo(never)
    cancellation = CancellationSwitch()
    pids: list[int] = []

    def cancel_once_started() -> None:
        pids.append(int(said.read_text()))
        cancellation.cancel("SIGTERM")

    watcher = threading.Thread(target=cancel_once_started)
    watcher.start()
    with pytest.raises(Cancelled, match="SIGTERM"):
        run_program(["sh", "-c", f"echo $$ > {said}; exec cat {never}"], cancellation=cancellation)
    watcher.join()

    with pytest.raises(ProcessLookupError):
        os.kill(pids[0], 0)


def test_program_that_is_gone_is_a_missing_tool(tmp_path: Path) -> None:
    with pytest.raises(ToolMissing):
        run_program([str(tmp_path / "etcdutl")], cancellation=CancellationSwitch())
